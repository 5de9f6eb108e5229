//! Runs a purge, which removes recordings together with their kept versions and archived copies. This module opens the
//! archives that the purge needs, runs it step by step and describes its outcome.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use holdfast_proto::recordings::{Item, PurgeRequest, State};
use tokio::sync::{RwLockReadGuard, mpsc};
use tokio::time::timeout;

use super::tally::Tally;
use crate::archive::{Archive, current, holds};
use crate::prompts::Prompts;
use crate::purge::{Choice, Outcome, Purge};
use crate::service::grpc::send;
use crate::session::{Session, describe_copy};
use crate::store;

/// A purge must know all archived copies, so it waits this long for a reindex to finish. A reindex adds the archived
/// recordings that the cluster does not list yet.
pub(super) const REINDEX_WITHIN: Duration = Duration::from_secs(20);

/// Runs `holdfast recordings purge`, and sends an item for each file, version or copy that it removes or refuses.
pub(super) async fn purge(
    session: &Session,
    request: &PurgeRequest,
    sender: &mpsc::Sender<Item>,
    tally: &Tally,
) -> Result<()> {
    let work = &session.work;
    // The purge must know all archived copies. Wait until the archive's index has been read, and keep a reindex from
    // running until the purge has ended.
    let _no_reindex = match request.dry_run {
        true => None,
        false => Some(timeout(REINDEX_WITHIN, await_index(session, request.forget_unreachable)).await.ok().context(
            "the archive's index has not been read yet, so nothing was removed; run the command again later, or see \
             `holdfast status`",
        )??),
    };
    let choice = if request.all { Choice::All } else { Choice::Only };
    let choice = request.id.as_deref().map_or(choice, Choice::Id);
    let mut purge = {
        let _shared = work.catalog.read().await;
        let prompts = Prompts::new(session.settings().archive.as_ref());
        Purge::select(session, &request.paths, choice, &prompts)?
    };
    // Check the whole selection before the first removal, so that a refusal leaves everything in place.
    let mut archives = archives(session, &purge).await.context("nothing was removed")?;
    let refusals = purge
        .check(session, &Vec::from_iter(&archives), request.forget_unreachable)
        .await?;
    let refused = !refusals.is_empty();
    for item in purge.take_spared().filter(|_| !refused).map(describe) {
        tally.note_failure(&item.failure);
        send(sender, item).await?;
    }
    if refused || request.dry_run {
        for outcome in if refused { refusals } else { purge.preview(session)? } {
            let item = Item {
                refused,
                ..describe(outcome)
            };
            tally.note_failure(&item.failure);
            send(sender, item).await?;
        }
        return Ok(());
    }
    if archives.is_empty() && session.settings().archive.is_some() {
        // A selected file may be uploaded before the purge reaches it, so the archive is opened anyway. If it cannot be
        // opened, the purge fails only for such a file.
        archives.extend(attach_as_owner(session).await);
    }
    // Remove one recording at a time. The catalog, which lists the archived copies, is locked only for that step, so
    // other work goes on and an interrupted command stops between two recordings.
    loop {
        let exclusive = work.catalog.write().await;
        if sender.is_closed() {
            bail!("the command was interrupted");
        }
        let Some(outcomes) = purge.remove_next(session, &Vec::from_iter(&archives)).await? else {
            return Ok(());
        };
        // Release the lock before sending, because a slow client can block the channel.
        drop(exclusive);
        let items = Vec::from_iter(outcomes.into_iter().map(describe));
        let failure = items.last().map_or("", |item| &item.failure);
        tally.note(failure.is_empty(), failure);
        for item in items {
            send(sender, item).await?;
        }
    }
}

/// Waits until the archive's index has been read, unless `may_be_unread` is set. The returned guard prevents a reindex.
pub(super) async fn await_index(session: &Session, may_be_unread: bool) -> Result<RwLockReadGuard<'_, ()>> {
    loop {
        let guard = session.work.indexing.read().await;
        let is_unread =
            session.settings().archive.is_some() && current(session)?.is_some_and(|known| !known.is_indexed);
        if !is_unread || may_be_unread {
            return Ok(guard);
        }
        drop(guard);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Opens the configured archive for a change. It fails if another cluster owns it.
pub(super) async fn attach_as_owner(session: &Session) -> crate::Result<Archive> {
    let is_replaced = false;
    let archive = session.attach(is_replaced).await?;
    archive.confirm_owner(session).await.map(|()| archive)
}

/// Opens the archives that hold the selected copies: the configured one, and each earlier one that can be reached and
/// is still this cluster's.
pub(super) async fn archives(session: &Session, purge: &Purge) -> Result<Vec<Archive>> {
    // One copy from each archive is enough to find that archive.
    let samples = BTreeMap::from_iter(
        purge
            .copies()
            .map(|listed| ((&listed.copy.archive, &listed.copy.url), &listed.copy)),
    );
    let mut archives = Vec::new();
    if !samples.is_empty() && session.settings().archive.is_some() {
        archives.push(attach_as_owner(session).await?);
    }
    for copy in samples.into_values() {
        for (known, settings) in session.origins(copy)? {
            if !archives.iter().any(|archive| holds(&archive.known, copy)) {
                // A failure is only logged, because the purge refuses a copy whose archive is not in the list.
                let open = async {
                    let archive = Archive::open(store::open(&settings)?, known).await?;
                    archive.confirm_owner(session).await.map(|()| archive)
                };
                match open.await {
                    Ok(archive) => archives.push(archive),
                    Err(error) => tracing::warn!(url = copy.url, %error, "cannot open an earlier archive"),
                }
            }
        }
    }
    Ok(archives)
}

/// Converts the outcome for one file, version or copy into the item that the command prints.
fn describe(outcome: Outcome) -> Item {
    let local = |path, state: State| Item {
        path,
        state: state.into(),
        local: true,
        changed: true,
        ..Item::default()
    };
    match outcome {
        Outcome::File(file) => Item {
            attributes: Some(file.attributes),
            ..local(file.path, State::Complete)
        },
        Outcome::Version(version) => Item {
            id: format!("v{}", version.ino),
            ..local(version.path, State::Kept)
        },
        Outcome::Copy(listed) => Item {
            changed: true,
            ..describe_copy(&listed)
        },
        Outcome::Shared(listed) => Item {
            skipped: "its object stays for another recording with the same content".into(),
            ..describe(Outcome::Copy(listed))
        },
        Outcome::Failed(path, error) => Item {
            path,
            failure: error.to_string(),
            ..Item::default()
        },
    }
}
