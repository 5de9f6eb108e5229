//! Decides whether recordings may expire under `archive.keep_for`, and up to which upload time (rule 8 in `lib.rs`).
//!
//! A *policy* is a retention period together with the files and the archive to which it applies. The *wanted* policy
//! comes from the configuration. The *confirmed* one is a replicated record of what the operator has agreed to.
//!
//! 1. Nothing expires unless the confirmed policy deletes at least as much as the wanted one, in the same archive.
//! 2. The confirmed policy has the *counted time*: the time of the confirmation, which active nodes advance by their
//!    monotonic clocks. The earlier of that and the wall clock decides, so no jump of the wall clocks makes anything
//!    expire early. Time in which no node is active is not counted.
//! 3. If the two times are more than a day apart, nothing expires until the operator accepts the wall clock.
//! 4. An upload is dated with the later of the two times. If the wall clock is far behind, the upload gets its date
//!    later, from [`redate`].

use bytes::Bytes;
use holdfast_config::recordings::Archive as Settings;
use holdfast_proto::recordings::{ArchivedCopy, ExpiryPolicy};
use prost::Message as _;

use crate::catalog::{self, Listed, put};
use crate::prompts::Prompts;
use crate::{Change, Error, Result, Volume, archive, names};

const POLICY: Bytes = Bytes::from_static(b"mrec/policy");
const HOLDS_LOST: Bytes = Bytes::from_static(b"mrec/holds-lost");
/// How far the wall clock and the counted time may be apart.
pub(crate) const TOLERANCE_MS: u64 = 24 * 3_600_000;
/// A failover loses at most this much of the counted time.
const SAVE_EVERY_MS: u64 = 60_000;
/// The beginning of 2026. No release existed before that, so an earlier date comes from a wrong clock.
pub(crate) const PLAUSIBLE_FROM_MS: u64 = 1_767_225_600_000;

/// Whether recordings may expire now, and why not otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permit {
    /// `archive.keep_for` is not set.
    Off,
    /// The archive's index has not been read, and may have legal holds that the cluster does not know.
    NotIndexed,
    /// The operator has not confirmed the wanted policy.
    Unconfirmed,
    /// The wall clock is ahead of the counted time by this many milliseconds, or behind it if the number is negative.
    ClockJumped(i64),
    /// The contents that were first uploaded up to this Unix time in milliseconds have expired.
    Until(u64),
}

/// Returns the policy that the operator has confirmed. Its `unix_ms` is the counted time when it was last saved.
pub(crate) fn confirmed(volume: &impl Volume) -> Result<Option<ExpiryPolicy>> {
    let decode = |value| ExpiryPolicy::decode(value).map_err(|_| Error::Corrupt("the record of the retention period"));
    volume.get(&POLICY)?.map(decode).transpose()
}

/// Returns the policy that the settings ask for, with the time of the wall clock.
pub(crate) fn wanted(volume: &impl Volume, settings: &Settings) -> Result<Option<ExpiryPolicy>> {
    let archive = archive::known_at(volume, &crate::store::address(settings))?
        .unwrap_or_default()
        .id;
    Ok(settings.keep_for.map(|period| ExpiryPolicy {
        period_ms: period.as_millis() as u64,
        mixed: settings.mixed_directories(),
        include: settings.delete_include.iter().map(ToString::to_string).collect(),
        archive,
        unix_ms: volume.unix_ms(),
    }))
}

/// Returns true if `wanted` deletes nothing that `confirmed` would keep.
pub(crate) fn covers(confirmed: &ExpiryPolicy, wanted: &ExpiryPolicy) -> bool {
    #[cfg(test)]
    if crate::model::Mutation::TrustTheFile.is_on() {
        return true;
    }
    confirmed.archive == wanted.archive
        && confirmed.period_ms <= wanted.period_ms
        && confirmed.mixed.iter().all(|directory| wanted.mixed.contains(directory))
        && wanted.include.iter().all(|pattern| confirmed.include.contains(pattern))
}

