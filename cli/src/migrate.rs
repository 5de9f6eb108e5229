//! `holdfast migrate`: takes a running PBX into the cluster. `holdfast_admin::migrate` has the rules for repeating it.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::Args;
use holdfast_admin::import::{self, Import};
use holdfast_admin::migrate::{Facts, Stage, old_pbx};
use holdfast_admin::nodes::Nodes;
use holdfast_admin::restart::Scope;
use holdfast_config::preflight::files::resolve_parent;
use holdfast_config::{Config, atomic_file, defaults, edit, text};
use holdfast_daemon::host::migration::{aside, is_occupied};
use holdfast_daemon::host::{self, mounts};
use holdfast_daemon::preflight::network::is_local;
use holdfast_daemon::report::view::Cluster;
use holdfast_proto::control::SwitchoverRequest;
use holdfast_proto::setup::MigrateRequest;

use crate::clock::Stopwatch;
use crate::configure::apply_checked;
use crate::idle::WhenIdle;
use crate::init::{Placeholders, Profile, parse};
use crate::local::{self, Target};
use crate::outcome::{WaitForPbx, Waiter, every_node_ready};
use crate::output::{Terminal, print, say};
use crate::{cluster, escape, install, operate, orders, question, switchover, words};

/// This file is next to the configuration from the confirmation until the PBX is healthy. It holds the directory's path.
const MARKER: &str = "migrating";
/// The estimate allows this long for configuring and restarting the three nodes.
const CUT_OVER: Duration = Duration::from_secs(20);
const NODE_WITHIN: Duration = Duration::from_secs(180);

/// Take a running PBX into the cluster, on the server where it runs. This interrupts calls once
///
/// The command checks all nodes, imports the data while the PBX runs, estimates the downtime and asks. It then stops the
/// PBX, imports the rest, mounts the cluster's file system at DIR, adds the VIP and starts the PBX on this node. The old
/// data is kept as DIR.before-holdfast. If the command fails or is interrupted, run it again.
#[derive(Args)]
#[command(after_help = "\
Examples:
  holdfast migrate /var/lib/portsip --profile portsip --vip 10.0.0.130/24
  holdfast migrate /var/lib/pbx --service pbx.service")]
pub struct Migrate {
    /// The PBX's data directory
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    pbx: Pbx,
    /// The address that phones use. It becomes the VIP [default: the cluster's VIP, or a question]
    #[arg(long, value_name = "ADDR/PREFIX")]
    vip: Option<String>,
    /// With `--profile kamailio`: the address that a router maps to the VIP
    #[arg(long, value_name = "ADDR", requires = "profile")]
    public_address: Option<IpAddr>,
    /// The shell command that stops the running PBX [default: stop the units' services and Compose projects]
    #[arg(long, value_name = "COMMAND")]
    stop: Option<String>,
    /// Continue without the files that cannot be imported
    #[arg(long)]
    accept: bool,
    /// Do not ask before the PBX is stopped
    #[arg(long, short)]
    yes: bool,
    /// This node's configuration
    #[arg(long, value_name = "FILE", default_value = defaults::CONFIG_FILE)]
    config: PathBuf,
}

#[derive(Args)]
#[group(required = true, multiple = false)]
struct Pbx {
    /// Use the units of this PBX
    #[arg(long, value_name = "PBX")]
    profile: Option<Profile>,
    /// A systemd service of the PBX. Repeat the option in the order in which the services start
    #[arg(long, value_name = "NAME")]
    service: Vec<String>,
    /// A file with the PBX's [[unit]] tables
    #[arg(long, value_name = "FILE")]
    units: Option<PathBuf>,
}

