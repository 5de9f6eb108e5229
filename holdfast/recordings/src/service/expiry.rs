//! Purges, in batches, the recordings that are older than `archive.keep_for`.
//!
//! `crate::policy` decides whether recordings may expire, and is asked again before each removal. The
//! *catalog* is the cluster's list of archived copies. A *round* is one pass over the catalog. A recording is *stuck*
//! if it has expired but cannot be deleted.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use holdfast_health::status::words;
use holdfast_proto::recordings::ExpiryPolicy;
use holdfast_system::clock::boottime_ms;
use holdfast_system::escape::escape;

use crate::archiver::twice;
use crate::policy::{self, Deadline, Permit, Timekeeper};
use crate::purge::{Outcome, Purge, Stuck, Survey};
use crate::session::Session;
use crate::{Error, deletions};

const TICK: Duration = Duration::from_secs(1);
/// The longest interval between two rounds. Rounds are rare because each round and each batch reads the whole catalog.
const ROUND_EVERY_MS_MAX: u64 = 3_600_000;
/// The longest interval after a round that has failed.
const RETRY_MS_MAX: u64 = 300_000;
const BATCH: usize = 5000;
/// Expiry pauses while a peer's wall clock differs from this node's by more than this.
const CLOCK_SKEW_MS_MAX: u64 = 60_000;

/// Fails if the wall clock of an answering peer differs too much from this node's.
pub(super) fn ensure_clocks_agree(session: &Session) -> Result<()> {
    let state = session.inputs.peers.state();
    for (peer, heard) in state.peers.iter().filter(|(peer, _)| !state.silent.contains_key(*peer)) {
        let is_skewed = heard.status.unix_ms > 0 && heard.unix_ms.abs_diff(heard.status.unix_ms) > CLOCK_SKEW_MS_MAX;
        ensure!(!is_skewed, "the clock of {peer} differs from the active node's");
    }
    Ok(())
}

/// Returns the expiry policy that the settings ask for, if any.
pub(super) fn configured_policy(session: &Session) -> Result<Option<ExpiryPolicy>> {
    Ok(session
        .settings()
        .archive
        .map_or(Ok(None), |archive| policy::wanted(session, &archive))?)
}

/// Explains why these recordings cannot be deleted. Returns a line for each kind of reason, with one example.
pub(super) fn describe_stuck(stuck: &[Stuck]) -> Vec<String> {
    // Each group has its first recording and the number of further ones.
    let mut groups = Vec::<(&Stuck, u64)>::new();
    for recording in stuck {
        match groups
            .iter_mut()
            .find(|(first, _)| discriminant(&first.why) == discriminant(&recording.why))
        {
            Some((_, others)) => *others += 1,
            None => groups.push((recording, 0)),
        }
    }
    let line = |(Stuck { path, why }, others): (&Stuck, u64)| match others {
        0 => format!("{}: {why}", escape(path)),
        _ => format!("{} and {others} more: {why}", escape(path)),
    };
    groups.into_iter().map(|group| words::abridge(&line(group))).collect()
}

/// The state of the expiry during one period as the active node.
struct Expirer<'a> {
    session: &'a Session,
    timekeeper: Timekeeper,
    /// The paths of the expired recordings that the last round could not delete.
    stuck: BTreeSet<Bytes>,
}

/// Runs rounds of expiry until the future is dropped, and keeps the last failure for status.
pub(super) async fn run(session: &Session) {
    let mut expirer = Expirer {
        session,
        timekeeper: Timekeeper::default(),
        stuck: BTreeSet::new(),
    };
    let mut due_ms = 0;
    let mut last_policy = ExpiryPolicy::default();
    let report_failure = |error: Option<anyhow::Error>| {
        session.work.report.lock().retention_failure = error.map(|error| format!("{error:#}"));
    };
    loop {
        tokio::time::sleep(TICK).await;
        if !session.is_serving() {
            continue;
        }
        session.inputs.confirmed.follow_file();
        match expirer.permit() {
            // A round runs when it is due, and at once if the policy deletes more than that of the last round.
            Ok(Some((policy, until))) if boottime_ms() >= due_ms || !policy::covers(&last_policy, &policy) => {
                last_policy.clone_from(&policy);
                // This is the first round since the start or a pause, so the reason for that pause is over.
                if due_ms == 0 {
                    report_failure(None);
                }
                let failure = twice(async || expirer.round(&policy, until).await).await.err();
                due_ms = boottime_ms()
                    + (policy.period_ms / 20).min(if failure.is_some() {
                        RETRY_MS_MAX
                    } else {
                        ROUND_EVERY_MS_MAX
                    });
                report_failure(failure.filter(|_| session.is_serving()));
            }
            Ok(Some(_)) => {}
            // Expiry is off or paused. A round runs as soon as it is allowed again.
            paused => {
                due_ms = 0;
                report_failure(paused.err());
            }
        }
    }
}

