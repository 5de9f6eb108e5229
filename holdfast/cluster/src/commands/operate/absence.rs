//! After a drain: waits for a catch-up, and fails if the other two nodes could not go on without the drained one.
//!
//! An `Obstacle` is the reason why those two could not commit writes. Its outlook is `Open` if nothing shows that
//! waiting helps, as opposed to a node that is catching up.

use std::path::Path;
use std::time::Duration;

use holdfast_health::status::absence::{Absence, Obstacle, Outlook};
use holdfast_health::status::view::Cluster;
use holdfast_system::escape::printable;
use tokio::time::{Instant, sleep};

use crate::client;
use crate::client::outcome::POLL;
use crate::error::{Error, Result};
use crate::terminal::output::say;

/// How long the command waits for a catch-up, unless `--timeout` says otherwise.
pub(super) const CATCH_UP_WITHIN: Duration = Duration::from_secs(300);
/// An obstacle counts only once it has lasted this long, because the reports of the nodes lag, above all after a
/// switchover.
const SETTLES_WITHIN: Duration = Duration::from_secs(3);
const PROGRESS_EVERY: Duration = Duration::from_secs(15);

/// Decides what to print and when to stop. Times count from the drain.
struct Wait {
    node: String,
    limit: Duration,
    /// The time of the last line about the progress.
    reported_at: Option<Duration>,
    /// Since when the obstacle's outlook has been `Open` without a gap.
    no_prospect_since: Option<Duration>,
}

/// What the command does after one look at the cluster.
#[derive(Debug, PartialEq)]
enum Next {
    Wait,
    Succeed,
    /// The node cannot be spared, for the reason in this sentence.
    Fail(String),
}

impl Wait {
    /// Returns the lines to print, and what follows.
    fn step(&mut self, now: Duration, absence: &Absence) -> (Vec<String>, Next) {
        let node = &self.node;
        let Some((Obstacle { why, outlook }, stop)) = absence.obstacle.as_ref().zip(absence.stop()) else {
            let all_clear = self
                .reported_at
                .map(|_| format!("The other two nodes can now go on without {node}."));
            return (all_clear.into_iter().chain(absence.delay()).collect(), Next::Succeed);
        };
        self.no_prospect_since = (*outlook == Outlook::Open).then(|| self.no_prospect_since.unwrap_or(now));
        if now < SETTLES_WITHIN {
            return (Vec::new(), Next::Wait);
        }
        let is_hopeless = self
            .no_prospect_since
            .is_some_and(|since| now >= since + SETTLES_WITHIN);
        if is_hopeless || now >= self.limit {
            return (absence.delay().into_iter().collect(), Next::Fail(stop));
        }
        let line = match self.reported_at {
            // The command fails in a moment.
            _ if self.no_prospect_since.is_some() => return (Vec::new(), Next::Wait),
            None => format!("{stop} Do not stop {node} yet."),
            Some(at) if now >= at + PROGRESS_EVERY => format!("Waiting: {why}"),
            Some(_) => return (Vec::new(), Next::Wait),
        };
        self.reported_at = Some(now);
        (vec![line], Next::Wait)
    }
}

/// Waits up to `limit` until the other two nodes could go on without `node`, and prints the progress. Fails unless they
/// are known to, because a script reboots the node after a success.
pub(super) async fn wait_until_dispensable(socket: &Path, node: &str, limit: Duration) -> Result<()> {
    let mut wait = Wait {
        node: node.to_owned(),
        limit,
        reported_at: None,
        no_prospect_since: None,
    };
    let refusal = |reason: &str| Error::Failed {
        why: format!(
            "do not stop {node} yet. {reason} Repeat the command later, or end the drain with `holdfast node undrain {node}`"
        ),
    };
    let began = Instant::now();
    loop {
        let status = client::status(socket)
            .await
            .map_err(|error| refusal(&format!("The state of the other nodes is unknown: {error}.")))?;
        let (lines, next) = wait.step(began.elapsed(), &Absence::of(&Cluster::of(&status), node));
        lines.iter().try_for_each(|line| say(&printable(line)))?;
        match next {
            Next::Wait => sleep(POLL).await,
            Next::Succeed => return Ok(()),
            Next::Fail(reason) => return Err(refusal(&reason)),
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::control::{ClusterStatus, NodeStatus, PeerView, Role};

    use super::*;

    /// Drains n2 while n3 has this role and lag at each second. Returns the output, the second in which the command
    /// ends, and how it ends.
    fn drain(limit_s: u64, n3: impl Fn(u64) -> (Role, u64)) -> (String, u64, Next) {
        let mut wait = Wait {
            node: "n2".into(),
            limit: Duration::from_secs(limit_s),
            reported_at: None,
            no_prospect_since: None,
        };
        let mut output = Vec::new();
        let mut ends_at = |second: u64| {
            let view = |name: &str, (role, lag_still_ms): (Role, u64)| PeerView {
                reachable: role != Role::Down,
                status: Some(NodeStatus {
                    name: name.into(),
                    role: role.into(),
                    lag_still_ms,
                    ..NodeStatus::default()
                }),
                ..PeerView::default()
            };
            let nodes = vec![
                view("n1", (Role::Active, 0)),
                view("n2", (Role::Standby, 0)),
                view("n3", n3(second)),
            ];
            let status = ClusterStatus {
                nodes,
                ..ClusterStatus::default()
            };
            let (lines, next) = wait.step(Duration::from_secs(second), &Absence::of(&Cluster::of(&status), "n2"));
            output.extend(lines);
            (next != Next::Wait).then_some((second, next))
        };
        let (end, next) = (0..1000).find_map(&mut ends_at).unwrap();
        (output.join("\n"), end, next)
    }

    fn catches_up_at(end: u64) -> impl Fn(u64) -> (Role, u64) {
        move |second| (if second < end { Role::CatchingUp } else { Role::Standby }, 0)
    }

    #[test]
    fn a_drain_waits_while_the_backlog_shrinks() {
        assert_eq!(drain(100, catches_up_at(0)), (String::new(), 0, Next::Succeed));
        // Reports that lag behind a switchover do not fail the command, not even with `--no-wait`.
        assert_eq!(drain(0, catches_up_at(2)), (String::new(), 2, Next::Succeed));
        let (said, end, next) = drain(100, catches_up_at(40));
        assert!(
            said.starts_with("Without n2, all writes would stop until a catch-up ends: n3 is"),
            "{said}"
        );
        assert!(said.ends_with("can now go on without n2."), "{said}");
        assert_eq!((end, next), (40, Next::Succeed));
    }

    #[test]
    fn a_drain_fails_if_the_node_cannot_be_spared_when_the_wait_ends() {
        for (limit_s, n3, why, expected_end) in [
            (100, (Role::CatchingUp, 0), "is catching up.", 100),
            (0, (Role::CatchingUp, 0), "is catching up.", 3),
            (100, (Role::CatchingUp, 6000), "its lag is not shrinking.", 3),
            (100, (Role::Down, 0), "n3 is unreachable.", 3),
        ] {
            let (_, end, next) = drain(limit_s, |_| n3);
            assert!(matches!(&next, Next::Fail(reason) if reason.ends_with(why)), "{next:?}");
            assert_eq!(end, expected_end, "{why}");
        }
    }
}
