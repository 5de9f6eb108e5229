//! Problems with snapshots that ended early, backups and restores.

use super::Problems;
use holdfast_health::catalog::Kind;
use holdfast_health::status::jobs;
use holdfast_system::clock::unix_ms;
use std::sync::atomic::Ordering;

impl Problems<'_> {
    pub(super) fn snapshots(&mut self) {
        let sources = self.sources;
        for ended in sources
            .snapshots
            .list()
            .into_iter()
            .filter(|snapshot| !snapshot.ended.is_empty())
        {
            let (name, why) = (ended.name, ended.ended);
            let what = format!("the snapshot {name} can no longer be read, because {why}");
            let advice = format!("The live file system is not affected. Run `holdfast snapshot delete {name}` there.");
            self.advise(Kind::SnapshotEnded, what, advice).subject = name;
        }
        let given = sources.register.current();
        self.found
            .extend(jobs::failure_problems(&given, &sources.local.node().name));
        // The remaining problems concern the whole cluster, so only the active node reports them.
        if !self.serves() {
            return;
        }
        if let Some(what) = jobs::overdue(&given, unix_ms()) {
            self.raise(Kind::BackupOverdue, what);
        }
        self.found
            .extend(holdfast_health::status::backups::problems(&given, unix_ms()));
        let lacks = holdfast_health::status::site::problems(&given, sources.monitor.sends_alerts(), unix_ms());
        self.found.extend(lacks);
        if sources.backup.is_restoring.load(Ordering::Relaxed) {
            let what = "a restore from a backup is unfinished, so no node starts the PBX";
            self.raise(Kind::RestoreUnfinished, what);
        } else if sources.backup.has_set_aside.load(Ordering::Relaxed) {
            let directory = holdfast_system::escape::path(
                sources
                    .local
                    .config
                    .mount
                    .path
                    .join(holdfast_config::defaults::SET_ASIDE),
            );
            self.raise(
                Kind::RestoreFilesKept,
                format!("{directory} has the files that a restore has set aside"),
            );
        }
    }
}
