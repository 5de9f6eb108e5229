//! After a drain: warns if the other two nodes could not go on without the drained one, and waits for a catch-up.
//!
//! An `Obstacle` is the reason why those two could not commit writes. Its outlook is `Open` if nothing shows that
//! waiting helps, as opposed to a node that is catching up.

use std::path::Path;
use std::time::Duration;

use holdfast_admin::outcome::POLL;
use holdfast_daemon::report::internal::{Absence, Obstacle, Outlook};
use holdfast_daemon::report::view::Cluster;
use tokio::time::{Instant, sleep};

use crate::error::Result;
use crate::escape::printable;
use crate::local::Daemon;
use crate::output::say;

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
    /// The time of the warning, or of the last line about the progress.
    reported_at: Option<Duration>,
    /// Since when the obstacle's outlook has been `Open` without a gap.
    no_prospect_since: Option<Duration>,
}

impl Wait {
    /// Returns the lines to print, and whether the command ends.
    fn step(&mut self, now: Duration, absence: &Absence) -> (Vec<String>, bool) {
        let node = &self.node;
        let Some(Obstacle { why, outlook }) = &absence.obstacle else {
            let all_clear = self
                .reported_at
                .map(|_| format!("The other two nodes can now go on without {node}."));
            return (all_clear.into_iter().chain(absence.delay()).collect(), true);
        };
        self.no_prospect_since = (*outlook == Outlook::Open).then(|| self.no_prospect_since.unwrap_or(now));
        if now < SETTLES_WITHIN.min(self.limit) {
            return (Vec::new(), false);
        }
        let warning = absence
            .stop()
            .map(|stop| format!("WARNING: {stop} Do not stop {node} yet."));
        let is_hopeless = self
            .no_prospect_since
            .is_some_and(|since| now >= since + SETTLES_WITHIN);
        if is_hopeless || now >= self.limit {
            let later = format!("`holdfast why --if {node}=down` shows when that has changed.");
            return (
                absence.delay().into_iter().chain(warning).chain([later]).collect(),
                true,
            );
        }
        let lines = match self.reported_at {
            // The command ends with the warning in a moment.
            _ if self.no_prospect_since.is_some() => return (Vec::new(), false),
            None => warning.into_iter().collect(),
            Some(at) if now >= at + PROGRESS_EVERY => vec![format!("Waiting: {why}")],
            Some(_) => return (Vec::new(), false),
        };
        self.reported_at = Some(now);
        (lines, false)
    }
}

/// Waits up to `limit` until the other two nodes could go on without `node`, and prints warnings and progress. The
/// drain is already in force, so neither an obstacle nor a daemon that does not answer makes the command fail.
pub(super) async fn report(socket: &Path, node: &str, limit: Duration) -> Result<()> {
    let mut wait = Wait {
        node: node.to_owned(),
        limit,
        reported_at: None,
        no_prospect_since: None,
    };
    let began = Instant::now();
    loop {
        let status = match async { Daemon::connect(socket.to_owned()).await?.cluster().await }.await {
            Ok(status) => status,
            Err(error) => {
                return say(&format!(
                    "WARNING: it is not known whether {node} may be stopped: {error}"
                ));
            }
        };
        let (lines, has_ended) = wait.step(began.elapsed(), &Absence::of(&Cluster::of(&status), node));
        lines.iter().try_for_each(|line| say(&printable(line)))?;
        if has_ended {
            return Ok(());
        }
        sleep(POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::control::{ClusterStatus, NodeStatus, PeerView, Role};

    use super::*;

    /// Drains n2 while n3 has this role and lag at each second. Returns the output, and the second in which it ends.
    fn drain(n3: impl Fn(u64) -> (Role, u64)) -> (String, u64) {
        let mut wait = Wait {
            node: "n2".into(),
            limit: Duration::from_secs(100),
            reported_at: None,
            no_prospect_since: None,
        };
        let mut output = Vec::new();
        let end = (0..).find(|second| {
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
                view("n3", n3(*second)),
            ];
            let status = ClusterStatus {
                nodes,
                ..ClusterStatus::default()
            };
            let (lines, has_ended) = wait.step(Duration::from_secs(*second), &Absence::of(&Cluster::of(&status), "n2"));
            output.extend(lines);
            has_ended
        });
        (output.join("\n"), end.unwrap())
    }

    #[test]
    fn a_drain_waits_only_while_the_backlog_shrinks() {
        let until = |end| move |second| (if second < end { Role::CatchingUp } else { Role::Standby }, 0);
        assert_eq!(drain(until(0)), (String::new(), 0));
        assert_eq!(drain(until(2)), (String::new(), 2));
        let (said, end) = drain(until(40));
        assert!(
            said.starts_with("WARNING: Without n2, all writes would stop until a catch-up ends: n3 is"),
            "{said}"
        );
        assert!(said.ends_with("can now go on without n2.") && end == 40, "{said}");
        let (said, _) = drain(|second| (if second < 1 { Role::CatchingUp } else { Role::Down }, 0));
        assert_eq!(said.matches("WARNING").count(), 1, "{said}");
        for (n3, why, expected_end) in [
            ((Role::CatchingUp, 0), "is catching up. Do not stop n2 yet.", 100),
            (
                (Role::CatchingUp, 6000),
                "its lag is not shrinking. Do not stop n2 yet.",
                3,
            ),
            ((Role::Down, 0), "n3 is unreachable. Do not stop n2 yet.", 3),
        ] {
            let (said, end) = drain(|_| n3);
            assert!(
                said.lines().nth_back(1).unwrap().ends_with(why) && end == expected_end,
                "{end}: {said}"
            );
        }
    }
}
