//! Drives the product's periodic comparison of digests (the digest watch) and `holdfast check`, and keeps each daemon's
//! record of which replicas it trusts.

use super::Store;
use super::clock::SECOND;
use super::procedure::{Port, REPAIR_US, Slot};
use super::world::{What, Whom, World};
use bytes::Bytes;
use holdfast_replicator::integrity::check::{self, Observer, Progress, Report, Scope, Summary};
use holdfast_replicator::integrity::{self, Comparison, Environment as _, IntegrityError, Trust};
use holdfast_replicator::node::Command;
use holdfast_storage::integrity::check::{Listed, files};
use holdfast_storage::types::LogIndex;
use std::sync::Arc;

/// The operator who has started a check, and who waits until it ends.
struct Operator {
    port: Port,
    store: Arc<Store>,
}

impl Observer for Operator {
    fn is_gone(&self) -> bool {
        false
    }

    async fn list_files(&self, from: Bytes, most: usize) -> Result<Listed, IntegrityError> {
        files(&self.store, &from, most).map_err(|error| IntegrityError::Reported(error.to_string()))
    }

    async fn progress(&self, _: Progress) {}

    async fn difference(&self, report: Report) {
        let judge = move |world: &mut World| world.difference_is_reported(&report.groups, report.divergent);
        self.port.in_world(judge).await;
    }
}

async fn watch_digests(port: Port) {
    let id = port.id().0;
    loop {
        let pause_ms = port.in_world(move |world| world.memory(id).digests.pause_ms()).await;
        port.pause(pause_ms).await;
        let view = port.view();
        let is_due = move |world: &mut World| world.memory(id).digests.is_due(view.role, LogIndex(view.committed));
        if port.in_world(is_due).await
            && let Ok(comparison) = integrity::compare_digests(&port).await
        {
            port.in_world(move |world| world.observe(id, &comparison)).await;
        }
    }
}

impl World {
    /// Starts two tasks on a daemon that has just opened its store: the digest watch, and the repair of blocks that
    /// redo could not verify.
    pub(super) fn watch_integrity(&mut self, id: u64) {
        let machine = &self.machines[id as usize - 1];
        let Some(replica) = machine.replica() else { return };
        let (store, saved) = (replica.store.clone(), machine.memory.saved_trust);
        self.update_trust(id, |trust| *trust = saved);
        self.spawn(id, REPAIR_US, watch_digests);
        self.spawn(id, REPAIR_US, |port| async move {
            integrity::watch_unverified(&port, &store.unverified).await;
        });
    }

    fn observe(&mut self, id: u64, comparison: &Comparison) {
        let memory = self.memory(id);
        let (mut trust, known) = (memory.trust, memory.digests.divergence().cloned());
        memory.digests.observe(comparison, &mut trust, 0);
        let found = memory.digests.divergence().cloned();
        self.update_trust(id, |own| *own = trust);
        if let Some(found) = found.filter(|found| Some(found) != known.as_ref()) {
            self.figures.alarms += 1;
            self.difference_is_reported(&found.groups, found.divergent);
        }
    }

    pub(super) fn update_trust(&mut self, id: u64, change: impl FnOnce(&mut Trust)) {
        let before = self.memory(id).trust;
        change(&mut self.memory(id).trust);
        let trust = self.memory(id).trust;
        if trust.divergent.node != before.divergent.node {
            self.tell(&format!("n{id}: the divergent replica is {:?}", trust.divergent.node));
            self.daemon(id, Command::Divergent(trust.divergent.node).into());
        }
        if trust != before {
            let whom = Whom::Daemon(id, self.machines[id as usize - 1].start);
            self.schedule(2000, whom, What::SaveTrust);
        }
    }

    pub(super) fn save_trust(&mut self, id: u64) {
        let machine = &mut self.machines[id as usize - 1];
        let Some(replica) = machine.daemon.as_ref().and_then(|daemon| daemon.replica()) else {
            return;
        };
        let (trust, saved) = (machine.memory.trust, &mut machine.memory.saved_trust);
        if trust.persist(saved, &replica.shared, replica.node.view()).is_err() {
            let whom = Whom::Daemon(id, machine.start);
            self.schedule(10 * SECOND, whom, What::SaveTrust);
        }
    }

    /// Compares a replica's digest with its stored metadata, as each scrub does.
    pub(super) fn verify_digest(&mut self, id: u64) {
        self.spawn(id, REPAIR_US, |port| async move { port.verify_digest().await });
    }

    /// Starts `holdfast check` on a node. Returns `None` if its replica is not running.
    pub(super) fn check(&mut self, id: u64, scope: Scope) -> Option<Slot<Result<Summary, IntegrityError>>> {
        let store = self.machines[id as usize - 1].replica()?.store.clone();
        Some(self.spawn(id, REPAIR_US, |port| async move {
            let operator = Operator { port, store };
            check::run(&operator.port, &operator, scope).await
        }))
    }
}
