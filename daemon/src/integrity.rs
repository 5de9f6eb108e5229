//! What this node knows about corruption and divergence, and the tasks that keep it current and on disk.

use crate::repair::Repairer;
use crate::shared::Shared;
use holdfast_proto::control::NodeStatus;
use holdfast_replicator::clock::unix_ms;
use holdfast_replicator::integrity::{Damage, DigestWatch, Trust, compare_digests};
use holdfast_replicator::{Handle, NodeId};
use holdfast_storage::error::{StoreError, chain};
use holdfast_storage::types::LogIndex;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

const SAVE_RETRY: Duration = Duration::from_secs(10);

pub(crate) struct Integrity {
    damage: Mutex<Damage>,
    digests: Mutex<DigestWatch>,
    trust: watch::Sender<Trust>,
    /// What the store has recorded. The lock is held while the file is written.
    saved: Mutex<Trust>,
}

/// The result of the active node's last comparison, if the replicas differed.
pub(crate) struct Divergence {
    pub(crate) odd_one_out: Option<String>,
    pub(crate) since_unix_ms: u64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Integrity {
    pub(crate) fn open(handle: &Handle, id: NodeId) -> Result<Self, StoreError> {
        let trust = Trust::load(handle.store().data.disk(), handle.lineage().history(), id)?;
        handle.odd_one_out(trust.divergent.node.map(|node| node.0));
        Ok(Self {
            damage: Mutex::default(),
            digests: Mutex::default(),
            trust: watch::Sender::new(trust),
            saved: Mutex::new(trust),
        })
    }

    pub(crate) fn trust(&self) -> Trust {
        *self.trust.borrow()
    }
}

impl Shared {
    pub(crate) fn damage(&self) -> MutexGuard<'_, Damage> {
        lock(&self.integrity.damage)
    }

    pub(crate) fn divergence(&self) -> Option<Divergence> {
        lock(&self.integrity.digests).divergence().map(|found| Divergence {
            odd_one_out: found.divergent.map(|node| self.name_of(node.0)),
            since_unix_ms: found.since_unix_ms,
        })
    }

    /// The name of the divergent replica.
    pub(crate) fn odd_one_out(&self) -> Option<String> {
        let node = self.integrity.trust().divergent.node;
        node.map(|node| self.name_of(node.0))
    }

    /// Changes the trust in memory. `keep_trust` then saves it.
    pub(crate) fn update_trust(&self, change: impl FnOnce(&mut Trust)) {
        self.integrity.trust.send_if_modified(|trust| {
            let before = *trust;
            change(trust);
            if trust.divergent.node != before.divergent.node {
                self.handle.odd_one_out(trust.divergent.node.map(|node| node.0));
            }
            *trust != before
        });
    }

    pub(crate) fn hear_trust(&self, from: NodeId, status: &NodeStatus) {
        let view = self.view();
        let local = self.local(&view);
        self.update_trust(|trust| local.hear_trust(trust, from, status));
    }

    /// Makes the current trust durable. Returns false after a failure, which is logged.
    pub(crate) async fn save_trust(self: &Arc<Self>) -> bool {
        let shared = self.clone();
        let saved = tokio::task::spawn_blocking(move || shared.write_trust()).await;
        if let Ok(Err(error)) = &saved {
            let error = chain(error);
            tracing::error!(error, "could not record which replicas are trusted; trying again");
        }
        matches!(saved, Ok(Ok(())))
    }

    fn write_trust(&self) -> Result<(), StoreError> {
        let mut saved = lock(&self.integrity.saved);
        let trust = self.integrity.trust();
        trust.persist(&mut saved, self.handle.shared(), &self.view())
    }
}

/// Saves the trust whenever it changes.
pub(crate) async fn keep_trust(shared: Arc<Shared>) {
    let mut changes = shared.integrity.trust.subscribe();
    loop {
        if !shared.save_trust().await {
            tokio::time::sleep(SAVE_RETRY).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Compares the digests of the replicas every few seconds while this node is active.
pub(crate) async fn watch_digests(repairer: Arc<Repairer>) {
    let shared = repairer.shared();
    loop {
        let pause_ms = lock(&shared.integrity.digests).pause_ms();
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        let view = shared.view();
        if lock(&shared.integrity.digests).is_due(view.role, LogIndex(view.committed)) {
            compare_now(&repairer).await;
        }
    }
}

/// Compares the digests once. Without answers, what was known stays.
pub(crate) async fn compare_now(repairer: &Repairer) {
    let Ok(comparison) = compare_digests(repairer).await else {
        return;
    };
    let shared = repairer.shared();
    let mut digests = lock(&shared.integrity.digests);
    let did_differ = digests.divergence().is_some();
    shared.update_trust(|trust| digests.observe(&comparison, trust, unix_ms()));
    match digests.divergence() {
        None if did_differ => tracing::info!("the replicas are equal again"),
        Some(found) if !did_differ => tracing::error!(
            groups = ?shared.group_names(&found.groups),
            divergent = found.divergent.map(|node| shared.name_of(node.0)),
            "the replicas differ; `holdfast check` shows where"
        ),
        _ => {}
    }
}
