//! Finds out whether this node has a BGP session. It asks the kernel, so it works with any routing daemon.

use crate::error::{Error, Result};
use crate::sockets::scan::has_connection_on;

const PORT: u16 = 179;

/// Succeeds if there is a TCP connection on the BGP port. That is enough, because a router closes the connection of a
/// session that has failed or timed out.
pub(super) async fn find_session() -> Result<()> {
    let listed = tokio::task::spawn_blocking(|| has_connection_on(PORT)).await;
    let listed = listed.unwrap_or_else(|error| Err(error.into()));
    if listed.map_err(Error::io("listing the TCP connections"))? {
        return Ok(());
    }
    Err(Error::unhealthy(
        "there is no BGP session, so nothing would announce the VIP",
    ))
}
