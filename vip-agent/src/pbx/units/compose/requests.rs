//! Distinguishes a requested stop or restart of a service from a crash, by the order of Docker's events. It does no
//! I/O.
//!
//! `docker stop` causes the events `kill` with the container's stop signal, `die` and `stop`. A crash causes only
//! `die`, and `docker kill` causes no `stop`. An engine that shuts down causes all three, so a stop counts only once it
//! is confirmed: the engine must still answer afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vip_agent_core::{BootMs, Intervention};

/// A stop that is not complete after this long never will be: the container has ignored its signal, or the engine
/// hangs.
const STOPS_WITHIN: Duration = Duration::from_secs(600);
/// After `die`, the event `stop` comes within this time.
const REPORTED_WITHIN: Duration = Duration::from_secs(5);
/// Compose starts a container that it has created once its dependencies are ready. This is how long that may take.
const STARTS_WITHIN: Duration = Duration::from_secs(60);

/// One of Docker's events, or the outcome of the attempt to confirm a `stop`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    Start,
    StopSignal,
    Die,
    Stop,
    Destroy,
    /// The engine has reported `stop`, and has answered a new connection since.
    ConfirmedStop,
    /// The engine has reported `stop` because it or the machine shuts down.
    EngineEnds,
}

/// The progress of what somebody else has requested for a service. A state with `until` expires at that time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Request {
    Starting {
        until: BootMs,
    },
    Started,
    Stopping {
        until: BootMs,
    },
    /// The engine has reported `stop`, but has not answered a new connection since.
    Unconfirmed {
        until: BootMs,
    },
    /// The stop is confirmed. Its number distinguishes it from earlier stops.
    Stopped(u64),
}

#[derive(Debug, Default)]
pub(super) struct Requests {
    by_service: BTreeMap<String, Request>,
    /// The number of the latest confirmed stop.
    stops: u64,
    /// The containers that this agent has asked Docker to start or to stop.
    own_starts: BTreeSet<String>,
    own_stops: BTreeSet<String>,
    /// The containers that were seen running, and whose `die` has not arrived.
    pub(super) running: BTreeSet<String>,
}

impl Requests {
    pub(super) fn expect_start(&mut self, service: &str, id: &str) {
        self.by_service.remove(service);
        self.own_starts.insert(id.to_owned());
    }

    pub(super) fn expect_stop(&mut self, id: &str) {
        self.own_stops.insert(id.to_owned());
    }

    /// Applies one event of a container. Returns true if the event belongs to somebody else's request, and has set the
    /// state of that request.
    ///
    /// The caller must pass `Action::Create` only for a container that the agent has not created. `note_event` in
    /// owner/events.rs sees to that.
    pub(super) fn apply_event(&mut self, service: &str, id: &str, action: Action, now: BootMs) -> bool {
        let is_stopping = matches!(
            self.by_service.get(service),
            Some(Request::Stopping { .. } | Request::Unconfirmed { .. })
        );
        let request = match action {
            Action::Create => Some(Request::Starting {
                until: now.plus(STARTS_WITHIN),
            }),
            Action::Start => {
                self.own_stops.remove(id);
                self.running.insert(id.to_owned());
                (!self.own_starts.remove(id)).then_some(Request::Started)
            }
            Action::StopSignal => (!self.own_stops.contains(id)).then_some(Request::Stopping {
                until: now.plus(STOPS_WITHIN),
            }),
            Action::Die => {
                self.running.remove(id);
                // `die` may come after `stop`, and must not undo that state.
                matches!(self.by_service.get(service), Some(Request::Stopping { .. })).then_some(Request::Stopping {
                    until: now.plus(REPORTED_WITHIN),
                })
            }
            // The agent and somebody else may both have asked to stop the container, and each request causes a `stop`.
            // This guard uses up the agent's entry, so a second `stop` reaches the next arm.
            Action::Stop if self.own_stops.remove(id) => None,
            Action::Stop => is_stopping.then_some(Request::Unconfirmed {
                until: now.plus(STOPS_WITHIN),
            }),
            // Nobody has requested this stop, so the state expires at once.
            Action::EngineEnds => is_stopping.then_some(Request::Stopping { until: now }),
            Action::Destroy => {
                for ids in [&mut self.own_starts, &mut self.own_stops, &mut self.running] {
                    ids.remove(id);
                }
                None
            }
            Action::ConfirmedStop => {
                self.stops += 1;
                // Another container of the service may have been stopped first.
                is_stopping.then_some(Request::Stopped(self.stops))
            }
        };
        // Without a new state, the service keeps the one that it has.
        self.by_service
            .extend(request.map(|request| (service.to_owned(), request)));
        request.is_some()
    }

