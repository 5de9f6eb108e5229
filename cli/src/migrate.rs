//! `holdfast migrate`: takes a running PBX into the cluster. `holdfast_admin::migrate` has the rules for repeating it.

mod data;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::Args;
use holdfast_admin::import::{self, Import};
use holdfast_admin::migrate::{Stage, old_pbx};
use holdfast_admin::nodes::Nodes;
use holdfast_admin::restart::Scope;
use holdfast_config::preflight::files::resolve_parent;
use holdfast_config::{Config, atomic_file, defaults, edit, text};
use holdfast_daemon::host::migration::{aside, links};
use holdfast_daemon::host::{self, mounts};
use holdfast_daemon::preflight::network::is_local;
use holdfast_daemon::report::view::Cluster;
use holdfast_proto::control::SwitchoverRequest;
use holdfast_proto::setup::MigrateRequest;

use self::data::Data;
use crate::clock::Stopwatch;
use crate::configure::apply_checked;
use crate::idle::WhenIdle;
use crate::init::{Placeholders, Profile, parse};
use crate::local::{self, Target};
use crate::outcome::{WaitForPbx, Waiter, every_node_ready};
use crate::output::{Terminal, print, say};
use crate::{cluster, escape, install, operate, orders, question, switchover, words};

/// This file is next to the configuration from the confirmation until the PBX is healthy. It lists the directories.
const MARKER: &str = "migrating";
/// The estimate allows this long for configuring and restarting the three nodes.
const CUT_OVER: Duration = Duration::from_secs(20);
const NODE_WITHIN: Duration = Duration::from_secs(180);

/// Take a running PBX into the cluster, on the server where it runs. This interrupts calls once
///
/// The command checks all nodes, imports the data while the PBX runs, estimates the downtime and asks. It then stops the
/// PBX, imports the rest, mounts the cluster's file system at DIR, adds the VIP and starts the PBX on this node. The old
/// data is kept as DIR.before-holdfast. If the command fails or is interrupted, run it again.
///
/// With several directories, or with units that have `links`, the mount stays where it is and each directory becomes a
/// link into it.
#[derive(Args)]
#[command(after_help = "\
Examples:
  holdfast migrate /var/lib/portsip --profile portsip --vip 10.0.0.130/24
  holdfast migrate /var/lib/pbx --service pbx.service
  holdfast migrate --profile asterisk --vip 10.0.0.130/24
  holdfast migrate /etc/pbx /var/lib/pbx --service pbx.service")]
