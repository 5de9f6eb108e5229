//! Turns the raw facts that the agent has gathered about a unit (`Observation`) into the result of a check (`Check`).
//!
//! 1. Probes that pass do not make a stopped unit healthy, because another process may be answering them.
//! 2. If the unit's state cannot be determined, the probes decide, unless they cannot tell either.
//! 3. A `status` command may fail for reasons of its own. While all probes pass, that counts as one failed check, and
//!    not as a unit that has died.
//! 4. A busy PBX may be too slow to count its calls, or refuse to, so its last count still applies. After a refusal, a
//!    last count of zero proves nothing, because a call may have begun since.
//! 5. A `status` command may lag behind a start, so it proves a death only if it has reported the unit up since.
//! 6. A start that somebody else has requested is left alone for the start timeout, and for at least 90 seconds.
//! 7. A service whose program has been launched is healthy as soon as it passes its probes, even if systemd is still
//!    starting it.
//! 8. A service that is down is healthy if daemons of its user pass its probes, as after a start from a shell.

use std::time::Duration;

use holdfast_config::Unit;

use super::{Check, Ends, Intervention, ProbeCause, Seen, ServiceSeen};

/// systemd's default limit for a start. Holdfast's drop-in raises it, so the core must end a start that hangs.
const REQUESTED_START_MIN: Duration = Duration::from_secs(90);

/// The state of a unit as systemd, Docker or its `status` command reports it, without the probes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reported {
    Seen(Seen),
    /// The unit is not running, for this reason, and nothing is about to start it.
    Dead(String),
    /// Like `Dead`, but daemons of the unit's user run outside the service.
    Outside(String),
    /// systemd has launched the service's program, and waits until that reports success.
    Launched(String),
    /// systemd is in any other part of a start or a stop.
    InTransition(String),
    /// The unit has no known process, and its `status` command reports that it is stopped.
    StoppedByStatus(String),
}

impl Reported {
    /// Returns false if the probes must not run. A probe would start a service that has a socket unit.
    pub fn allows_probes(&self) -> bool {
        !matches!(
            self,
            Self::Seen(Seen::NotRunning) | Self::Dead(_) | Self::InTransition(_)
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeFailure {
    pub why: String,
    pub cause: ProbeCause,
    /// The probe's command has exited with the code for an unknown state.
    pub is_inconclusive: bool,
}

/// The answer of the unit's `calls_command`, which is asked only if a probe fails or is slow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Calls {
    /// The command was not asked, or is missing.
    #[default]
    Unknown,
    Counted(u32),
    /// The command has not ended in time. `last` is its previous answer since the unit's start.
    TooSlow {
        last: Option<u32>,
    },
    /// The command has failed, or has printed no number.
    Failed {
        last: Option<u32>,
    },
}

/// Everything that the agent has found out for `Verb::Look` or `Verb::Check`. It holds facts and no decision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    pub reported: Reported,
    pub services: Vec<ServiceSeen>,
    /// Why Docker or systemd does not answer. The other fields then come from the kernel.
    pub engine_error: Option<String>,
    /// The result of each probe, in the order of `Unit::probes`. It is empty if they were not run.
    pub probes: Vec<Result<(), ProbeFailure>>,
    pub calls: Calls,
    pub ends: Ends,
    pub intervention: Option<Intervention>,
    /// How long the start has taken that somebody else has requested.
    pub starting_for: Option<Duration>,
    /// See `Check::is_script_at_work`.
    pub is_script_at_work: bool,
}

impl From<Reported> for Observation {
    fn from(reported: Reported) -> Self {
        Self {
            reported,
            services: Vec::new(),
            engine_error: None,
            probes: Vec::new(),
            calls: Calls::Unknown,
            ends: Ends::default(),
            intervention: None,
            starting_for: None,
            is_script_at_work: false,
        }
    }
}

impl From<Seen> for Observation {
    fn from(seen: Seen) -> Self {
        Reported::Seen(seen).into()
    }
}

impl Observation {
    /// Returns true if the unit is reported as up, whatever its probes find.
    pub fn is_up(&self) -> bool {
        self.reported == Reported::Seen(Seen::Healthy) || self.serves_outside()
    }

    /// Returns true if rule 8 applies.
    pub(crate) fn serves_outside(&self) -> bool {
        matches!(self.reported, Reported::Outside(_)) && self.do_all_probes_pass()
    }

    /// Returns true if systemd is still starting the service, whatever its probes find.
    pub fn is_launched(&self) -> bool {
        matches!(self.reported, Reported::Launched(_))
    }

    /// Returns true if the verdict is that the unit's state cannot be determined.
    pub fn is_unclear(&self) -> bool {
        matches!(self.state(), Seen::Unclear(_))
    }

    /// Returns true if the verdict is that the unit is healthy and that no probe fails.
    pub fn passes(&self) -> bool {
        self.state() == Seen::Healthy && self.failures().next().is_none()
    }

    fn failures(&self) -> impl Iterator<Item = &ProbeFailure> {
        self.probes.iter().filter_map(|result| result.as_ref().err())
    }

    pub(crate) fn do_all_probes_pass(&self) -> bool {
        !self.probes.is_empty() && self.failures().next().is_none()
    }

