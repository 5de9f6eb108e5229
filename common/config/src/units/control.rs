//! Checks the keys that say how a unit is started and stopped.

use std::collections::BTreeMap;

use toml::Value;

use super::{Entry, is_identifier};
use crate::check::is_word;
use crate::document::shorten;
use crate::{Compose, Ocf, UnitControl, key, raw, types};

const KINDS: [&str; 4] = ["systemd", "compose", "ocf", "start"];
const ONE_KIND: &str = "exactly one of systemd, compose, ocf and start";

impl Entry<'_> {
    /// Checks the keys of all kinds of units. After an error, the result may be a command unit without commands.
    pub(super) fn control(&self, raw: &mut raw::Unit) -> UnitControl {
        self.one_kind(raw);
        let systemd = self.systemd(raw.systemd.take());
        let compose = self.compose(raw).map(UnitControl::Compose);
        let ocf = self.ocf(raw.ocf.take(), raw.parameters.take()).map(UnitControl::Ocf);
        let command = UnitControl::Command {
            start: self.command("start", raw.start.take()),
            stop: self.command("stop", raw.stop.take()),
            status: self.command("status", raw.status.take()),
            kill: self.command("kill", raw.kill.take()),
            revive: self.command("revive", raw.revive.take()),
        };
        systemd.or(compose).or(ocf).unwrap_or(command)
    }

    /// Refuses a unit without a kind, and a key that belongs to another kind.
    fn one_kind(&self, raw: &raw::Unit) {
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
            ("critical_services", "compose", raw.critical_services.is_some()),
            ("docker_socket", "compose", raw.docker_socket.is_some()),
            ("parameters", "ocf", raw.parameters.is_some()),
        ];
        let mut present = keys.into_iter().filter(|(.., is_present)| *is_present);
        let Some((kind, ..)) = present.next().filter(|(key, ..)| KINDS.contains(key)) else {
            if KINDS.iter().all(|kind| self.document.is_valid(&self.key(kind))) {
                self.reject("start", ONE_KIND, "none of them, so the key is missing");
            }
            return;
        };
        for (key, other, _) in present.filter(|(_, other, _)| *other != kind) {
            if key == other {
                self.reject(key, ONE_KIND, format!("both {kind} and {key}"));
            } else {
                self.reject(
                    key,
                    &format!("{key} only in a unit that has {other}"),
                    format!("a unit with {kind}"),
                );
            }
        }
    }

    fn systemd(&self, unit: Option<String>) -> Option<UnitControl> {
        if unit.as_deref() == Some("postgresql.service") {
            // On Debian and Ubuntu this service has no process, and it ends before the servers that it stands for.
            let what = "\"postgresql@VERSION-CLUSTER.service\", as `pg_lsclusters` lists them";
            self.reject(
                "systemd",
                what,
                "\"postgresql.service\", which has no process to wait for or kill",
            );
            return None;
        }
        // A systemd target is refused, because the services that it starts can be neither waited for nor killed through
        // it.
        let what = "the full name of a service, not of a target, such as \"portsip.service\"";
        self.string("systemd", unit, what, |unit| {
            let has_stem = unit.strip_suffix(".service").is_some_and(|stem| !stem.is_empty());
            (has_stem && !unit.contains(['/', ' '])).then(|| UnitControl::Systemd { unit: unit.to_owned() })
        })
    }

    fn compose(&self, raw: &mut raw::Unit) -> Option<Compose> {
        let what = "lower-case letters, digits, dashes and underscores, such as \"pbx\"";
        let project = self.string("compose_project", raw.compose_project.take(), what, |name| {
            is_word(name, 255, |c| matches!(c, 'a'..='z' | '0'..='9' | '-' | '_')).then(|| name.to_owned())
        });
        if raw.critical_services.as_ref().is_some_and(Vec::is_empty) {
            let what = "at least one service; to make none critical, write `critical = false`";
            self.reject("critical_services", what, "[]".to_owned());
        }
        if raw.critical_services.is_some() && raw.non_critical.is_some() {
            let what = "either this key or non_critical";
            self.reject("critical_services", what, "both".to_owned());
        }
        let non_critical = self.services("non_critical", raw.non_critical.take());
        let critical_services = self.services("critical_services", raw.critical_services.take());
        let docker_socket = self.path("docker_socket", raw.docker_socket.take(), "/run/docker.sock");
        Some(Compose {
            file: self.path("compose", raw.compose.take(), "/opt/pbx/compose.yml")?,
            project,
            non_critical,
            critical_services,
            docker_socket,
        })
    }

    fn services(&self, key: &str, names: Option<Vec<String>>) -> Vec<String> {
        let names = names.unwrap_or_default();
        for name in names.iter().filter(|name| !is_identifier(name)) {
            let what = "names of services in the compose file, such as [\"databoard\"]";
            self.reject(key, what, format!("{:?}", shorten(name)));
        }
        names
    }

    fn ocf(&self, text: Option<String>, parameters: Option<BTreeMap<String, Value>>) -> Option<Ocf> {
        let parameters = parameters.into_iter().flatten();
        let parameters = parameters
            .filter_map(|(name, value)| self.parameter(name, value))
            .collect();
        let is_file_name = |name: &str| is_identifier(name) && !name.starts_with('.');
        // Pacemaker writes the class in front: ocf:heartbeat:pgsql.
        let parse = |text: &str| match text.split(':').collect::<Vec<_>>()[..] {
            ["ocf", provider, agent] | [provider, agent] if is_file_name(provider) && is_file_name(agent) => {
                Some(Ocf {
                    provider: provider.to_owned(),
                    agent: agent.to_owned(),
                    parameters,
                })
            }
            _ => None,
        };
        self.string("ocf", text, "PROVIDER:TYPE, such as \"heartbeat:pgsql\"", parse)
    }

    fn parameter(&self, name: String, value: Value) -> Option<(String, String)> {
        let key = key::join("parameters", &name);
        if !is_word(&name, 128, |c| c.is_ascii_alphanumeric() || "_-".contains(c)) {
            let what = "a name of letters, digits, dashes and underscores, such as pgdata";
            self.reject(&key, what, format!("{:?}", shorten(&name)));
            return None;
        }
        match value {
            Value::String(text) if !text.contains('\0') => Some((name, text)),
            Value::Integer(_) | Value::Boolean(_) => Some((name, value.to_string())),
            other => {
                self.reject(&key, "a string, a whole number, true or false", types::describe(&other));
                None
            }
        }
    }
}
