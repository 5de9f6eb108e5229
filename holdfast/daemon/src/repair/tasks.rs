//! The tasks that start repairs: for reads that wait, for blocks found in the background, and for unverified blocks.

use super::Repairer;
use super::repairer::READER_WAITS;
use holdfast_replicator::integrity::{Damage, Environment as _, compare_digests, verify_with_peers, watch_unverified};
use holdfast_storage::meta::Meta as _;
use holdfast_storage::types::{BLOCK, LogIndex};
use holdfast_system::clock::unix_ms;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The maximum number of reads whose blocks are repaired at the same time. `READS_WAITING` limits the reads that wait
/// for a repair.
const READS_REPAIRED: usize = 8;
const READS_WAITING: usize = 256;

pub(crate) async fn follow(repairer: Arc<Repairer>) {
    let unverified = watch_unverified(&*repairer, &repairer.local.handle.store().unverified);
    tokio::join!(repair_for_reads(&repairer), repair_in_rounds(&repairer), unverified);
}

async fn repair_for_reads(repairer: &Arc<Repairer>) {
    let mut reads = repairer.local.handle.repair_reads();
    let turns = Arc::new(Semaphore::new(READS_REPAIRED));
    let waiting = Arc::new(Semaphore::new(READS_WAITING));
    while let Some(read) = reads.recv().await {
        let Ok(permit) = waiting.clone().try_acquire_owned() else {
            let _ = tokio::task::spawn_blocking(read.then).await;
            continue;
        };
        let (repairer, turns) = (repairer.clone(), turns.clone());
        tokio::spawn(async move {
            let end = read.offset.saturating_add(read.len as u64);
            let numbers = read.offset / BLOCK..end.div_ceil(BLOCK);
            let blocks: Vec<_> = numbers.clone().map(|number| (read.ino, number)).collect();
            let repair = async {
                if repairer.view().role.accepts() {
                    let unverified = &repairer.local.handle.store().unverified;
                    verify_with_peers(&*repairer, unverified, read.ino, numbers).await;
                }
                let _turn = turns.acquire().await;
                repairer.repair(&blocks).await
            };
            if tokio::time::timeout(READER_WAITS, repair).await.is_err() {
                // This read fails. The blocks are repaired later, so that a later read can succeed.
                repairer.integrity.damage().defer(&blocks);
            }
            let _ = tokio::task::spawn_blocking(read.then).await;
            drop(permit);
        });
    }
}

async fn repair_in_rounds(repairer: &Repairer) {
    let local = &repairer.local;
    loop {
        repairer.pause(Damage::ROUND_MS).await;
        let blocks = repairer
            .integrity
            .damage()
            .begin_round(local.handle.store().take_corrupt());
        let repaired = repairer.repair(&blocks).await;
        repairer.integrity.damage().end_round(&repaired);
        // This leads to a resync. The other two replicas must agree first, or a fault that all three have in common
        // would take all of them out of service.
        if repairer.scrubber.has_found_corrupt_metadata() && repairer.distrust().divergent == Some(local.id()) {
            let why = "it has failed a scrub, and differs from both other replicas";
            local.handle.store().meta.note_corruption(why);
        }
    }
}

/// Compares the digests of the replicas every few seconds while this node is active.
pub(crate) async fn watch_digests(repairer: Arc<Repairer>) {
    let local = &repairer.local;
    loop {
        let pause_ms = repairer.integrity.digests.lock().pause_ms();
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        let view = local.view();
        if repairer
            .integrity
            .digests
            .lock()
            .is_due(view.role, LogIndex(view.committed))
        {
            compare_now(&repairer).await;
        }
    }
}

/// Compares the digests once. If the comparison fails, the previous result stays in effect.
pub(crate) async fn compare_now(repairer: &Repairer) {
    let Ok(comparison) = compare_digests(repairer).await else {
        return;
    };
    let local = &repairer.local;
    let mut digests = repairer.integrity.digests.lock();
    let did_differ = digests.divergence().is_some();
    repairer
        .integrity
        .update_trust(|trust| digests.observe(&comparison, trust, unix_ms()));
    match digests.divergence() {
        None if did_differ => tracing::info!("the replicas are equal again"),
        Some(found) if !did_differ => tracing::error!(
            groups = ?local.group_names(&found.groups),
            divergent = found.divergent.map(|node| local.name_of(node.0)),
            "the replicas differ; `holdfast check` shows where"
        ),
        _ => {}
    }
}
