//! The checks and actions of `holdfast leave`, and what they need to remember.

use std::path::Path;

use anyhow::{Result, bail, ensure};
use holdfast_config::{Config, Vip};
use holdfast_host::fail2ban::Fail2ban;
use holdfast_host::leaving::{self, Left};
use holdfast_host::preflight::network::is_local;
use holdfast_host::{firewall, run, services};
use holdfast_status::Kind;
use holdfast_status::internal::Key;
use holdfast_status::view::Cluster;
use serde::{Deserialize, Serialize};

use super::copy::LocalCopy;
use super::pbx;
use super::read_only::{self, ReadOnly};
use crate::client::block_on;
use crate::migrate::old_pbx::{command, run_detached, shell};
use crate::migrate::users;
use crate::nodes::Nodes;
use crate::outcome::State;
use crate::procedures::{Context, cluster};
use crate::runner::{Action, Check};

#[derive(Serialize, Deserialize)]
pub(in crate::procedures) struct Job {
    copy: LocalCopy,
    /// Each VIP, followed by its interface.
    addresses: Vec<String>,
    /// The commands that give the images of the data their names, which a former standby may lack.
    tags: Vec<Vec<String>>,
    /// The operator's `--start`, until it has succeeded.
    start: Option<Vec<String>>,
    starts_pbx: bool,
    /// The units that have been given back. A repetition must not recreate their containers.
    enabled: Vec<String>,
    #[serde(skip)]
    read_only: Option<ReadOnly>,
}

impl Job {
    /// Also returns the obstacles that can only be seen before the first pass.
    pub(super) fn plan(
        cx: &Context<'_>,
        config: &Config,
        to: Option<&Path>,
        start: Option<&str>,
        starts_pbx: bool,
    ) -> Result<(Self, Vec<String>)> {
        let copy = LocalCopy::new(config, to)?;
        let found = copy.obstacles(cx.console)?;
        let (addresses, start) = (leaving::addresses(config)?, start.map(shell).transpose()?);
        Ok((
            Self {
                copy,
                addresses,
                tags: Vec::new(),
                start,
                starts_pbx,
                enabled: Vec::new(),
                read_only: None,
            },
            found,
        ))
    }

    pub(in crate::procedures) fn check(&mut self, cx: &Context<'_>, check: &Check) -> Result<State> {
        match check {
            Check::CanLeave => self
                .survey(cx)
                .map(|found| State::once(found.is_empty(), found.join("\n  "))),
            Check::HasLeft => Ok(State::once(
                leaving::state(&cx.config_file).is_some(),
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
                    return Ok(State::Settled("The PBX stays stopped, as it was.".to_owned()));
                }
                pbx::ensure_serving(&config).map(|()| State::Good(String::new()))
            }
            _ => bail!("leaving has no check {check:?}"),
        }
    }

    pub(in crate::procedures) fn act(&mut self, cx: &Context<'_>, action: &Action) -> Result<()> {
        let (config, has_left) = (&cx.config()?, leaving::state(&cx.config_file).is_some());
        match action {
            Action::CopyOut(_) | Action::DeleteCopy if has_left => {
                bail!("this server has left, so the copy is the valid data")
            }
            Action::CopyOut(false) => self.copy.pass(false, cx.console),
            Action::CopyOut(true) => {
                ensure_at_rest(cx, config)?;
                self.read_only = None;
                self.read_only = Some(ReadOnly::begin(config)?);
                self.copy.pass(true, cx.console)?;
                ensure_at_rest(cx, config)
            }
            Action::AllowWrites => read_only::end(&config.mount.path),
            Action::DeleteCopy => self.copy.delete(),
            Action::Confirm => {
                cx.say("\nThis ends the cluster, with its backups, alerts and archiving. Recordings that are only in the archive stay there.");
                cx.confirm(
                    "It restarts the PBX on this server alone, and ends all calls. Continue?",
                    "leaving was not confirmed",
                )
            }
            Action::InstallStandIn => {
                leaving::start_service("procedure continue leave --unattended")?;
                // The orders that follow must not stop the PBX of a node that has taken over.
                ensure_copy_is_current(cx, config)
            }
            Action::MarkAsLeft => {
                ensure_copy_is_current(cx, config).and_then(|()| leaving::mark(config, Left::WithPbx))
            }
            Action::Dismiss(node) if config.cluster.nodes[*node].removed => Ok(()),
            Action::Dismiss(node) => {
                if let Err(error) = block_on(Nodes(config).dismiss(*node, false)) {
                    cx.say(&format!("WARNING: {error:#}. Run `holdfast leave --standby` there."));
                }
                Ok(())
            }
            Action::StopHoldfast => leaving::stop_holdfast(config),
            Action::PlaceCopy => self.copy.install().and_then(|()| services::remove_drop_ins()),
            Action::StartAlone => self.start_alone(cx, config),
            _ => bail!("leaving has no action {action:?}"),
        }
    }

