//! Makes the kernel ask for a peer's MAC address again.
//!
//! The kernel forgets its neighbours when a link loses its carrier. It then asks once a second, and holds all packets
//! to the peer until the next request, however early the link returns.

use futures::TryStreamExt as _;
use rtnetlink::packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState};
use std::io;
use std::net::IpAddr;

/// Removes the peer's entry if it is still unresolved, so that the next packet causes a new request.
pub(super) async fn resolve_again(peer: IpAddr) {
    // A netlink request can wait for a kernel lock, which the consensus thread must not do.
    let removed = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        runtime.block_on(async {
            let (connection, handle, _) = rtnetlink::new_connection()?;
            tokio::spawn(connection);
            remove_unresolved(&handle, peer).await.map_err(io::Error::other)
        })
    });
    if let Ok(Err(error)) = removed.await {
        tracing::debug!(%peer, %error, "cannot remove the unresolved neighbour entry");
    }
}

async fn remove_unresolved(handle: &rtnetlink::Handle, peer: IpAddr) -> Result<(), rtnetlink::Error> {
    let destination = NeighbourAttribute::Destination(match peer {
        IpAddr::V4(address) => NeighbourAddress::Inet(address),
        IpAddr::V6(address) => NeighbourAddress::Inet6(address),
    });
    let entries: Vec<NeighbourMessage> = handle.neighbour().dump().execute().try_collect().await?;
    for mut entry in entries {
        if entry.header.state == NeighbourState::Incomplete && entry.attributes.contains(&destination) {
            entry.attributes = vec![destination.clone()];
            handle.neighbour().del(entry).execute().await?;
        }
    }
    Ok(())
}
