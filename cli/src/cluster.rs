//! `holdfast cluster restart`: observes the nodes, and carries out the steps that `holdfast_admin::restart` decides.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use clap::Subcommand;
use holdfast_admin::nodes::Nodes;
use holdfast_admin::restart::{Condition, Plan, Scope, Seen, Step};
use holdfast_config::{Config, defaults, settings};
use holdfast_daemon::host::is_up;
use holdfast_daemon::report::view::Cluster;
use holdfast_daemon::report::{self, Kind};
use holdfast_proto::configure::DiffRequest;
use holdfast_proto::control::{Role, SwitchoverRequest};
use holdfast_proto::setup::RestartRequest;

use crate::clock::Stopwatch;
use crate::escape::printable;
use crate::idle::{Interrupts, WhenIdle};
use crate::local::{self, Target};
use crate::outcome::{POLL, STEADY_FOR, State, WaitForPbx, parse_timeout, readiness};
use crate::output::say;
use crate::{configure, orders, switchover};

const DIFF_WITHIN: Duration = Duration::from_secs(20);

#[derive(Subcommand)]
pub enum Command {
    /// Put a new package or configuration into effect on all nodes. This interrupts calls once
    ///
    /// The command restarts the standbys one at a time, switches over and restarts the last node. It skips nodes that
    /// already run what is installed, so it can be repeated. It stops at the first failure, and restarts a node only
    /// while both others are up.
    #[command(
        after_help = "Examples:\n  holdfast cluster restart\n  holdfast cluster restart --when-idle --deadline 8h"
    )]
    Restart {
        /// Also restart the nodes on which nothing has changed
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        idle: WhenIdle,
        /// Fail if a node is not ready after this long
        #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_timeout)]
        timeout: Duration,
        /// This node's configuration
        #[arg(long, value_name = "FILE", default_value = defaults::CONFIG_FILE)]
        config: PathBuf,
    },
}

impl Command {
    pub fn run(self) -> Result<()> {
        let Self::Restart {
            all,
            idle,
            timeout,
            config,
        } = self;
        let config = holdfast_config::load(&config)?;
        ensure!(
            !idle.when_idle || config.units.iter().any(|unit| !unit.calls_command.is_empty()),
            "--when-idle needs a unit with a `calls_command`; see docs/units.md. Nothing was restarted"
        );
        local::run(async {
            check_files(&config).await?;
            let status = Nodes(&config).status(config.this).await.unwrap_or_default();
            ensure!(
                Cluster::of(&status).order(orders::MAINTENANCE).is_none(),
                "a restart may move the PBX, so run `holdfast maintenance off` first. Nothing was restarted"
            );
            let outcome = restart(&config, if all { Scope::All } else { Scope::Outdated }, &idle, timeout).await;
            outcome.map_err(|error| {
                anyhow!("{error:#}\nNo further node is restarted. See `holdfast status`, then repeat the command.")
            })?;
            say("Every node runs its installed package and configuration.")?;
            summarize(&config).await
        })
    }
}

/// Prints each node's version, the problems and the verdict.
pub(crate) async fn summarize(config: &Config) -> Result<()> {
    let status = Nodes(config).status(config.this).await?;
    for node in Cluster::of(&status).nodes {
        say(&printable(&format!("  {}  {}", node.name, node.version())))?;
    }
    let assessment = report::assess(&status);
    for problem in &assessment.problems {
        say(&format!("[{}] {}", problem.id, problem.summary))?;
    }
    Ok(say(&report::headline(&status, &assessment))?)
}

/// Refuses to put files into effect that contradict each other. What a node does not report is not compared, because it
/// may be restarting or run another release.
async fn check_files(config: &Config) -> Result<()> {
    if let Some(node) = config.cluster.nodes.iter().find(|node| node.removed) {
        bail!(
            "{} was removed, so restarting another node would stop the cluster. Replace it first",
            node.name
        );
    }
    let diff = async {
        let (daemon, mut client) = configure::connect(&Target::of(config)).await?;
        daemon.answer(DIFF_WITHIN, client.diff(DiffRequest {})).await
    };
    let nodes = diff.await.unwrap_or_default().nodes;
    for (key, value) in nodes
        .iter()
        .flat_map(|node| &node.file)
        .filter(|(key, _)| settings::is_shared(key))
    {
        ensure!(
            nodes
                .iter()
                .filter_map(|node| node.file.get(key))
                .all(|other| other == value),
            "{key} differs between the nodes' files. Run `holdfast config apply` first. Nothing was restarted"
        );
    }
    Ok(())
}

