//! Reads the units from the configuration file again when the daemon asks for it or on SIGHUP.
//!
//! It runs on the ordinary runtime, because it reads files. Saving the file alone changes nothing, so an editor cannot
//! restart the PBX with a half-finished version.

use std::path::Path;
use std::sync::Arc;

use crate::handoff;
use holdfast_config::{Config, Unit};
use rustix::fs::{Access, access};
use tokio::signal::unix::Signal;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;

use crate::pbx::software::Surveyor;
use crate::pbx::units::{UnitBuilder, UnitSet};

/// The result of reading the file.
pub(crate) struct Reload {
    /// The revision of the daemon's latest request at the time of reading.
    pub revision: u64,
    pub units: Result<UnitSet, String>,
}

pub(crate) struct Reloader {
    /// The configuration that the agent started with. Only its units can change.
    pub config: Arc<Config>,
    pub builder: UnitBuilder,

    pub surveyor: Surveyor,
    pub hangups: Signal,
    pub requests: watch::Receiver<u64>,
    pub results: mpsc::Sender<Reload>,
}

impl Reloader {
    /// Queues the reload that leads from the adopted units to those of the file, unless they are equal.
    pub(crate) fn begin(&mut self) {
        let adopted = self.builder.current().configs();

        let read = read_units(&self.config, &adopted);
        if read.as_ref() == Ok(&adopted) && self.builder.current().members.len() == self.config.own_units().len() {
            return;
        }
        let units = read.map(|units| self.apply(units));
        // This cannot fail, because the channel is still empty.
        let _ = self.results.try_send(Reload { revision: 0, units });
    }

    /// Saves the units for the next agent, builds their runners and begins to survey them.
    fn apply(&mut self, units: Vec<Unit>) -> UnitSet {
        handoff::save(&self.config, units.clone());
        let units = self.builder.rebuild(units, self.config.never_serves());
        self.surveyor.follow(&units);
        units
    }

    pub(crate) async fn run(mut self) {
        loop {
            tokio::select! {
                _ = self.hangups.recv() => {}
                Ok(()) = self.requests.changed() => {}
            }
            // Wait until the agent's loop has taken the previous result, and only then read the file.
            let Ok(slot) = self.results.clone().reserve_owned().await else {
                return;
            };
            let revision = *self.requests.borrow_and_update();
            let config = self.config.clone();
            let in_use = self.builder.current().configs();
            let read = spawn_blocking(move || read_units(&config, &in_use)).await;
            let units = read.unwrap_or_else(|error| Err(error.to_string()));
            let units = units.map(|units| self.apply(units));
            slot.send(Reload { revision, units });
        }
    }
}

/// Reads the units from the file, or returns why the reload is refused. This blocks.
fn read_units(started_with: &Config, in_use: &[Unit]) -> Result<Vec<Unit>, String> {
    let found =
        holdfast_config::load_without_keys(&started_with.file).map_err(|error| error.without_secrets().to_string())?;
    let file = started_with.file.display();
    let node = |config: &Config| config.cluster.nodes[config.this].name.clone();
    if found.cluster.id != started_with.cluster.id || node(&found) != node(started_with) {
        return Err(format!("{file} is now the file of another node or cluster"));
    }
    // The daemon of such a node does not wait for an agent, so it would fail over with the units still running.
    if started_with.vip.is_none() && started_with.units.is_empty() && !found.units.is_empty() {
        return Err("the first unit of a node without a VIP needs `systemctl restart holdfast vip-agent`".to_owned());
    }
    // Check each new local program, because a mistyped path would otherwise stop a working unit and cause a failover.
    for unit in found.units.iter().filter(|_| !started_with.never_serves()) {
        let is_new = |program: &&Path| !in_use.iter().flat_map(programs).any(|known| known == *program);
        let replicated = || {
            found
                .units
                .iter()
                .flat_map(|unit| &unit.binds)
                .chain([&started_with.mount.path])
        };
        let is_local = |program: &&Path| !replicated().any(|directory| program.starts_with(directory));
        for program in programs(unit).filter(is_new).filter(is_local) {
            check_program(program)
                .map_err(|error| format!("{file}: unit {}: cannot run {}: {error}", unit.name, program.display()))?;
        }
    }
    Ok(found.units)
}

fn check_program(program: &Path) -> std::io::Result<()> {
    if program.is_dir() {
        return Err(std::io::ErrorKind::IsADirectory.into());
    }
    Ok(access(program, Access::EXEC_OK)?)
}

/// Returns the programs without which the unit would fail.
fn programs(unit: &Unit) -> impl Iterator<Item = &Path> {
    let mut commands = unit.commands();
    commands.retain(|(key, _)| !["calls_command", "version_command", "check_command"].contains(key));
    commands.into_iter().map(|(_, words)| Path::new(&words[0]))
}
