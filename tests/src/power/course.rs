//! Runs the power test: starts a cluster with one disk per node, runs a PBX workload on it, cuts the power repeatedly,
//! and verifies the data after each cut.
//!
//! Synced data and closed recordings must survive any cut. So must every change that was acknowledged before such a
//! sync or close, because all changes are in one ordered log. Later writes, which were acknowledged but not synced,
//! must survive if only one node lost power and all three were up to date. Nothing may be acknowledged without a
//! quorum.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::cut::Cut;
use super::figures::Figures;
use super::look::{LOOK_LIMIT, look_with};
use super::site_loss::SiteLoss;
use crate::clock::{now, pause, wait_for};
use crate::lab::disk::FileSystem;
use crate::lab::program::{say, with_lab};
use crate::lab::{Lab, LabOptions};
use crate::process::run_with_input;
use crate::workload::client::{Client, Endpoint};
use crate::workload::ledger::Ledger;
use crate::workload::sampler::Watcher;
use crate::workload::{prepare_database, service, verify};

/// The units that write files, besides PostgreSQL.
const UNITS: [&str; 2] = ["calls", "records"];
/// The time limit for the service to resume after the power returns.
const BACK_LIMIT: Duration = Duration::from_secs(60);
const UP_TO_DATE_LIMIT: Duration = Duration::from_secs(120);
const CHECK_EVERY: u32 = 5;
/// After so many cuts, one more hits a node during its resync.
const SITE_LOSS_EVERY: u32 = 3;
/// The number of files of each kind to keep. Older files are removed after they have been verified.
const KEPT_FILES: usize = 60;
/// An acknowledgement that was in flight when the power failed reaches the client within this time.
const ON_ITS_WAY: Duration = Duration::from_secs(1);
/// The number of recent cuts that a failure message lists.
const STORY: usize = 8;

pub struct Course {
    pub cuts: u32,
    pub seed: u64,
    /// The program that has the hidden subcommands `unit`, `look`, `remove` and `watch`.
    pub program: PathBuf,
    /// The directory of the daemons' binaries, if they are not in the same directory as the program.
    pub binaries: Option<PathBuf>,
}

impl Course {
    /// Runs the test in a new lab in `dir`. Prints each cut, and a summary at the end.
    ///
    /// # Errors
    /// Fails if a guarantee is violated or the cluster does not recover. The error lists the preceding cuts.
    pub fn run(&self, dir: &Path) -> Result<bool> {
        let began = now();
        let mut random = StdRng::seed_from_u64(self.seed);
        let disks = file_systems(&mut random);
        say(
            began,
            &format!(
                "{} power cuts with seed {}; three nodes in {}, with their stores on {}",
                self.cuts,
                self.seed,
                dir.display(),
                disks.map(FileSystem::name).join(", ")
            ),
        );
        let mut units = vec![service::database(&self.program)?];
        units.extend(UNITS.map(|name| service::writer(&self.program, name, "")));
        let options = LabOptions {
            units: service::tables(units)?,
            binaries: self.binaries.clone(),
            wait: BACK_LIMIT,
            ..LabOptions::default()
        };
        with_lab(dir, options.with_disks(disks), |lab| {
            self.on(lab, random, began).map(|()| true)
        })
    }

    fn on(&self, lab: &Lab, random: StdRng, began: Instant) -> Result<()> {
        let endpoint = prepare_database(lab)?;
        let watcher = Watcher::start(&self.program, lab.dir())?;
        let mut run = Run {
            course: self,
            lab,
            random,
            client: Client::start(endpoint.clone()),
            endpoint,
            began,
            ledger: Ledger::default(),
            figures: Figures::default(),
            story: Vec::new(),
        };
        say(
            began,
            "a client commits through the VIP; recordings, synced records and a setting are written",
        );
        run.all().map_err(|error| error.context(run.told()))?;
        let seen = watcher.finish()?;
        ensure!(
            seen.violations.is_empty(),
            "{}\n{}",
            run.told(),
            seen.violations.join("\n")
        );
        verify::amcheck(lab)?;
        let transactions = run.client.acks().len();
        let summary = run.figures.summary(self.seed, transactions, run.ledger.totals());
        println!(
            "\nIn {} samples, no two nodes held the VIP or accepted writes at the same time.\n{summary}",
            seen.looks
        );
        Ok(())
    }
}

/// Chooses the nodes' file systems at random, so that both ext4 and XFS are used.
fn file_systems(random: &mut StdRng) -> [FileSystem; 3] {
    let mut kinds = [FileSystem::Ext4, FileSystem::Xfs, FileSystem::Ext4];
    if random.random_bool(0.5) {
        kinds[2] = FileSystem::Xfs;
    }
    kinds.shuffle(random);
    kinds
}

struct Run<'a> {
    course: &'a Course,
    lab: &'a Lab,
    random: StdRng,
    client: Client,
    endpoint: Endpoint,
    began: Instant,
    ledger: Ledger,
    figures: Figures,
    story: Vec<String>,
}

