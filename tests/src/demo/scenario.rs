//! Takes one set of calls through a series of faults, then verifies the calls and all acknowledged data.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use toml::{Table, Value};

use super::recordings::Recordings;
use super::recovery::{self, Recovery, restarts_pbx};
use super::site::{self, Site, count_audible, hang_up_all, refresh_all};
use super::write_monitor::{WriteMonitor, Writes};
use crate::clock::pause;
use crate::faults::Fault;
use crate::lab::{Lab, LabOptions};
use crate::phones::Call;
use crate::workload::client::{Ack, Client};
use crate::workload::sampler::Watcher;
use crate::workload::verify::{self, Finding};
use crate::workload::{FAILOVER_LIMIT, prepare_database, service};

pub struct Scenario<'a> {
    pub calls: usize,
    pub faults: &'a [Fault],
    /// The undisturbed time before each fault.
    pub steady: Duration,
    /// The path of `holdfast-demo`, which provides the sampler that watches for two active nodes, and the two units
    /// that `lab_options` adds.
    pub program: &'a Path,
}

pub struct Outcome {
    pub recoveries: Vec<Recovery>,
    /// The transactions that PostgreSQL acknowledged to the database client.
    pub commits: Vec<Ack>,
    /// How many rtpengine processes carried the calls. Each fault that restarts the PBX should add exactly one.
    pub media_servers: usize,
    pub findings: Vec<Finding>,
}

impl Scenario<'_> {
    /// Returns options for a lab with the Kamailio profile and two non-critical units that the data checks need: a log
    /// writer and the database client's relay.
    pub fn lab_options(&self) -> Result<LabOptions> {
        let unit = |name: &str, start: &str, after: &[&str]| {
            Table::from_iter([
                ("name".to_owned(), Value::from(name)),
                ("start".to_owned(), service::command(self.program, start)),
                ("after".to_owned(), Value::from(after.to_vec())),
                ("critical".to_owned(), Value::from(false)),
            ])
        };
        let units = service::tables([
            unit("logger", &service::write_command("logger"), &[]),
            unit("relay", "relay {vip}", &["postgresql"]),
        ])?;
        Ok(LabOptions {
            units,
            ..site::lab_options()
        })
    }

    /// Runs the scenario on a lab that was made with `lab_options`.
    pub fn run(&self, lab: &Lab, progress: &dyn Fn(&str)) -> Result<Outcome> {
        let site = Site::new(lab)?;
        let endpoint = prepare_database(lab)?;
        progress(&format!(
            "The PBX is healthy. Registering phones and setting up {} calls.",
            self.calls
        ));
        let spare = site.add_lines("spare", 1)?.remove(0);
        let monitor = WriteMonitor::start(lab.nodes());
        let calls = site.start_calls(self.calls)?;
        let (watcher, client) = (
            Watcher::start(self.program, lab.dir())?,
            Client::start(endpoint.clone()),
        );
        progress("All calls have audio in both directions and are being recorded. A client commits to PostgreSQL.");

        let mut recoveries = Vec::new();
        for fault in self.faults {
            pause(self.steady);
            let active = site.wait_redundant()?;
            progress(&fault.describe(&active));
            let recovery = recovery::measure(*fault, &site, &active, &calls, &spare).context(fault.name())?;
            progress(&format!(
                "{} of {} calls have audio again on {}.",
                recovery.recovered, self.calls, recovery.to
            ));
            client.wait_commit_after(recovery.ended, FAILOVER_LIMIT)?;
            fault.undo(lab, lab.node(&active))?;
            recoveries.push(recovery);
        }

        let active = site.wait_redundant()?;
        progress("Ending the calls and verifying the data.");
        let mut findings = vec![
            Finding::of("calls", verify_audio(&calls, &recoveries)),
            Finding::of("re-INVITEs", verify_reinvites(&calls)),
            Finding::of("BYEs", verify_byes(&calls)),
        ];
        let (commits, samples, writes) = (client.stop(), watcher.finish()?, monitor.finish());
        findings.extend(self.verify_recordings(&lab.node(&active).mnt(), &calls, &writes));
        findings.extend([
            verify::transactions(&endpoint, &commits),
            verify::files(lab, &active, "logger", "the log"),
            verify::replicas(lab),
        ]);
        findings.extend(verify::one_writer(&samples));
        Ok(Outcome {
            recoveries,
            commits,
            media_servers: writes.writers.len(),
            findings,
        })
    }

    fn verify_recordings(&self, mount: &Path, calls: &[Call], writes: &Writes) -> Vec<Finding> {
        let restarts = self.faults.iter().filter(|fault| restarts_pbx(**fault)).count();
        match Recordings::read(&mount.join("recordings")) {
            Ok(recordings) => vec![
                Finding::of("recordings", recordings.verify_calls(calls, restarts + 1)),
                Finding::of("recorded bytes", recordings.verify_acknowledged(&writes.lengths)),
            ],
            Err(error) => vec![Finding::of("recordings", Err(error))],
        }
    }
}

fn verify_audio(calls: &[Call], recoveries: &[Recovery]) -> Result<String> {
    let counts = recoveries.iter().map(|recovery| recovery.recovered);
    let (fewest, all) = (counts.fold(count_audible(calls), usize::min), calls.len());
    ensure!(
        fewest == all,
        "only {fewest} of {all} calls had audio in both directions after every fault"
    );
    Ok(format!(
        "{fewest} of {all} calls had audio in both directions after every fault"
    ))
}

fn verify_reinvites(calls: &[Call]) -> Result<String> {
    refresh_all(calls)?;
    let (audible, all) = (count_audible(calls), calls.len());
    ensure!(audible == all, "only {audible} of {all} calls had audio afterwards");
    Ok(format!(
        "{audible} of {all} calls then accepted a re-INVITE and kept their audio ports"
    ))
}

fn verify_byes(calls: &[Call]) -> Result<String> {
    let mut failed = hang_up_all(calls);
    failed.retain(|status| !matches!(status, Ok(200)));
    let (answered, all) = (calls.len() - failed.len(), calls.len());
    if let Some(first) = failed.first() {
        let why = first
            .as_ref()
            .map_or_else(ToString::to_string, |status| format!("status {status}"));
        bail!("only {answered} of {all} were answered by the other phone; the first failure: {why}");
    }
    Ok(format!("{answered} of {all} BYEs were answered by the other phone"))
}