impl Expirer<'_> {
    /// Returns the policy, and the time up to which uploads have expired. `None` means that expiry is off, or paused
    /// for a reason that needs no report. An error means that it is paused for a reason that must be reported.
    fn permit(&mut self) -> Result<Option<(ExpiryPolicy, u64)>> {
        let (session, wanted) = (self.session, configured_policy(self.session)?);
        match self.timekeeper.permit(session, wanted.as_ref(), boottime_ms())? {
            Permit::Off => Ok(None),
            Permit::NotIndexed => bail!("the archive's index has not been read completely"),
            Permit::Unconfirmed if policy::may_lack_holds(session)? => {
                bail!("a restore could not bring back the legal holds. Set them again before you confirm")
            }
            Permit::Unconfirmed => bail!("archive.keep_for has not been confirmed with the present settings"),
            Permit::ClockJumped(ahead_ms) => bail!(
                "the clock has jumped by {}, or no node was active for that long",
                words::duration(ahead_ms.unsigned_abs() / 1000)
            ),
            Permit::Until(_)
                if !session.is_serving() || session.inputs.restore.is_restoring.load(Ordering::Relaxed) =>
            {
                Ok(None)
            }
            Permit::Until(until) => ensure_clocks_agree(session).map(|()| wanted.zip(Some(until))),
        }
    }

    /// Purges all recordings that were first uploaded up to the time `until`. Fails if an expired recording stays.
    async fn round(&mut self, policy: &ExpiryPolicy, until: u64) -> Result<()> {
        let (session, work) = (self.session, &self.session.work);
        let (deadline, mut survey) = (Deadline::new(policy, until), Survey::default());
        loop {
            // A purge must know all archived copies, so no reindex may run until this batch has been removed.
            let (_no_reindex, shared) = (work.indexing.read().await, work.catalog.read().await);
            let plan = survey.next_plan(session, &deadline, BATCH)?;
            // A copy whose upload time cannot be right begins its retention period now.
            for mut listed in survey.misdated.drain(..) {
                let failure = policy::redate(session, &mut listed).err();
                survey.stuck.extend(failure.map(|why| Stuck { path: listed.path, why }));
            }
            // Each removal takes the catalog's lock exclusively.
            drop(shared);
            let Some(purge) = plan else { break };
            if !self.purge_batch(policy, purge, &mut survey.stuck).await? {
                return Ok(());
            }
        }
        deletions::forget_old(session)?;
        // Some obstacles are usually brief, such as an open file. Report those only if the last round could not delete
        // the recording either.
        let stuck_before = std::mem::replace(
            &mut self.stuck,
            survey.stuck.iter().map(|stuck| stuck.path.clone()).collect(),
        );
        let is_often_brief = |stuck: &Stuck| {
            matches!(
                stuck.why,
                Error::Changed | Error::Held | Error::Open | Error::NotArchived
            )
        };
        survey
            .stuck
            .retain(|stuck| !is_often_brief(stuck) || stuck_before.contains(&stuck.path));
        ensure!(survey.stuck.is_empty(), describe_stuck(&survey.stuck).join(". "));
        Ok(())
    }

    /// Purges one batch of expired recordings. Returns false if it stopped early because the policy no longer allows
    /// the purge.
    async fn purge_batch(&mut self, policy: &ExpiryPolicy, mut purge: Purge, stuck: &mut Vec<Stuck>) -> Result<bool> {
        let (session, work) = (self.session, &self.session.work);
        let (archives, mut count) = (super::purge::archives(session, &purge).await?, 0_u64);
        let is_complete = loop {
            let _exclusive = work.catalog.write().await;
            // A batch can take long. Ask again for each recording, because the settings or the clocks may have changed.
            if !self
                .permit()?
                .is_some_and(|(current, _)| policy::covers(&current, policy))
            {
                break false;
            }
            match purge
                .remove_next(session, &Vec::from_iter(&archives))
                .await?
                .map(|mut outcomes| outcomes.pop())
            {
                None => break true,
                Some(Some(Outcome::Failed(path, why))) => stuck.push(Stuck { path, why }),
                Some(_) => count += 1,
            }
        };
        if count > 0 {
            tracing::info!(count, "deleted the recordings that archive.keep_for has expired");
        }
        Ok(is_complete)
    }
}