pub(crate) async fn restart(config: &Config, scope: Scope, idle: &WhenIdle, timeout: Duration) -> Result<()> {
    let (nodes, mut plan) = (Nodes(config), Plan::new(scope));
    let (mut since_action, mut done_since, mut shown) = (Stopwatch::start(), None, String::new());
    loop {
        let observed: [Observed; 3] = tokio::join!(observe(&nodes, 0), observe(&nodes, 1), observe(&nodes, 2)).into();
        let step = plan.next(&observed.each_ref().map(|node| node.seen));
        done_since = (step == Step::Done).then(|| done_since.unwrap_or_else(Stopwatch::start));
        let mut wait = |why: &str| {
            ensure!(
                since_action.elapsed() < timeout,
                "gave up after {} s: {why}",
                timeout.as_secs()
            );
            if std::mem::replace(&mut shown, why.to_owned()) != why {
                say(&format!("Waiting: {}", printable(why)))?;
            }
            Ok(())
        };
        match step {
            Step::WaitFor(node) => wait(&observed[node].obstacle)?,
            Step::WaitForElection => wait("no node is active")?,
            Step::Restart(node) if observed[node].is_automatic => {
                say(&format!("Restarting {}.", nodes.name(node)))?;
                nodes
                    .restart(
                        node,
                        RestartRequest {
                            instance: observed[node].seen.instance,
                            in_place: scope == Scope::InPlace,
                        },
                    )
                    .await?;
            }
            Step::Restart(node) => say(&format!(
                "{} runs an older release or no systemd service. With the new package installed, run this there now:\n  \
                 systemctl restart holdfast vip-agent",
                nodes.name(node)
            ))?,
            Step::SwitchOver => {
                idle.wait(&Target::of(config), "cluster restart", Interrupts::Active)
                    .await?;
                // The wait may have lasted for hours.
                ensure!(
                    Cluster::of(&nodes.status(config.this).await?)
                        .order(orders::MAINTENANCE)
                        .is_none(),
                    "maintenance is on, so the PBX is not moved. Run `holdfast maintenance off` first"
                );
                switchover::switch(
                    &config.socket,
                    SwitchoverRequest::default(),
                    &WaitForPbx::default(),
                    say,
                )
                .await?;
            }
            Step::GiveUp => bail!("the node that needs a restart has become active again"),
            Step::Done if done_since.is_some_and(|since| since.elapsed() >= STEADY_FOR) => return Ok(()),
            Step::Done => {}
        }
        if matches!(step, Step::Restart(_) | Step::SwitchOver) {
            since_action = Stopwatch::start();
        }
        tokio::time::sleep(POLL).await;
    }
}

#[derive(Default)]
struct Observed {
    seen: Seen,
    is_automatic: bool,
    /// What to tell the operator if the plan waits for this node.
    obstacle: String,
}

/// All facts about a node come from one answer of its own, so none of them predates its restart.
async fn observe(nodes: &Nodes<'_>, index: usize) -> Observed {
    let (name, status) = (nodes.name(index), nodes.status(index).await.unwrap_or_default());
    let cluster = Cluster::of(&status);
    let Some(node) = cluster.asked() else {
        return Observed {
            obstacle: format!("{name} does not answer"),
            ..Observed::default()
        };
    };
    let restart = node.status.restart.unwrap_or_default();
    let pending = node
        .notices()
        .find(|it| it.id == Kind::RestartPending || it.id == Kind::ConfigPending);
    let outdated = pending.map_or_else(
        || format!("{name} has not been restarted"),
        |it| format!("{name}: {}", it.what),
    );
    let is_drained = cluster.order(&orders::drain(name)).is_some();
    let invalid = node.notices().find(|it| it.id == Kind::ConfigInvalid);
    let (condition, obstacle) = match (readiness(&cluster, name), node.role, invalid) {
        _ if restart.under_way => (Condition::Unavailable, format!("{name} is restarting")),
        _ if !is_up(&node.status) => (
            Condition::Unavailable,
            format!("{name} is not up; its role is {}", node.role_word()),
        ),
        (.., Some(notice)) => (Condition::Unavailable, format!("{name}: {}", notice.what)),
        (State::Stalled(why), Role::Active, _) => (Condition::Unavailable, why),
        (_, Role::Active, _) => (Condition::Serving, outdated),
        (State::Stalled(why), ..) if !is_drained => (Condition::NotReady, why),
        _ => (Condition::Ready, outdated),
    };
    let is_outdated = pending.is_some() || node.status.restart.is_none();
    Observed {
        seen: Seen {
            condition,
            instance: restart.instance,
            is_outdated,
        },
        is_automatic: restart.automatic,
        obstacle,
    }
}
