//! The tasks that start repairs: for reads that wait, for blocks found in the background, and for unverified blocks.

use super::Repairer;
use super::repairer::READER_WAITS;
use holdfast_replicator::integrity::{Damage, Environment as _, watch_unverified};
use holdfast_storage::types::BLOCK;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The most reads whose blocks are repaired at the same time, and the most that wait for a repair.
const READS_REPAIRED: usize = 8;
const READS_WAITING: usize = 256;

pub(crate) async fn follow(repairer: Arc<Repairer>) {
    let unverified = watch_unverified(&*repairer, &repairer.shared().handle.store().unverified);
    tokio::join!(reads(&repairer), rounds(&repairer), unverified);
}

async fn reads(repairer: &Arc<Repairer>) {
    let mut reads = repairer.shared().handle.mend_reads();
    let turns = Arc::new(Semaphore::new(READS_REPAIRED));
    let waiting = Arc::new(Semaphore::new(READS_WAITING));
    while let Some(read) = reads.recv().await {
        let Ok(place) = waiting.clone().try_acquire_owned() else {
            let _ = tokio::task::spawn_blocking(read.then).await;
            continue;
        };
        let (repairer, turns) = (repairer.clone(), turns.clone());
        tokio::spawn(async move {
            let end = read.offset.saturating_add(read.len as u64);
            let blocks: Vec<_> = (read.offset / BLOCK..end.div_ceil(BLOCK))
                .map(|number| (read.ino, number))
                .collect();
            let repair = async {
                let _turn = turns.acquire().await;
                repairer.repair(&blocks).await
            };
            if tokio::time::timeout(READER_WAITS, repair).await.is_err() {
                // This read fails, and a later repair serves the next one.
                repairer.shared().damage().defer(&blocks);
            }
            let _ = tokio::task::spawn_blocking(read.then).await;
            drop(place);
        });
    }
}

async fn rounds(repairer: &Repairer) {
    let shared = repairer.shared();
    loop {
        repairer.pause(Damage::ROUND_MS).await;
        let blocks = shared.damage().begin_round(shared.handle.store().take_rotten());
        let repaired = repairer.repair(&blocks).await;
        shared.damage().end_round(&repaired);
    }
}
