//! Builds an Asterisk cluster (the site) with the manual's commands, and runs on it the steps of the administration
//! tasks and faults that `events.toml` lists.

use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use holdfast_tests::clock::{now, wait_for};
use holdfast_tests::machines::{Machine, Machines};
use holdfast_tests::process::run_ok;
use parking_lot::Mutex;

use super::super::certificates::{self, Authority};
use super::super::{ADDRESSES, PATIENCE, QUICK_SETUP, VIP, asterisk, blocks, install, set_up, sh, write};

pub(super) const FILES: &str = "tests/administration/guides/year";

pub(super) struct Site {
    pub(super) authority: Authority,
    pub(super) machines: Machines,
    built: Instant,
    commands: Mutex<Vec<String>>,
}

/// Returns a command that runs `script` outside the machines, in a shell that has the functions of `host.sh`.
fn host(machine: &Machine, script: &str) -> Command {
    let mut command = Command::new("sh");
    command
        .args(["-ec", &format!(". {FILES}/host.sh; {script}")])
        .env("machine", machine.directory());
    command
}

impl Site {
    pub(super) fn build() -> Self {
        let equip = |machine: &Machine| run_ok(&mut host(machine, "equip"), PATIENCE).map(drop);
        let machines = Machines::boot_equipped(ADDRESSES, VIP, equip).unwrap();
        let site = Self {
            authority: Authority::start(&machines),
            machines,
            built: now(),
            commands: Mutex::default(),
        };
        let ([first, ..], [_, migrate]) = (install(&site.machines), blocks("asterisk", "Set up"));
        site.step("host: connect_router", first, first).unwrap();
        for machine in site.machines.all() {
            write(machine, "/etc/odbc.ini", asterisk::ODBC);
            std::fs::copy(
                format!("{FILES}/server.sh"),
                machine.root().unwrap() + "/root/server.sh",
            )
            .unwrap();
        }
        site.step("all: prepare_server", first, first).unwrap();
        set_up(&site.machines, &format!("{QUICK_SETUP} --no-vip --cluster year"), "");
        first
            .try_run(&format!(
                "ip address add {VIP}/24 dev eth0\n{}",
                include_str!("../asterisk-site.sh")
            ))
            .unwrap();
        for command in [
            "add_ledger",
            certificates::SITE,
            &format!("{migrate} --yes"),
            "configure_cluster",
            "holdfast wait",
        ] {
            sh(first, &format!(". /root/server.sh\n{command}"));
        }
        site.take_commands();
        site
    }

    pub(super) fn time(&self) -> f64 {
        now().duration_since(self.built).as_secs_f64()
    }

    pub(super) fn log(&self, line: &str) {
        let line = format!("{:7.1} {line}", self.time());
        eprintln!("{line}");
        self.commands.lock().push(line);
    }

    pub(super) fn take_commands(&self) -> String {
        std::mem::take(&mut *self.commands.lock()).join("\n")
    }

    pub(super) fn active(&self) -> Result<&Machine> {
        let is_active = |it: &&Machine| it.try_run("holdfast if-active").is_ok();
        self.machines.all().iter().find(is_active).context("no node is active")
    }

    pub(super) fn run(&self, machine: &Machine, script: &str) -> Result<()> {
        self.log(&format!("{}# {script}", machine.name()));
        // Like a command in a terminal, the script runs in the machine's cgroup, so it pauses when the machine is
        // paused.
        let quoted = script.replace('\'', r"'\''");
        machine
            .try_run(&format!(
                "systemd-run --quiet --scope sh -ec '. /root/server.sh; {quoted}' >&2"
            ))
            .map(drop)
    }

    /// Carries out one step. A step has the form `TARGET: COMMAND`, where the target selects the machines.
    pub(super) fn step(&self, step: &str, node: &Machine, other: &Machine) -> Result<()> {
        let step = step.replace("$node", node.name());
        let (target, command) = step.split_once(": ").context("a step begins with its target")?;
        let all = || self.machines.all().iter();
        match target {
            "node" => self.run(node, command),
            "other" => self.run(other, command),
            "active" => self.run(self.active()?, command),
            "all" => all().try_for_each(|it| self.run(it, command)),
            "peers" => all()
                .filter(|it| it.name() != node.name())
                .try_for_each(|it| self.run(it, command)),
            "host" => self.on_host(node, command),
            "hosts" => all().try_for_each(|it| self.on_host(it, command)),
            _ => bail!("{target:?} is no target"),
        }
    }

    fn on_host(&self, machine: &Machine, command: &str) -> Result<()> {
        self.log(&format!("host of {}# {command}", machine.name()));
        match command {
            "power off" => self.machines.power_off(machine.name()),
            "power on" => self.machines.power_cycle(machine.name()),
            "wait until off" => wait_for("the shutdown", PATIENCE * 2, || {
                Ok(machine.root().is_err().then_some(()))
            }),
            "pause" => machine.set_paused(true),
            "resume" => machine.set_paused(false),
            script => {
                let mut command = host(machine, script);
                self.machines.switch_netns().enter(&mut command)?;
                run_ok(&mut command, PATIENCE).map(drop)
            }
        }
    }

    pub(super) fn save_journals(&self) -> PathBuf {
        let directory = tempfile::Builder::new()
            .prefix("holdfast-year-")
            .tempdir()
            .unwrap()
            .keep();
        for machine in self.machines.all() {
            let text = machine.try_run("journalctl --since -10min --output short-precise; holdfast status || true");
            std::fs::write(
                directory.join(machine.name()),
                text.unwrap_or_else(|error| format!("{error:#}")),
            )
            .unwrap();
        }
        directory
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        // A process that waits for a stalled disk cannot be killed.
        for machine in self.machines.all() {
            let _ = run_ok(&mut host(machine, "thaw_disk"), PATIENCE);
        }
    }
}
