//! Answers `holdfast recordings hold`, `release`, `retention` and `take-over`, and tells a restore what has been purged.
//!
//! A legal hold keeps a recording from expiring or being purged. The *catalog* is the cluster's list of archived
//! copies. A *reindex* reads the archive's own index, and adds the copies that the catalog lacks.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use holdfast_proto::recordings::retention_server::Retention;
use holdfast_proto::recordings::{
    DeletionsRequest, ExpiryPolicy, FindCopyRequest, FoundCopy, HoldRequest, Item, LegalHold, Piece, ReviewRequest,
    Reviewed, TakeOverRequest, TakenOver,
};
use holdfast_system::clock::boottime;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status};

use super::Sessions;
use super::expiry::{configured_policy, describe_stuck, ensure_clocks_agree};
use super::purge::{REINDEX_WITHIN, attach_as_owner, await_index};
use super::tally::Tally;
use crate::hold::as_reason;
use crate::policy::{self, Deadline};
use crate::purge::{Edited, HoldEdit, Purge, Survey};
use crate::service::grpc::{Answers, send};
use crate::session::Session;
use crate::{Error, Volume as _, carried, catalog, deletions, is_within, sharing};

/// A legal hold waits this long for the upload of a call that has just ended.
const UPLOAD_WITHIN: Duration = Duration::from_secs(15);
const REASON_BYTES_MAX: usize = 500;
/// How long the operator may take to confirm. The confirmation applies to the count and the date that were shown, so it
/// must be recent.
const ANSWER_WITHIN_MS: u64 = 3_600_000;
const DELETIONS_PER_PIECE: usize = 1000;
/// Each batch reads the whole catalog, so a review uses larger batches than the expiry does.
const REVIEW_BATCH: usize = 100_000;
const NOT_INDEXED: &str =
    "the archive's index has not been read yet; run the command again later, or see `holdfast status`";

impl Sessions {
    /// Checks that the caller is a local program or a current peer. Both may call `Retention` and `Holds`.
    pub(super) fn admit<T>(&self, request: &Request<T>) -> Result<(), Status> {
        holdfast_cluster::node::peers::admit(&self.inputs.local.live, request)
    }
}

#[tonic::async_trait]
impl Retention for Sessions {
    type HoldStream = Answers<Item>;
    type ReviewStream = Answers<Reviewed>;
    type DeletionsStream = Answers<Piece>;
    type TakeOverStream = Answers<TakenOver>;

    async fn hold(&self, request: Request<HoldRequest>) -> Result<Response<Answers<Item>>, Status> {
        self.admit(&request)?;
        let verb = if request.get_ref().release { "released" } else { "held" };
        self.change(request, verb, hold)
    }

    async fn review(&self, request: Request<ReviewRequest>) -> Result<Response<Answers<Reviewed>>, Status> {
        self.admit(&request)?;
        // The same call also confirms an edit of the rules that delete local recordings, which needs no review.
        if !request.get_ref().confirmed_rules.is_empty() {
            let rules = request.into_inner().confirmed_rules;
            return self.answer(async move |session, sender| {
                session.inputs.confirmed.confirm(&rules).await?;
                send(sender, Reviewed::default()).await
            });
        }
        self.change(
            request,
            "confirmed the expiry of",
            async |session, request, sender, tally| {
                let reviewed = review(session, request.confirmed.as_ref()).await?;
                tally.changed.set(reviewed.due + reviewed.later);
                send(sender, reviewed).await
            },
        )
    }

    async fn deletions(&self, request: Request<DeletionsRequest>) -> Result<Response<Answers<Piece>>, Status> {
        self.admit(&request)?;
        self.answer(async move |session, sender| {
            let mut lines = deletions::recorded(session)
                .map(|found| found.map(|deletion| format!("{deletion}\n")))
                .peekable();
            while lines.peek().is_some() {
                let data = lines
                    .by_ref()
                    .take(DELETIONS_PER_PIECE)
                    .collect::<Result<String, _>>()?
                    .into();
                send(sender, Piece { data }).await?;
            }
            Ok(())
        })
    }

    async fn take_over(&self, request: Request<TakeOverRequest>) -> Result<Response<Answers<TakenOver>>, Status> {
        self.admit(&request)?;
        self.change(request, "took over", async |session, request, sender, tally| {
            let other_owner = take_over(session, request.dry_run, tally).await?;
            send(sender, TakenOver { other_owner }).await
        })
    }

    async fn find_copy(&self, request: Request<FindCopyRequest>) -> Result<Response<FoundCopy>, Status> {
        self.admit(&request)?;
        let current = self.inputs.local.live.current();
        let settings = current.config.recordings.archive.as_ref();
        Ok(Response::new(sharing::find(settings, request.into_inner()).await))
    }
}

/// Makes this cluster the owner of the configured archive. Returns the description of the other cluster that has owned
/// it, or nothing if there was none.
async fn take_over(session: &Session, dry_run: bool, tally: &Tally) -> Result<String> {
    if session.settings().archive.is_none() {
        return Ok(String::new());
    }
    let is_replaced = false;
    let archive = session.attach(is_replaced).await?;
    let other_owner = match archive.confirm_owner(session).await {
        Err(Error::NotOwner(other)) => other,
        outcome => return Ok(outcome.map(|()| String::new())?),
    };
    if !dry_run {
        let _no_purge = session.work.indexing.write().await;
        archive.take_over(session, &tokio::task::yield_now).await?;
        tally.changed.set(catalog::within(session, b"").count() as u64);
    }
    Ok(other_owner)
}

