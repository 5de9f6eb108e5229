//! Follows Docker's events. They show when the list of containers is outdated, and which stops and starts others have
//! requested.
//!
//! After a gap, such as a restart of this agent, Docker replays the events since the agent last started or stopped a
//! container itself. The parent module explains `Poll` and the numbers of calls.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use vip_agent_core::{BootMs, Goal, Intervention};

use super::{Effect, Job, Owner, Poll, Since, Step, catch_failure, wait_until};
use crate::pbx::units::compose::calls::{ANSWER_WITHIN, Call, Cause, Event, Request};
use crate::pbx::units::compose::container::Container;
use crate::pbx::units::compose::conversion;
use crate::pbx::units::compose::requests::{Action, Requests};

const RECONNECT_AFTER: Duration = Duration::from_millis(500);

/// The state of the stream of events.
#[derive(Default)]
enum Connection {
    #[default]
    New,
    /// The stream or a replay ended at this time.
    Lost(BootMs),
    /// Docker replays the events between two Unix times. The third field is the lowest call number whose answer counts.
    Replaying(u64, u64, u64),
    /// Docker streams the events from a Unix time on. The second field is the lowest call number whose answer counts.
    Following(u64, u64),
}

#[derive(Default)]
pub(super) struct Listener {
    connection: Connection,
    pub requests: Requests,
    /// The stops that wait for their confirmation, by container id, each with its service.
    unconfirmed: BTreeMap<String, (String, Since)>,
    /// True if the agent has killed a container that somebody started while the PBX must be dead, and the core has yet
    /// to learn of that.
    pub has_killed_foreign_start: bool,
}

impl Listener {
    pub(super) fn is_following(&self) -> bool {
        matches!(self.connection, Connection::Following(..))
    }
}

/// Translates one of Docker's events for `conversion`, which judges whether an upgrade of the data has succeeded.
fn conversion_event(action: &str, attributes: &HashMap<String, String>) -> Option<conversion::Event> {
    use conversion::Event::*;
    let is_success = attributes.get("exitCode").is_some_and(|code| code == "0");
    Some(match action.split(':').next()? {
        "create" => Created,
        "exec_start" => CommandBegan,
        "exec_die" => CommandEnded { is_success },
        "health_status" => HealthChecked,
        "kill" => Signalled,
        "die" => Ended { is_success },
        "destroy" => Removed,
        _ => return None,
    })
}

impl Owner {
    /// Keeps the stream of events open, and reports each stop by somebody else once it is confirmed.
    pub(super) fn poll_events(&mut self, step: &mut Step<'_>) {
        while let Ok(next) = self.poll_connection(step) {
            self.events.connection = next;
        }
        for (id, (service, mut since)) in std::mem::take(&mut self.events.unconfirmed) {
            let Ok(is_requested) = self.is_requested(step, &mut since) else {
                self.events.unconfirmed.insert(id, (service, since));
                continue;
            };
            let (requests, now) = (&mut self.events.requests, step.now.boot);
            let is_engine_alive = true;
            if requests.apply_event(
                &service,
                &id,
                if is_requested {
                    Action::ConfirmedStop
                } else {
                    Action::EngineEnds
                },
                now,
            ) && let Some(stop @ Intervention::Stop(_)) = requests.report(&service, is_engine_alive, now)
            {
                step.effects.push(Effect::Intervened(service, stop));
            }
        }
    }

    /// Returns the connection's next state.
    fn poll_connection(&mut self, step: &mut Step<'_>) -> Poll<Connection> {
        let (now, next) = (step.now, self.ledger.next);
        Ok(match self.events.connection {
            Connection::New => {
                let from = self
                    .handover
                    .passive_since
                    .map_or(now.unix.0, |since| since.min(now.unix.0));
                Connection::Replaying(from, now.unix.0, next)
            }
            Connection::Lost(at) => wait_until(step.has_passed(at, RECONNECT_AFTER)).map(|()| Connection::New)?,
            Connection::Replaying(from, until, min_number) => {
                let Ok(missed) = catch_failure(self.ledger.ask::<Vec<Event>>(
                    step,
                    Request::Replay(from, until),
                    min_number,
                ))?
                else {
                    return Ok(Connection::Lost(now.boot));
                };
                // If the agent has started or stopped containers since it asked, that overrules the replayed events.
                let are_current = self.handover.passive_since == Some(from);
                for event in missed.into_iter().filter(|_| are_current) {
                    self.note_event(step, event);
                }
                // Anything may have changed during the gap, so the list and all inspections must be repeated.
                self.view.changed = next;
                self.view
                    .inspected
                    .values_mut()
                    .for_each(|min_number| *min_number = next);
                Connection::Following(until, next)
            }
            Connection::Following(from, min_number) => {
                let _ = catch_failure(self.ledger.ask::<()>(step, Request::Follow(from), min_number))?;
                self.events.unconfirmed.clear();
                self.events.requests.interrupt();
                self.images.conversion.interrupt();
                Connection::Lost(now.boot)
            }
        })
    }

    /// Returns true if somebody has requested a stop that Docker has reported.
    ///
    /// A shutdown of the engine or of the machine is no request to keep a container stopped. An engine that shuts down
    /// closes its socket before it stops its containers, so it fails the request for its version. One that is merely
    /// slow is asked again.
    fn is_requested(&mut self, step: &mut Step<'_>, since: &mut Since) -> Poll<bool> {
        match catch_failure(self.ledger.ask::<Option<bool>>(step, Request::Version, since.number))?
            .map_err(|failure| failure.cause)
        {
            Err(Cause::Slow) => {
                *since = self.fresh(step);
                self.is_requested(step, since)
            }
            Err(Cause::Other) => Ok(false),
            Ok(_) | Err(Cause::Refused) => {
                Ok(self
                    .ledger
                    .ask::<Option<bool>>(step, Call::IsShuttingDown, since.number)?
                    != Some(true))
            }
        }
    }

