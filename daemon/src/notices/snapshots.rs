//! Notices about snapshots that ended early, backups and restores.

use super::Notices;
use crate::report::catalog;
use crate::{backup, snapshot};
use std::sync::atomic::Ordering;

impl Notices<'_> {
    pub(super) fn snapshots(&mut self) {
        let shared = self.shared;
        for ended in shared.snapshots.list().into_iter().filter(|it| !it.ended.is_empty()) {
            let (name, why) = (ended.name, ended.ended);
            let what = format!("the snapshot {name} can no longer be read, because {why}");
            let advice = format!("The live file system is not affected. Run `holdfast snapshot delete {name}` there.");
            self.inform(catalog::SNAPSHOT_ENDED, what, advice).subject = name;
        }
        let mut failures = snapshot::unresolved_failures(shared);
        failures.extend(backup::start_failure(shared));
        for (name, failure) in failures {
            let what = format!("the job {name} failed: {}", failure.why);
            let advice = "Read the job's output, for example with `journalctl -u holdfast-backup`, and run it again.";
            let notice = self.alarm(catalog::BACKUP_FAILED, what, advice);
            (notice.subject, notice.since_unix_ms) = (name, failure.unix_ms);
        }
        // The rest concerns the whole cluster, so only one node reports it.
        if !self.serves() {
            return;
        }
        if let Some(what) = backup::overdue(shared) {
            let advice = "Run `systemctl start holdfast-backup`, and check holdfast-backup.timer on each node. \
                          `holdfast backup expect` changes the limit.";
            self.alarm(catalog::BACKUP_OVERDUE, what, advice);
        }
        if shared.is_restoring.load(Ordering::Relaxed) {
            let what = "a restore from a backup is unfinished, so no node starts the PBX";
            self.alarm(catalog::RESTORE_UNFINISHED, what, backup::HOW_TO_RESUME);
        }
    }
}
