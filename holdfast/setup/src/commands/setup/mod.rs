//! `holdfast setup`: makes this server the first node of a new cluster, and enrols the other two.

mod first_node;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use holdfast_cluster::client::block_on;
use holdfast_cluster::commands::cluster;
use holdfast_cluster::commands::drill::Drill;
use holdfast_cluster::commands::outcome::parse_timeout;
use holdfast_cluster::procedure::{Context, Ended, Flags};
use holdfast_cluster::terminal::output::{print, say};
use holdfast_cluster::terminal::question;
use holdfast_cluster::terminal::target::Target;
use holdfast_config::defaults;
use holdfast_system::escape;

use crate::procedures::setup;
use crate::{doctor, install};

/// Create a cluster on this server, and print the command that joins each of the other two
///
/// The command asks for what is missing, checks the machine, starts the services and waits for both other servers. It
/// does not touch a PBX that already runs. If it is interrupted or loses its terminal, run it again: it keeps the configuration and prints new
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
    /// Open Holdfast's ports to the other nodes in firewalld or ufw, without asking
    #[arg(long)]
    open_ports: bool,
    /// Only check the options and this machine, and show the steps
    #[arg(long)]
    dry_run: bool,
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
        let file = into.join(install::CONFIG);
        let ca = into.join("ca");
        let flags = Flags {
            dry_run: self.dry_run,
            yes: self.open_ports,
        };
        let context = Context::new(&file, defaults::SOCKET.as_ref(), flags)?.undo_on_interrupt(setup::NAME);
        if setup::run(&context, self.expires, || self.options.draft(&into))? == Ended::Unchanged {
            return Ok(ExitCode::SUCCESS);
        }
        // The cluster runs. Report what is left to do, and offer a drill.
        let config = holdfast_config::load(&file)?;
        block_on(async {
            let node = doctor::Node::find(None, Some(config.file.clone())).await?;
            print(&doctor::examine_after_setup(&node).await.problems())?;
            cluster::summarize(&config).await
        })?;
        if ca.exists() {
            say(&format!(
                "\nMove {} to a safe place outside the cluster.\nYou need its key to replace a node or renew a \
                 certificate.\nAnyone who has it can join the cluster.",
                escape::path(&ca)
            ))?;
        }
        if let Some(profile) = &self.options.profile
            && profile.load()?.needs_migration()
        {
            say(&format!(
                "\nNext, run `holdfast migrate --profile {}` on the server that has the PBX's data.",
                holdfast_cluster::server::shell_line(&[escape::printable(profile.source())])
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
}
