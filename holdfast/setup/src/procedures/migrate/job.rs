//! The checks and actions of `holdfast migrate`, and the data that they keep in the procedure's record.
//!
//! The *old PBX* is the PBX as it runs on this server before the migration. Its data is imported in *passes*, of which
//! the final one is made while it is stopped. Its directories are then *set aside*, which means renamed. `steps` has
//! the order of the actions, and `runner::Action` and `runner::Check` describe each of them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_cluster::client::block_on;
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::client::outcome::{POLL, State};
use holdfast_cluster::procedure::runner::{Action, Check};
use holdfast_cluster::procedure::{Context, cluster, job};
use holdfast_cluster::server::old_data::aside;
use holdfast_cluster::server::services;
use holdfast_config::{Config, Unit};
use holdfast_health::status::view::{Cluster, is_up};
use holdfast_health::status::{Owner, words};
use holdfast_proto::control::{Account, SharedFile};
use holdfast_proto::setup::{Equipment, MigrateRequest};
use holdfast_proto::software::RecheckRequest;
use holdfast_system::clock::Stopwatch;
use holdfast_system::safe_path::RootedPath;
use holdfast_system::{escape, systemctl};
use serde::{Deserialize, Serialize};

use crate::import::{self, Import, Imported};
use crate::migrate::old_pbx::OldPbx;
use crate::migrate::{Data, left_behind};
use crate::paths::list_paths;
use crate::server::preflight::network::is_local;
use crate::server::{migration, network_files};
use crate::{install, unit_check};

/// The estimate of the downtime assumes these times, because the restarts cannot be measured in advance.
const AGENT_RESTART: Duration = Duration::from_secs(2);
const DAEMON_RESTART: Duration = Duration::from_secs(5);
/// Once this node has the new configuration, a peer that has died meanwhile is awaited no longer than this.
const PEERS_WITHIN: Duration = Duration::from_secs(3);
const PROBE_AGAIN_AFTER: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
pub struct Job {
    pub(super) data: Data,
    /// Those directories in `data` that were found in the PBX's settings, and that the operator has not named.
    #[serde(default)]
    pub(super) discovered: Vec<PathBuf>,
    /// The text of this node's configuration after the migration.
    pub(super) text: String,
    /// The mount path during the import.
    mount: PathBuf,
    pub(super) old: OldPbx,
    /// Files that cannot be imported are left out, instead of failing the migration.
    pub(super) accept: bool,
    /// The cluster runs the PBX already (`--from-links` or `--add`), and any links become binds. `data` then has only
    /// the directories that are added.
    #[serde(default)]
    pub(super) is_conversion: bool,
    /// For each directory, the places in its copy that hold the copies of volumes that were mounted in it.
    volumes: BTreeMap<PathBuf, Vec<OsString>>,
    /// The operator has confirmed the cut-over. Until then, the checks accept whatever the old PBX needs to survive a
    /// reboot.
    is_confirmed: bool,
    /// What happens to the site's own cron jobs and timers.
    #[serde(default)]
    pub(super) own_jobs: crate::server::jobs::Plan,
    // The remaining fields are not stored, because they are needed only before the PBX is stopped.
    #[serde(skip)]
    files: Vec<SharedFile>,
    /// The owners of the data, which must have the same ids on all nodes.
    #[serde(skip)]
    pub(super) accounts: Vec<Account>,
    /// This node's present configuration with the classes that it lacks, if it lacks any.
    #[serde(skip)]
    pub(super) with_classes: Option<String>,
    /// For each node, whether `Action::Provision` has yet to bring it the PBX's files and images. Its checks then do
    /// not require those.
    #[serde(skip)]
    pub(super) awaits_prerequisites: [bool; 3],
    /// The local files that the old PBX had open or mapped. Its next start need not open all of them again.
    #[serde(skip)]
    used_files: Vec<Vec<u8>>,
    /// How long the last pass of the import took.
    #[serde(skip)]
    pass_time: Duration,
}

/// How far one node has come with the new configuration.
pub(super) struct NodeMigration {
    /// The node has the new configuration in effect.
    pub(super) is_in_effect: bool,
    /// Whether the node is also up with it, and the cluster has an active node.
    state: State,
}

