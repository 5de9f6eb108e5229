//! The checks and actions of `holdfast leave`, and the data that they keep in the procedure's record.
//!
//! The parent module has the order of the steps, and `runner::Action` describes each action. The *stand-in* is
//! `holdfast-leave.service`, which continues an interrupted procedure once the daemon has gone. To *dismiss* a peer is
//! to take it out of the cluster for good.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use holdfast_cluster::client::block_on;
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::client::outcome::State;
use holdfast_cluster::procedure::runner::{Action, Check};
use holdfast_cluster::procedure::{Context, cluster, job};
use holdfast_cluster::server::left::{self, Left};
use holdfast_cluster::server::{run, services};
use holdfast_config::{Config, Vip};
use holdfast_health::catalog::Kind;
use holdfast_health::status::view::Cluster;
use holdfast_health::status::{Key, Owner, words};
use holdfast_system::clock::Stopwatch;
use holdfast_system::systemctl;
use serde::{Deserialize, Serialize};

use super::copy::LocalCopy;
use super::pbx;
use super::read_only::{self, ReadOnly};
use crate::migrate::old_pbx::{command, control_limit, run_detached, run_within, shell};
use crate::migrate::users;
use crate::profile::calls;
use crate::server::fail2ban::Fail2ban;
use crate::server::preflight::network::is_local;
use crate::server::{firewall, leaving};

/// The estimate of the downtime assumes this time for stopping the daemon and vip-agent, which cannot be measured in
/// advance.
const HOLDFAST_STOP: Duration = Duration::from_secs(2);

#[derive(Default, Serialize, Deserialize)]
pub struct Job {
    copy: LocalCopy,
    /// Each VIP, followed by its interface.
    addresses: Vec<String>,
    /// The `docker tag` commands that give the images that belong to the data their names. A former standby may have
    /// the images without those names.
    tags: Vec<Vec<String>>,
    /// The operator's `--start`, until it has succeeded.
    start: Option<Vec<String>>,
    /// The PBX is started at the end. One that the operator has stopped stays stopped.
    starts_pbx: bool,
    /// The units that have been given back to systemd or Docker. A repeated step must not recreate their containers.
    enabled: Vec<String>,
    #[serde(default)]
    has_stand_in: bool,
    /// How long the last pass before the final one took.
    #[serde(skip)]
    pass_time: Duration,
    /// This guard keeps the mount read-only from the final pass on.
    #[serde(skip)]
    read_only: Option<ReadOnly>,
}

impl job::Job for Job {
    const KEY: &str = "Leave";

    fn act(&mut self, cx: &Context, action: &Action, owner: Option<Owner<'_>>) -> Result<()> {
        let config = &cx.config()?;
        let has_left = left::state(&cx.config_file).is_some();
        // The operator may have stopped or started the PBX since the command began. From this step on, the daemons
        // refuse both, so the answer stays valid.
        if *action == Action::MarkAsLeft && owner.is_some() {
            self.starts_pbx = !cluster::is_stopped_by_another(&Cluster::of(&cx.status()?), owner);
        }
        let done = self.perform(cx, config, action, has_left);
        // If a step fails after this server has left, the peers are dismissed at once. They must not remain a quorum
        // that could serve at the same time as this server.
        if done.is_err() && has_left {
            for node in (0..3).filter(|node| *node != config.this) {
                dismiss(cx, config, node);
            }
        }
        done
    }

