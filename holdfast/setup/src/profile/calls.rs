//! Adds the unit that keeps Asterisk's calls to a configuration, and removes it. The program is in `vip-agent/calls`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use holdfast_cluster::server::output;
use holdfast_config::{Config, Unit, UnitControl};
use holdfast_system::{Limit, Program, escape};
use toml_edit::{Array, DocumentMut, Item};

const PROGRAM: &str = "holdfast-calls";
/// The name of Asterisk's unit in the profiles.
const ASTERISK: &str = "asterisk";

pub(crate) const EXPLANATION: &str = "Holdfast can keep Asterisk's calls through a failover. This adds a user to Asterisk's \
    manager interface, and packet rules on the active node. A planned move then kills Asterisk instead of hanging up.";

fn is_keeper(unit: &Unit) -> bool {
    let UnitControl::Command { start, .. } = &unit.control else {
        return false;
    };
    start
        .first()
        .is_some_and(|program| Path::new(program).ends_with(PROGRAM))
}

pub(crate) fn is_on(units: &[Unit]) -> bool {
    units.iter().any(is_keeper)
}

pub(crate) fn is_possible(units: &[Unit]) -> bool {
    units.iter().any(|unit| unit.name == ASTERISK)
}

/// Returns the command for one task of the program, which is installed next to this one.
fn command(config: &Config, task: &str) -> Result<Vec<String>> {
    let program: PathBuf = std::env::current_exe()?.with_file_name(PROGRAM);
    ensure!(
        program.exists(),
        "{} does not exist. Install it on each server, as docs/install.md describes",
        escape::path(&program)
    );
    let mut words = vec![program.display().to_string(), task.to_owned()];
    if config.socket != Path::new(holdfast_config::defaults::SOCKET) {
        words.push(format!("--socket={}", config.socket.display()));
    }
    Ok(words)
}

/// Ends the restored calls and removes what the program has added to this server, once its unit has stopped.
pub(crate) fn remove(config: &Config) -> Result<()> {
    let mut program = Program::from_words(&command(config, "remove")?, Limit::Total(Duration::from_secs(60)));
    Ok(program.envs(config.unit_variables()).output().map(drop)?)
}

/// Fails if this server's Asterisk or packages lack something.
pub(crate) fn ensure_ready(config: &Config, units: &[Unit]) -> Result<()> {
    ensure!(
        is_possible(units),
        "no unit has the name {ASTERISK}. Only the calls of Asterisk need this; FreeSWITCH and Kamailio keep theirs anyway"
    );
    let problem = output(&command(config, "check")?)?;
    ensure!(problem.trim().is_empty(), "{}. Nothing was changed", problem.trim());
    Ok(())
}

/// Returns the text of a configuration with the unit, or without it.
pub(crate) fn switched(config: &Config, text: &str, on: bool) -> Result<String> {
    let units = holdfast_config::parse_without_keys(&config.file, text)?.units;
    let mut document: DocumentMut = text.parse()?;
    let tables = document.get_mut("unit").and_then(Item::as_array_of_tables_mut);
    let tables = tables.context("expected the units as [[unit]] tables")?;
    for table in tables
        .iter_mut()
        .filter(|table| table["name"].as_str() == Some(ASTERISK))
    {
        table["restores_calls"] = toml_edit::value(true);
        if !on {
            table.remove("restores_calls");
        }
    }
    let mut units = units.iter();
    tables.retain(|_| !units.next().is_some_and(is_keeper));
    if !on {
        return Ok(document.to_string());
    }
    let [run, probe, check] = ["run", "probe", "check"].map(|task| command(config, task).map(Array::from_iter));
    Ok(format!(
        "{document}
# `holdfast config keep-calls` adds and removes this unit.
[[unit]]
name = \"calls\"
start = {}
critical = false
cluster_only = true
needs_vip = false
after = []
restarts = 10
health_command = {}
health_every_ms = 2000
health_timeout_ms = 2000
health_failures = 2
check_command = {}
",
        run?, probe?, check?
    ))
}