    /// Notes the images of the data, and returns every obstacle.
    fn survey(&mut self, cx: &Context<'_>) -> Result<Vec<String>> {
        let (config, status) = (cx.config()?, cx.status()?);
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
                .any(|it| it.reachable && it.name == config.cluster.nodes[*node].name)
        };
        let peers = (0..3)
            .filter(is_up)
            .map(|node| block_on(Nodes(&config).dismiss(node, true)));
        let mut found = Vec::from_iter(
            units
                .chain(peers)
                .filter_map(Result::err)
                .map(|error| format!("{error:#}")),
        );
        // Only vip-agent takes that address away again after a boot.
        for peer in cluster
            .nodes
            .iter()
            .filter(|it| it.reachable && it.name != status.asked)
        {
            let files = peer.notices().filter(|it| it.id == Kind::VipInNetworkFile);
            found.extend(files.map(|it| format!("{}: {}. Remove it there", peer.name, it.what)));
        }
        let Some(own) = cluster.asked() else { return Ok(found) };
        // The file must name the directories in use, and a PBX that Holdfast would not start is not started here either.
        let waits = |id: &String| {
            *id == Kind::ConfigPending
                || *id == Kind::UpgradeUnfinished
                || (self.starts_pbx
                    && [Kind::UnitStopped, Kind::UnitRestarting, Kind::UnitRestartOverdue]
                        .iter()
                        .any(|it| id == it))
        };
        found.extend(
            own.notices()
                .filter(|it| waits(&it.id))
                .map(|it| format!("{}; see `holdfast status`", it.what)),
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

    fn start_alone(&mut self, cx: &Context<'_>, config: &Config) -> Result<()> {
        let warn = |outcome: Result<()>| outcome.unwrap_or_else(|error| cx.say(&format!("WARNING: {error:#}.")));
        if let Some(vip) = &config.vip {
            // vip-agent has released the address when it stopped.
            if !vip.commands.acquire.is_empty() {
                run(&pbx::with_variables(
                    config,
                    command(&["HOLDFAST_VIP_ACTION=acquire"], &vip.commands.acquire),
                ))?;
            }
            leaving::keep_addresses(config, &self.addresses)?;
        }
        self.tags.iter().try_for_each(|words| run(words))?;
        for unit in &config.units {
            if !self.enabled.contains(&unit.name) {
                match pbx::enable(config, unit, self.starts_pbx) {
                    Err(error) if unit.critical => return Err(error),
                    Ok(false) => cx.say(&format!(
                        "WARNING: make sure that something starts unit {} at boot.",
                        unit.name
                    )),
                    outcome => warn(outcome.map(drop)),
                }
                self.enabled.push(unit.name.clone());
            }
        }
        if let Some(start) = self.start.as_ref().filter(|_| self.starts_pbx) {
            run_detached(&pbx::with_variables(config, start))?;
            self.start = None;
        }
        warn(Fail2ban::find().map_or(Ok(()), |it| it.reopen(&it.jails()?.of_pbx(config))));
        warn(firewall::close(config));
        services::sync()
    }
}

/// Fails unless this node shows the current data, and nothing can change that.
fn ensure_at_rest(cx: &Context<'_>, config: &Config) -> Result<()> {
    let status = cx.status()?;
    let cluster = Cluster::of(&status);
    ensure!(status.active == status.asked, "this node is no longer active");
    ensure!(
        cluster.in_force(Key::Stop).is_some() && cluster::pbx_stopped(&cluster).obstacle().is_none(),
        "the PBX has been started meanwhile"
    );
    match users::of(&config.mount.path)?.first() {
        Some(user) => bail!("the data is still in use by {user}. Stop that first"),
        None => Ok(()),
    }
}

/// Each period as the active node begins with a writable mount, so a read-only one is still that of the final pass.
fn ensure_copy_is_current(cx: &Context<'_>, config: &Config) -> Result<()> {
    let status = cx.status()?;
    ensure!(
        status.active == status.asked && read_only::is_on(&config.mount.path),
        "this node has lost the active role since the final pass"
    );
    Ok(())
}