    fn check(&mut self, cx: &Context, check: &Check) -> Result<State> {
        match check {
            Check::CanLeave => self
                .survey(cx)
                .map(|found| State::once(found.is_empty(), found.join("\n  "))),
            Check::HasLeft => Ok(State::once(
                left::state(&cx.config_file).is_some(),
                "this server is still a node",
            )),
            Check::ServesAlone => {
                let config = cx.config()?;
                for vip in config.vip.iter().flat_map(Vip::addresses) {
                    ensure!(
                        is_local(vip.address),
                        "this server lacks {}; see `journalctl -u {}`",
                        vip.address,
                        services::ADDRESS
                    );
                }
                if !self.starts_pbx {
                    return Ok(State::Settled(
                        "The PBX stays stopped, as it was. Start its services or containers yourself, or reboot."
                            .to_owned(),
                    ));
                }
                pbx::ensure_serving(&config).map(|()| State::Good(String::new()))
            }
            _ => bail!("leaving has no check {check:?}"),
        }
    }

    fn begins_outage(action: &Action) -> bool {
        matches!(action, Action::Give(_))
    }

    fn advice(&self, is_undoing: bool) -> String {
        match is_undoing {
            true => job::RETRY.to_owned(),
            false => job::RETRY.replace("The daemon", "holdfast-leave.service"),
        }
    }

    /// Makes the mount writable if the procedure was given up during its final pass, before this server has left.
    fn forget(cx: &Context) -> Result<()> {
        if left::state(&cx.config_file).is_some() {
            return Ok(());
        }
        read_only::end(&cx.config()?.mount.path)
    }
}

impl Job {
    /// Creates the job, and returns it with the obstacles that can only be seen before the first pass of the copy.
    pub(super) fn plan(
        config: &Config,
        to: Option<&Path>,
        start: Option<&str>,
        starts_pbx: bool,
        accept: bool,
    ) -> Result<(Self, Vec<String>)> {
        let copy = LocalCopy::new(config, to, accept)?;
        let found = copy.obstacles()?;
        let job = Self {
            copy,
            addresses: leaving::addresses(config)?,
            start: start.map(shell).transpose()?,
            starts_pbx,
            ..Self::default()
        };
        Ok((job, found))
    }

    fn perform(&mut self, cx: &Context, config: &Config, action: &Action, has_left: bool) -> Result<()> {
        match action {
            Action::CopyOut(_) | Action::DeleteCopy if has_left => {
                bail!("this server has left, so the copy is the valid data")
            }
            Action::CopyOut(false) => {
                let began = Stopwatch::start();
                self.copy.pass(false)?;
                self.pass_time = began.elapsed();
                Ok(())
            }
            Action::CopyOut(true) => {
                ensure_data_is_idle(cx, config)?;
                // Drop the guard of an earlier attempt first, because dropping it makes the mount writable.
                self.read_only = None;
                self.read_only = Some(ReadOnly::begin(config)?);
                self.copy.pass(true)?;
                ensure_data_is_idle(cx, config)
            }
            Action::AllowWrites => read_only::end(&config.mount.path),
            Action::DeleteCopy => self.copy.delete(),
            Action::Confirm => {
                cx.say("\nThis ends the cluster, with its backups, alerts and archiving. Recordings that are only in the archive stay there.");
                cx.say(&format!(
                    "The PBX will be down for about {}, plus the time that it needs to stop and start.",
                    words::duration(self.estimate(config).as_secs() + 1)
                ));
                cx.confirm(
                    "It restarts the PBX on this server alone, and ends all calls. Continue?",
                    "leaving was not confirmed",
                )
            }
            Action::StartStandIn => self.start_stand_in(),
            Action::InstallStandIn => {
                self.start_stand_in()?;
                // The orders that follow must not stop the PBX of a node that has taken over.
                ensure_copy_is_current(cx, config)
            }
            Action::MarkAsLeft => {
                ensure_copy_is_current(cx, config).and_then(|()| leaving::mark(config, Left::WithPbx))
            }
            Action::Dismiss(node) => {
                dismiss(cx, config, *node);
                Ok(())
            }
            Action::StopHoldfast => leaving::halt_holdfast(config),
            Action::PlaceCopy => self.copy.install().and_then(|()| services::remove_drop_ins()),
            Action::StartHere => self.start_here(cx, config),
            Action::StartAlone => {
                self.start_here(cx, config)?;
                enable(cx, config, &self.addresses)?;
                if calls::is_on(&config.units) {
                    calls::remove(config)?;
                }
                Ok(())
            }
            _ => bail!("leaving has no action {action:?}"),
        }
    }

