//! The handshake, which follows TLS on each connection. It identifies the peer, and checks that it belongs to this
//! cluster and has the same file system.
//!
//! The connecting node sends a `Hello`. The accepting node answers with its own `Hello`, or with `Refused` and a
//! reason. Both messages describe the sender's *history* (its file system), so that two sides with different data can
//! decide which one must *stand down*, even if they do not connect. `node::history::lineage` makes those decisions.

use super::frames::{self, Batch, invalid};
use super::retired::retirement;
use super::{Local, PROTOCOL};
use crate::node::lineage::Introduction;
use crate::register::keys::KeyState;
use holdfast_config::version::TooOld;
use holdfast_proto::history::Stage;
use holdfast_proto::stream::{Frame, Hello, Refused, frame::Body};
use holdfast_system::clock::boottime_ms;
use std::io;
use std::net::IpAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

/// The feature level of this release. A new kind of message or log entry raises it.
const FEATURES: u64 = 3;
/// The lowest feature level of a peer, which is that of release 0.5.0.
const FEATURES_MIN: u64 = 3;
/// The largest handshake header, in bytes. A handshake has no payload.
const HELLO_MAX: usize = 16 << 10;
/// The time limit for a handshake.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

fn hello(local: &Local, own: Introduction) -> Frame {
    let hello = Hello {
        protocol: PROTOCOL,
        cluster_id: local.cluster_id.clone(),
        node: local.node.clone(),
        id: local.id,
        store_id: local.store_id.clone(),
        joined: local.joined,
        history: own.history,
        succeeds: own.succeeds,
        standing: Some(own.store_state),
        summary: own.summary,
        lease_ms: local.timing.lease_ms,
        after_lease_ms: local.timing.after_lease_ms,
        version: env!("CARGO_PKG_VERSION").into(),
        features: FEATURES,
    };
    Frame {
        body: Some(Body::Hello(hello)),
    }
}

fn introduction(hello: &Hello) -> Introduction {
    Introduction {
        history: hello.history,
        succeeds: hello.succeeds.clone(),
        store_state: hello.standing.clone().unwrap_or_default(),
        summary: hello.summary.clone(),
        has_replaced_receiver: false,
    }
}

/// Returns why this node cannot work with the peer's release.
fn release_fault(hello: &Hello) -> Option<String> {
    if hello.features < FEATURES_MIN {
        let refusal = TooOld {
            node: hello.node.clone(),
            version: hello.version.clone(),
        };
        return Some(refusal.to_string());
    }
    (hello.protocol != PROTOCOL).then(|| {
        format!(
            "{node} speaks version {} of the stream (holdfast {}), but every release speaks version {PROTOCOL}; \
             install a released build on {node}",
            hello.protocol,
            hello.version,
            node = hello.node
        )
    })
}

/// Returns the reason to refuse a handshake, if any. `certified` is the name in the peer's certificate.
fn refusal_reason(local: &Local, hello: &Hello, certified: &str) -> Option<String> {
    identity_fault(local, hello, certified).or_else(|| removal(local, hello))
}

/// Returns why the peer is not who it claims to be, or is no node of this cluster.
fn identity_fault(local: &Local, hello: &Hello, certified: &str) -> Option<String> {
    if let Some(why) = release_fault(hello) {
        return Some(why);
    }
    if hello.cluster_id != local.cluster_id {
        return Some(format!(
            "it belongs to cluster {}, but this node belongs to cluster {}",
            hello.cluster_id, local.cluster_id
        ));
    }
    if certified != hello.node {
        return Some(format!(
            "it identifies itself as {}, but its certificate was issued to {certified}",
            hello.node
        ));
    }
    let known = local.peers.get(&hello.id) == Some(&hello.node);
    (!known).then(|| {
        format!(
            "{} (number {}) is not a peer in this node's configuration",
            hello.node, hello.id
        )
    })
}

/// Returns the reason to refuse a node that was removed. Call it only for a node of this cluster.
fn removal(local: &Local, hello: &Hello) -> Option<String> {
    local.reach.address(hello.id).is_none().then(|| {
        format!(
            "{} was removed from the cluster; to add a node of that name again, run `holdfast node replace {} --ca DIR` on another node",
            hello.node, hello.node
        )
    })
}

/// Returns the reason to refuse a different file system. Call it only for a member at its configured address: a retired
/// machine, or a clone of one, must neither stop nor delay this node.
fn another_history(local: &Local, hello: &Hello) -> Option<String> {
    let is_admitted = local
        .lineage
        .meet(hello.id, &hello.node, &introduction(hello), boottime_ms());
    (!is_admitted).then(|| {
        "it has a different file system than this node, created at another time or restored from one; see \
         troubleshooting.md#two-sides-have-different-data"
            .into()
    })
}

/// Reads the peer's handshake. `refused` is called if a refusal arrives instead.
async fn read_hello(stream: &mut (impl AsyncRead + Unpin), refused: impl FnOnce(&Refused)) -> io::Result<Hello> {
    match frames::read_within(stream, HELLO_MAX, 0).await?.0.body {
        Some(Body::Hello(hello)) => Ok(hello),
        Some(Body::Refused(refusal)) => {
            refused(&refusal);
            Err(invalid(format!("the peer refused the connection: {}", refusal.why)))
        }
        _ => Err(invalid("the peer did not start with a handshake")),
    }
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), frame: &Frame) -> io::Result<()> {
    let mut batch = Batch::default();
    batch.put(stream, frame, &[]).await?;
    batch.flush(stream).await
}

