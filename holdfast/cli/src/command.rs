//! The subcommands, and the exit code of each when it fails.

pub mod generate;
pub mod groups;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use holdfast_cluster::commands::{classes, operate, switchover};
use holdfast_cluster::terminal::target::Target;
use holdfast_daemon::check::command::Check;
use holdfast_daemon::repair::command::Scrub;
use holdfast_monitoring::commands::{health, status};
use holdfast_setup::commands::{configure, doctor, import, init, node, recover, validate};
use holdfast_setup::export;

const HELP: &str = "\
Examples:
  holdfast status
  holdfast switchover --help

Messages refer to the manual as docs/PAGE.md. The package installs it in /usr/share/holdfast.";

/// High availability for a PBX: a directory replicated on three servers, and a virtual IP address
#[derive(Parser)]
#[command(name = "holdfast", version = holdfast_config::version::full(), after_help = HELP)]
pub struct Arguments {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand)]
pub enum Command {
    Setup(holdfast_setup::commands::setup::Setup),
    Migrate(holdfast_setup::commands::migrate::Migrate),
    Leave(holdfast_setup::commands::leave::Leave),
    /// Restart all nodes, one at a time
    #[command(subcommand, after_help = "Example:\n  holdfast cluster restart")]
    Cluster(holdfast_cluster::commands::cluster::Command),
    /// Continue or abort an unfinished procedure, such as a migration or a restore
    #[command(subcommand, after_help = "Example:\n  holdfast procedure continue")]
    Procedure(crate::procedure::Command),
    /// Create the configuration and the certificates of a new cluster, to distribute them yourself
    #[command(after_help = "\
Example:
  holdfast init --cluster pbx --node n1=10.0.0.131 --node n2=10.0.0.132 --node n3=10.0.0.133 \\
      --vip 10.0.0.130/24 --out /root/pbx")]
    Init(init::Init),
    /// Run this node's daemon in the foreground; systemd normally does this
    #[command(after_help = "\
Stopping the daemon of the active node causes a switchover, which interrupts calls.

Example:
  holdfast serve --config /etc/holdfast/holdfast.toml")]
    Serve {
        /// This node's configuration
        #[arg(long, value_name = "FILE", default_value = holdfast_config::defaults::CONFIG_FILE)]
        config: PathBuf,
    },
    /// Show the cluster's health, its problems and the state of each node
    Status(status::Status),
    /// Print the cluster's health in one line, with Nagios exit codes
    Health(health::Health),
    Why(holdfast_monitoring::commands::why::Why),
    Wait(holdfast_cluster::commands::wait::Wait),
    IfActive(holdfast_setup::commands::if_active::IfActive),
    /// Show the cluster's history: failovers, problems, restarts of units, repairs and commands
    Events(holdfast_monitoring::commands::events::Events),
    /// Test the delivery of alerts
    #[command(subcommand, after_help = "Example:\n  holdfast alerts test")]
    Alerts(holdfast_monitoring::commands::alerts::Alerts),
    /// Compare the three replicas while they are in use, or verify the store of a stopped node
    Check(Check),
    /// Verify this node's data and repair corruption from a peer; a slower scrub runs daily
    Scrub(Scrub),
    /// Show or change what writes and close wait for in each directory
    Classes(classes::Classes),
    /// List, verify, repair, restore, hold or purge call recordings, on the active node
    #[command(subcommand, after_help = "Example:\n  holdfast recordings list")]
    Recordings(holdfast_recordings::commands::Recordings),
    /// Move the active role to another node. This restarts the PBX and interrupts calls
    ///
    /// The command waits until the PBX is healthy on the node that takes over, and exits with 1 if it fails there.
    #[command(after_help = "Examples:\n  holdfast switchover\n  holdfast switchover n2")]
    Switchover(switchover::Switchover),
    Drill(holdfast_cluster::commands::drill::Drill),
    /// Stop, start or restart the PBX, from any node
    #[command(
        subcommand,
        after_help = "`stop` and `restart` interrupt all calls.\n\nExample:\n  holdfast pbx restart"
    )]
    Pbx(operate::Pbx),
    /// Suspend restarts and failovers of the PBX, during work that would count as a fault
    #[command(subcommand, after_help = "Example:\n  holdfast maintenance on")]
    Maintenance(operate::Maintenance),
    /// Take a new VIP from another host
    #[command(subcommand, after_help = "Example:\n  holdfast vip take")]
    Vip(operate::vip::Vip),
    /// Forget the PBX's failures and acknowledge past events, on all nodes
    ///
    /// Each unit gets its full restart budget, a failed unit is retried at once, and nodes on which the PBX failed may
    /// become active again. This also accepts the missing ports, and the differences between the servers' routes,
    /// settings and files, that status shows.
    #[command(after_help = "Example:\n  holdfast clear")]
    Clear(Target),
    /// Drain, replace, move or remove a node, or renew its certificate
    #[command(subcommand, after_help = "Example:\n  holdfast node drain n2")]
    Node(node::Node),
    /// Join this machine to a cluster with a token from `holdfast setup` or `holdfast node replace`, and start it
    #[command(after_help = "Example:\n  holdfast join --file /root/token")]
    Join(node::Join),
    /// Restart the cluster from this node's replica after both other nodes are permanently lost
    Recover(recover::Recover),
    /// Validate, compare or apply the configuration, update its profile, or change a common setting
    #[command(subcommand, after_help = "Example:\n  holdfast config validate")]
    Config(Config),
    /// Check this machine, its disk and its network, and say what to change
    Doctor(doctor::Doctor),
    /// Import an existing directory: first while the PBX runs, then in a short final pass
    Import(import::Import),
    /// Take read-only snapshots of the file system for backups, on any node, while the PBX runs
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast snapshot run -- tar -cf /backup/pbx.tar ."
    )]
    Snapshot(holdfast_backup::commands::snapshot::Snapshot),
    /// Set up, make, list and restore this cluster's restic backups
    #[command(subcommand, after_help = "Example:\n  holdfast backup list")]
    Backup(holdfast_backup::commands::Backup),
    /// Extract the files of a stopped node's store into a plain directory, without the cluster
    #[command(after_help = "\