    /// Handles a live event. A container that starts while the PBX must be dead is killed at once.
    pub(super) fn handle_event(&mut self, step: &mut Step<'_>, event: Event) {
        let Some((container, action, is_foreign)) = self.note_event(step, event) else {
            return;
        };
        if action == Action::Start && step.role_state.goal == Goal::Kill {
            self.events.has_killed_foreign_start |= is_foreign;
            step.effects.push(Effect::Kill(vec![container.id]));
        } else if is_foreign && matches!(action, Action::Create | Action::Start) {
            // Have the container's image examined, because the peers must learn of another image before it has changed
            // the data.
            self.images.arrivals.insert(container.id, self.ledger.next);
            self.images.last_arrival = Some(step.now.boot);
            let started = container.service.filter(|_| action == Action::Start);
            step.effects
                .extend(started.map(|service| Effect::Intervened(service, Intervention::Restart)));
        }
    }

    /// Updates the state with a live or replayed event. Returns what has happened to a container of the project, and
    /// whether somebody else has caused that.
    fn note_event(
        &mut self,
        step: &Step<'_>,
        Event { action, id, attributes }: Event,
    ) -> Option<(Container, Action, bool)> {
        if let Some(event) = conversion_event(&action, &attributes) {
            self.images.conversion.apply_event(&id, event);
        }
        if action == "exec_die" {
            self.health
                .get_mut(&id)?
                .note_command_end(attributes.get("execID")?, attributes.get("exitCode")? == "0");
        }
        if action.starts_with("exec_") {
            return None;
        }
        self.view.changed = self.ledger.next;
        let signal = attributes.get("signal").and_then(|number| number.parse::<i32>().ok());
        let container = self
            .select(step, vec![Container::labelled(id.clone(), attributes)?])
            .pop()?;
        if matches!(action.as_str(), "create" | "start" | "update") {
            self.view.inspected.insert(id.clone(), self.ledger.next);
        }
        // Without an inspection, only the usual stop signals count. Others rotate logs or reload settings.
        let stop_signal = self.last_details(step, &id).map(|details| details.stop_signal);
        let is_stop_signal = stop_signal.map_or(
            [libc::SIGTERM, libc::SIGINT, libc::SIGQUIT].map(Some).contains(&signal),
            |stop_signal| signal == Some(stop_signal),
        );
        let action = match action.as_str() {
            // The agent's own containers have a `definition`, so only a creation by somebody else counts.
            "create" if container.definition.is_none() => Action::Create,
            "start" => Action::Start,
            "kill" if is_stop_signal => Action::StopSignal,
            "die" => Action::Die,
            "stop" => Action::Stop,
            "destroy" => Action::Destroy,
            _ => return None,
        };
        let requests = &mut self.events.requests;
        let is_foreign = container
            .service
            .as_ref()
            .is_none_or(|name| requests.apply_event(name, &id, action, step.now.boot));
        match (action, &container.service) {
            (Action::Die, _) => drop(self.health.remove(&id)),
            // A slow list that is under way still shows the service as down.
            (Action::Start, Some(service)) if is_foreign => {
                self.launches.shown_from.insert(service.clone(), self.ledger.next);
            }
            (Action::Stop, Some(service)) if is_foreign => {
                self.events.unconfirmed.insert(id, (service.clone(), self.fresh(step)));
            }
            _ => {}
        }
        Some((container, action, is_foreign))
    }

    /// Waits until the missed events have been replayed and the stops confirmed, because only they distinguish a stop
    /// from a crash. It does not wait while Docker is down, or for longer than `ANSWER_WITHIN`.
    pub(super) fn await_missed_events(&self, step: &mut Step<'_>, since: Since) -> Poll {
        let have_arrived = self.events.is_following() && self.events.unconfirmed.is_empty();
        // The events do not matter while the agent itself starts or stops containers, or the PBX is to be down or
        // frozen.
        let events_matter =
            self.handover.passive_since.is_some() && matches!(step.role_state.goal, Goal::Run | Goal::Leave);
        wait_until(
            have_arrived || !events_matter || self.outage().is_some() || step.has_passed(since.at, ANSWER_WITHIN),
        )
    }

    /// Returns the stop or start that somebody else has requested for each service.
    pub(super) fn interventions(&mut self, step: &Step<'_>) -> BTreeMap<String, Intervention> {
        let is_engine_alive = !self.view.is_engine_dead();
        let requests = &mut self.events.requests;
        let report = |name: &String| Some((name.clone(), requests.report(name, is_engine_alive, step.now.boot)?));
        self.service_ids.iter().filter_map(report).collect()
    }

    /// Updates `Handover::passive_since`, the time from which missed events are replayed. No event may count that this
    /// agent may have caused or overruled.
    pub(super) fn update_passive_since(&mut self, step: &Step<'_>) {
        let is_acting = self
            .jobs
            .values()
            .any(|job| matches!(job, Job::Start(_) | Job::Stop(_) | Job::Kill(_)))
            || self
                .ledger
                .under_way
                .keys()
                .any(|call| matches!(call, Call::Docker(Request::Stop(..))));
        self.handover.passive_since = match step.role_state.goal {
            _ if is_acting => None,
            Goal::Stop | Goal::Kill => None,
            Goal::Run => self.handover.passive_since.or(Some(step.now.unix.0 + 1)),
            Goal::Leave | Goal::Hold => self.handover.passive_since,
        };
    }
}