/// Returns the reason to refuse a peer at the wrong address. A replaced or moved machine may still run elsewhere with
/// that name's certificate.
fn wrong_address(local: &Local, hello: &Hello, from: IpAddr) -> Option<String> {
    let configured = local.reach.address(hello.id)?.ip();
    (configured != from.to_canonical()).then(|| {
        format!(
            "{} is at {configured} in this node's configuration, but the connection comes from {from}; if the node has moved, run `holdfast node move {} --addr {from}`",
            hello.node, hello.node
        )
    })
}

/// What TCP and TLS have shown about the other end of an incoming connection.
#[derive(Clone, Copy)]
pub(super) struct Caller<'a> {
    /// The name in its certificate.
    pub(super) name: &'a str,
    pub(super) key: KeyState,
    pub(super) address: IpAddr,
}

/// Runs the accepting side. It answers a valid handshake, and refuses an invalid one with a reason.
pub(super) async fn accept(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    local: &Local,
    caller: Caller<'_>,
) -> io::Result<Hello> {
    let theirs = read_hello(stream, |_| {}).await?;
    let fault = refusal_reason(local, &theirs, caller.name);
    let address_fault = wrong_address(local, &theirs, caller.address);
    let is_removed = local.peers.contains_key(&theirs.id) && local.reach.address(theirs.id).is_none();
    // Decide whether the caller is a former member. A key that is only marked as replaced still works at the configured
    // address.
    let replaced = match caller.key {
        KeyState::Valid => is_removed,
        KeyState::Replaced => is_removed || address_fault.is_some(),
        KeyState::Retired => true,
    };
    // A node that serves alone tells this one to stand down only after it has compared when both sides have served. It
    // is heard even from another address, because it may have moved since its recovery.
    let introduced = introduction(&theirs);
    let has_judged = introduced.store_state.stage() == Stage::Alone;
    if fault.is_none() && !replaced && has_judged {
        local.lineage.hear(&theirs.node, &theirs.succeeds);
    }
    // Compare the two sides even if this node has replaced the caller. This side may be a recovered copy on which the
    // replacement was only rehearsed. The comparison must precede `answer`, which reports its result.
    if fault.is_none() {
        local.lineage.judge_caller(&theirs.node, &introduced);
    }
    // A machine that was removed is refused, but it may still have the only copy of acknowledged writes.
    if let Some(summary) = &theirs.summary
        && replaced
        && identity_fault(local, &theirs, caller.name).is_none()
    {
        local.lineage.hear_former_member(theirs.id, summary);
    }
    // The history is checked last and only if nothing else refuses the caller, because that check can stop this node.
    let why = fault
        .or_else(|| (caller.key == KeyState::Retired).then(|| retirement(caller.name)))
        .or(address_fault)
        .or_else(|| another_history(local, &theirs));
    let own = local.lineage.answer(&introduced);
    if let Some(why) = why {
        let refused = Frame {
            body: Some(Body::Refused(Refused {
                why: why.clone(),
                history: own.history,
                succeeds: own.succeeds,
                standing: Some(own.store_state),
                summary: own.summary,
                replaced,
            })),
        };
        let _ = send(stream, &refused).await;
        return Err(invalid(why));
    }
    send(stream, &hello(local, own)).await?;
    Ok(theirs)
}

/// Runs the connecting side. `expected` is the name of the peer that was dialled.
pub(super) async fn open(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    local: &Local,
    expected: &str,
) -> io::Result<Hello> {
    send(stream, &hello(local, local.lineage.introduction())).await?;
    // A refusal describes the peer's history too, and may tell this node to stand down. It can be believed, because TLS
    // has already verified the peer's certificate.
    let theirs = read_hello(stream, |refused| {
        let theirs = Introduction {
            history: refused.history,
            succeeds: refused.succeeds.clone(),
            store_state: refused.standing.clone().unwrap_or_default(),
            summary: refused.summary.clone(),
            has_replaced_receiver: refused.replaced,
        };
        if let Some((id, _)) = local.peers.iter().find(|(_, name)| *name == expected) {
            local.lineage.meet(*id, expected, &theirs, boottime_ms());
        }
    })
    .await?;
    if let Some(why) = refusal_reason(local, &theirs, expected).or_else(|| another_history(local, &theirs)) {
        return Err(invalid(why));
    }
    Ok(theirs)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(protocol: u32, features: u64, version: &str) -> Option<String> {
        release_fault(&Hello {
            node: "n2".into(),
            protocol,
            features,
            version: version.into(),
            ..Hello::default()
        })
    }

    #[test]
    fn release_0_5_0_and_later_ones_are_accepted() {
        assert_eq!(fault(2, 3, "0.5.0"), None);
        assert_eq!(fault(2, 4, "0.9.0"), None);
    }

    #[test]
    fn an_earlier_release_is_sent_through_0_5_0() {
        for (features, version) in [(1, "0.1.0"), (2, "0.4.0")] {
            let why = fault(2, features, version).unwrap();
            assert!(why.starts_with(&format!("n2 runs Holdfast {version}")), "{why}");
            assert!(why.contains("Bring all nodes to 0.5.0 first"), "{why}");
        }
    }

    #[test]
    fn another_protocol_is_refused_with_advice() {
        for protocol in [0, 1, 3, u32::MAX] {
            let why = fault(protocol, 3, "9.9.9").unwrap();
            assert!(why.starts_with(&format!("n2 speaks version {protocol} ")), "{why}");
            assert!(why.ends_with("install a released build on n2"), "{why}");
        }
    }
}