Stop this node's daemon first. On the active node, that causes a switchover and interrupts calls.

Example:
  holdfast export --config /etc/holdfast/holdfast.toml --out /root/pbx-data")]
    Export {
        /// The stopped node's configuration
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// The directory to create. If it exists, it must be empty
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Write the command reference, the man pages or the shell completions
    #[command(hide = true)]
    Generate(generate::Generate),
}

#[derive(Subcommand)]
pub enum Config {
    /// Check a configuration and its certificates, and report all errors and warnings with line numbers
    ///
    /// An error means that the daemon refuses the file. A warning means that the file is accepted, but that the daemon
    /// or a unit would probably not work on this machine.
    ///
    /// Exit code: 0 no errors, 1 errors or, with --strict, warnings.
    #[command(after_help = "Example:\n  holdfast config validate --strict /etc/holdfast/holdfast.toml")]
    Validate {
        /// The file to check
        #[arg(default_value = holdfast_config::defaults::CONFIG_FILE)]
        file: PathBuf,
        /// The same as FILE
        #[arg(long, value_name = "FILE", conflicts_with = "file")]
        config: Option<PathBuf>,
        /// Exit with 1 on warnings too
        #[arg(long)]
        strict: bool,
    },
    /// Show how the nodes' configurations differ, and what is edited but not in effect
    ///
    /// Exit code: 0 the shared settings are the same and in effect, 1 they are not, 2 a node could not be asked.
    #[command(after_help = "Example:\n  holdfast config diff")]
    Diff(configure::Diff),
    /// Validate this node's configuration on all nodes, copy its shared sections to them and put it into effect
    ///
    /// The shared sections are [timers], [vip], [classes], [floors], [alerts], [recordings], [archive], [[unit]], the
    /// cluster's name, the priorities, failback and remote_mbit_s. Each node keeps its other settings and its comments.
    /// Nothing changes on any node if one refuses. One node may be down; it installs the change when it returns.
    ///
    /// A unit is restarted if its name or what it starts changes, and a removed unit is stopped. Both can interrupt calls.
    /// Other changes to a unit, to alerts or to the web page restart nothing.
    #[command(after_help = "Examples:\n  holdfast config apply --dry-run\n  holdfast config apply")]
    Apply(configure::Apply),
    Update(configure::UpdateProfile),
    Timers(configure::SetTimers),
    KeepCalls(configure::KeepCalls),
}