impl Migrate {
    pub fn run(mut self) -> Result<()> {
        ensure!(
            !matches!(self.config.try_exists(), Ok(false)),
            "{} does not exist. Run `holdfast setup` first",
            escape::path(&self.config)
        );
        let config = holdfast_config::load(&self.config)?;
        self.directory = resolve_parent(&std::path::absolute(&self.directory)?);
        let (directory, marker) = (&self.directory, config.file.with_file_name(MARKER));
        let (name, kept) = (escape::path(directory), escape::path(aside(directory)));
        let facts = Facts {
            has_old_data: is_occupied(directory),
            is_set_aside: aside(directory).exists(),
            is_begun: text::read(&marker).is_ok_and(|path| Path::new(&path) == directory),
            has_units: !config.units.is_empty(),
            is_mount: config.mount.path == *directory,
        };
        let stage = facts.stage().map_err(|why| anyhow!("cannot migrate {name}: {why}"))?;
        let request = match stage {
            Stage::Finished => return Ok(say(&format!("{name} is in the cluster already. Nothing was changed."))?),
            Stage::Start => {
                say("The units and the VIP are configured already. To correct them, use `holdfast config apply`.")?;
                None
            }
            Stage::Import | Stage::Configure => Some(self.request(&config)?),
        };
        let mut stop = None;
        if let Some(request) = request.as_ref().filter(|_| stage == Stage::Import) {
            let prepared = self.prepare(&config, request, facts.is_begun);
            stop = Some(prepared.map_err(|error| anyhow!("{error:#}\nThis run has not touched the PBX or its data."))?);
            atomic_file::write(&marker, directory.as_os_str().as_encoded_bytes(), 0o644)
                .with_context(|| format!("writing {}", escape::path(&marker)))?;
        }
        let cut_over = || {
            if let Some((stop, request)) = stop.zip(request.as_ref()) {
                self.final_pass(&config, &stop, request)?;
            }
            local::run(start(&config, directory, request))
        };
        cut_over().map_err(|error| {
            anyhow!(
                "{error:#}\nFix the cause and repeat the command. {}",
                way_back(directory)
            )
        })?;
        std::fs::remove_file(&marker).with_context(|| format!("removing {}", escape::path(&marker)))?;
        say(&format!(
            "The PBX runs in the cluster. The old data stays in {kept} until you delete it."
        ))?;
        if mounts::containing(&aside(directory)).is_some_and(|volume| volume.is_drbd()) {
            say(&format!(
                "DRBD still holds it. To release it, run `umount {kept}` here, then `drbdadm down all` on each node."
            ))?;
        }
        say("Make a test call, then test a failover with `holdfast drill`.")?;
        local::run(cluster::summarize(&config))
    }

    /// Returns this node's future configuration and the profile's files.
    fn request(&self, config: &Config) -> Result<MigrateRequest> {
        let is_ipv6 = config.cluster.nodes[config.this].address.is_ipv6();
        let present = config.vip.as_ref().map(|vip| (vip.address, vip.prefix));
        let (vip, prefix) = match (&self.vip, present) {
            (Some(text), _) => parse::vip(text, is_ipv6)?,
            (None, Some(present)) => present,
            (None, None) => parse::vip(
                &question::require("Address that phones use, such as 10.0.0.130/24:", "--vip")?,
                is_ipv6,
            )?,
        };
        ensure!(
            present.is_none_or(|present| present == (vip, prefix)),
            "--vip: the cluster has another VIP. Leave the option out, or remove [vip] from the configuration first"
        );
        let session = std::env::var("SSH_CONNECTION").unwrap_or_default();
        ensure!(
            session.split(' ').nth(2) != Some(&vip.to_string()),
            "this SSH session uses {vip} and would end during the cut-over. Connect to the node's own address"
        );
        let placeholders = Placeholders::new(vip, &self.directory, self.public_address)?;
        let service = |name: &String| {
            let stem = name.trim_end_matches(".service");
            format!(
                "[[unit]]\nname = {:?}\nsystemd = {:?}\n",
                stem.replace('@', "-"),
                format!("{stem}.service")
            )
        };
        let units = match (self.pbx.profile, &self.pbx.units) {
            (Some(profile), _) => profile.units().to_owned(),
            (_, Some(file)) => text::read(file).with_context(|| format!("reading {}", escape::path(file)))?,
            _ => self.pbx.service.iter().map(service).collect(),
        };
        let text = format!("{}\n{}", self.with_classes(config)?.0, placeholders.fill(&units));
        let values = [
            ("mount", "path", &*self.directory.to_string_lossy()),
            ("vip", "address", &format!("{vip}/{prefix}")),
        ];
        let (text, future) = edit::with_values(&config.file, &text, &values)
            .context("the directory, the VIP or the units would make the configuration invalid")?;
        ensure!(
            !future.units.is_empty(),
            "--units: expected at least one [[unit]] table; got none"
        );
        let files = self.pbx.profile.map(|profile| profile.shared_files(&placeholders));
        Ok(MigrateRequest {
            text,
            files: files.unwrap_or_default(),
            check_only: false,
            unconfirmed: false,
        })
    }