pub struct Migrate {
    /// The PBX's data directories, in addition to the units' `links`
    #[arg(value_name = "DIR")]
    directories: Vec<PathBuf>,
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
    #[expect(
        clippy::disallowed_methods,
        reason = "it is in the configuration or the installation"
    )]
    pub fn run(self) -> Result<()> {
        ensure!(
            !matches!(self.config.try_exists(), Ok(false)),
            "{} does not exist. Run `holdfast setup` first",
            escape::path(&self.config)
        );
        let config = holdfast_config::load(&self.config)?;
        let (data, marker) = (&self.data(&config)?, config.file.with_file_name(MARKER));
        let (name, kept) = (data.names(Path::to_owned), data.names(aside));
        let begun = text::read(&marker).unwrap_or_default();
        let facts = data.facts(&config, begun.lines().map(Path::new).eq(data.directories()));
        let is_other_set_aside = !facts.is_begun && begun.lines().any(|it| aside(Path::new(it)).exists());
        ensure!(
            !is_other_set_aside,
            "the migration of {} is unfinished. Repeat the command with the same directories",
            words::list(&Vec::from_iter(begun.lines().map(escape::path)))
        );
        let stage = facts.stage().map_err(|why| anyhow!("cannot migrate {name}: {why}"))?;
        let request = match stage {
            Stage::Finished => return Ok(say(&format!("The cluster already has {name}. Nothing was changed."))?),
            Stage::Start => {
                say("The units and the VIP are configured already. To correct them, use `holdfast config apply`.")?;
                None
            }
            Stage::Import | Stage::Configure => Some(self.request(&config, data)?),
        };
        let mut stop = None;
        if let Some(request) = request.as_ref().filter(|_| stage == Stage::Import) {
            let prepared = self.prepare(&config, data, request, facts.is_begun);
            stop = Some(prepared.map_err(|error| anyhow!("{error:#}\nThis run has not touched the PBX or its data."))?);
            atomic_file::write(&marker, data.marker().as_bytes(), 0o644)
                .with_context(|| format!("writing {}", escape::path(&marker)))?;
        }
        let cut_over = || {
            if let Some((stop, request)) = stop.zip(request.as_ref()) {
                self.final_pass(&config, data, &stop, request)?;
            }
            local::run(start(&config, data, request))
        };
        cut_over().map_err(|error| {
            anyhow!(
                "{error:#}\nFix the cause and repeat the command. {}",
                data.way_back(&config)
            )
        })?;
        std::fs::remove_file(&marker).with_context(|| format!("removing {}", escape::path(&marker)))?;
        say(&format!(
            "The PBX runs in the cluster. The old data stays in {kept} until you delete it."
        ))?;
        let mut volumes = data
            .directories()
            .iter()
            .filter_map(|it| mounts::containing(&aside(it).canonicalize().ok()?));
        if let Some(volume) = volumes.find(mounts::Mount::is_drbd) {
            let kept = escape::path(volume.point);
            say(&format!(
                "DRBD still holds it. To release it, run `umount {kept}` here, then `drbdadm down all` on each node."
            ))?;
        }
        say("Make a test call, then test a failover with `holdfast drill`.")?;
        local::run(cluster::summarize(&config))
    }

    /// Returns the template of the `[[unit]]` tables.
    fn units(&self) -> Result<String> {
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
        Ok(units)
    }

    /// Combines the directories on the command line with the links of the units.
    fn data(&self, config: &Config) -> Result<Data> {
        // Only the links matter here, so any address will do as the VIP.
        let placeholders = Placeholders::new(config.cluster.nodes[config.this].address, &config.mount.path, None)?;
        let bare = holdfast_config::render(&Config {
            units: Vec::new(),
            ..config.clone()
        });
        let with_units =
            holdfast_config::parse_without_keys(&config.file, &(bare + &placeholders.fill(&self.units()?)));
        let mut all = links(
            &with_units
                .context("the units would make the configuration invalid")?
                .units,
        );
        let has_links = !all.is_empty();
        for directory in &self.directories {
            let directory = resolve_parent(&std::path::absolute(directory)?);
            ensure!(
                directory.to_str().is_some_and(|it| !it.contains(char::is_control)),
                "expected a UTF-8 path without control characters; got {}",
                escape::path(&directory)
            );
            all.insert(directory);
        }
        let mut all = Vec::from_iter(all);
        ensure!(
            !all.is_empty(),
            "expected the PBX's data directory, such as /var/lib/pbx; got none"
        );
        Ok(if has_links || all.len() > 1 {
            Data::Linked(all)
        } else {
            Data::Mounted(all.remove(0))
        })
    }

    /// Returns this node's future configuration and the profile's files.
    fn request(&self, config: &Config, data: &Data) -> Result<MigrateRequest> {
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
        let placeholders = Placeholders::new(vip, data.mount(config), self.public_address)?;

        let text = format!(
            "{}\n{}",
            self.with_classes(config)?.0,
            placeholders.fill(&self.units()?)
        );
        let values = [
            ("mount", "path", &*data.mount(config).to_string_lossy()),
            ("vip", "address", &format!("{vip}/{prefix}")),
        ];
        let (mut text, future) = edit::with_values(&config.file, &text, &values)
            .context("the directory, the VIP or the units would make the configuration invalid")?;
        ensure!(
            !future.units.is_empty(),
            "--units: expected at least one [[unit]] table; got none"
        );
        if let Data::Linked(directories) = data {
            text = edit::with_links(&config.file, &text, directories)
                .context("these directories cannot be linked")?
                .0;
        }
        if self.pbx.profile.is_some_and(Profile::repairs_recordings) {
            text = edit::with_flag(&config.file, &text, "recordings", "repair_after_failover")?.0;
        }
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
    fn prepare(
        &self,
        config: &Config,
        data: &Data,
        request: &MigrateRequest,
        is_begun: bool,
    ) -> Result<Vec<Vec<String>>> {
        ensure!(
            !config.never_serves(),
            "this node has priority 0. Run the command on the server that runs the PBX"
        );
        for directory in data.directories() {
            ensure!(directory.is_dir(), "{} is not a directory", escape::path(directory));
        }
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
        data.create_parents(&config.mount.path)?;
        let (mut pass_time, mut findings) = (Duration::ZERO, String::new());
        for what in ["the data", "what has changed meanwhile"] {
            say(&format!("Importing {what}."))?;
            let began = Stopwatch::start();
            findings.clear();
            for directory in data.directories() {
                let imported = self.import(config, data, directory, false).run(&Terminal)?;
                ensure!(
                    self.accept || !imported.has_problems,
                    "{}Fix these files, or leave them out with --accept.",
                    imported.findings
                );
                findings += &imported.findings;
            }
            pass_time = began.elapsed();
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

    fn import<'a>(&'a self, config: &'a Config, data: &Data, source: &'a Path, last: bool) -> Import<'a> {
        Import {
            source,
            mount: &config.mount.path,
            into: data.place(source),
            last,
            accept: self.accept && last,
            thorough: false,
            report: None,
        }
    }

    /// Stops the PBX, completes the import and sets the old data aside.
    fn final_pass(&self, config: &Config, data: &Data, stop: &[Vec<String>], request: &MigrateRequest) -> Result<()> {
        local::run(hold_here(config, true))?;
        let status = local::run(Nodes(config).status(config.this))?;
        ensure!(status.active == status.asked, "this node is no longer active");
        say("Stopping the PBX. If this command is interrupted, the PBX stays down until you repeat it.")?;
        stop.iter().try_for_each(|words| host::run(words))?;
        for directory in data.directories() {
            let users = old_pbx::users(
                &directory
                    .canonicalize()
                    .with_context(|| format!("reading {}", escape::path(directory)))?,
            );
            ensure!(
                users.is_empty(),
                "{} is still in use by {}",
                escape::path(directory),
                words::list(&users)
            );
        }
        say("Making the final pass.")?;
        let set_aside = || {
            // This is the last moment at which the PBX can simply be started as before.
            local::run(check_nodes(config, request))?;
            local::run(Nodes(config).migrate(config.this, request.clone()))
        };
        let imports = data.directories().iter().map(|it| self.import(config, data, it, true));
        finish_imports(&Vec::from_iter(imports), &set_aside)
    }
}

