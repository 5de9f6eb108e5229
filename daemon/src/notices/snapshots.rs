//! Notices about snapshots that ended early and backups that failed.

use super::Notices;
use crate::report::catalog;
use crate::snapshot;

impl Notices<'_> {
    pub(super) fn snapshots(&mut self) {
        let shared = self.shared;
        for ended in shared.snapshots.list().into_iter().filter(|it| !it.ended.is_empty()) {
            let (name, why) = (ended.name, ended.ended);
            let what = format!("the snapshot {name} can no longer be read, because {why}");
            let advice = format!("The live file system is not affected. Run `holdfast snapshot delete {name}` there.");
            self.inform(catalog::SNAPSHOT_ENDED, what, advice).subject = name;
        }
        for (name, failure) in snapshot::unresolved_failures(shared) {
            let what = format!("the job {name} failed: {}", failure.why);
            let advice = "Read the job's output, for example with `journalctl -u holdfast-backup`, and run it again.";
            let notice = self.alarm(catalog::BACKUP_FAILED, what, advice);
            (notice.subject, notice.since_unix_ms) = (name, failure.unix_ms);
        }
    }
}
