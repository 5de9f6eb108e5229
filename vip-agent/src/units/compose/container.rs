//! The state of containers, and what it means for their services and their unit. Nothing here does I/O.

use std::collections::BTreeSet;

use super::project::Project;
use crate::core::Seen;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Container {
    pub id: String,
    pub project: String,
    /// `None` for a container of `docker compose run`, or one that is left from another project name.
    pub service: Option<String>,
    /// The compose files from which the container was created.
    pub files: Vec<String>,
    pub state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Created,
    /// It runs, and passes its health check if it has one.
    Running,
    /// It runs, and has not passed its health check yet.
    Starting,
    Unhealthy,
    Paused,
    /// A signal such as SIGSTOP has stopped it. Docker does not notice that.
    Suspended,
    /// It has exited, and Docker's restart policy is about to start it again.
    Restarting,
    /// The exit code is unknown for a container that is being removed.
    Exited(Option<i32>),
}

impl State {
    /// Reads the `State` and `Status` of Docker's container list, such as "running" and "Up 5 seconds (unhealthy)".
    /// They spare a request for each container, which would also wait while Docker works on that container.
    pub(super) fn parse(state: &str, status: &str) -> Self {
        let remark = status.split(['(', ')']).nth(1).unwrap_or_default();
        match (state, remark) {
            ("created", _) => Self::Created,
            ("paused", _) => Self::Paused,
            ("restarting", _) => Self::Restarting,
            ("exited" | "dead" | "removing", _) => Self::Exited(remark.parse().ok()),
            (_, "health: starting") => Self::Starting,
            (_, "unhealthy") => Self::Unhealthy,
            _ => Self::Running,
        }
    }

    pub(super) fn runs(self) -> bool {
        !matches!(self, Self::Created | Self::Exited(_))
    }

    /// Whether the container would be unable to act on SIGTERM.
    pub(super) fn is_frozen(self) -> bool {
        matches!(self, Self::Paused | Self::Suspended)
    }

    pub(super) fn fault(self, one_shot: bool) -> Option<String> {
        let why = match self {
            Self::Running | Self::Starting => return None,
            Self::Exited(Some(0)) if one_shot => return None,
            Self::Exited(Some(code)) => return Some(format!("its container exited with code {code}")),
            Self::Exited(None) | Self::Restarting => "its container has exited",
            Self::Created => "its container was not started",
            Self::Unhealthy => "its container fails its Docker health check",
            Self::Paused => "its container is paused",
            Self::Suspended => "its process was stopped by a signal",
        };
        Some(why.to_owned())
    }
}

pub(super) fn of_service<'a>(containers: &'a [Container], name: &'a str) -> impl Iterator<Item = &'a Container> {
    containers.iter().filter(move |it| it.service.as_deref() == Some(name))
}

/// Why a service needs a restart.
pub(super) fn fault(project: &Project, containers: &[Container], name: &str) -> Option<String> {
    if of_service(containers, name).next().is_none() {
        return Some("it has no container".to_owned());
    }
    of_service(containers, name).find_map(|container| container.state.fault(project.services[name].one_shot))
}

/// The critical services that need a restart.
pub(super) fn broken(project: &Project, containers: &[Container]) -> BTreeSet<String> {
    let names = critical(project).filter(|name| fault(project, containers, name).is_some());
    names.cloned().collect()
}

/// The state of the unit, as far as its containers show it.
pub(super) fn judge(project: &Project, containers: &[Container]) -> Seen {
    if !containers.iter().any(|container| container.state.runs()) {
        return Seen::NotRunning;
    }
    // The lowest level is named, because the services above it may only have failed as a result.
    let mut names: Vec<&String> = critical(project).collect();
    names.sort_by_cached_key(|name| project.level(name));
    let broken = |name: &&String| Some(format!("service {name}: {}", fault(project, containers, name)?));
    if let Some(why) = names.iter().find_map(broken) {
        return Seen::Broken(why);
    }
    let is_starting = |name: &&String| of_service(containers, name).any(|it| it.state == State::Starting);
    match names.into_iter().find(is_starting) {
        Some(name) => Seen::Unhealthy(format!("service {name} has not passed its Docker health check yet")),
        None => Seen::Healthy,
    }
}

pub(super) fn critical(project: &Project) -> impl Iterator<Item = &String> {
    let services = project.services.iter();
    services.filter_map(|(name, service)| service.critical.then_some(name))
}

#[cfg(test)]
mod tests {
    use super::super::project::tests::pbx;
    use super::*;

    /// Judges a project in which all is well, except for these services.
    fn judge_with(changes: &[(&str, Option<State>)]) -> Seen {
        let container = |name: &String| {
            let usual = if name == "schema" {
                State::Exited(Some(0))
            } else {
                State::Running
            };
            let change = changes.iter().find(|(changed, _)| changed == name);
            Some(Container {
                id: name.clone(),
                project: "pbx".to_owned(),
                service: Some(name.clone()),
                files: Vec::new(),
                state: change.map_or(Some(usual), |(_, state)| *state)?,
            })
        };
        judge(&pbx(), &Vec::from_iter(pbx().services.keys().filter_map(container)))
    }

    #[test]
    fn the_status_text_of_docker_is_understood() {
        for (state, status, expected) in [
            ("running", "Up Less than a second", State::Running),
            ("running", "Up 2 hours (healthy)", State::Running),
            ("running", "Up 1 second (health: starting)", State::Starting),
            ("running", "Up 3 days (unhealthy)", State::Unhealthy),
            ("paused", "Up 3 days (Paused)", State::Paused),
            ("restarting", "Restarting (1) 2 seconds ago", State::Restarting),
            ("exited", "Exited (137) 2 seconds ago", State::Exited(Some(137))),
            ("removing", "Removal In Progress", State::Exited(None)),
            ("created", "Created", State::Created),
        ] {
            assert_eq!(State::parse(state, status), expected, "{status}");
        }
    }

    #[test]
    fn any_fault_of_a_critical_service_breaks_the_unit_and_none_of_a_non_critical_one_does() {
        let states = [State::Created, State::Unhealthy, State::Paused, State::Suspended];
        let exits = [State::Restarting, State::Exited(Some(0)), State::Exited(Some(1))];
        for state in states.into_iter().chain(exits).map(Some).chain([None]) {
            let seen = judge_with(&[("calls", state)]);
            assert!(matches!(&seen, Seen::Broken(why) if why.contains("calls")), "{seen:?}");
            assert_eq!(judge_with(&[("board", state)]), Seen::Healthy);
        }
    }

    #[test]
    fn a_one_shot_service_must_exit_with_zero() {
        assert_eq!(judge_with(&[]), Seen::Healthy);
        let seen = judge_with(&[("schema", Some(State::Exited(Some(2))))]);
        assert_eq!(
            seen,
            Seen::Broken("service schema: its container exited with code 2".into())
        );
    }

    #[test]
    fn only_a_critical_service_that_is_starting_delays_the_unit() {
        assert!(matches!(
            judge_with(&[("database", Some(State::Starting))]),
            Seen::Unhealthy(_)
        ));
        assert_eq!(judge_with(&[("board", Some(State::Starting))]), Seen::Healthy);
    }

    #[test]
    fn the_lowest_broken_service_is_named() {
        let seen = judge_with(&[("calls", None), ("database", None)]);
        assert_eq!(seen, Seen::Broken("service database: it has no container".into()));
        let all = ["board", "calls", "database", "queue"].map(|name| (name, Some(State::Exited(Some(1)))));
        assert_eq!(judge_with(&all), Seen::NotRunning);
    }
}
