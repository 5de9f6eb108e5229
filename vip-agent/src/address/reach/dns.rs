//! Finds out whether a lookup of a name would keep the PBX waiting.

use std::net::ToSocketAddrs as _;

use crate::clock;
use crate::error::{Error, Result};

/// Asks the system's resolver for a name that no cache has. Any answer counts, and the caller sets the deadline.
///
/// The lookup gets a thread of its own. It cannot be cancelled, so on the runtime's threads it would delay the agent's
/// exit.
pub(super) async fn ask() -> Result<()> {
    let name = format!(
        "holdfast-{:x}-{:x}.example.com.",
        clock::now().unix.0,
        std::process::id()
    );
    let (done, ended) = tokio::sync::oneshot::channel();
    let thread = std::thread::Builder::new().spawn(move || done.send((name, 0).to_socket_addrs().is_ok()));
    thread.map_err(Error::io("asking the name servers"))?;
    let _ = ended.await;
    Ok(())
}
