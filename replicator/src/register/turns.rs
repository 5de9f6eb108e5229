//! Lets a job that all nodes start at about the same time, such as a backup, run on only one of them. The node that
//! runs it has the *turn*.
//!
//! 1. A node writes its claim to the register on a quorum, and goes ahead if that quorum knows no other claim. Quorums
//!    overlap, so of two nodes at least one sees the other.
//! 2. The node renews the claim while the job runs. A claim that a waiting node sees unchanged for ten seconds expires.
//! 3. A node that cannot write to a quorum goes ahead too, because two backups are better than none.

use std::collections::BTreeMap;
use std::convert::Infallible;

use holdfast_health::status::{Key, Pair};

use super::{Environment, QUORUM, exchange, record};

const RENEW_EVERY_MS: u64 = 2500;
const EXPIRES_AFTER_MS: u64 = 10_000;

fn key(job: &str, node: &str) -> String {
    Key::Turn(Pair(job, node)).to_string()
}

/// The revision of each peer's claim, and when this node first saw it. Keep it from one attempt to the next.
#[derive(Default)]
pub struct Rivals(BTreeMap<String, SeenClaim>);

#[derive(Default)]
struct SeenClaim {
    revision: u64,
    since_ms: u64,
}

impl Rivals {
    /// Fails with the name of a peer whose claim is in force. It ends the claims that have expired.
    fn check(&mut self, node: &impl Environment, job: &str) -> Result<(), String> {
        let copy = node.copy();
        let now_ms = node.now_ms();
        for peer in node.peer_names() {
            let Some(claim) = Key::Turn(Pair(job, &peer)).in_force(&copy) else {
                continue;
            };
            let seen = self.0.entry(peer.clone()).or_default();
            if seen.revision != claim.revision {
                seen.revision = claim.revision;
                seen.since_ms = now_ms;
            }
            if now_ms < seen.since_ms + EXPIRES_AFTER_MS {
                return Err(peer);
            }
            record(node, &key(job, &peer), false, String::new());
        }
        Ok(())
    }
}

/// This node's claim. Dropping it ends the turn.
pub struct Turn<'a, E: Environment> {
    node: &'a E,
    key: String,
}

impl<'a, E: Environment> Turn<'a, E> {
    /// Makes one attempt. The error names the node that has the turn, or that claims it at the same time.
    pub async fn claim(node: &'a E, job: &str, rivals: &mut Rivals) -> Result<Self, String> {
        // Read the register first. A peer may have ended an earlier claim of this node, and the new claim needs a
        // higher revision than that.
        let _ = super::read(node).await;
        rivals.check(node, job)?;
        let turn = Self {
            node,
            key: key(job, &node.own_name()),
        };
        let is_claimed = true;
        if let Err(failures) = exchange(node, &record(node, &turn.key, is_claimed, String::new()), QUORUM).await {
            tracing::warn!(
                job,
                why = failures.join("; "),
                "no quorum has stored the claim; another node may run the job too"
            );
        }
        // Check again, because the quorum's answers may have brought a simultaneous claim. Dropping `turn` then
        // withdraws this one.
        rivals.check(node, job).map(|()| turn)
    }

    /// Renews the claim periodically. It never returns; run it for as long as the job runs.
    pub async fn renew(&self) -> Infallible {
        loop {
            self.node.pause(RENEW_EVERY_MS).await;
            let is_claimed = true;
            record(self.node, &self.key, is_claimed, String::new());
        }
    }
}

impl<E: Environment> Drop for Turn<'_, E> {
    fn drop(&mut self) {
        let is_claimed = false;
        record(self.node, &self.key, is_claimed, String::new());
    }
}
