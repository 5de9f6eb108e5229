//! The state of containers, and what it means for their services. Nothing here does I/O.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use super::project::Project;

pub(super) const PROJECT_LABEL: &str = "com.docker.compose.project";
/// The label that holds `Container::definition`.
pub(super) const DEFINITION_LABEL: &str = "holdfast.definition";
/// The label that holds the image's name from the compose file, because the container may have been created from an id.
pub(super) const IMAGE_LABEL: &str = "holdfast.image";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Container {
    pub id: String,
    pub name: String,
    pub project: String,
    /// `None` for a container of `docker compose run` or of another file, or one that is left from another project
    /// name.
    pub service: Option<String>,
    /// The compose files and `--env-file`s from which the container was created.
    pub files: Vec<String>,
    pub state: State,
    pub image_id: String,
    /// The `Service::definition` from which the agent has created the container, or `None` if somebody else has.
    pub definition: Option<String>,
    /// The ports of the host that it publishes.
    #[serde(skip)]
    pub ports: Vec<holdfast_proto::control::Listener>,
}

impl Container {
    /// Returns what the labels of a container tell about it, or `None` if Compose has not created it.
    pub(super) fn labelled(id: String, mut labels: HashMap<String, String>) -> Option<Self> {
        let is_one_off = labels
            .get("com.docker.compose.oneoff")
            .is_some_and(|value| value == "True");
        // An image that Compose has built passes the labels of its project and service on to any `docker run`. Such a
        // container lacks `config-hash`, and is ignored. A container with only the project's label was given that on
        // purpose, and counts.
        let has = |key| labels.contains_key(&format!("com.docker.compose.{key}"));
        if !is_one_off && has("service") && !has("config-hash") {
            return None;
        }
        let files =
            ["config_files", "environment_file"].map(|key| labels.remove(&format!("com.docker.compose.project.{key}")));
        Some(Self {
            id,
            definition: labels.remove(DEFINITION_LABEL),
            project: labels.remove(PROJECT_LABEL)?,
            service: labels.remove("com.docker.compose.service").filter(|_| !is_one_off),
            files: files
                .iter()
                .flatten()
                .flat_map(|list| list.split_terminator(','))
                .map(str::to_owned)
                .collect(),
            name: String::new(),
            state: State::Created,
            image_id: String::new(),
            ports: Vec::new(),
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Its cgroup is empty, but Docker has not reported its exit.
    Vanished,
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
        !matches!(self, Self::Created | Self::Exited(_) | Self::Vanished)
    }

    /// Whether the container would be unable to act on SIGTERM.
    pub(super) fn is_frozen(self) -> bool {
        matches!(self, Self::Paused | Self::Suspended)
    }

    /// Returns why a container in this state needs a restart. The container of a `one_shot` service may exit with 0.
    pub(super) fn fault(self, one_shot: bool) -> Option<String> {
        let why = match self {
            Self::Running | Self::Starting => return None,
            Self::Exited(Some(0)) | Self::Vanished if one_shot => return None,
            Self::Exited(Some(code)) => return Some(format!("its container exited with code {code}")),
            Self::Exited(None) | Self::Vanished | Self::Restarting => "its container has exited",
            Self::Created => "its container was not started",
            Self::Unhealthy => "its container fails its Docker health check",
            Self::Paused => "its container is paused",
            Self::Suspended => "its process was stopped by a signal",
        };
        Some(why.to_owned())
    }
}

pub(super) fn of_service<'a>(containers: &'a [Container], name: &'a str) -> impl Iterator<Item = &'a Container> {
    containers
        .iter()
        .filter(move |container| container.service.as_deref() == Some(name))
}

/// Returns why a service needs a restart, or `None` if it does not.
pub(super) fn fault(project: &Project, containers: &[Container], name: &str) -> Option<String> {
    if of_service(containers, name).next().is_none() {
        return Some("it has no container".to_owned());
    }
    of_service(containers, name).find_map(|container| container.state.fault(project.services[name].one_shot))
}

#[cfg(test)]
mod tests {

    use super::*;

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
    fn only_a_one_shot_service_may_end_and_only_with_zero() {
        let is_fault = |state: State| [false, true].map(|one_shot| state.fault(one_shot).is_some());
        for state in [
            State::Created,
            State::Unhealthy,
            State::Paused,
            State::Suspended,
            State::Restarting,
            State::Exited(Some(1)),
        ] {
            assert_eq!(is_fault(state), [true, true], "{state:?}");
        }
        assert_eq!(
            [State::Exited(Some(0)), State::Vanished].map(is_fault),
            [[true, false]; 2]
        );
        assert_eq!([State::Running, State::Starting].map(is_fault), [[false, false]; 2]);
    }

    #[test]
    fn the_labels_of_a_built_image_alone_make_no_service() {
        let service = |keys: &[&str]| {
            let labels = keys
                .iter()
                .map(|key| (format!("com.docker.compose.{key}"), "pbx".to_owned()));
            Container::labelled("id".to_owned(), labels.collect()).map(|container| container.service)
        };
        assert_eq!(service(&["project", "service"]), None);
        assert_eq!(service(&["project"]), Some(None));
        assert_eq!(
            service(&["project", "service", "config-hash"]),
            Some(Some("pbx".to_owned()))
        );
    }
}