fn met(outcome: Result<()>) -> Result<State> {
    outcome.map(|()| State::MET)
}

/// Returns how long systemd last took to start the critical units, if all of them are services that run.
fn last_start_time(units: &[Unit]) -> Option<Duration> {
    let mut total = Duration::ZERO;
    for unit in units.iter().filter(|unit| unit.critical) {
        let service = services::of(std::slice::from_ref(unit)).next()?;
        let time_us = |property| {
            systemctl::properties(service, property)
                .ok()?
                .first()?
                .parse::<u64>()
                .ok()
        };
        let began_us = time_us("InactiveExitTimestampMonotonic").filter(|time| *time > 0)?;
        total += Duration::from_micros(time_us("ActiveEnterTimestampMonotonic")?.checked_sub(began_us)?);
    }
    // A very short time says nothing, because systemd does not wait for a service that never reports its readiness.
    Some(total).filter(|total| *total >= Duration::from_millis(500))
}

impl job::Job for Job {
    const KEY: &str = "Migrate";

    fn act(&mut self, cx: &Context, action: &Action, _: Option<Owner<'_>>) -> Result<()> {
        match action {
            Action::ApplyClasses => block_on(cluster::apply(
                cx,
                self.with_classes.as_deref().unwrap_or_default(),
                false,
            )),
            Action::Provision(node) => {
                let nodes = Nodes(&cx.config()?);
                let request = MigrateRequest {
                    images: self.old.images.clone(),
                    equipment: Some(self.prerequisites(cx)?),
                    ..self.request()
                };
                self.awaits_prerequisites[*node] = false;
                for note in block_on(nodes.provision(*node, request))? {
                    cx.say(&escape::printable(&format!("  {}: {note}", nodes.name(*node))));
                }
                Ok(())
            }
            Action::Import => self.import(cx),
            Action::Confirm if self.is_conversion => self.review_jobs(cx).and_then(|()| {
                cx.confirm(
                    "This restarts the PBX and ends all calls. Continue?",
                    "the change was not confirmed. Repeat the command when you are ready",
                )
            }),
            Action::Confirm => self.confirm(cx),
            Action::GuardJobs => self.guard_jobs(cx),
            Action::UnguardJobs => self.own_jobs.undo(),
            Action::InstallJobs(node) => {
                let config = cx.config()?;
                let request = RecheckRequest {
                    add: std::mem::take(&mut self.used_files),
                    ..RecheckRequest::default()
                };
                self.install_jobs(cx, *node)?;
                // The node gets the PBX's local files before it may take over. The daemons repeat that if it fails.
                let _ = block_on(Nodes(&config).recheck(config.this, request));
                Ok(())
            }
            Action::SurveyOldPbx => {
                let was_running = self.old.was_running();
                self.old
                    .examine(&self.future_config(cx)?.units, self.data.directories())?;
                ensure!(
                    self.old.was_running() == was_running,
                    "the PBX was started or stopped meanwhile. Repeat the command; it imports only the changes"
                );
                self.used_files = left_behind::read_files(&self.old, &self.future_config(cx)?);
                Ok(())
            }
            Action::DisableOldPbx => self.old.disable(&self.future_config(cx)?.units),
            Action::StopOldPbx => self.old.stop_and_wait(&self.future_config(cx)?.units),
            Action::StartOldPbx => {
                // The runner also undoes a migration if it could not see whether the directory has been renamed, so
                // check again before starting the PBX on it.
                ensure!(
                    !self.is_set_aside()?,
                    "the old data has been set aside, so the old PBX cannot start"
                );
                self.old.start(&self.existing_directories())
            }
            Action::FinalPass => self.final_pass(cx),
            Action::Prepare(node) | Action::Unlink(node) => match cx.config()? {
                // This node is prepared in this process. In the daemon, the work could outlive this process and go on
                // while a later run undoes it.
                config if config.this == *node => migration::prepare(&config, &self.request()),
                config => {
                    let prerequisites = Some(self.prerequisites(cx)?);
                    block_on(Nodes(&config).migrate(
                        *node,
                        MigrateRequest {
                            equipment: prerequisites,
                            ..self.request()
                        },
                    ))
                }
            },
            Action::EndImport => self.end_import(cx),
            Action::Configure => self.configure(cx),
            Action::Restart(node) if self.needs_no_restart(cx, *node)? => Ok(()),
            Action::Restart(node) => cluster::restart(cx, *node, true),
            _ => bail!("a migration has no action {action:?}"),
        }
    }