    /// Applies rules 1 to 3, 7 and 8. A failing probe is left out here, because `Probes` decides later whether it counts.
    fn state(&self) -> Seen {
        let do_all_probes_pass = self.do_all_probes_pass();
        let does_a_probe_tell = do_all_probes_pass || self.failures().any(|failure| !failure.is_inconclusive);
        match &self.reported {
            Reported::Seen(Seen::Unclear(_)) if does_a_probe_tell => Seen::Healthy,
            Reported::Seen(seen) => seen.clone(),
            Reported::Launched(_) | Reported::Outside(_) if do_all_probes_pass => Seen::Healthy,
            Reported::Launched(why) | Reported::InTransition(why) => Seen::Unhealthy(why.clone()),
            Reported::StoppedByStatus(why) if do_all_probes_pass => Seen::Unhealthy(why.clone()),
            Reported::StoppedByStatus(_) | Reported::Dead(_) | Reported::Outside(_) => Seen::NotRunning,
        }
    }

    /// Applies rule 4.
    fn call_count(&self) -> Option<u32> {
        let is_busy = self.failures().any(|failure| failure.cause == ProbeCause::Busy);
        match self.calls {
            Calls::Counted(count) => Some(count),
            Calls::TooSlow { last } if is_busy => last,
            Calls::Failed { last } if is_busy => last.filter(|count| *count > 0),
            Calls::TooSlow { .. } | Calls::Failed { .. } | Calls::Unknown => None,
        }
    }

    /// Returns the result of the check. `was_up` is true if an observation since the unit's start has found it up.
    pub fn verdict(mut self, policy: &Unit, was_up: bool) -> Check {
        // Daemons that have served get as many failed probes as a service.
        if was_up && matches!(self.reported, Reported::Outside(_)) {
            self.reported = Reported::Seen(Seen::Healthy);
        }
        let mut check = Check::from(self.state());
        check.death = match &self.reported {
            Reported::Dead(why) => Some(why.clone()),
            Reported::Outside(why) if check.seen == Seen::NotRunning => Some(why.clone()),
            Reported::StoppedByStatus(why) if was_up && check.seen == Seen::NotRunning => Some(why.clone()),
            _ => None,
        };
        check.is_script_at_work = self.is_script_at_work;
        check.are_calls_unknown = self.call_count().is_none();
        check.has_calls = self.call_count().is_some_and(|count| count > 0);
        let limit = policy.start_timeout.max(REQUESTED_START_MIN);
        if self.starting_for.is_none_or(|lasted| lasted <= limit) {
            check.intervention = self.intervention;
        }
        check.ends = self.ends;
        check.services = self.services;
        check.engine_error = self.engine_error;
        for result in self.probes {
            let failure = result.err();
            check.probes.push(failure.as_ref().map(|failure| failure.why.clone()));
            check
                .causes
                .push(failure.map(|failure| failure.cause).unwrap_or_default());
        }
        check
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(cause: ProbeCause, is_inconclusive: bool) -> Result<(), ProbeFailure> {
        Err(ProbeFailure {
            why: "no answer".to_owned(),
            cause,
            is_inconclusive,
        })
    }

    fn verdict(observation: Observation) -> Check {
        observation.verdict(&Unit::named("pbx"), false)
    }

    #[test]
    fn the_probes_decide_only_if_the_reported_state_is_uncertain() {
        let unclear = Seen::Unclear("no answer".to_owned());
        let unsure = Reported::Seen(unclear.clone());
        let by_status = Reported::StoppedByStatus("stopped".to_owned());
        let fails = failure(ProbeCause::Unit, false);
        let cannot_tell = failure(ProbeCause::Unit, true);
        for (reported, probes, expected) in [
            (&unsure, vec![], unclear.clone()),
            (&unsure, vec![cannot_tell.clone()], unclear.clone()),
            (&unsure, vec![Ok(())], Seen::Healthy),
            (&unsure, vec![fails.clone()], Seen::Healthy),
            (&by_status, vec![], Seen::NotRunning),
            (&by_status, vec![cannot_tell], Seen::NotRunning),
            (&by_status, vec![Ok(()), fails], Seen::NotRunning),
            (&by_status, vec![Ok(())], Seen::Unhealthy("stopped".to_owned())),
        ] {
            let observation = Observation {
                probes,
                ..reported.clone().into()
            };
            assert_eq!(verdict(observation.clone()).seen, expected, "{observation:?}");
        }
    }

    #[test]
    fn a_status_command_proves_a_death_only_after_it_has_reported_the_unit_up() {
        for was_up in [false, true] {
            let observation = Observation::from(Reported::StoppedByStatus("stopped".to_owned()));
            let check = observation.verdict(&Unit::named("pbx"), was_up);
            assert_eq!(check.death.is_some(), was_up);
        }
    }

    #[test]
    fn the_last_count_of_calls_stands_only_for_a_busy_pbx() {
        for (cause, calls, expected) in [
            (ProbeCause::Unit, Calls::Counted(7), true),
            (ProbeCause::Unit, Calls::TooSlow { last: Some(7) }, false),
            (ProbeCause::Busy, Calls::TooSlow { last: Some(7) }, true),
            (ProbeCause::Busy, Calls::TooSlow { last: Some(0) }, false),
            (ProbeCause::Busy, Calls::Counted(0), false),
            (ProbeCause::Busy, Calls::Failed { last: Some(7) }, true),
            (ProbeCause::Unit, Calls::Failed { last: Some(7) }, false),
        ] {
            let observation = Observation {
                probes: vec![failure(cause, false)],
                calls,
                ..Seen::Healthy.into()
            };
            assert_eq!(verdict(observation).has_calls, expected, "{calls:?}");
        }
    }

    #[test]
    fn a_requested_start_that_hangs_is_no_longer_left_alone() {
        for (lasted_s, expected) in [(89, Some(Intervention::Restart)), (91, None)] {
            let observation = Observation {
                intervention: Some(Intervention::Restart),
                starting_for: Some(Duration::from_secs(lasted_s)),
                ..Reported::InTransition("activating".to_owned()).into()
            };
            assert_eq!(verdict(observation).intervention, expected);
        }
    }
}
