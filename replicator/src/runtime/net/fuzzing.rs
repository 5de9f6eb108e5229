//! This module's entry points for `crate::fuzzing`. All input is in memory, so nothing waits.

use super::reach::{Reach, Reachable};
use super::tls::Tls;
use super::{Local, frames, handshake as rules};
use crate::node::lineage::Lineage;
use bytes::Bytes;
use holdfast_proto::stream::Frame;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::sync::watch;

const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

fn done<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(done) => done,
        Poll::Pending => panic!("it waits for more than it was given"),
    }
}

/// Reads a frame. Returns `None` if it was refused.
pub(crate) fn read(from: &mut &[u8]) -> Option<(Frame, Bytes)> {
    done(frames::read(from)).ok()
}

fn reach() -> Reachable {
    let addresses = [1, 2, 3].map(|peer| (peer, SocketAddr::new(HERE, 7400))).into();
    // The settings never change.
    let (_, reach) = watch::channel(Arc::new(Reach {
        addresses,
        tls: Tls::of_nobody(),
        rate_limit: None,
    }));
    Reachable(reach)
}

fn local() -> Local {
    Local {
        cluster_id: "3f0d".into(),
        node: "n1".into(),
        id: 1,
        store_id: "07".repeat(16),
        joined: 0,
        lineage: Arc::new(Lineage::new(5, Vec::new())),
        timing: crate::raft::lease::Timing::default(),
        bind: HERE,
        peers: [(2, "n2".to_owned()), (3, "n3".to_owned())].into(),
        reach: reach(),
    }
}

/// Fuzzes the handshake. Only a peer of this cluster may be accepted.
pub fn handshake(data: &[u8]) {
    let local = local();
    let mut stream = tokio::io::join(data, Vec::new());
    let caller = rules::Caller {
        name: "n2",
        key: crate::register::keys::KeyState::Valid,
        address: HERE,
    };
    let answered = done(rules::accept(&mut stream, &local, caller));
    if let Ok(hello) = &answered {
        assert_eq!((hello.node.as_str(), hello.id), ("n2", 2));
        assert_eq!(hello.cluster_id, local.cluster_id);
        assert!(hello.history == 0 || hello.history == 5);
    }
    let mut stream = tokio::io::join(data, Vec::new());
    assert_eq!(done(rules::open(&mut stream, &local, "n2")).is_ok(), answered.is_ok());
}

/// Returns the handshake that n2 sends.
pub(crate) fn hello() -> Vec<u8> {
    let local = Local {
        node: "n2".into(),
        id: 2,
        ..local()
    };
    let mut stream = tokio::io::join(&[][..], Vec::new());
    let _ = done(rules::open(&mut stream, &local, "n1"));
    stream.into_inner().1
}
