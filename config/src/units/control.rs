//! Checks the keys that say how a unit is started and stopped.

use std::collections::BTreeMap;

use toml::Value;

use super::{Entry, is_identifier};
use crate::check::{is_word, need};
use crate::error::ConfigError;
use crate::{Compose, Ocf, UnitControl, raw};

const KINDS: &str = "a unit has exactly one of systemd, compose, ocf and start";

impl Entry<'_> {
    pub(super) fn control(&self, raw: &mut raw::Unit) -> Result<UnitControl, ConfigError> {
        self.one_kind(raw)?;
        if let Some(unit) = raw.systemd.take() {
            return self.systemd(unit);
        }
        if let Some(file) = raw.compose.take() {
            return self.compose(&file, raw).map(UnitControl::Compose);
        }
        if let Some(agent) = raw.ocf.take() {
            return self.ocf(&agent, raw.parameters.take()).map(UnitControl::Ocf);
        }
        let start = need(self.document, &self.key("start"), raw.start.take(), KINDS)?;
        let optional =
            |name: &str, value: Option<Vec<String>>| value.map_or(Ok(Vec::new()), |value| self.command(name, value));
        Ok(UnitControl::Command {
            start: self.command("start", start)?,
            stop: optional("stop", raw.stop.take())?,
            status: optional("status", raw.status.take())?,
            kill: optional("kill", raw.kill.take())?,
            revive: optional("revive", raw.revive.take())?,
        })
    }

    /// Refuses a key that belongs to another kind of unit.
    fn one_kind(&self, raw: &raw::Unit) -> Result<(), ConfigError> {
        // Each row has a key, the key that names its kind, and whether the key is present.
        let keys = [
            ("systemd", "systemd", raw.systemd.is_some()),
            ("compose", "compose", raw.compose.is_some()),
            ("ocf", "ocf", raw.ocf.is_some()),
            ("start", "start", raw.start.is_some()),
            ("stop", "start", raw.stop.is_some()),
            ("status", "start", raw.status.is_some()),
            ("kill", "start", raw.kill.is_some()),
            ("revive", "start", raw.revive.is_some()),
            ("compose_project", "compose", raw.compose_project.is_some()),
            ("non_critical", "compose", raw.non_critical.is_some()),
            ("docker_socket", "compose", raw.docker_socket.is_some()),
            ("parameters", "ocf", raw.parameters.is_some()),
        ];
        let mut present = keys.into_iter().filter(|(.., is_present)| *is_present);
        let Some((first, kind, _)) = present.next() else {
            return Ok(());
        };
        match present.find(|(_, other, _)| *other != kind) {
            None => Ok(()),
            Some((key, other, _)) if key == other => Err(self.wrong(key, format!("stands beside {first}"), KINDS)),
            Some((key, other, _)) => {
                let right = format!("{key} only in a unit that has {other}");
                Err(self.wrong(key, format!("stands beside {first}"), &right))
            }
        }
    }

    fn systemd(&self, unit: String) -> Result<UnitControl, ConfigError> {
        let (stem, kind) = unit.rsplit_once('.').unwrap_or((&unit, ""));
        if stem.is_empty() || kind != "service" || unit.contains(['/', ' ']) {
            // What a target has started can be neither waited for nor killed through it.
            let right = "the name of a service with its ending, such as \"portsip.service\"; instead of a target, each of its services";
            return Err(self.wrong("systemd", format!("{unit:?} is no service of systemd"), right));
        }
        if unit == "postgresql.service" {
            // On Debian and Ubuntu this service has no process, and it ends before the servers that it stands for.
            let right = "the server itself: \"postgresql@VERSION-CLUSTER.service\", as `pg_lsclusters` names them";
            let problem = format!("{unit:?} only stands for others, so it can be neither waited for nor killed");
            return Err(self.wrong("systemd", problem, right));
        }
        Ok(UnitControl::Systemd { unit })
    }

    fn compose(&self, file: &str, raw: &mut raw::Unit) -> Result<Compose, ConfigError> {
        let project = raw.compose_project.take();
        let is_project = |name: &str| is_word(name, 255, |c| matches!(c, 'a'..='z' | '0'..='9' | '-' | '_'));
        if let Some(name) = project.as_deref().filter(|name| !is_project(name)) {
            let right = "lower-case letters, digits, dashes and underscores";
            return Err(self.wrong("compose_project", format!("{name:?} is not a project name"), right));
        }
        let non_critical = raw.non_critical.take().unwrap_or_default();
        if let Some(name) = non_critical.iter().find(|name| !is_identifier(name)) {
            let right = "names of services in the compose file, such as [\"databoard\"]";
            return Err(self.wrong("non_critical", format!("{name:?} is not a service name"), right));
        }
        let socket = raw.docker_socket.take();
        Ok(Compose {
            file: self.path("compose", file)?,
            project,
            non_critical,
            docker_socket: socket.map(|path| self.path("docker_socket", &path)).transpose()?,
        })
    }

    fn ocf(&self, text: &str, parameters: Option<BTreeMap<String, Value>>) -> Result<Ocf, ConfigError> {
        let is_file_name = |name: &str| is_identifier(name) && !name.starts_with('.');
        // Pacemaker writes the class in front: ocf:heartbeat:pgsql.
        let (provider, agent) = match text.split(':').collect::<Vec<_>>()[..] {
            ["ocf", provider, agent] | [provider, agent] if is_file_name(provider) && is_file_name(agent) => {
                (provider.to_owned(), agent.to_owned())
            }
            _ => {
                let right = "PROVIDER:TYPE, such as \"heartbeat:pgsql\"";
                return Err(self.wrong("ocf", format!("{text:?} does not name a resource agent"), right));
            }
        };
        let parameters = parameters.into_iter().flatten();
        let parameters = parameters.map(|(name, value)| self.parameter(name, value));
        Ok(Ocf {
            provider,
            agent,
            parameters: parameters.collect::<Result<_, _>>()?,
        })
    }

    fn parameter(&self, name: String, value: Value) -> Result<(String, String), ConfigError> {
        if !is_word(&name, 128, |c| c.is_ascii_alphanumeric() || "_-".contains(c)) {
            let right = "names of letters, digits, dashes and underscores";
            return Err(self.wrong("parameters", format!("{name:?} is not a parameter name"), right));
        }
        match value {
            Value::String(text) if !text.contains('\0') => Ok((name, text)),
            Value::Integer(_) | Value::Boolean(_) => Ok((name, value.to_string())),
            other => {
                let right = "a string, a whole number, true or false for each parameter";
                Err(self.wrong("parameters", format!("{name} is {other}"), right))
            }
        }
    }
}
