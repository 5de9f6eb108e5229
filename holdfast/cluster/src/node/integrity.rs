//! This node's knowledge of corruption and divergence, and the task that saves it. `Trust` records which replicas are
//! untrusted because they diverged or were recently resynced.

use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::control::NodeStatus;
use holdfast_replicator::NodeId;
use holdfast_replicator::integrity::{Damage, DigestWatch, Trust};
use holdfast_storage::error::{StoreError, chain};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::node::local::LocalNode;

const SAVE_RETRY: Duration = Duration::from_secs(10);

pub struct Integrity {
    local: Arc<LocalNode>,
    damage: Mutex<Damage>,
    pub digests: Mutex<DigestWatch>,
    trust: watch::Sender<Trust>,
    /// The trust that is saved in the store. The lock is held while the file is written.
    saved: Mutex<Trust>,
}

impl Integrity {
    pub fn open(local: Arc<LocalNode>) -> Result<Self, StoreError> {
        let (handle, id) = (&local.handle, local.id());
        let trust = Trust::load(handle.store().data.disk(), handle.lineage().history(), id)?;
        handle.set_divergent(trust.divergent.node.map(|node| node.0));
        Ok(Self {
            local,
            damage: Mutex::default(),
            digests: Mutex::default(),
            trust: watch::Sender::new(trust),
            saved: Mutex::new(trust),
        })
    }

    pub fn trust(&self) -> Trust {
        *self.trust.borrow()
    }

    pub fn damage(&self) -> MutexGuard<'_, Damage> {
        self.damage.lock()
    }

    /// Changes the trust in memory. `persist_trust` then saves it.
    pub fn update_trust(&self, change: impl FnOnce(&mut Trust)) {
        self.trust.send_if_modified(|trust| {
            let before = *trust;
            change(trust);
            if trust.divergent.node != before.divergent.node {
                self.local.handle.set_divergent(trust.divergent.node.map(|node| node.0));
            }
            *trust != before
        });
    }

    pub fn hear_trust(&self, from: NodeId, status: &NodeStatus) {
        let view = self.local.view();
        let local = self.local.for_exchange(&view);
        self.update_trust(|trust| local.hear_trust(trust, from, status));
    }

    /// Makes the current trust durable. Returns false after a failure, which is logged.
    pub async fn save_trust(self: &Arc<Self>) -> bool {
        let integrity = self.clone();
        let saved = tokio::task::spawn_blocking(move || integrity.write_trust()).await;
        if let Ok(Err(error)) = &saved {
            let error = chain(error);
            tracing::error!(error, "could not record which replicas are trusted; trying again");
        }
        matches!(saved, Ok(Ok(())))
    }

    fn write_trust(&self) -> Result<(), StoreError> {
        let mut saved = self.saved.lock();
        let trust = self.trust();
        trust.persist(&mut saved, self.local.handle.shared(), &self.local.view())
    }
}

/// Saves the trust whenever it changes.
pub async fn persist_trust(integrity: Arc<Integrity>) {
    let mut changes = integrity.trust.subscribe();
    loop {
        if !integrity.save_trust().await {
            tokio::time::sleep(SAVE_RETRY).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}