    /// Forgets the request for a service whose start the agent has refused. Returns true the first time.
    pub(super) fn refuse(&mut self, service: &str) -> bool {
        self.by_service.remove(service).is_some()
    }

    /// Forgets everything but the confirmed stops. Call this when the stream of events has ended.
    pub(super) fn interrupt(&mut self) {
        self.by_service
            .retain(|_, request| matches!(request, Request::Stopped(_)));
        self.running.clear();
        self.own_starts.clear();
        self.own_stops.clear();
    }

    /// Forgets all requests. Call this when the agent starts the whole project, which overrules them.
    pub(super) fn clear(&mut self) {
        self.by_service.clear();
    }

    /// Returns what somebody else has requested for the service. A start or a stop that is under way counts as a
    /// restart, and a completed start is reported once. An engine that hangs counts as alive, because it completes its
    /// requests if it recovers.
    pub(super) fn report(&mut self, service: &str, is_engine_alive: bool, now: BootMs) -> Option<Intervention> {
        match *self.by_service.get(service)? {
            Request::Stopped(number) => Some(Intervention::Stop(number)),
            Request::Starting { until } | Request::Stopping { until } => {
                (now < until && is_engine_alive).then_some(Intervention::Restart)
            }
            Request::Unconfirmed { until } => (now < until).then_some(Intervention::Restart),
            Request::Started => self.by_service.remove(service).map(|_| Intervention::Restart),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Action::*;
    use super::*;

    /// Returns the reports after these events: at once, and ten seconds later.
    fn after(requests: &mut Requests, actions: &[Action]) -> [Option<Intervention>; 2] {
        for action in actions {
            requests.apply_event("a", "id", *action, BootMs(0));
        }
        [0, 10_000].map(|ms| requests.report("a", true, BootMs(ms)))
    }

    #[test]
    fn requests_are_told_from_crashes_and_kills() {
        let (restart, stop) = (Some(Intervention::Restart), Some(Intervention::Stop(1)));
        for (actions, expected) in [
            (&[Die][..], [None, None]),
            (&[Die, ConfirmedStop], [None, None]),
            (&[StopSignal], [restart, restart]),
            (&[StopSignal, Die], [restart, None]),
            (&[StopSignal, Die, Stop], [restart, restart]),
            (&[StopSignal, Die, ConfirmedStop], [stop, stop]),
            (&[StopSignal, Die, Start, ConfirmedStop], [restart, None]),
            (&[Create, StopSignal, Die, ConfirmedStop, Start], [restart, None]),
        ] {
            assert_eq!(after(&mut Requests::default(), actions), expected, "{actions:?}");
        }
    }

    #[test]
    fn a_stop_under_way_outlasts_a_hang_of_the_engine_but_not_for_ever() {
        let given_up = BootMs(0).plus(STOPS_WITHIN);
        for actions in [&[StopSignal][..], &[StopSignal, Die, Stop]] {
            let mut requests = Requests::default();
            after(&mut requests, actions);
            assert_eq!(
                requests.report("a", true, BootMs(given_up.0 - 1)),
                Some(Intervention::Restart)
            );
            assert_eq!(requests.report("a", true, given_up), None);
        }
    }

    #[test]
    fn an_ignored_signal_does_not_turn_the_agents_stop_into_a_request() {
        let mut requests = Requests::default();
        after(&mut requests, &[StopSignal]);
        requests.expect_stop("id");
        after(&mut requests, &[StopSignal, Die]);
        assert_eq!(
            [Stop; 2].map(|action| requests.apply_event("a", "id", action, BootMs(0))),
            [false, true]
        );
    }

    #[test]
    fn neither_the_agent_nor_a_dying_engine_makes_a_request() {
        let mut requests = Requests::default();
        requests.expect_stop("id");
        assert_eq!(after(&mut requests, &[StopSignal, Die, ConfirmedStop]), [None; 2]);
        requests.expect_start("a", "id");
        assert_eq!(after(&mut requests, &[Start]), [None; 2]);
        assert!(after(&mut requests, &[StopSignal, Die])[0].is_some());
        requests.interrupt();
        assert_eq!(after(&mut requests, &[]), [None; 2]);
    }
}
