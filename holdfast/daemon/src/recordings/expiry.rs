//! Purges, in batches, the recordings that are older than `archive.keep_for`. Before each removal, `policy` is asked
//! again whether it is allowed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use bytes::Bytes;
use holdfast_fuse_mount::recordings::session::Session;
use holdfast_logging::escape::escape;
use holdfast_proto::recordings::ExpiryPolicy;
use holdfast_recordings::active::{Active as _, lock};
use holdfast_recordings::policy::{self, Deadline, Fate, Permit, Timekeeper};
use holdfast_recordings::purge::{Outcome, Purge};
use holdfast_recordings::{Error, Volume as _, catalog, deletions};
use holdfast_status::words;

use crate::live::Live;
use crate::peers::Peers;

const TICK: Duration = Duration::from_secs(1);
/// The longest interval between two rounds. Rounds are rare because each round and each batch reads the whole catalog.
const ROUND_EVERY_MS_MAX: u64 = 3_600_000;
const RETRY_MS_MAX: u64 = 300_000;
const BATCH: usize = 5000;
const CLOCKS_APART_MS: u64 = 60_000;
/// This record exists once all nodes have been seen with a release that knows legal holds.
const HOLDS_KNOWN: Bytes = Bytes::from_static(b"mrec/holds-known");

/// The state of the rest of the daemon and the cluster that retention depends on.
#[derive(Clone)]
pub(crate) struct Surroundings {
    pub(crate) live: Arc<Live>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) backup: Arc<crate::backup::Facts>,
}

impl Surroundings {
    pub(super) fn ensure_clocks_agree(&self) -> Result<()> {
        let state = self.peers.state();
        for (peer, heard) in state.peers.iter().filter(|(peer, _)| !state.silent.contains_key(*peer)) {
            let is_apart = heard.status.unix_ms > 0 && heard.unix_ms.abs_diff(heard.status.unix_ms) > CLOCKS_APART_MS;
            ensure!(!is_apart, "the clock of {peer} differs from the active node's");
        }
        Ok(())
    }

    /// Fails unless all peers run a release that knows legal holds. A peer that is down or is being resynced passes if
    /// all nodes have once been seen with such a release.
    pub(super) fn ensure_holds_are_known(&self, session: &Session) -> Result<()> {
        let is_recorded = session.get(&HOLDS_KNOWN)?.is_some();
        for peer in self
            .peers
            .client
            .names()
            .iter()
            .filter(|peer| !self.live.now().is_removed(peer))
        {
            let status = self.peers.heard(peer).filter(|it| it.orders.is_some());
            ensure!(
                status.map_or(is_recorded, |it| it.knows_legal_holds),
                "{peer} may run an older release, which would ignore a hold. Upgrade and start it, or remove it. Nothing was changed"
            );
        }
        if !is_recorded {
            session.commit(None, vec![(HOLDS_KNOWN, Some(Bytes::new()))])?;
        }
        Ok(())
    }
}

pub(super) fn wanted(session: &Session) -> Result<Option<ExpiryPolicy>> {
    Ok(session
        .settings()
        .archive
        .map_or(Ok(None), |it| policy::wanted(session, &it))?)
}

struct Expirer<'a> {
    session: &'a Session,
    surroundings: &'a Surroundings,
    timekeeper: Timekeeper,
    /// The error for the last recording of this round that could not be removed.
    failure: Option<anyhow::Error>,
}

pub(super) async fn run(session: &Session, surroundings: &Surroundings) {
    let (mut expirer, mut due_ms) = (
        Expirer {
            session,
            surroundings,
            timekeeper: Timekeeper::default(),
            failure: None,
        },
        0,
    );
    let mut last = ExpiryPolicy::default();
    let report = |error: Option<anyhow::Error>| {
        lock(&session.work().report).retention_failure = error.map(|it| format!("{it:#}"));
    };
    loop {
        tokio::time::sleep(TICK).await;
        if !session.is_serving() {
            continue;
        }
        if session.settings().archive.is_some() {
            // The result is not needed now. The call stores `HOLDS_KNOWN` for later, when a node may be down.
            let _ = surroundings.ensure_holds_are_known(session);
        }
        match expirer.permit() {
            Ok(Some((policy, until))) if session.boottime_ms() >= due_ms || !policy::covers(&last, &policy) => {
                last.clone_from(&policy);
                if due_ms == 0 {
                    report(None);
                }
                let failure = expirer.round(&policy, until).await.err().or(expirer.failure.take());
                due_ms = session.boottime_ms()
                    + (policy.period_ms / 20).min(if failure.is_some() {
                        RETRY_MS_MAX
                    } else {
                        ROUND_EVERY_MS_MAX
                    });
                report(failure.filter(|_| session.is_serving()));
            }
            Ok(Some(_)) => {}
            paused => {
                due_ms = 0;
                report(paused.err());
            }
        }
    }
}