/// Returns by how much the wall clock is ahead of the counted time, if they are too far apart.
pub(crate) fn clock_jump(confirmed: &ExpiryPolicy, unix_ms: u64) -> Option<i64> {
    (unix_ms.abs_diff(confirmed.unix_ms) > TOLERANCE_MS).then(|| unix_ms.wrapping_sub(confirmed.unix_ms).cast_signed())
}

/// Returns true if the wanted policy's archive is the current one, and its index has been read.
pub(crate) fn is_indexed(volume: &impl Volume, wanted: &ExpiryPolicy) -> Result<bool> {
    Ok(archive::current(volume)?.is_some_and(|current| current.is_indexed && current.id == wanted.archive))
}

/// Records the policy that the operator has been shown, together with its time.
pub(crate) fn confirm(volume: &impl Volume, shown: &ExpiryPolicy) -> Result<()> {
    let editing = volume.edit();
    volume.commit(None, vec![put(POLICY, shown), (HOLDS_LOST, None)])?;
    drop(editing);
    volume.sync()
}

/// Returns the change that withdraws the confirmation.
pub(crate) fn withdrawal() -> Change {
    (POLICY, None)
}

/// Withdraws the confirmation, because a restore could not bring back the legal holds. Nothing expires until the
/// operator confirms again.
pub(crate) fn note_lost_holds(volume: &impl Volume) -> Result<()> {
    let _editing = volume.edit();
    volume.commit(None, vec![withdrawal(), (HOLDS_LOST, Some(Bytes::new()))])
}

/// Returns true from `note_lost_holds` until the next confirmation.
pub(crate) fn may_lack_holds(volume: &impl Volume) -> Result<bool> {
    Ok(volume.get(&HOLDS_LOST)?.is_some())
}

/// Advances the counted time during one period as the active node.
#[derive(Default)]
pub(crate) struct Timekeeper {
    /// The counted time in the stored policy, and the monotonic time at which this node first saw or wrote it.
    anchor: Option<(u64, u64)>,
}

impl Timekeeper {
    /// Advances the counted time, and decides whether recordings may expire.
    ///
    /// A wanted policy that deletes less, such as one with a longer period, replaces the confirmed one. Going back then
    /// needs a new confirmation, as does setting `archive.keep_for` again after it was removed.
    pub(crate) fn permit(
        &mut self,
        volume: &impl Volume,
        wanted: Option<&ExpiryPolicy>,
        boottime_ms: u64,
    ) -> Result<Permit> {
        let _editing = volume.edit();
        let (stored, wanted) = match (confirmed(volume)?, wanted) {
            (None, None) => return Ok(Permit::Off),
            (Some(_), None) => return volume.commit(None, vec![withdrawal()]).map(|()| Permit::Off),
            (None, Some(_)) => return Ok(Permit::Unconfirmed),
            (Some(stored), Some(wanted)) => (stored, wanted),
        };

        // Count from the stored time. If that has changed, as after a new confirmation, count from now.
        self.anchor.take_if(|(unix_ms, _)| *unix_ms != stored.unix_ms);
        let elapsed_ms = boottime_ms - self.anchor.get_or_insert((stored.unix_ms, boottime_ms)).1;
        let is_confirmed = covers(&stored, wanted);
        let policy = ExpiryPolicy {
            unix_ms: stored.unix_ms + elapsed_ms,
            ..if is_confirmed { wanted } else { &stored }.clone()
        };
        #[cfg(test)]
        let policy = if crate::model::Mutation::TrustTheClock.is_on() {
            ExpiryPolicy {
                unix_ms: wanted.unix_ms,
                ..policy
            }
        } else {
            policy
        };

        // Save the counted time periodically, and a policy that deletes less at once.
        if elapsed_ms >= SAVE_EVERY_MS.min(policy.period_ms / 10) || !covers(&policy, &stored) {
            volume.commit(None, vec![put(POLICY, &policy)])?;
            self.anchor = Some((policy.unix_ms, boottime_ms));
        }
        Ok(match clock_jump(&policy, wanted.unix_ms) {
            _ if !is_indexed(volume, wanted)? => Permit::NotIndexed,
            Some(ahead_ms) => Permit::ClockJumped(ahead_ms),
            None if is_confirmed => Permit::Until(policy.unix_ms.min(wanted.unix_ms).saturating_sub(policy.period_ms)),
            None => Permit::Unconfirmed,
        })
    }
}

