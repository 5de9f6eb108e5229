//! The replicator's errors. Each variant names what was attempted.

use std::io;
use std::net::SocketAddr;

#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    #[error(transparent)]
    Store(#[from] holdfast_storage::error::StoreError),
    #[error("consensus")]
    Raft(#[from] raft::Error),
    #[error(
        "cannot listen for peers on {0}: this machine does not have that address. Add the address, or correct this \
         node's `address` in the configuration. If another machine has replaced this one (`holdfast node replace`), \
         stop this one, or both will use the same address"
    )]
    NotHere(SocketAddr),
    #[error(
        "cannot listen for peers on {0}: another process uses the port. Find it with `ss -ltnp` and stop it, or \
         change this node's `replication_port` in every node's configuration"
    )]
    Taken(SocketAddr),
    #[error("listening for peers on {0}")]
    Listen(SocketAddr, #[source] io::Error),
    #[error("reading the certificate files: {0}")]
    Tls(String),
    #[error(
        "this node's disk has failed, so nothing more is written to it; the node recovers from its peers at the next start"
    )]
    DiskFailed,
    #[error("starting the thread {0}")]
    Thread(&'static str, #[source] io::Error),
}