impl Expirer<'_> {
    /// Returns the policy, and the time up to which uploads have expired. An error means that expiry is paused for a
    /// reason that must be reported.
    fn permit(&mut self) -> Result<Option<(ExpiryPolicy, u64)>> {
        let (session, wanted) = (self.session, wanted(self.session)?);
        match self
            .timekeeper
            .permit(session, wanted.as_ref(), session.boottime_ms())?
        {
            Permit::Off => Ok(None),
            Permit::NotIndexed => bail!("the archive's index has not been read completely"),
            Permit::Unconfirmed => bail!("archive.keep_for has not been confirmed with the present settings"),
            Permit::ClockJumped(ahead_ms) => bail!(
                "the clock has jumped by {}, or no node was active for that long",
                words::duration(ahead_ms.unsigned_abs() / 1000)
            ),
            Permit::Until(_)
                if !session.is_serving() || self.surroundings.backup.is_restoring.load(Ordering::Relaxed) =>
            {
                Ok(None)
            }
            Permit::Until(until) => self
                .surroundings
                .ensure_clocks_agree()
                .map(|()| wanted.zip(Some(until))),
        }
    }

    async fn round(&mut self, policy: &ExpiryPolicy, until: u64) -> Result<()> {
        let (session, deadline, mut paths) = (self.session, Deadline::new(policy, until), BTreeSet::new());
        session.follow_directories().await?;
        let mut copies = catalog::within(session, b"").peekable();
        while let Some(mut listed) = copies.next().transpose()? {
            match deadline.fate(&listed, &listed.path) {
                Fate::Due => drop(paths.insert(listed.path)),
                Fate::Misdated => {
                    let _shared = session.work().catalog.read().await;
                    policy::redate(session, &mut listed).unwrap_or_else(|error| self.fail(&listed.path, &error));
                }
                Fate::Later | Fate::Held | Fate::Protected => {}
            }
            let is_full = paths.len() >= BATCH || (copies.peek().is_none() && !paths.is_empty());
            if is_full
                && !self
                    .remove(policy, &deadline, &Vec::from_iter(std::mem::take(&mut paths)))
                    .await?
            {
                return Ok(());
            }
        }
        Ok(deletions::forget_old(session)?)
    }

    fn fail(&mut self, path: &Bytes, error: &Error) {
        if !matches!(error, Error::Changed | Error::Held | Error::Open) {
            self.failure = Some(anyhow!("{}: {error}", escape(path)));
        }
    }

    /// Purges one batch of expired recordings. Returns false if it stopped early because the policy no longer allows
    /// the purge.
    async fn remove(&mut self, policy: &ExpiryPolicy, deadline: &Deadline, paths: &[Bytes]) -> Result<bool> {
        let (session, work) = (self.session, self.session.work());
        let (_no_reindex, shared) = (work.indexing.read().await, work.catalog.read().await);
        let mut purge = Purge::select_expired(session, paths, deadline)?;
        drop(shared);
        let (archives, mut count) = (super::purge::archives(session, &purge).await?, 0_u64);
        let is_complete = loop {
            let _exclusive = work.catalog.write().await;
            if !self.permit()?.is_some_and(|(now, _)| policy::covers(&now, policy)) {
                break false;
            }
            match purge.remove_next(session, &Vec::from_iter(&archives)).await?.as_deref() {
                None => break true,
                Some([.., Outcome::Failed(path, error)]) => self.fail(path, error),
                Some(_) => count += 1,
            }
        };
        if count > 0 {
            tracing::info!(count, "deleted the recordings that archive.keep_for has expired");
        }
        Ok(is_complete)
    }
}