    /// Returns every obstacle to leaving, and fills `tags` from the images that this node's agent reports.
    fn survey(&mut self, cx: &Context) -> Result<Vec<String>> {
        let config = cx.config()?;
        let status = cx.status()?;
        let cluster = Cluster::of(&status);
        ensure!(
            self.copy.matches(&config),
            "the replicated directories have changed meanwhile. Repeat the command"
        );
        let units = config
            .units
            .iter()
            .map(|unit| pbx::ensure_independent(&config, unit, self.start.is_some()));
        let is_up = |node: &usize| {
            cluster
                .nodes
                .iter()
                .any(|peer| peer.reachable && peer.name == config.cluster.nodes[*node].name)
        };
        let peers = (0..3)
            .filter(is_up)
            .map(|node| block_on(Nodes(&config).dismiss(node, true)));
        let mut found: Vec<_> = units
            .chain(peers)
            .filter_map(Result::err)
            .map(|error| format!("{error:#}"))
            .collect();
        // A peer must not have the VIP in its network files. It would get the address at boot, and only vip-agent,
        // which will no longer run there, takes it away again.
        for peer in cluster
            .nodes
            .iter()
            .filter(|node| node.reachable && node.name != status.asked)
        {
            let files = peer.problems().filter(|problem| problem.kind == Kind::VipInNetworkFile);
            found.extend(files.map(|problem| format!("{}: {}. Remove it there", peer.name, problem.summary)));
        }
        let Some(own) = cluster.asked() else { return Ok(found) };
        // The configuration file must name the directories that are in use, so no change of it may be pending. A PBX
        // that Holdfast would not start is not started here either.
        let waits = |kind: Kind| match kind {
            Kind::ConfigPending | Kind::UpgradeUnfinished => true,
            Kind::UnitStopped | Kind::UnitRestarting | Kind::UnitRestartOverdue => self.starts_pbx,
            _ => false,
        };
        found.extend(
            own.problems()
                .filter(|problem| waits(problem.kind))
                .map(|problem| format!("{}; see `holdfast status`", problem.summary)),
        );
        let images = own.agent().map_or(&[][..], |agent| &agent.images);
        self.tags.clear();
        for image in images {
            if image.id.is_empty() {
                found.push(format!(
                    "this node lacks the image {} of the data; see `holdfast status`",
                    image.name
                ));
            } else if images
                .iter()
                .any(|other| other.name == image.name && other.content > image.content)
            {
                found.push(format!(
                    "the units run two versions of the image {}. Upgrade the older one first",
                    image.name
                ));
            } else if !image.name.contains("sha256:") {
                self.tags.push(command(
                    &["docker", &format!("--host=unix://{}", image.docker_socket)],
                    ["tag", &image.id, &image.name],
                ));
            }
        }
        Ok(found)
    }

    fn start_stand_in(&mut self) -> Result<()> {
        if !self.has_stand_in {
            leaving::start_service("procedure continue leave --unattended")?;
        }
        self.has_stand_in = true;
        Ok(())
    }

    /// Estimates the outage without the PBX's own stop and start. It consists of the final pass, of stopping Holdfast,
    /// and of several searches for processes that use the data and requests to systemd, which are timed here.
    fn estimate(&self, config: &Config) -> Duration {
        let began = Stopwatch::start();
        // Only the time matters here. The steps make the same calls and evaluate the results.
        let _ = (users::of(&config.mount.path), leaving::ensure_possible(config));
        self.pass_time + 10 * began.elapsed() + HOLDFAST_STOP
    }

