//! The basic demo. It starts a lab with a simulated PBX, injects three faults and verifies all acknowledged data.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::client::{Ack, Client, Endpoint, psql};
use super::report::{Fault, phases, table, verdict};
use super::sampler::{self, Watcher};
use super::service;
use super::verify::{self, Finding};
use crate::clock::{now, pause, wait_for};
use crate::lab::{Lab, LabOptions};
use crate::process::{run_ok, show};

pub(super) const CALLS: u32 = 50;
/// How long the load runs before the first fault and after each recovery.
const LOAD: Duration = Duration::from_secs(8);
pub(super) const FAILOVER_LIMIT: Duration = Duration::from_secs(40);
const CATCH_UP_LIMIT: Duration = Duration::from_secs(60);
/// The time limit for the first start, which includes creating the database.
const FIRST_START_LIMIT: Duration = Duration::from_secs(120);

pub(super) struct Demo<'a> {
    pub(super) lab: &'a Lab,
    pub(super) endpoint: Endpoint,
    pub(super) began: Instant,
}

/// Runs the demo on a lab in `dir`. Returns true if all checks pass. Once `interrupted` is set, the signal handler
/// takes the lab down.
pub fn run(dir: &Path, interrupted: &AtomicBool) -> Result<bool> {
    let began = now();
    say(
        began,
        "three nodes, a switch and a client, in network namespaces of this machine",
    );
    let units = service::units(&own_program()?, CALLS)?;
    in_lab(dir, 256, units, interrupted, |lab, endpoint| {
        Demo { lab, endpoint, began }.course()
    })
}

/// Runs `course` on a new lab whose PBX consists of `units`, and then takes the lab down.
pub fn in_lab(
    dir: &Path,
    log_mib: u64,
    units: String,
    interrupted: &AtomicBool,
    course: impl FnOnce(&Lab, Endpoint) -> Result<bool>,
) -> Result<bool> {
    let options = LabOptions {
        dir: Some(dir.to_owned()),
        units,
        log_mib,
        ..LabOptions::default()
    };
    with_lab(options, interrupted, |lab| {
        let endpoint = Endpoint {
            netns: lab.client_netns(),
            vip: lab.vip(),
        };
        course(lab, endpoint)
    })
}

/// Runs `scenario` on a new lab and takes the lab down. Unless the scenario returns true, the last lines of the nodes'
/// logs are printed.
pub(super) fn with_lab(
    options: LabOptions,
    interrupted: &AtomicBool,
    scenario: impl FnOnce(&Lab) -> Result<bool>,
) -> Result<bool> {
    let lab = Lab::up(options)?;
    let outcome = scenario(&lab);
    if interrupted.load(Ordering::Relaxed) {
        std::mem::forget(lab);
        return outcome;
    }
    if !matches!(outcome, Ok(true)) {
        eprintln!("{}", lab.log_tails(60));
    }
    let down = lab.down(false);
    let good = outcome?;
    down.context("taking the lab down")?;
    Ok(good)
}

pub fn own_program() -> Result<PathBuf> {
    std::env::current_exe().context("locating this executable")
}

/// Runs the final checks: all acknowledged data is present, the replicas are equal, and no two nodes served at once.
pub fn reckoning(lab: &Lab, endpoint: &Endpoint, acks: &[Ack], seen: &sampler::Verdict) -> Result<Vec<Finding>> {
    let active = lab.wait_active(FAILOVER_LIMIT)?;
    let mut findings = vec![verify::transactions(endpoint, acks)];
    findings.extend(verify::files(lab, &active));
    findings.push(verify::replicas(lab));
    findings.extend(verify::one_writer(seen));
    Ok(findings)
}

