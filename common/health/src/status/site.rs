//! Reports a PBX that has been in the cluster for a day without backups or without alerts. The operator ends each
//! problem by setting that up, or by declining it.

use holdfast_proto::control::Orders;

use crate::catalog::{Kind, Problem};
use crate::status::jobs;
use crate::status::keys::Key;

const GRACE_MS: u64 = 24 * 3_600_000;

/// Returns the problems. `sends_alerts` is true if the configuration has a receiver.
pub fn problems(given: &Orders, sends_alerts: bool, now_unix_ms: u64) -> Vec<Problem> {
    let since = Key::HasPbx.in_force(given);
    if since.is_none_or(|order| now_unix_ms.saturating_sub(order.unix_ms) < GRACE_MS) {
        return Vec::new();
    }
    let mut found = Vec::new();
    // `holdfast backup expect never` counts as a setup.
    if Key::BackupsSetUp.in_force(given).is_none() && jobs::last_success(given, jobs::BACKUP).is_none() {
        let summary = "no backups are set up, and a server's own backup may lack the PBX";
        let advice = "Run `holdfast backup setup`. If you back up a snapshot yourself, or want no backups, run `holdfast \
                      backup expect never`.";
        found.push(Problem::new(Kind::BackupOverdue, summary).advise(advice));
    }
    if !sends_alerts && Key::NoAlerts.in_force(given).is_none() {
        let summary = "no alerts are set up, so nobody learns of a failure";
        let advice = "Set a receiver in [alerts]; see docs/monitoring.md. If another system watches the cluster, run \
                      `holdfast alerts decline`.";
        found.push(Problem::new(Kind::AlertFailed, summary).advise(advice));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_lack_is_a_problem_after_a_day_until_it_is_set_up_or_declined() {
        let ids = |keys: &[Key<'_>], sends_alerts, now_unix_ms| {
            let mut given = Orders::default();
            for key in keys {
                key.write(&mut given, "");
            }
            let found = problems(&given, sends_alerts, now_unix_ms);
            Vec::from_iter(found.iter().map(Problem::id)).join(" ")
        };
        assert_eq!(ids(&[], false, GRACE_MS), "");
        assert_eq!(ids(&[Key::HasPbx], false, GRACE_MS - 1), "");
        assert_eq!(ids(&[Key::HasPbx], false, GRACE_MS), "backup-overdue alert-failed");
        assert_eq!(ids(&[Key::HasPbx], true, GRACE_MS), "backup-overdue");
        assert_eq!(ids(&[Key::HasPbx, Key::BackupsSetUp], false, GRACE_MS), "alert-failed");
        assert_eq!(
            ids(&[Key::HasPbx, Key::BackupsSetUp, Key::NoAlerts], false, GRACE_MS),
            ""
        );
    }
}