    /// Returns this node's file with the classes of the profile that it lacks.
    fn with_classes(&self, config: &Config) -> Result<(String, Config)> {
        let rules = [
            self.pbx.profile.map(Profile::classes).unwrap_or_default(),
            config.classes.clone(),
        ]
        .concat();
        let values = Vec::from_iter(
            rules
                .iter()
                .filter_map(|rule| Some(("classes", rule.path.to_str()?, &*rule.class))),
        );
        Ok(edit::with_values(&config.file, &text::read(&config.file)?, &values)?)
    }

    /// Does all that is possible while the PBX runs. Returns the commands that stop it, once the operator has agreed.
    fn prepare(&self, config: &Config, request: &MigrateRequest, is_begun: bool) -> Result<Vec<Vec<String>>> {
        local::run(check_nodes(
            config,
            &MigrateRequest {
                unconfirmed: true,
                ..request.clone()
            },
        ))?;
        let future = holdfast_config::parse_without_keys(&config.file, &request.text)?;
        let about_vip = describe_vip(config, &future)?;
        let stop = match &self.stop {
            Some(command) => vec![vec!["sh".into(), "-c".into(), command.clone()]],
            None => old_pbx::stop_commands(&future.units)?,
        };
        if !is_begun {
            local::run(self.become_active(config))?;
        }
        let (mut pass_time, mut findings) = (Duration::ZERO, String::new());
        for what in ["the data", "what has changed meanwhile"] {
            say(&format!("Importing {what}."))?;
            let began = Stopwatch::start();
            let imported = self.import(config, false).run(&Terminal)?;
            pass_time = began.elapsed();
            ensure!(
                self.accept || !imported.has_problems,
                "{}Fix these files, or leave them out with --accept.",
                imported.findings
            );
            findings = imported.findings;
        }
        print(&findings)?;
        let downtime = words::duration((pass_time + CUT_OVER).as_secs());
        say(&format!(
            "\nThe PBX will be down for about {downtime}, plus the time that it needs to stop and start.\nIt is stopped with:"
        ))?;
        stop.iter()
            .try_for_each(|words| say(&format!("  {}", escape::printable(&words.join(" ")))))?;
        say(&about_vip)?;
        ensure!(
            self.yes || question::confirm("Stop the PBX now?")?,
            "the migration was not confirmed. Repeat the command when you are ready; it imports only the changes"
        );
        // The question may have been open for hours.
        local::run(check_nodes(config, request))?;
        Ok(stop)
    }

    async fn become_active(&self, config: &Config) -> Result<()> {
        // A directory gets its class when it is created, so the classes must be in effect before the import.
        let (text, with_classes) = self.with_classes(config)?;
        if with_classes.classes != config.classes {
            apply_checked(&Target::of(config), text).await?;
        }
        cluster::restart(config, Scope::Outdated, &WhenIdle::default(), NODE_WITHIN).await?;
        Waiter::new(Duration::ZERO)
            .run(&config.socket, |_| Ok(()), every_node_ready)
            .await?;
        let status = Nodes(config).status(config.this).await?;
        ensure!(
            Cluster::of(&status).order(orders::MAINTENANCE).is_none(),
            "run `holdfast maintenance off` first"
        );
        if status.active != status.asked {
            say(&format!("Making {} the active node.", status.asked))?;
            let request = SwitchoverRequest {
                to: status.asked,
                force: false,
            };
            switchover::switch(&config.socket, request, &WaitForPbx::default(), |_| Ok(())).await?;
        }
        Ok(())
    }

    fn import<'a>(&'a self, config: &'a Config, last: bool) -> Import<'a> {
        Import {
            source: &self.directory,
            mount: &config.mount.path,
            into: Path::new(""),
            last,
            accept: self.accept && last,
            thorough: false,
            report: None,
        }
    }

    /// Stops the PBX, completes the import and sets the old data aside.
    fn final_pass(&self, config: &Config, stop: &[Vec<String>], request: &MigrateRequest) -> Result<()> {
        local::run(hold_here(config, true))?;
        let status = local::run(Nodes(config).status(config.this))?;
        ensure!(status.active == status.asked, "this node is no longer active");
        say("Stopping the PBX. If this command is interrupted, the PBX stays down until you repeat it.")?;
        stop.iter().try_for_each(|words| host::run(words))?;
        let users = old_pbx::users(&self.directory);
        ensure!(users.is_empty(), "the data is still in use by {}", words::list(&users));
        say("Making the final pass.")?;
        let set_aside = || {
            // This is the last moment at which the PBX can simply be started as before.
            local::run(check_nodes(config, request))?;
            local::run(Nodes(config).migrate(config.this, request.clone()))
        };
        let imported = self.import(config, true).run_then(&Terminal, set_aside)?;
        print(&imported.findings)?;
        ensure!(imported.is_whole, "the final pass is incomplete");
        Ok(())
    }
}

