//! Finds out whether this node has a BGP session. It asks the kernel, so it works with any routing daemon.

use crate::error::{Error, Result};
use crate::sockets::scan::has_connection_on;

const PORT: u16 = 179;

/// Succeeds if there is a TCP connection on the BGP port. That is enough, because a router closes the connection of a
/// session that has failed or timed out.
pub(super) async fn find_session() -> Result<()> {
    let listed = tokio::task::spawn_blocking(|| has_connection_on(PORT)).await;
    match listed.unwrap_or_else(|error| Err(error.into())) {
        Ok(true) => Ok(()),
        Ok(false) => Err(Error::Unhealthy {
            what: "there is no BGP session, so nothing would announce the VIP".to_owned(),
        }),
        Err(source) => Err(Error::Io {
            doing: "listing the TCP connections".to_owned(),
            source,
        }),
    }
}