impl Command {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Setup(setup) => return setup.run(),
            Self::Migrate(migrate) => migrate.run()?,
            Self::Leave(leave) => leave.run()?,
            Self::Cluster(command) => command.run()?,
            Self::Procedure(command) => command.run()?,
            Self::Init(init) => init.run()?,
            Self::Serve { config } => holdfast_daemon::run(holdfast_config::load(&config)?)?,
            Self::Status(status) => return Ok(status.run()?),
            Self::Health(health) => return Ok(health.run()?),
            Self::Why(why) => why.run()?,
            Self::Wait(wait) => wait.run()?,
            Self::IfActive(job) => return job.run(),
            Self::Events(events) => events.run()?,
            Self::Alerts(alerts) => alerts.run()?,
            Self::Check(check) => return check.run(),
            Self::Recover(recover) => recover.run()?,
            Self::Scrub(scrub) => return Ok(scrub.run()?),
            Self::Classes(classes) => classes.run()?,
            Self::Recordings(recordings) => return Ok(recordings.run()?),
            Self::Import(import) => return import.run(),
            Self::Snapshot(snapshot) => return snapshot.run(),
            Self::Backup(backup) => return backup.run(),
            Self::Node(node) => node.run()?,
            Self::Join(join) => join.run()?,
            Self::Switchover(switchover) => switchover.run()?,
            Self::Drill(drill) => return drill.run(),
            Self::Pbx(pbx) => pbx.run()?,
            Self::Maintenance(maintenance) => maintenance.run()?,
            Self::Vip(vip) => vip.run()?,
            Self::Clear(target) => operate::clear(&target)?,
            Self::Config(Config::Diff(diff)) => return Ok(diff.run()?),
            Self::Config(Config::Apply(apply)) => return Ok(apply.run()?),
            Self::Config(Config::Update(update)) => update.run()?,
            Self::Config(Config::Timers(timers)) => timers.run()?,
            Self::Config(Config::KeepCalls(keep)) => keep.run()?,
            Self::Doctor(doctor) => return Ok(doctor.run()?),
            Self::Generate(generate) => generate.run()?,
            Self::Config(Config::Validate { file, config, strict }) => {
                let is_accepted = validate::report(&config.unwrap_or(file), strict)?;
                return Ok(ExitCode::from(u8::from(!is_accepted)));
            }
            // The keys are not loaded, because rescuing data must work even with an expired certificate.
            Self::Export { config, out } => export::run(&holdfast_config::load_without_keys(&config)?, &out)?,
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Returns true if the command may run a procedure. It then runs in a worker process that can outlive its terminal
    /// (see `background`).
    pub fn may_run_procedure(&self) -> bool {
        use holdfast_backup::commands::Backup;
        match self {
            Self::Setup(_) | Self::Join(_) | Self::Migrate(_) | Self::Leave(_) | Self::Cluster(_) => true,
            Self::Config(config) => matches!(config, Config::Update(_) | Config::Timers(_) | Config::KeepCalls(_)),
            Self::Backup(backup) => matches!(backup, Backup::Setup(_) | Backup::Restore(_)),
            Self::Drill(drill) => drill.all,
            Self::Pbx(pbx) => matches!(pbx, operate::Pbx::Restart { name: None, .. }),
            Self::Procedure(command) => !command.is_unattended(),
            _ => false,
        }
    }

    /// Returns the exit code to use if the command fails with an error. For commands such as `status`, `check` and
    /// `scrub`, 1 is a result ("no active node", "the replicas differ"), so a failure to get a result needs another
    /// code.
    pub fn failure_code(&self) -> u8 {
        match self {
            Self::Status(_) | Self::Check(_) | Self::Scrub(_) => 2,
            Self::Recordings(holdfast_recordings::commands::Recordings::Verify { .. }) => 2,
            Self::Health(_) => health::UNKNOWN,
            Self::IfActive(_) => holdfast_setup::commands::if_active::FAILED,
            Self::Config(Config::Diff(_)) | Self::Doctor(_) => 2,
            Self::Snapshot(holdfast_backup::commands::snapshot::Snapshot::Run(_)) => {
                holdfast_backup::commands::snapshot::RUN_FAILED
            }
            _ => 1,
        }
    }
}