/// Sets or releases the legal hold on the recordings at the request's paths, and sends an item for each.
async fn hold(session: &Session, request: &HoldRequest, sender: &mpsc::Sender<Item>, tally: &Tally) -> Result<()> {
    let reason = as_reason(&request.reason);
    ensure!(
        (1..=REASON_BYTES_MAX).contains(&reason.len()),
        "--reason: expected 1 to {REASON_BYTES_MAX} bytes of text"
    );
    let archive = attach_as_owner(session)
        .await
        .context("a hold is kept in the archive, so nothing was changed")?;
    let may_be_unread = false;
    let _no_reindex = timeout(REINDEX_WITHIN, await_index(session, may_be_unread))
        .await
        .ok()
        .context(NOT_INDEXED)??;
    // A hold is stored with the archived copy, so wait a moment for selected files that are not uploaded yet.
    let until = boottime() + UPLOAD_WITHIN;
    let mut selected = loop {
        let shared = session.work.catalog.read().await;
        let selected = Purge::select_for_hold(session, &request.paths)?;
        drop(shared);
        if request.release || !selected.awaits_upload() || boottime() > until {
            break selected;
        }
        sleep(Duration::from_secs(1)).await;
    };
    let edit = match request.release {
        true => HoldEdit::End(selected.reason_to_end(session, &request.paths, &reason)?),
        false => HoldEdit::Add(LegalHold {
            reason,
            unix_ms: session.unix_ms(),
        }),
    };
    let report = async |path, outcome: Result<Edited, Error>| {
        let mut item = Item {
            path,
            ..Item::default()
        };
        match outcome {
            Ok(edited) => {
                item.changed = edited.is_changed;
                item.stays_held = request.release && edited.hold.is_some();
            }
            Err(error) => item.failure = error.to_string(),
        }
        tally.note(item.changed, &item.failure);
        send(sender, item).await
    };
    // A restore may have imported holds whose recordings were not restored. Those are released too.
    let released = match &edit {
        HoldEdit::End(reason) => carried::release(session, &request.paths, reason)?,
        HoldEdit::Add(_) => Vec::new(),
    };
    // A path without recordings is an error, unless such an imported hold was just released there.
    for path in request.paths.iter().filter(|path| !selected.has_any_within(path)) {
        let was_held = released.iter().any(|released| is_within(released, path));
        let edited = Edited {
            is_changed: true,
            hold: None,
        };
        report(path.clone(), was_held.then_some(edited).ok_or(Error::NoSuchRecording)).await?;
    }
    // Change one recording at a time. Nothing else may change the catalog or the archive during that step.
    loop {
        let exclusive = session.work.catalog.write().await;
        let Some((path, outcome)) = selected.hold_next(session, &archive, &edit).await else {
            return Ok(());
        };
        drop(exclusive);
        session.work.is_renewal_wanted.store(true, Ordering::Relaxed);
        report(path, outcome).await?;
    }
}

/// Counts the recordings that the configured `archive.keep_for` would delete. If `shown` is set, the operator has
/// confirmed that policy, and the confirmation is recorded.
async fn review(session: &Session, shown: Option<&ExpiryPolicy>) -> Result<Reviewed> {
    // Wait until the archive's index has been read, because it may have copies and holds that the catalog lacks.
    let until = boottime() + REINDEX_WITHIN;
    let wanted = loop {
        match configured_policy(session)? {
            None => return Ok(Reviewed::default()),
            Some(wanted) if policy::is_indexed(session, &wanted)? => break wanted,
            Some(_) => ensure!(boottime() < until, NOT_INDEXED),
        }
        sleep(Duration::from_millis(200)).await;
    };
    // Plan the expiry without running it. The survey counts the recordings as it goes.
    let deadline = Deadline::new(&wanted, wanted.unix_ms.saturating_sub(wanted.period_ms));
    let (shared, mut survey) = (session.work.catalog.read().await, Survey::default());
    while survey.next_plan(session, &deadline, REVIEW_BATCH)?.is_some() {}
    drop(shared);
    let mut answer = Reviewed {
        due: survey.due,
        later: survey.later,
        held: survey.held,
        protected: survey.protected,
        stuck: survey.stuck.len() as u64,
        why_stuck: describe_stuck(&survey.stuck).join("\n"),
        may_lack_holds: policy::may_lack_holds(session)?,
        ..Reviewed::default()
    };
    // Accept the confirmation only if it is recent, and the current policy deletes no more than the one that was shown.
    if let Some(shown) = shown {
        ensure_clocks_agree(session)?;
        ensure!(
            policy::covers(shown, &wanted) && shown.unix_ms.abs_diff(wanted.unix_ms) < ANSWER_WITHIN_MS,
            "the settings or the time have changed since the question; run the command again"
        );
        policy::confirm(session, &wanted)?;
        session.work.report.lock().retention_failure = None;
    }
    if let Some(confirmed) = policy::confirmed(session)? {
        answer.is_confirmed = policy::covers(&confirmed, &wanted);
        answer.clock_ahead_ms = policy::clock_jump(&confirmed, wanted.unix_ms).unwrap_or(0);
    }
    Ok(Reviewed {
        policy: Some(wanted),
        ..answer
    })
}
