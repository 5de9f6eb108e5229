//! `holdfast setup`: makes this server the first node of a new cluster, and enrols the other two.

mod first_node;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::Args;
use holdfast_admin::doctor;
use holdfast_admin::enrolment::Server;
use holdfast_admin::nodes::Nodes;
use holdfast_config::Config;
use holdfast_daemon::report::view::Cluster;

use crate::authority::Authority;
use crate::clock::Clock;
use crate::drill::Drill;
use crate::local::{self, Target};
use crate::outcome::{State, Waiter, every_node_ready, parse_timeout};
use crate::output::{Terminal, print, say};
use crate::{cluster, escape, install, question, words};

/// The first start of a profile creates its database.
const READY_WITHIN: Duration = Duration::from_secs(600);

/// Create a cluster on this server, and print the command that joins each of the other two
///
/// The command asks for what is missing, checks the machine, starts the services and waits for both other servers. It
/// does not touch a PBX that already runs. If it is interrupted, run it again: it keeps the configuration and prints new
/// tokens.
#[derive(Args)]
#[command(after_help = "\
Examples:
  holdfast setup
  holdfast setup --node 10.0.0.132 --node 10.0.0.133 --vip 10.0.0.130/24 --profile kamailio --drill")]
pub struct Setup {
    #[command(flatten)]
    options: first_node::Options,
    /// How long the tokens are valid, and how long the command waits for the other servers
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_timeout)]
    expires: Duration,
    /// End with a failover drill, without asking
    #[arg(long)]
    drill: bool,
    /// Do not offer a drill
    #[arg(long, conflicts_with = "drill")]
    no_drill: bool,
    /// The directory for the configuration and the keys. With another one, you must start the services yourself
    #[arg(long, value_name = "DIR", default_value = "/etc/holdfast")]
    into: PathBuf,
}

impl Setup {
    pub fn run(self) -> Result<ExitCode> {
        ensure!(rustix::process::geteuid().is_root(), "run `holdfast setup` as root");
        let into = std::path::absolute(&self.into).context("--into")?;
        let (_lock, ca) = (install::lock(&into)?, into.join("ca"));
        let config = self.options.install(&into)?;
        install::start(&config, false, false)?;
        local::run(async {
            self.enrol(&config, &ca).await?;
            Waiter::new(READY_WITHIN)
                .run(&config.socket, say, every_node_ready)
                .await?;
            let node = doctor::Node::find(None, Some(config.file.clone())).await?;
            print(&doctor::examine(&node, None, Duration::ZERO).await.problems())?;
            cluster::summarize(&config).await
        })?;
        if ca.exists() {
            say(&format!(
                "\nMove {} to a safe place outside the cluster. You need its key to replace a node or renew a\n\
                 certificate, and anyone who has it can join the cluster.",
                escape::path(&ca)
            ))?;
        }
        if let Some(profile) = self.options.profile.filter(|it| it.needs_migration()) {
            say(&format!(
                "\nNext, run `holdfast migrate --profile {}` on the server that has the PBX's data.",
                profile.name()
            ))?;
        } else if config.units.is_empty() {
            say(
                "\nTo take a running PBX into the cluster, run `holdfast migrate` on its server; see docs/migrate.md.",
            )?;
        }
        let harm = if config.units.is_empty() {
            "A PBX outside the cluster is not affected."
        } else {
            "This interrupts calls."
        };
        if self.drill || (!self.no_drill && question::confirm(&format!("\nTest a failover now? {harm}"))?) {
            return Drill::confirmed(Target::of(&config)).run();
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Invites the nodes that do not answer, and waits until they do.
    async fn enrol(&self, config: &Config, ca: &Path) -> Result<()> {
        let mut missing = Vec::new();
        for (index, node) in config.cluster.nodes.iter().enumerate() {
            if index != config.this && Nodes(config).status(index).await.is_err() {
                missing.push(node);
            }
        }
        let Some(first) = missing.first() else { return Ok(()) };
        ensure!(
            ca.exists() && !first.removed,
            "this cluster is set up already, but {} does not answer. Start it, or use `holdfast node replace`",
            first.name
        );
        let mut server = Server::open(config, Authority::load(ca, Clock::read().now_unix_ms)?).await?;
        for node in missing {
            say(&format!(
                "\nOn {} ({}), run:\n  holdfast join {}",
                node.name,
                node.address,
                server.invite(node, self.expires).encode()
            ))?;
        }
        say(&format!(
            "\nEach token works once, for {}, while this command runs.",
            humantime::format_duration(self.expires)
        ))?;
        tokio::select! {
            failure = server.serve(&Terminal) => failure,
            waited = Waiter::new(self.expires).run(&config.socket, say, have_joined) => {
                waited.map_err(|error| anyhow!("{error}\nThe tokens have expired. Run `holdfast setup` again for new ones."))
            }
        }
    }
}

fn have_joined(cluster: &Cluster<'_>) -> State {
    match Vec::from_iter(
        cluster
            .nodes
            .iter()
            .filter(|node| !node.reachable)
            .map(|node| node.name),
    )
    .as_slice()
    {
        [] => State::Settled("All three nodes have joined.".to_owned()),
        names => State::Stalled(format!(
            "no answer from {}. If that lasts after the join, run `holdfast doctor` there",
            words::list(names)
        )),
    }
}
