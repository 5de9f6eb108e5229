//! Writes the `[[unit]]` tables.

use toml::{Table, Value};

use crate::writer::{Writer, millis, path};
use crate::{Health, Probe, Unit, UnitControl};

pub(super) fn write(out: &mut Writer, units: &[Unit]) {
    out.paragraph(&[
        "The parts of the PBX. They start in this order on the active node and stop in the reverse order.",
    ]);
    if units.is_empty() {
        out.comment("[[unit]]");
        out.comment("name = \"pbx\"");
        out.comment("systemd = \"pbx.service\"    # Or compose = \"/path/file.yml\", ocf = \"provider:type\", start = [\"/path/program\"]");
        out.comment("health_sip = \"udp:127.0.0.1:5060\"    # Also any of health_tcp, health_http and health_command");
    }
    for unit in units.iter().map(Unit::as_written) {
        out.element("unit", &unit.name);
        control(out, unit.control);
        out.optional("after", unit.after);
        out.set("needs_vip", unit.needs_vip);
        out.set("critical", unit.critical);
        probes(out, &unit.probes);
        out.list("calls_command", unit.calls_command);
        out.set("health_every_ms", millis(unit.health_every));
        out.set("health_timeout_ms", millis(unit.health_timeout));
        out.set("health_grace_ms", millis(unit.health_grace));
        out.set("health_failures", unit.health_failures);
        out.set("start_timeout_ms", millis(unit.start_timeout));
        out.set("stop_timeout_ms", millis(unit.stop_timeout));
        out.set("restarts", unit.restarts);
        out.set("restart_window_ms", millis(unit.restart_window));
        out.list("compare", unit.compare.iter().map(path));
        out.list("requires", unit.requires.iter().map(path));
        out.list("links", unit.links.iter().map(path));
        out.list("binds", unit.binds.iter().map(path));
        out.list("keep_local", unit.keep_local.iter().map(path));
        out.list("local_data", unit.local_data);
        out.list("version_command", unit.version_command);
        out.list("check_command", unit.check_command);
        out.optional("health_overload_ms", unit.health_overload.map(millis));
        out.optional("manual_stop_limit_ms", unit.manual_stop_limit.map(millis));
        out.optional("drop_in", Some(unit.drop_in).filter(|text| !text.is_empty()));
        out.optional("user", unit.user);
        out.flag("restores_calls", unit.restores_calls);
        out.flag("cluster_only", unit.cluster_only);
        out.flag("internal", unit.internal);
        out.line("");
    }
}

fn control(out: &mut Writer, control: UnitControl) {
    match control {
        UnitControl::Systemd { unit } => out.set("systemd", unit),
        UnitControl::Command {
            start,
            stop,
            status,
            kill,
            revive,
        } => {
            out.list("start", start);
            out.list("stop", stop);
            out.list("status", status);
            out.list("kill", kill);
            out.list("revive", revive);
        }
        UnitControl::Compose(compose) => {
            out.set("compose", path(compose.file));
            out.optional("compose_project", compose.project);
            out.optional("docker_socket", compose.docker_socket.map(path));
            if compose.critical_services.is_empty() {
                out.set("non_critical", compose.non_critical);
            }
            out.list("critical_services", compose.critical_services);
        }
        UnitControl::Ocf(ocf) => {
            out.set("ocf", format!("{}:{}", ocf.provider, ocf.agent));
            for (name, value) in ocf.parameters {
                out.set_nested(&["parameters", &name], value);
            }
        }
    }
}

fn probes(out: &mut Writer, probes: &[Probe]) {
    if probes.is_empty() {
        out.comment("This unit has no probe, so it is healthy while it runs.");
    }
    for key in ["health_command", "health_tcp", "health_http", "health_sip"] {
        let of_key = probes.iter().map(key_and_value).filter(|(other, _)| *other == key);
        let mut values = Vec::from_iter(of_key.map(|(_, value)| value));
        match values.len() {
            1 => out.set(key, values.remove(0)),
            _ => out.list(key, values),
        }
    }
}

fn key_and_value(probe: &Probe) -> (&'static str, Value) {
    let (key, target) = match &probe.health {
        Health::Command(command) => ("health_command", Value::from(command.clone())),
        Health::Tcp(address) => ("health_tcp", address.to_string().into()),
        Health::Http(url) => ("health_http", url.as_str().into()),
        Health::Sip(target) => ("health_sip", target.to_string().into()),
    };
    let Some(service) = probe.service.clone() else {
        return (key, target);
    };
    let fields = [("service".to_owned(), service.into()), ("target".to_owned(), target)];
    (key, Value::Table(Table::from_iter(fields)))
}
