//! Problems with the stores and disks of this node and its peers.

use holdfast_health::catalog::Kind;
use holdfast_health::status::words;
use holdfast_replicator::node::disk_health::Fault;
use holdfast_replicator::resync::{Failure, ResyncError};
use holdfast_system::clock::unix_ms;

use super::Problems;

impl Problems<'_> {
    pub(super) fn replica(&mut self) {
        self.conflicts();
        self.store();
        self.disk();
        self.unclean_shutdown();
        self.corruption();
        self.resync();
        self.lost_writes();
    }

    fn store(&mut self) {
        let handle = &self.sources.local.handle;
        if let Some(why) = self
            .view
            .halted
            .as_ref()
            .filter(|_| handle.lineage().outlived().is_none())
        {
            self.raise(Kind::NodeHalted, format!("halted to protect its data: {why}"));
        }
        if self.view.awaits_bootstrap && self.view.leader.is_none() {
            let owner = handle.lineage().elsewhere().unwrap_or("the cluster");
            let what = format!("its store is empty, and {owner} had the data, so no new file system is created");
            self.raise(Kind::StoreEmpty, what);
        } else if let Some(peer) = self.view.awaited_for_bootstrap.filter(|_| self.view.leader.is_none()) {
            let name = self.sources.local.name_of(peer.0);
            let what = format!("its store is empty, and {name} may have data, so no new file system is created yet");
            let advice = format!(
                "Start {name} or fix the network. To begin a new cluster without it, run `holdfast recover --empty`."
            );
            self.advise(Kind::StoreEmpty, what, advice);
        }
        let own = self.sources.local.id().0;
        match self.view.survivor {
            Some(id) if id == own && self.view.role.accepts() => {
                self.raise(
                    Kind::ServingAlone,
                    "serving alone after `holdfast recover --alone`: fsync means one disk, and no node can take over",
                );
            }
            Some(id) if id != own && self.view.leader.is_none() => {
                let name = self.sources.local.name_of(id);
                let what = format!("waiting for {name}, which served alone and may have newer data");
                let advice = format!(
                    "Start {name} or fix the network. If it is lost, stop the other new node and follow \"Two nodes are lost\" in docs/troubleshooting.md on this node."
                );
                self.advise(Kind::RecoveryWaiting, what, advice);
            }
            _ => {}
        }
        if handle.shared().awaits_first_peer() {
            let what = "waiting for its first new peer after `holdfast recover`";
            // The usual advice would empty a node of the side that serves.
            if let Some(rival) = handle.lineage().serving_rival() {
                let own = self.sources.local.name_of(own);
                let advice = format!(
                    "The side of {rival} serves without this recovery, so leave its stores alone. Save the data of \
                     {own} with `holdfast export`, and then empty the store of {own}. See \"Two sides have different \
                     data\" in docs/troubleshooting.md."
                );
                self.advise(Kind::RecoveryWaiting, what, advice);
            } else {
                self.raise(Kind::RecoveryWaiting, what);
            }
        }
    }

    fn disk(&mut self) {
        if let Some(trouble) = &self.view.disk {
            let (id, advice) = match trouble.fault {
                Fault::Unreadable(_) => (
                    Kind::DiskError,
                    "Check the disk (kernel log, `smartctl`). This node is ready again after a restart of holdfast.",
                ),
                Fault::CorruptMetadata(_) => (
                    Kind::DiskError,
                    "A resync repairs this automatically while both other nodes are healthy. Check the disk (kernel \
                     log, `smartctl`). If two nodes are corrupt, follow \"Resync a node\" in docs/operations.md on one.",
                ),
                Fault::Full => (
                    Kind::DiskFull,
                    "Enlarge the store's volume or remove other data from it (`df`, `df -i`). The node resumes \
                     automatically. If its log fills up first, it needs a resync.",
                ),
                Fault::Recovering => (
                    Kind::DiskSlow,
                    "The node is ready again after 30 seconds without trouble.",
                ),
                Fault::Stalled | Fault::Mute | Fault::Slow(_) => (
                    Kind::DiskSlow,
                    "Check the disk (kernel log, `smartctl`) and what else uses it. An active node hands over \
                     automatically if both standbys are ready.",
                ),
            };
            let what = match self.sources.offers.refusal() {
                Some(Failure {
                    node,
                    error: ResyncError::UnhealthyPeer,
                }) => {
                    let name = self.sources.local.name_of(node.0);
                    format!("{}; its repair waits for {name}, which is not healthy", trouble.fault)
                }
                _ => trouble.fault.to_string(),
            };
            let problem = self.advise(id, what, advice);
            problem.since = unix_ms().saturating_sub(trouble.for_ms);
            problem.needs_action = trouble.fault != Fault::Recovering;
        }
        if self.serves() && self.view.full {
            let what = "new writes fail with \"no space left\": its disk, or that of both standbys, is below the reserve of \
                        bytes or inodes";
            let advice =
                "Delete files through the mount, or enlarge the stores' volumes. Check `df` and `df -i` on each node.";
            self.advise(Kind::DiskFull, what, advice);
        } else if !self.serves() && !self.view.has_room {
            let advice = "Enlarge the store's volume or remove files (`df`, `df -i`). Writes fail when neither standby \
                          has room.";
            self.advise(
                Kind::DiskFull,
                "its disk is below the reserve of bytes or inodes",
                advice,
            );
        }
    }

    fn unclean_shutdown(&mut self) {
        let (sources, view) = (self.sources, self.view);
        if view.unclean_start {
            let what = "not voting after an unclean shutdown, because it may have lost changes that it had received";
            self.raise(Kind::UncleanShutdown, what);
        }
        if let Some(dropped) = sources
            .local
            .handle
            .dropped()
            .filter(|dropped| !sources.register.is_cleared(dropped.at_unix_ms))
            && sources.local.drills.load(std::sync::atomic::Ordering::SeqCst) == 0
        {
            let count = words::count(dropped.changed.entries, "change");
            let what = if dropped.for_a_copy {
                format!(
                    "a resync discarded the end of its log ({count} or more), which the other nodes may never have had"
                )
            } else {
                format!("the end of its log ({count} or more) never reached a quorum and was dropped")
            };
            let advice = format!(
                "This happens to an active node that is isolated. Synced data is intact, but a write that waits for less \
                 (see `holdfast classes`) may have been acknowledged. Affected files: {}. This ends after a day, or \
                 with `holdfast clear`.",
                sources.changed_files.dropped_files(&dropped)
            );
            self.advise(Kind::UncommittedWritesDropped, what, advice).since = dropped.at_unix_ms;
        }
        let alone = view
            .durable_alone_ms
            .map(|at| (at, "two logs decided the election, without the third node", "Writes"));
        // The advice starts with "If", because a node that has crashed does not know which node was active.
        let together = view.crashed_together_ms.map(|at| {
            let writes = "If the active node was one of them, writes";
            (at, "the longest of the three logs decided the election", writes)
        });
        if let Some((at_ms, how, writes)) = alone.or(together)
            && let Some(at) = self.recent(at_ms)
        {
            let advice = format!(
                "{writes} and new files from just before the crash may be missing unless they were synced. Files being \
                 written then: {}. Check them, then run `holdfast clear`.",
                sources.changed_files.last_changed_files()
            );
            let what = format!("after a crash of several nodes, {how}");
            self.advise(Kind::UnsyncedWritesLost, what, advice).since = at;
        }
    }

    fn corruption(&mut self) {
        let sources = self.sources;
        let damage = sources.integrity.damage();
        if let Some((_, why)) = damage.left.first_key_value() {
            let blocks = words::count(damage.left.len() as u64, "corrupt block");
            let what = format!("{blocks} could not be repaired yet: {why}");
            let mut advice = "Reads of these blocks fail here. Repair is retried twice a minute, and `holdfast scrub` \
                              names the files."
                .to_owned();
            if self.serves() {
                advice += " Run `holdfast switchover` if a standby is intact.";
            }
            self.advise(Kind::CorruptBlocks, what, advice).since = damage.left_since_unix_ms;
        }
        if damage.repaired > 0 && !sources.register.is_cleared(damage.repaired_unix_ms) {
            let what = format!(
                "repaired {} from a peer",
                words::count(damage.repaired, "corrupt block")
            );
            self.raise(Kind::CorruptionRepaired, what).since = damage.repaired_unix_ms;
        }
        drop(damage);
        if let Some(divergence) = sources.integrity.digests.lock().divergence() {
            let what = match divergence.divergent.map(|node| sources.local.name_of(node.0)) {
                Some(node) => format!("the replica of {node} differs from the other two"),
                None => "the replicas differ".to_owned(),
            };
            self.raise(Kind::ReplicasDiffer, what).since = divergence.since_unix_ms;
        }
        let trouble = sources.repairer.scrubber.message().trouble;
        if !trouble.is_empty() {
            self.raise(Kind::ScrubFailed, trouble);
        }
    }

    fn resync(&mut self) {
        let (sources, view) = (self.sources, self.view);
        for name in view.left_behind.iter().map(|id| sources.local.name_of(*id)) {
            let what = format!("{name} needs a resync, because the log no longer has the changes that it lacks");
            self.raise(Kind::ResyncNeeded, what).subject = name;
        }
        for id in sources.offers.sources() {
            if view
                .peers
                .get(&id)
                .is_some_and(|peer| peer.strange && !peer.other_history)
            {
                let name = sources.local.name_of(id);
                let what = format!("a resync from {name} is refused, because {name} has a different store than before");
                let advice = "This node's store is not overwritten. Find out which of the two has the right data, then \
                              follow \"Disaster recovery\" in docs/troubleshooting.md.";
                self.advise(Kind::ResyncBlocked, what, advice).subject = name;
            }
        }
        // The problem about the corrupt metadata names an unhealthy peer.
        if let Some(Failure { node, error }) = sources.offers.refusal()
            && error != ResyncError::UnhealthyPeer
        {
            let name = sources.local.name_of(node.0);
            let what = format!("the resync that it needs cannot start: {name}: {error}");
            match error {
                ResyncError::DiskFull { .. } => self.advise(
                    Kind::ResyncBlocked,
                    format!("the resync that it needs cannot start: {error}"),
                    "The node keeps its older, consistent state, and resyncs automatically when it has room.",
                ),
                ResyncError::SourceLacksEntries | ResyncError::UnknownAncestry => {
                    self.raise(Kind::HistoryConflict, what)
                }
                _ => self.advise(
                    Kind::ResyncBlocked,
                    what,
                    "Fix the cause. The node retries every second.",
                ),
            };
        }
    }

    fn lost_writes(&mut self) {
        let (sources, view) = (self.sources, self.view);
        for (id, peer) in &view.peers {
            let name = sources.local.name_of(*id);
            if let Some((entries, at_ms)) = peer.forgot.filter(|_| !sources.local.live.current().is_removed(&name))
                && let Some(at) = self.recent(at_ms)
            {
                let changes = words::count(entries, "change");
                let what = format!("{name} started without {changes} that it had confirmed to be on its disk");
                let problem = self.raise(Kind::DiskLostWrites, what);
                problem.subject = name;
                problem.since = at;
            }
        }
    }
}