/// Makes all final passes and then calls `set_aside`. Every import can be repeated until that has succeeded.
fn finish_imports(imports: &[Import<'_>], set_aside: &dyn Fn() -> Result<()>) -> Result<()> {
    let Some((first, rest)) = imports.split_first() else {
        return set_aside();
    };
    let imported = first.run_then(&Terminal, || finish_imports(rest, set_aside))?;
    print(&imported.findings)?;
    ensure!(imported.is_whole, "the final pass is incomplete");
    Ok(())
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
        !install::is_in_use(vip)?,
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
async fn start(config: &Config, data: &Data, request: Option<MigrateRequest>) -> Result<()> {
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
        .is_some_and(|node| Path::new(&node.status.mount_path) == data.mount(config) && !status.vip.is_empty());
    let is_stopped = seen.order(orders::STOP).is_some();
    if is_stopped || !is_restarted {
        // The operator may have ended the order after an interruption.
        if !is_stopped && seen.asked().is_some() {
            hold_here(config, true).await?;
        }
        cluster::restart(config, Scope::InPlace, &WhenIdle::default(), NODE_WITHIN).await?;
        for directory in data.directories() {
            import::unmark(&data.mount(config).join(data.place(directory)))?;
        }
    }
    say("Starting the PBX.")?;
    operate::give(&target, &[(orders::STOP, false)]).await?;
    WaitForPbx::default()
        .on(&config.socket, nodes.name(config.this), say)
        .await?;
    hold_here(config, false).await
}
