//! Moves existing call records out of the class `logs`, each time that this node becomes active.
//!
//! The planner gives no new call record that class (see `Class::for_name`). Releases up to 0.5.0 did, and one of them
//! may have been active until this failover.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::local::LocalNode;
use holdfast_replicator::Handle;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::write::request::{Failure, Request};
use holdfast_storage::RealStore;
use holdfast_storage::error::chain;
use holdfast_storage::meta::class::{Class, Wait, is_call_record};
use holdfast_storage::plan::op::{Op, Step};
use holdfast_storage::store::ReadError;
use holdfast_storage::types::Ino;

/// The number of directory entries that are read at once.
const PAGE: usize = 1024;
const DEADLINE_MS: u64 = 10_000;
const RETRY_AFTER: Duration = Duration::from_secs(10);

pub(crate) async fn follow(local: Arc<LocalNode>) {
    let mut views = local.handle.view();
    let mut finished_epoch = None;
    loop {
        let view = views.take();
        if matches!(view.role, Role::Active { .. }) && finished_epoch != Some(view.role_epoch) {
            if let Err(why) = reclassify(&local.handle.of(view.role_epoch)).await {
                tracing::warn!(why, "call records may still have the class `logs`; trying again");
                tokio::time::sleep(RETRY_AFTER).await;
                continue;
            }
            finished_epoch = Some(view.role_epoch);
        }
        if !views.changed().await {
            return;
        }
    }
}

async fn reclassify(handle: &Handle) -> Result<(), String> {
    let store = handle.store().clone();
    let found = tokio::task::spawn_blocking(move || in_class_logs(&store)).await;
    let found = found.map_err(|error| chain(&error))?.map_err(|error| chain(&error))?;
    for ino in &found {
        let (sender, outcome) = tokio::sync::oneshot::channel();
        handle.submit(Request {
            op: Op::Steps(vec![Step::LeaveLogs { ino: *ino }]),
            wait: Wait::Received,
            deadline_ms: handle.deadline_clock_ms() + DEADLINE_MS,
            done: Box::new(move |result| drop(sender.send(result))),
        });
        match outcome.await.unwrap_or(Err(Failure::NotActive)) {
            // A refusal means that the file was deleted meanwhile.
            Ok(_) | Err(Failure::Refused(_)) => {}
            Err(failure) => return Err(failure.to_string()),
        }
    }
    if !found.is_empty() {
        tracing::info!(
            count = found.len(),
            "call records among the logs now have the class `default`"
        );
    }
    Ok(())
}

/// Returns the call records that have inherited the class `logs`. Everything in a directory of call records is one.
fn in_class_logs(store: &RealStore) -> Result<Vec<Ino>, ReadError> {
    let roots = store.class_roots()?.into_iter();
    let roots = roots.filter(|(_, root)| root.class == Class::Logs);
    let mut directories = Vec::from_iter(roots.map(|(ino, _)| (ino, false)));
    let mut visited = HashSet::new();
    let mut found = Vec::new();
    while let Some((directory, has_records)) = directories.pop() {
        let mut after = 0;
        while let Some(page) = unless_deleted(store.readdir(directory, after, PAGE))?
            && let Some((last, _)) = page.last()
        {
            after = *last;
            for (_, child) in &page {
                let is_record = has_records || is_call_record(&child.name);
                if !is_record && child.kind != libc::S_IFDIR {
                    continue;
                }
                let Some(inode) = unless_deleted(store.inode(child.ino))?.filter(|inode| !inode.own_class) else {
                    continue;
                };
                if is_record && inode.class == Class::Logs {
                    found.push(child.ino);
                }
                // A directory that is renamed meanwhile can be met twice.
                if inode.is_dir() && visited.insert(child.ino) {
                    directories.push((child.ino, is_record));
                }
            }
        }
    }
    Ok(found)
}

fn unless_deleted<T>(read: Result<T, ReadError>) -> Result<Option<T>, ReadError> {
    match read {
        Err(ReadError::Refused(_)) => Ok(None),
        read => read.map(Some),
    }
}