    /// Gives this server the VIP's address, and starts the PBX without Holdfast. If it is repeated, it starts only what
    /// a reboot has stopped.
    fn start_here(&mut self, cx: &Context, config: &Config) -> Result<()> {
        if let Some(vip) = &config.vip {
            // vip-agent released the address when it stopped, so it must be acquired again.
            if !vip.commands.acquire.is_empty() {
                let words = command(&["HOLDFAST_VIP_ACTION=acquire"], &vip.commands.acquire);
                run_within(&pbx::with_variables(config, words), vip.commands.timeout)?;
            }
            leaving::write_address_service(config, &self.addresses)?;
            systemctl::control(&["start"], &[services::ADDRESS])?;
        }
        self.tags.iter().try_for_each(|words| run(words))?;
        for unit in &config.units {
            let is_repeated = self.enabled.contains(&unit.name);
            match pbx::give_back(config, unit, self.starts_pbx, is_repeated) {
                Err(error) if unit.critical => return Err(error),
                outcome => warn(cx, outcome),
            }
            if !is_repeated {
                self.enabled.push(unit.name.clone());
            }
        }
        if let Some(start) = self.start.as_ref().filter(|_| self.starts_pbx) {
            run_detached(&pbx::with_variables(config, start), control_limit(&config.units))?;
            self.start = None;
        }
        Ok(())
    }
}

/// Takes a peer out of the cluster. If that fails, it tells the operator how to do it there.
fn dismiss(cx: &Context, config: &Config, node: usize) {
    if !config.cluster.nodes[node].removed
        && let Err(error) = block_on(Nodes(config).dismiss(node, false))
    {
        cx.say(&format!("WARNING: {error:#}. Run `holdfast leave --standby` there."));
    }
}

fn warn(cx: &Context, outcome: Result<()>) {
    outcome.unwrap_or_else(|error| cx.say(&format!("WARNING: {error:#}.")));
}

/// Makes the server start the PBX at boot, in place of Holdfast.
fn enable(cx: &Context, config: &Config, addresses: &[String]) -> Result<()> {
    if config.vip.is_some() {
        leaving::keep_addresses(config, addresses)?;
    }
    for unit in &config.units {
        match pbx::enable(unit) {
            Err(error) if unit.critical => return Err(error),
            Ok(false) => cx.say(&format!(
                "WARNING: make sure that something starts unit {} at boot.",
                unit.name
            )),
            outcome => warn(cx, outcome.map(drop)),
        }
    }
    crate::server::jobs::release(config, Left::WithPbx)?;
    leaving::disable_holdfast()?;
    warn(
        cx,
        Fail2ban::find().map_or(Ok(()), |fail2ban| fail2ban.reopen(&fail2ban.jails()?.of_pbx(config))),
    );
    warn(cx, firewall::close(config));
    services::sync()
}

/// Fails unless this node is active, the PBX is stopped, and no other process uses the mount.
fn ensure_data_is_idle(cx: &Context, config: &Config) -> Result<()> {
    let status = cx.status()?;
    let cluster = Cluster::of(&status);
    ensure!(status.active == status.asked, "this node is no longer active");
    ensure!(
        cluster.in_force(Key::Stop).is_some()
            && holdfast_cluster::client::pbx::has_stopped(&cluster)
                .obstacle()
                .is_none(),
        "the PBX has been started meanwhile"
    );
    match users::of(&config.mount.path)?.first() {
        Some(user) => bail!("the data is still in use by {user}. Stop that first"),
        None => Ok(()),
    }
}

/// Fails if this node has lost the active role since the final pass, so that the data may have changed. Each period as
/// the active node begins with a writable mount, so a read-only mount is still that of the final pass.
fn ensure_copy_is_current(cx: &Context, config: &Config) -> Result<()> {
    let status = cx.status()?;
    ensure!(
        status.active == status.asked && read_only::is_read_only(&config.mount.path),
        "this node has lost the active role since the final pass"
    );
    Ok(())
}
