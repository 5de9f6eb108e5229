//! Stands in for a stopped daemon on its two ports, so that the connections to this node can be tested.

use std::collections::HashSet;
use std::net::IpAddr;

use holdfast_config::Node;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Accepts each connection, notes where it came from and closes it. Dropping it frees the ports.
pub(super) struct Listener {
    /// The source address and the local port of each connection so far.
    arrivals: watch::Receiver<HashSet<(IpAddr, u16)>>,
    _tasks: JoinSet<()>,
}

impl Listener {
    /// Listens on the node's replication and control ports. A port that is in use is left out, because the
    /// configuration's findings report it.
    pub(super) async fn open(own: &Node) -> Self {
        let (sender, arrivals) = watch::channel(HashSet::new());
        let mut tasks = JoinSet::new();
        for address in [own.replication(), own.control()] {
            let Ok(listener) = TcpListener::bind(address).await else {
                continue;
            };
            let sender = sender.clone();
            tasks.spawn(async move {
                while let Ok((_, from)) = listener.accept().await {
                    sender.send_if_modified(|arrivals| arrivals.insert((from.ip().to_canonical(), address.port())));
                }
            });
        }
        Self {
            arrivals,
            _tasks: tasks,
        }
    }

    pub(super) fn has_connection_from(&self, from: IpAddr, port: u16) -> bool {
        self.arrivals.borrow().contains(&(from, port))
    }
}