/// Returns what the operator must know about the VIP before confirming, and refuses the address of another host.
fn describe_vip(config: &Config, future: &Config) -> Result<String> {
    let vip = future.vip.as_ref().context("the new configuration has no VIP")?.address;
    if config.vip.is_some() {
        return Ok(format!("Phones must then use the cluster's VIP, {vip}."));
    }
    if is_local(vip) {
        return Ok(format!(
            "Holdfast then manages {vip}. Afterwards, remove it from this server's network files."
        ));
    }
    ensure!(
        !install::is_in_use(config.cluster.nodes[config.this].address, vip)?,
        "--vip: another host has {vip}. Give the address at which phones reach this server"
    );
    Ok(format!(
        "WARNING: this server does not have {vip} now. Only phones that use {vip} will survive a failover."
    ))
}

async fn check_nodes(config: &Config, request: &MigrateRequest) -> Result<()> {
    let mut obstacles = String::new();
    for node in 0..3 {
        if let Err(error) = Nodes(config)
            .migrate(
                node,
                MigrateRequest {
                    check_only: true,
                    ..request.clone()
                },
            )
            .await
        {
            obstacles += &format!("\n{error:#}");
        }
    }
    ensure!(
        obstacles.is_empty(),
        "the nodes are not ready for the migration:{obstacles}"
    );
    Ok(())
}

/// Sets or ends the orders that keep the units stopped and the other nodes from becoming active.
async fn hold_here(config: &Config, on: bool) -> Result<()> {
    let [one, other] = [1, 2].map(|step| orders::drain(Nodes(config).name((config.this + step) % 3)));
    operate::give(&Target::of(config), &[(orders::STOP, on), (&one, on), (&other, on)]).await?;
    Ok(())
}

/// Configures the nodes unless that is done, restarts them and starts the PBX on this one.
async fn start(config: &Config, directory: &Path, request: Option<MigrateRequest>) -> Result<()> {
    let (nodes, target) = (Nodes(config), Target::of(config));
    if let Some(request) = request {
        say("Configuring the mount, the VIP and the units on all nodes.")?;
        hold_here(config, true).await?;
        for node in 0..3 {
            nodes.migrate(node, request.clone()).await?;
        }
        apply_checked(&target, request.text).await?;
    }
    // This node is restarted last. If its daemon does not answer, it may be in the middle of that.
    let status = nodes.status(config.this).await.unwrap_or_default();
    let seen = Cluster::of(&status);
    let is_restarted = seen
        .asked()
        .is_some_and(|node| Path::new(&node.status.mount_path) == directory);
    let is_stopped = seen.order(orders::STOP).is_some();
    if is_stopped || !is_restarted {
        // The operator may have ended the order after an interruption.
        if !is_stopped && seen.asked().is_some() {
            hold_here(config, true).await?;
        }
        cluster::restart(config, Scope::InPlace, &WhenIdle::default(), NODE_WITHIN).await?;
        import::unmark(directory)?;
    }
    say("Starting the PBX.")?;
    operate::give(&target, &[(orders::STOP, false)]).await?;
    WaitForPbx::default()
        .on(&config.socket, nodes.name(config.this), say)
        .await?;
    hold_here(config, false).await
}

fn way_back(directory: &Path) -> String {
    if is_occupied(directory) {
        return "To go back, start the PBX as before. Its data is unchanged.".to_owned();
    }
    let quoted = |path: &Path| format!("'{}'", escape::path(path));
    let (name, kept) = (quoted(directory), quoted(&aside(directory)));
    let restore = match mounts::containing(&aside(directory)) {
        Some(volume) if volume.point == aside(directory) => format!("mkdir -p {name}; mount --rbind {kept} {name}"),
        _ => format!("mv -T {kept} {name}"),
    };
    format!(
        "To go back to the data as it was when the PBX stopped:\n  \
         1. On each node, this one first: systemctl disable --now vip-agent holdfast\n  \
         2. On this node: chattr -i {name}; {restore}\n  \
         3. Give this server the PBX's address again, then enable and start the PBX.\n\
         See \"Rollback\" in docs/migrate.md."
    )
}