impl Run<'_> {
    fn all(&mut self) -> Result<()> {
        for number in 1..=self.course.cuts {
            self.cut(number).with_context(|| format!("cut {number}"))?;
            if number.is_multiple_of(SITE_LOSS_EVERY) {
                self.lose_site()
                    .with_context(|| format!("the cut during a resync after cut {number}"))?;
            }
        }
        verify::replicas(self.lab).into_result()
    }

    fn lose_site(&mut self) -> Result<()> {
        let active = self.lab.node(&self.lab.wait_active(BACK_LIMIT)?);
        let loss = SiteLoss {
            lab: self.lab,
            program: &self.course.program,
            active,
            standby: self.lab.others(active.name())[self.random.random_range(0..2)],
        };
        loss.prepare()?;
        self.put_in_order()?;
        let mut confirmed = self.ledger.clone();
        confirmed.excuse_received();
        self.lab.wait_all_up_to_date(UP_TO_DATE_LIMIT)?;
        let moment = match loss.run(&confirmed, &mut self.random)? {
            true => "during",
            false => "just after",
        };
        let told = format!("{} lost power {moment} its resync", loss.standby.name());
        say(
            self.began,
            &format!("{told}; a recovery from it alone has all that it had confirmed"),
        );
        self.story.push(told);
        self.lab.wait_all_up_to_date(UP_TO_DATE_LIMIT)
    }

    fn cut(&mut self, number: u32) -> Result<()> {
        self.lab.wait_all_up_to_date(UP_TO_DATE_LIMIT)?;
        pause(Duration::from_millis(self.random.random_range(500..3000)));
        let active = self.lab.wait_active(BACK_LIMIT)?;
        let names: Vec<String> = self.lab.nodes().iter().map(|node| node.name().to_owned()).collect();
        // Cuts 2 and 4 are fixed, so that even a short run includes a failure of three nodes and one of two.
        let cut = match number {
            2 => Cut::of(3, &mut self.random, &names, &active),
            4 => Cut::of(2, &mut self.random, &names, &active),
            _ => Cut::draw(&mut self.random, &names, &active),
        };
        self.story.push(format!("cut {number}: {}", cut.told()));
        self.put_in_order()?;
        pause(Duration::from_millis(self.random.random_range(0..100)));
        let (transactions, totals) = (self.client.acks().len(), self.ledger.totals());
        let struck = cut.strike(self.lab, &mut self.random)?;
        pause(cut.off);
        let back = if cut.leaves_a_quorum() {
            let first = self.client.wait_commit_after(struck.silent, BACK_LIMIT)? + (struck.silent - struck.began);
            cut.end(self.lab)?;
            self.figures.note(&cut, first);
            first
        } else {
            // Read the notes before anything new is written, while they hold exactly the acknowledgements from before
            // the cut.
            self.read_notes()?;
            self.ledger.excuse_received();
            let back = now();
            self.nothing_acknowledged(struck.gone, back)?;
            let returned = cut.end(self.lab)?;
            let first = self.client.wait_commit_after(returned, BACK_LIMIT)?;
            self.figures.note(&cut, first);
            first
        };
        self.verify(number)?;
        say(
            self.began,
            &format!(
                "cut {number}: {}; acknowledged before: {transactions} transactions, {:.1} MB of recordings ({} closed), {} \
                 records; first commit {:.1} s after {}; all there",
                cut.told(),
                totals.recorded_bytes as f64 / 1e6,
                totals.recordings,
                totals.records,
                back.as_secs_f64(),
                if cut.leaves_a_quorum() { "it" } else { "power was back" },
            ),
        );
        Ok(())
    }

    fn nothing_acknowledged(&self, gone: Instant, back: Instant) -> Result<()> {
        let acks = self.client.acks();
        let lie = acks.iter().find(|ack| ack.at > gone + ON_ITS_WAY && ack.at < back);
        match lie {
            Some(ack) => bail!(
                "transaction {} was acknowledged {:.1} s after a quorum had lost power",
                ack.number,
                (ack.at - gone).as_secs_f64()
            ),
            None => Ok(()),
        }
    }

    /// Reads the workload's notes of acknowledged writes, then waits for a later transaction to commit. All writes in
    /// those notes precede that transaction in the log, so they are durable too.
    fn put_in_order(&mut self) -> Result<()> {
        self.read_notes()?;
        let noted = now();
        // Wait for two commits: the first may have begun before `noted`, but the second began after it.
        wait_for("two commits", BACK_LIMIT, || {
            let acks = self.client.acks();
            let after = acks.len() - acks.partition_point(|ack| ack.at <= noted);
            Ok((after >= 2).then_some(()))
        })?;
        self.ledger.order();
        Ok(())
    }

    fn read_notes(&mut self) -> Result<()> {
        UNITS.iter().try_for_each(|unit| self.ledger.read(self.lab, unit))
    }

    /// Verifies that everything acknowledged is present on the node that is now active.
    fn verify(&mut self, number: u32) -> Result<()> {
        self.lab.wait_all_up_to_date(UP_TO_DATE_LIMIT)?;
        let active = self.lab.wait_active(BACK_LIMIT)?;
        let mount = self.lab.node(&active).mnt();
        self.read_notes()?;
        let acks = self.client.acks();
        let seen = look_with(&self.course.program, &mount)?;
        let mut broken = self.ledger.judge(&seen);
        let transactions = verify::transactions(&self.endpoint, &acks);
        if !transactions.holds {
            broken.push(transactions.sentence);
        }
        ensure!(broken.is_empty(), "as {active} shows it:\n  {}", broken.join("\n  "));
        self.remove_old(&mount)?;
        if number.is_multiple_of(CHECK_EVERY) {
            verify::replicas(self.lab).into_result()?;
        }
        Ok(())
    }

    fn remove_old(&mut self, mount: &Path) -> Result<()> {
        let old = self.ledger.old(KEPT_FILES);
        let names: String = old.iter().map(|name| format!("{name}\n")).collect();
        let mut remove = Command::new(&self.course.program);
        let output = run_with_input(remove.arg("remove").arg(mount), names.as_bytes(), LOOK_LIMIT)?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "removing old files: {}", said.trim());
        self.ledger.removed(old);
        Ok(())
    }

    fn told(&self) -> String {
        let mut told = format!("the last power cuts with seed {}:\n", self.course.seed);
        for line in &self.story[self.story.len().saturating_sub(STORY)..] {
            let _ = writeln!(told, "  {line}");
        }
        told
    }
}