    fn check(&mut self, cx: &Context, check: &Check) -> Result<State> {
        let directories = &self.existing_directories();
        match check {
            Check::AcceptsMigration(node) => {
                let request = MigrateRequest {
                    check_only: true,
                    unconfirmed: !self.is_confirmed,
                    dry_run: cx.is_dry_run,
                    awaits_equipment: self.awaits_prerequisites[*node],
                    accounts: self.accounts.clone(),
                    images: self.old.images.clone(),
                    ..self.request()
                };
                met(block_on(Nodes(&cx.config()?).migrate(*node, request)))
            }
            Check::AcceptsConfiguration => met(block_on(cluster::apply(cx, &self.text, true))),
            Check::VipIsAvailable => met(self.describe_vip(cx).map(drop)),
            Check::OnlyPbxUsesData => {
                let found = [
                    self.old.ensure_unused(directories, true),
                    self.old.ensure_nothing_depends(),
                ];
                let found: Vec<_> = found
                    .iter()
                    .filter_map(|outcome| Some(format!("{:#}", outcome.as_ref().err()?)))
                    .collect();
                Ok(State::once(found.is_empty(), found.join("\n  ")))
            }
            Check::DataIsUnused => met(self.old.ensure_unused(directories, false)),
            Check::OldPbxRuns => self
                .old
                .ensure_running(directories)
                .map(|()| State::Good(String::new())),
            Check::DataIsSetAside => Ok(State::once(self.is_set_aside()?, "the old data is in its place")),
            Check::HasBinds => Ok(State::once(self.is_configured(cx), "the configuration lacks the binds")),
            Check::Migrated(node) => Ok(self.migration_of(cx, *node)?.state),
            _ => bail!("a migration has no check {check:?}"),
        }
    }

    /// The old PBX runs outside the cluster, so the cluster's status tells nothing about it.
    fn check_instead(&self, cx: &Context, check: &Check, owner: Option<Owner<'_>>) -> Result<Option<State>> {
        if self.is_conversion || !matches!(check, Check::Working | Check::CanStart) {
            return Ok(None);
        }
        Ok(Some(match (check, self.old.was_running()) {
            (Check::Working, false) => State::Failed("the PBX does not run".to_owned()),
            (Check::CanStart, true) if cluster::is_stopped_by_another(&Cluster::of(&cx.status()?), owner) => State::Failed(
                "`holdfast pbx stop` is in force, so the cluster would not start the PBX. Run `holdfast pbx start` first".to_owned(),
            ),
            _ => State::MET,
        }))
    }

    fn begins_outage(action: &Action) -> bool {
        *action == Action::StopOldPbx
    }

    /// Also tells the operator how to go back by hand after the point of no return.
    fn advice(&self, is_undoing: bool) -> String {
        let way_back = match (is_undoing, self.is_conversion) {
            (true, _) => return job::RETRY.to_owned(),
            (false, true) => {
                "The old data is in its place, and a node that still has links can serve with them.".to_owned()
            }
            (false, false) => self.data.way_back(),
        };
        format!("{}\n{way_back}", job::RETRY)
    }
}

impl Job {
    pub(super) fn new(data: Data, config: &Config, request: MigrateRequest, is_confirmed: bool) -> Self {
        Self {
            data,
            text: request.text,
            mount: config.mount.path.clone(),
            old: OldPbx::default(),
            accept: false,
            is_conversion: false,
            discovered: Vec::new(),
            volumes: BTreeMap::new(),
            is_confirmed,
            own_jobs: Default::default(),
            files: request.files,
            accounts: Vec::new(),
            with_classes: None,
            awaits_prerequisites: [false; 3],
            used_files: Vec::new(),
            pass_time: Duration::ZERO,
        }
    }