/// Returns the date for an upload that is made now. If the wall clock is far behind, it returns `u64::MAX`, which
/// `redate` replaces later.
pub(crate) fn upload_time(volume: &impl Volume) -> Result<u64> {
    let (wall, counted) = (
        volume.unix_ms(),
        confirmed(volume)?.map_or(PLAUSIBLE_FROM_MS, |confirmed| confirmed.unix_ms),
    );
    #[cfg(test)]
    if crate::model::Mutation::DateByTheClock.is_on() {
        return Ok(wall);
    }
    Ok(if wall + TOLERANCE_MS < counted {
        u64::MAX
    } else {
        wall.max(counted)
    })
}

/// Returns the time from which a copy's retention counts. Earlier releases recorded only the last upload, which then
/// stands in for the first.
pub(crate) fn first_upload(copy: &ArchivedCopy) -> Option<u64> {
    [copy.first_upload_unix_ms, copy.verified_unix_ms]
        .into_iter()
        .find(|time| *time > 0)
}

/// What the expiry does with one archived copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The copy has expired.
    Due,
    /// The copy's period has not passed yet.
    Later,
    /// The copy is under a legal hold.
    Held,
    /// The copy never expires, because it may be a prompt. See `Prompts`.
    Protected,
    /// The copy has no plausible date, as after an upload while the clock was wrong.
    Misdated,
}

/// Decides which copies have expired at one moment.
pub(crate) struct Deadline {
    prompts: Prompts,
    period_ms: u64,
    until_unix_ms: u64,
}

impl Deadline {
    pub(crate) fn new(policy: &ExpiryPolicy, until_unix_ms: u64) -> Self {
        let include = policy
            .include
            .iter()
            .filter_map(|pattern| pattern.parse().ok())
            .collect();
        Self {
            prompts: Prompts {
                mixed: policy.mixed.clone(),
                include,
            },
            period_ms: policy.period_ms,
            until_unix_ms,
        }
    }

    /// Decides about one copy. `path` is where the recording is now. The path from which it was uploaded counts too, so
    /// that a prompt stays protected when its directory is moved aside.
    pub(crate) fn fate(&self, listed: &Listed, path: &[u8]) -> Fate {
        let original = names::path_of(&listed.copy.object, &listed.hash);
        let plausible = PLAUSIBLE_FROM_MS..self.until_unix_ms + self.period_ms + 2 * TOLERANCE_MS;
        match first_upload(&listed.copy).filter(|time| plausible.contains(time)) {
            _ if self.prompts.may_include(path)
                || original.is_some_and(|original| self.prompts.may_include(&original)) =>
            {
                Fate::Protected
            }
            None => Fate::Misdated,
            _ if crate::hold::is_on(&listed.copy) => Fate::Held,
            Some(time) if time <= self.until_unix_ms => Fate::Due,
            Some(_) => Fate::Later,
        }
    }
}

/// Begins the retention period of a misdated copy now. The next audit writes the date to the archive's index.
pub(crate) fn redate(volume: &impl Volume, listed: &mut Listed) -> Result<()> {
    let time = upload_time(volume)?;
    catalog::update(volume, listed, |copy| {
        (copy.first_upload_unix_ms, copy.indexed_path) = (time, Bytes::new());
    })
}