impl Demo<'_> {
    fn course(&self) -> Result<bool> {
        self.say("waiting for PostgreSQL to initialize on the mount and answer through the VIP");
        prepare_database(self.lab, &self.endpoint)?;
        let watcher = Watcher::start(&own_program()?, self.lab.dir())?;
        let client = Client::start(self.endpoint.clone());
        self.say(&format!(
            "a client outside commits through the VIP; {CALLS} calls are recorded; a log is written"
        ));
        self.load(&client)?;
        let faults = [self.crash(&client)?, self.cut(&client)?, self.switch(&client)?];
        let acks = client.stop();
        let seen = watcher.finish()?;
        self.say("verifying the data");
        let findings = reckoning(self.lab, &self.endpoint, &acks, &seen)?;
        let (sentences, good) = verdict(&findings, "a crash, a link cut and a switchover");
        println!("\n{}\n{sentences}", table(&faults, &acks));
        Ok(good)
    }

    /// Sends SIGKILL to every process on the active node, waits for the failover and restarts the node.
    pub(super) fn crash(&self, client: &Client) -> Result<Fault> {
        let from = self.lab.wait_active(FAILOVER_LIMIT)?;
        self.say(&format!("fault 1: SIGKILL to everything on the active node, {from}"));
        let at = now();
        self.lab.node(&from).kill()?;
        let fault = self.taken_over("crash of the active node", at, from, client)?;
        self.load(client)?;
        self.say(&format!("{} starts again and catches up", fault.from));
        self.lab.node(&fault.from).start()?;
        self.all_back(client)?;
        Ok(fault)
    }

    /// Disconnects the active node, waits for the failover and reconnects the node.
    fn cut(&self, client: &Client) -> Result<Fault> {
        let from = self.lab.wait_active(FAILOVER_LIMIT)?;
        self.say(&format!("fault 2: the link of the active node, {from}, is cut"));
        let at = now();
        self.lab.cut(&from)?;
        let fault = self.taken_over("cut of the active node's link", at, from, client)?;
        self.load(client)?;
        self.say(&format!("the link of {} is restored", fault.from));
        self.lab.heal()?;
        self.all_back(client)?;
        Ok(fault)
    }

    fn switch(&self, client: &Client) -> Result<Fault> {
        let from = self.lab.wait_active(FAILOVER_LIMIT)?;
        self.say(&format!("switchover from {from}"));
        let at = now();
        let mut command = self.lab.node(&from).command("holdfast")?;
        run_ok(command.args(["switchover", "--no-wait"]), FAILOVER_LIMIT)?;
        let fault = self.taken_over("switchover", at, from, client)?;
        self.load(client)?;
        self.all_back(client)?;
        Ok(fault)
    }

    /// Waits until another node is active and the client's commits are acknowledged by it.
    fn taken_over(&self, what: &str, at: Instant, from: String, client: &Client) -> Result<Fault> {
        let to = self.lab.wait_active_other_than(&from, FAILOVER_LIMIT)?;
        let active = now();
        wait_for("a commit acknowledged after the change", FAILOVER_LIMIT, || {
            Ok(client.last().filter(|ack| ack.at > active))
        })?;
        let to_name = to.clone();
        // The status reports the last phase a moment after the VIP begins to work.
        let view = wait_for("the phases of the failover", Duration::from_secs(10), || {
            let view = self.lab.status()?;
            Ok(Some(view).filter(|view| phases(view, &to_name)["units_ms"].as_u64().is_some_and(|ms| ms > 0)))
        });
        let phases = view.map_or(Value::Null, |view| phases(&view, &to));
        self.say(&format!("{to} has taken over; commits are acknowledged again"));
        Ok(Fault {
            what: what.to_owned(),
            at,
            from,
            to,
            phases,
        })
    }

    /// Lets the load run for a while, and fails if no commit is acknowledged in that time.
    fn load(&self, client: &Client) -> Result<()> {
        let before = client.acks().len();
        pause(LOAD);
        let more = client.acks().len() - before;
        ensure!(
            more > 0,
            "no transaction was acknowledged in {LOAD:?} of undisturbed load"
        );
        self.say(&format!("{more} more transactions acknowledged"));
        Ok(())
    }

    fn all_back(&self, client: &Client) -> Result<()> {
        self.lab.wait_all_up_to_date(CATCH_UP_LIMIT)?;
        self.say("all three nodes are up to date");
        self.load(client)
    }

    pub(super) fn say(&self, what: &str) {
        say(self.began, what);
    }
}

/// Waits until PostgreSQL has created its database on the mount and answers through the VIP, and creates the demo's
/// table.
pub fn prepare_database(lab: &Lab, endpoint: &Endpoint) -> Result<()> {
    wait_for("PostgreSQL behind the VIP", FIRST_START_LIMIT, || {
        let mut create = psql(endpoint)?;
        create.args(["-c", "CREATE TABLE IF NOT EXISTS demo (number bigint PRIMARY KEY)"]);
        run_ok(&mut create, Duration::from_secs(10)).map(Some)
    })?;
    lab.wait_all_up_to_date(CATCH_UP_LIMIT)
}

pub fn say(began: Instant, what: &str) {
    println!("[{:6.1} s] {what}", began.elapsed().as_secs_f64());
}

/// Checks for the programs that the demo needs in addition to those of the lab.
pub fn preflight() -> Result<()> {
    super::postgresql::programs()?;
    for program in ["setpriv", "unshare"] {
        let mut probe = std::process::Command::new(program);
        probe.arg("--version");
        if let Err(error) = run_ok(&mut probe, Duration::from_secs(5)) {
            bail!(
                "{} does not work here; install the package util-linux ({error:#})",
                show(&probe)
            );
        }
    }
    Ok(())
}