    /// Returns the PBX's files that the other servers get.
    fn prerequisites(&self, cx: &Context) -> Result<Equipment> {
        let mut prerequisites = crate::server::prerequisites::read(&self.future_config(cx)?)?;
        // The jobs follow in a step of their own, once the migration can no longer be undone.
        prerequisites.jobs.clear();
        Ok(prerequisites)
    }

    /// Returns the directories to import. A discovered directory that does not exist is left out; the final pass
    /// creates it.
    fn existing_directories(&self) -> Vec<PathBuf> {
        let all = self.data.directories().iter();
        all.filter(|directory| directory.exists() || !self.discovered.contains(directory))
            .cloned()
            .collect()
    }

    /// Returns true if the first directory has been renamed, which is the point of no return.
    fn is_set_aside(&self) -> Result<bool> {
        let kept = aside(&self.data.directories()[0]);
        match kept.symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            found => found
                .map(|_| true)
                .with_context(|| format!("reading {}", escape::path(&kept))),
        }
    }

    /// Returns true if the node has the new configuration in effect, and does not await a restart for another reason,
    /// such as a new package.
    fn needs_no_restart(&self, cx: &Context, node: usize) -> Result<bool> {
        Ok(self.migration_of(cx, node)?.is_in_effect && cluster::observe_one(cx, node)?.outdated.is_none())
    }

    fn request(&self) -> MigrateRequest {
        MigrateRequest {
            text: self.text.clone(),
            files: self.files.clone(),
            only_unlink: self.is_conversion,
            ..MigrateRequest::default()
        }
    }

    /// Returns this node's configuration after the migration.
    pub(super) fn future_config(&self, cx: &Context) -> Result<Config> {
        Ok(holdfast_config::parse_without_keys(&cx.config_file, &self.text)?)
    }

    /// Asks a node how far it has come with the new configuration.
    pub(super) fn migration_of(&self, cx: &Context, index: usize) -> Result<NodeMigration> {
        let config = cx.config()?;
        let nodes = Nodes(&config);
        let mount = self.future_config(cx)?.mount.path;
        let name = nodes.name(index);
        let status = block_on(nodes.status(index)).unwrap_or_default();
        let cluster = Cluster::of(&status);
        let Some(node) = cluster.asked() else {
            return Ok(NodeMigration {
                is_in_effect: false,
                state: State::Stalled(format!("{name} does not answer")),
            });
        };
        let has_units = node.agent().is_none_or(|agent| !agent.units.is_empty()) || node.never_serves();
        let is_restarted = Path::new(&node.status.mount_path) == mount && !status.vip.is_empty() && has_units;
        let is_back = is_restarted && is_up(&node.status) && node.agent().is_some() && cluster.active().is_some();
        // A cluster that already had a VIP puts new units into effect without a restart. The node may then look
        // restarted although other settings still await one.
        let is_current = node.problem(holdfast_health::catalog::Kind::ConfigPending).is_none();
        Ok(NodeMigration {
            is_in_effect: is_restarted && is_current,
            state: State::once(is_back && is_current, format!("{name} is restarting")),
        })
    }

    /// Returns what the operator must know about the VIP before confirming, and refuses the address of another host.
    fn describe_vip(&self, cx: &Context) -> Result<String> {
        let vips = self
            .future_config(cx)?
            .vip
            .context("the new configuration has no VIP")?;
        let vip = vips.address;
        if cx.config()?.vip.is_some() {
            return Ok(format!("Phones must then use the cluster's VIP, {vip}."));
        }
        if is_local(vip) {
            let files = network_files::editable_files(&cx.config()?, &vips);
            return Ok(match files.is_empty() {
                true => format!("Holdfast then manages {vip}. Afterwards, remove it from whatever assigns it at boot."),
                false => format!(
                    "Holdfast then manages {vip}. It removes the address from {}, and keeps a copy below {}.",
                    list_paths(&files),
                    escape::path(cx.config_file.with_file_name("replaced"))
                ),
            });
        }
        ensure!(
            !install::is_in_use(vip)?,
            "--vip: another host has {vip}. Give the address at which phones reach this server"
        );
        Ok(format!(
            "WARNING: this server does not have {vip} now. Only phones that use {vip} will survive a failover."
        ))
    }

    /// Makes one pass of the import of one directory. `last` is true for the final pass.
    fn import_pass(&self, source: &Path, last: bool) -> Result<Imported> {
        let import = Import {
            source,
            mount: &self.mount,
            into: self.data.path_in_mount(source),
            last,
            accept: self.accept && last,
            thorough: false,
            report: None,
            others: self.data.directories(),
            keeps_markers: true,
        };
        import.run()
    }

    /// Imports the data in two passes while the PBX runs. The second copies only the changes, so it shows how long the
    /// final pass will take.
    fn import(&mut self, cx: &Context) -> Result<()> {
        super::late_classes::apply(cx, &self.data)?;
        self.data.create_parents(&self.mount)?;
        let mut findings = String::new();
        for _ in 0..2 {
            let began = Stopwatch::start();
            findings.clear();
            for directory in &self.existing_directories() {
                let imported = self.import_pass(directory, false)?;
                ensure!(
                    self.accept || !imported.has_problems,
                    "{}Fix these files, or leave them out with --accept.",
                    imported.findings
                );
                findings += &imported.lasting_findings;
            }
            self.pass_time = began.elapsed();
        }
        findings.lines().for_each(|line| cx.say(line));
        Ok(())
    }

    /// Estimates the outage without the PBX's own stop and start. The cut-over repeats the checks that are timed here,
    /// and makes about as many changes, so their time counts three times. Moving the mount point also takes a restart
    /// and an election.
    fn estimate(&mut self, cx: &Context) -> Result<Duration> {
        let config = cx.config()?;
        let began = Stopwatch::start();
        for check in [
            Check::OnlyPbxUsesData,
            Check::AcceptsMigration(config.this),
            Check::AcceptsConfiguration,
        ] {
            // Only the time matters here. The runner evaluates the same checks as guards.
            let _ = job::Job::check(self, cx, &check);
        }
        let election = match self.data {
            Data::Mounted(_) => 2 * config.timers.tick * config.timers.election_ticks + DAEMON_RESTART,
            Data::Bound(_) => Duration::ZERO,
        };
        Ok(self.pass_time + 3 * began.elapsed() + AGENT_RESTART + election)
    }

    /// Tells the operator which files a failover would leave behind, and which of the PBX's settings must change.
    pub(super) fn show_consequences(&self, cx: &Context) -> Result<()> {
        let future = self.future_config(cx)?;
        for line in [
            left_behind::warning(&self.old, &future, &self.existing_directories()),
            unit_check::describe_changes(&future, &self.files),
        ]
        .concat()
        {
            cx.say(&line);
        }
        Ok(())
    }

    /// Returns why the future units would fail their probes although the PBX runs.
    ///
    /// Nothing can be learned from a PBX that does not have the VIP yet, or that must first get other settings.
    pub(super) fn failing_probe(&self, cx: &Context) -> Result<Option<String>> {
        let future = self.future_config(cx)?;
        let has_vip = future.vip.as_ref().is_some_and(|vip| is_local(vip.address));
        let is_set_up = |unit: &Unit| unit_check::run(&future, unit, &self.files).is_ok_and(|found| found.is_empty());
        if !self.old.was_running() || !has_vip || !future.units.iter().all(is_set_up) {
            if cx.is_dry_run {
                cx.say("The probes were not tried. They need a PBX that runs at the VIP with its final settings.");
            }
            return Ok(None);
        }
        let mut critical = future.units.iter().filter(|unit| unit.critical);
        let probe = |unit: &Unit| unit_check::probe(&future, &self.text, &self.files, unit);
        // A single failure may be a lost packet, or a PBX that is busy for a moment.
        let probe_again = |unit: &Unit| {
            std::thread::park_timeout(PROBE_AGAIN_AFTER);
            probe(unit)
        };
        let failure = critical.find_map(|unit| probe(unit).or_else(|_| probe_again(unit)).err());
        Ok(failure.map(|error| format!("{error:#}. The PBX runs, so check the probe's address, port or script")))
    }

    /// Shows the warnings and the estimated downtime, and asks whether to stop the PBX.
    fn confirm(&mut self, cx: &Context) -> Result<()> {
        self.show_consequences(cx)?;
        self.review_jobs(cx)?;
        if let Some(why) = self.failing_probe(cx)? {
            // Only somebody who has read the reason may go on.
            ensure!(!cx.is_confirmed, "{why}. To migrate despite that, leave out --yes");
            cx.say(&escape::printable(&format!("WARNING: {why}.")));
        }
        let start = last_start_time(&self.future_config(cx)?.units);
        let downtime = words::duration((self.estimate(cx)? + start.unwrap_or_default()).as_secs() + 1);
        let unknown = if start.is_some() { "stop" } else { "stop and start" };
        cx.say(&format!(
            "\nThe PBX will be down for about {downtime}, plus the time that it needs to {unknown}.\nIt is stopped with:"
        ));
        for line in self.old.stop_lines() {
            cx.say(&format!("  {}", escape::printable(&line)));
        }
        if !self.old.was_running() {
            cx.say("The PBX is not running, so it stays stopped until `holdfast pbx start`.");
        } else if !self.old.can_be_started() {
            cx.say("WARNING: if the cut-over fails, you must start the PBX yourself. To avoid that, pass --start.");
        }
        cx.say(&self.describe_vip(cx)?);
        cx.confirm(
            "Stop the PBX now?",
            "the migration was not confirmed. Repeat the command when you are ready; it imports only the changes",
        )?;
        self.is_confirmed = true;
        Ok(())
    }

    /// Creates the discovered directories that are missing, and imports the remaining changes of every directory.
    fn final_pass(&mut self, cx: &Context) -> Result<()> {
        for directory in self.discovered.iter().filter(|directory| !directory.exists()) {
            let name = directory.file_name().unwrap_or_default();
            RootedPath::open_root(&directory.with_file_name(""))
                .and_then(|parent| {
                    parent
                        .join(name)
                        .create_directories(&mut |new| new.set_directory_access((0, 0), 0o755))
                })
                .with_context(|| format!("creating {}", escape::path(directory)))?;
        }
        for directory in self.data.directories() {
            let imported = self.import_pass(directory, true)?;
            imported.findings.lines().for_each(|line| cx.say(line));
            ensure!(imported.is_whole, "the final pass is incomplete");
            self.volumes.insert(directory.clone(), imported.volumes);
        }
        Ok(())
    }

    /// Removes the marks of an unfinished import from the copies. If another node has become active, the marks stay.
    /// They only keep another import out of those directories, so they must not hold up the start of the PBX.
    fn end_import(&self, cx: &Context) -> Result<()> {
        let status = cx.status()?;
        let cluster = Cluster::of(&status);
        let active = cluster
            .active()
            .filter(|node| node.status.writable)
            .context("no node is active")?;
        for directory in self.data.directories().iter().filter(|_| active.name == status.asked) {
            let copy = Path::new(&active.status.mount_path).join(self.data.path_in_mount(directory));
            import::unmark(&copy, self.volumes.get(directory).map_or(&[], Vec::as_slice))?;
        }
        Ok(())
    }

    /// Returns true if this node's file has the units and, after a conversion, binds for all directories and no links.
    fn is_configured(&self, cx: &Context) -> bool {
        holdfast_config::load_without_keys(&cx.config_file).is_ok_and(|Config { units, .. }| {
            let is_bound = |directory| holdfast_cluster::server::local_directories::binds(&units).contains(directory);
            let is_converted = !super::lists_links(&units) && self.data.directories().iter().all(is_bound);
            !units.is_empty() && (is_converted || !self.is_conversion)
        })
    }

    /// Applies the new configuration to the cluster.
    fn configure(&self, cx: &Context) -> Result<()> {
        let has_units = || self.is_configured(cx);
        // If this step is repeated, it must not replace what the operator has applied since.
        if has_units() {
            return Ok(());
        }
        // A dead peer would delay the daemon's answer, so stop waiting shortly after this node has the new file.
        let installed = async {
            while !has_units() {
                tokio::time::sleep(POLL).await;
            }
            tokio::time::sleep(PEERS_WITHIN).await;
        };
        block_on(async {
            tokio::select! {
                applied = cluster::apply(cx, &self.text, false) => applied,
                () = installed => Ok(()),
            }
        })
    }
}
