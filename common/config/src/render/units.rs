//! Writes the `[[unit]]` tables.

use std::fmt::Write;

use super::{list, path, quoted};
use crate::check::to_ms;
use crate::{Health, Unit, UnitControl};

pub(super) fn render(out: &mut String, units: &[Unit]) {
    line!(out, "");
    line!(
        out,
        "# The parts of the PBX. They start in this order on the active node and stop in the reverse order."
    );
    if units.is_empty() {
        line!(out, "# [[unit]]");
        line!(out, "# name = \"pbx\"");
        line!(
            out,
            "# systemd = \"pbx.service\"    # Or compose = \"/path/file.yml\", ocf = \"provider:type\", start = [\"/path/program\"]"
        );
        line!(
            out,
            "# health_sip = \"udp:127.0.0.1:5060\"    # Also any of health_tcp, health_http and health_command"
        );
    }
    for unit in units {
        let unit = &unit.as_written();
        line!(out, "[[unit]]");
        line!(out, "name = {}", quoted(&unit.name));
        control(out, &unit.control);
        if let Some(after) = &unit.after {
            line!(out, "after = {}", list(after));
        }
        line!(out, "needs_vip = {}", unit.needs_vip);
        line!(out, "critical = {}", unit.critical);
        probes(out, unit);
        if !unit.calls_command.is_empty() {
            line!(out, "calls_command = {}", list(&unit.calls_command));
        }
        line!(out, "health_every_ms = {}", to_ms(unit.health_every));
        line!(out, "health_timeout_ms = {}", to_ms(unit.health_timeout));
        line!(out, "health_grace_ms = {}", to_ms(unit.health_grace));
        line!(out, "health_failures = {}", unit.health_failures);
        line!(out, "start_timeout_ms = {}", to_ms(unit.start_timeout));
        line!(out, "stop_timeout_ms = {}", to_ms(unit.stop_timeout));
        line!(out, "restarts = {}", unit.restarts);
        line!(out, "restart_window_ms = {}", to_ms(unit.restart_window));
        for (key, paths) in [
            ("compare", &unit.compare),
            ("requires", &unit.requires),
            ("links", &unit.links),
            ("binds", &unit.binds),
            ("keep_local", &unit.keep_local),
        ] {
            if !paths.is_empty() {
                let paths: Vec<String> = paths.iter().map(|file| path(file)).collect();
                line!(out, "{key} = [{}]", paths.join(", "));
            }
        }
        for (key, words) in [
            ("local_data", &unit.local_data),
            ("version_command", &unit.version_command),
            ("check_command", &unit.check_command),
        ] {
            if !words.is_empty() {
                line!(out, "{key} = {}", list(words));
            }
        }
        if let Some(limit) = unit.health_overload {
            line!(out, "health_overload_ms = {}", to_ms(limit));
        }
        if let Some(limit) = unit.manual_stop_limit {
            line!(out, "manual_stop_limit_ms = {}", to_ms(limit));
        }
        if !unit.drop_in.is_empty() {
            line!(out, "drop_in = {}", quoted(&unit.drop_in));
        }
        for (key, is_set) in [
            ("restores_calls", unit.restores_calls),
            ("cluster_only", unit.cluster_only),
            ("internal", unit.internal),
        ] {
            if is_set {
                line!(out, "{key} = true");
            }
        }
        line!(out, "");
    }
}

fn control(out: &mut String, control: &UnitControl) {
    match control {
        UnitControl::Systemd { unit } => line!(out, "systemd = {}", quoted(unit)),
        UnitControl::Command {
            start,
            stop,
            status,
            kill,
            revive,
        } => {
            let commands = [
                ("start", start),
                ("stop", stop),
                ("status", status),
                ("kill", kill),
                ("revive", revive),
            ];
            for (key, command) in commands.into_iter().filter(|(_, command)| !command.is_empty()) {
                line!(out, "{key} = {}", list(command));
            }
        }
        UnitControl::Compose(compose) => {
            line!(out, "compose = {}", path(&compose.file));
            if let Some(project) = &compose.project {
                line!(out, "compose_project = {}", quoted(project));
            }
            if let Some(socket) = &compose.docker_socket {
                line!(out, "docker_socket = {}", path(socket));
            }
            if compose.critical_services.is_empty() {
                line!(out, "non_critical = {}", list(&compose.non_critical));
            } else {
                line!(out, "critical_services = {}", list(&compose.critical_services));
            }
        }
        UnitControl::Ocf(ocf) => {
            line!(out, "ocf = {}", quoted(&format!("{}:{}", ocf.provider, ocf.agent)));
            for (name, value) in &ocf.parameters {
                line!(out, "parameters.{name} = {}", quoted(value));
            }
        }
    }
}

fn probes(out: &mut String, unit: &Unit) {
    if unit.probes.is_empty() {
        line!(out, "# This unit has no probe, so it is healthy while it runs.");
    }
    let written: Vec<(&str, String)> = unit
        .probes
        .iter()
        .map(|probe| match &probe.health {
            Health::Command(command) => ("health_command", list(command)),
            Health::Tcp(address) => ("health_tcp", quoted(&address.to_string())),
            Health::Http(url) => ("health_http", quoted(url)),
            Health::Sip(target) => ("health_sip", quoted(&target.to_string())),
        })
        .zip(&unit.probes)
        .map(|((key, target), probe)| match &probe.service {
            Some(service) => (key, format!("{{ service = {}, target = {target} }}", quoted(service))),
            None => (key, target),
        })
        .collect();
    for key in ["health_command", "health_tcp", "health_http", "health_sip"] {
        let of_key = written.iter().filter(|(other, _)| *other == key);
        let values: Vec<&str> = of_key.map(|(_, value)| value.as_str()).collect();
        match values.as_slice() {
            [] => {}
            [value] => line!(out, "{key} = {value}"),
            several => line!(out, "{key} = [{}]", several.join(", ")),
        }
    }
}
