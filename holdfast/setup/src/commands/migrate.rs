//! `holdfast migrate`: turns the arguments into the future configuration, and prints what is left for the operator.
//!
//! The procedure itself is in `crate::procedures::migrate`. The PBX's data gets into the cluster in one of two ways. With
//! `Data::Mounted`, its one directory becomes the mount point. With `Data::Bound`, each directory is copied below the
//! existing mount, and the active node binds it to its original path.

pub(crate) mod discovery;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use holdfast_cluster::client::block_on;
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::client::pbx::settled_status;
use holdfast_cluster::commands::cluster;
use holdfast_cluster::procedure::{Context, Ended, Flags};
use holdfast_cluster::server::local_directories::binds;
use holdfast_cluster::server::old_data::aside;
use holdfast_cluster::server::shell_line;
use holdfast_cluster::terminal::background::ensure_session_survives;
use holdfast_cluster::terminal::output::say;
use holdfast_cluster::terminal::question;
use holdfast_config::binds::resolve_parent;
use holdfast_config::{ClassRule, Config, Unit, defaults, edit, text};
use holdfast_proto::setup::MigrateRequest;
use holdfast_proto::software::RecheckRequest;
use holdfast_system::escape;
use holdfast_system::mounts::{self, Mount};

use self::discovery::{Discovery, Questions};
use crate::commands::init::{Placeholders, Profile, addresses, parse};
use crate::migrate::{Data, probes, projects};
use crate::paths::replicated_directories;
use crate::procedures::migrate::{Migration, NAME, add_directories, convert_links, lists_links};
use crate::profile::{Profile as Definition, calls};
use crate::{import, timers, unit_check};

/// Take a running PBX into the cluster, on the server where it runs. This interrupts calls once
///
/// The command checks all nodes, imports the data while the PBX runs, estimates the downtime and asks. It then stops the
/// PBX, imports the rest, adds the VIP and starts the PBX on this node. The old data is kept as DIR.before-holdfast. A
/// failure before that starts the old PBX again. Once confirmed, the migration goes on without its terminal.
///
/// The active node binds each replicated directory over the local one. With one directory and units from a profile or
/// a file that have no `binds`, the cluster's file system is mounted at DIR instead.
#[derive(Args)]
#[command(after_help = "\
Examples:
  holdfast migrate /var/lib/portsip --profile portsip --vip 10.0.0.130/24
  holdfast migrate /var/lib/pbx --service pbx.service
  holdfast migrate --profile asterisk --vip 10.0.0.130/24
  holdfast migrate /etc/pbx /var/lib/pbx --service pbx.service
  holdfast migrate --add /srv/faxes")]
pub struct Migrate {
    /// The PBX's data directories, in addition to the units' `binds`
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
    /// The shell command that starts it again if the migration is undone [default: start the services and containers that ran]
    #[arg(long, value_name = "COMMAND", requires = "stop")]
    start: Option<String>,
    /// With Asterisk or FreePBX: keep calls through a failover, as `holdfast config keep-calls on` does [default: a question at a terminal]
    #[arg(long, requires = "profile")]
    keep_calls: bool,
    /// Only check whether the migration can begin, and show its steps
    #[arg(long)]
    dry_run: bool,
    /// Continue without the files that cannot be imported or without a probe, and accept the warnings about your own jobs
    #[arg(long)]
    accept: bool,
    /// Do not ask before the PBX is stopped, or before another Compose project that uses the data is taken in
    #[arg(long, short)]
    yes: bool,
    /// This node's configuration
    #[arg(long, value_name = "FILE", default_value = defaults::CONFIG_FILE)]
    config: PathBuf,
    /// What `--profile` means on this server.
    #[arg(skip)]
    profile: Option<Definition>,
}

#[derive(Args)]
#[group(required = true, multiple = false)]
struct Pbx {
    /// Use the units of this PBX: portsip, kamailio, asterisk, freeswitch, or a profile's directory
    #[arg(long, value_name = "PBX", value_parser = Profile::parse)]
    profile: Option<Profile>,
    /// A systemd service of the PBX. Repeat the option in the order in which the services start
    #[arg(long, value_name = "NAME")]
    service: Vec<String>,
    /// A file with the PBX's [[unit]] tables
    #[arg(long, value_name = "FILE")]
    units: Option<PathBuf>,
    /// Replace the symbolic links of an earlier release with binds, so that package updates work on a standby. This
    /// restarts the PBX
    #[arg(long, conflicts_with_all = ["vip", "stop"])]
    from_links: bool,
    /// Add the directories to a cluster that runs the PBX, on the active node. This restarts the PBX
    #[arg(long, requires = "directories", conflicts_with_all = ["vip", "stop"])]
    add: bool,
}

/// Returns this node's configuration, as text and parsed, with a template of `[[unit]]` tables as its only units.
fn with_only_units(config: &Config, template: &str) -> Result<(String, Config)> {
    // No caller looks at what `{vip}` becomes, so any address will do.
    let placeholders = Placeholders::new(config.cluster.nodes[config.this].address, &config.mount.path, None)?;
    let bare = holdfast_config::render(&Config {
        units: Vec::new(),
        ..config.clone()
    });
    let text = bare + &placeholders.fill(template);
    let parsed = holdfast_config::parse_without_keys(&config.file, &text);
    Ok((text, parsed.context("the units would make the configuration invalid")?))
}

fn parse_units(config: &Config, template: &str) -> Result<Vec<Unit>> {
    with_only_units(config, template).map(|(_, parsed)| parsed.units)
}

/// Returns the `[[unit]]` table of a service that `--service` names.
fn service_table(name: &str) -> String {
    let stem = name.trim_end_matches(".service");
    format!(
        "[[unit]]\nname = {:?}\nsystemd = {:?}\n",
        stem.replace('@', "-"),
        format!("{stem}.service")
    )
}

/// Returns the words of a shell command that deletes these directories. For more than four, it is a `find` with a name
/// pattern, if `may_use_pattern` is set. That must be false if the pattern could also match a link or a mount.
fn removal_command(directories: &[&PathBuf], may_use_pattern: bool) -> Vec<String> {
    let remove = ["rm", "-r", "--one-file-system"].map(str::to_owned);
    if directories.len() <= 4 || !may_use_pattern {
        return remove.into_iter().chain(directories.iter().map(escape::path)).collect();
    }
    let parents: BTreeSet<&Path> = directories.iter().filter_map(|directory| directory.parent()).collect();
    let pattern = aside(Path::new("*")).display().to_string();
    let mut words = vec!["find".to_owned()];
    words.extend(parents.into_iter().map(escape::path));
    words.extend(["-maxdepth", "1", "-type", "d", "-name", &pattern, "-exec"].map(str::to_owned));
    words.extend(remove);
    words.extend(["{}", "+"].map(str::to_owned));
    words
}

/// Returns the text that tells the operator when and how to delete the directories that were set aside.
fn old_data_advice(data: &Data) -> String {
    let kept: Vec<_> = data.directories().iter().map(|directory| aside(directory)).collect();
    // The advised command must not empty another volume, such as that of DRBD, so it leaves out links and mounts.
    let mounts = mounts::own();
    let is_plain = |path: &&PathBuf| {
        let has_no_mount = |all: &Vec<Mount>| all.iter().all(|mount| !mount.point.starts_with(path));
        path.is_dir() && !path.is_symlink() && mounts.as_ref().is_ok_and(has_no_mount)
    };
    let (plain, others): (Vec<_>, Vec<_>) = kept.iter().filter(|path| path.exists()).partition(is_plain);
    let mut text = "Its old data stays as a way back until a drill has passed and you have a backup.".to_owned();
    if !plain.is_empty() {
        let words = removal_command(&plain, others.is_empty());
        text += &format!(
            " Then delete it, also on other servers that have it:\n  {}",
            shell_line(&words)
        );
    }
    for path in others {
        text += &format!(
            "\n{} is a link or has a mount, so delete its data yourself.",
            escape::path(path)
        );
    }
    text
}

impl Migrate {
    pub fn run(mut self) -> Result<()> {
        ensure!(
            !matches!(self.config.try_exists(), Ok(false)),
            "{} does not exist. Run `holdfast setup` first",
            escape::path(&self.config)
        );
        let config = holdfast_config::load(&self.config)?;
        let flags = Flags {
            dry_run: self.dry_run,
            yes: self.yes,
        };
        let context = Context::new(&config.file, &config.socket, flags)?.undo_on_interrupt(NAME);
        if self.pbx.add {
            return match add_directories(&context, self.named()?, self.accept)? {
                Ended::Unchanged => Ok(()),
                _ => Ok(say(
                    "The directories are replicated. Their earlier contents stay on each node, under the binds.",
                )?),
            };
        }
        if self.pbx.from_links {
            self.profile = Definition::of_units(&config.units);
            let discovery = self.discovery(config.units.clone());
            let mut discovered = self.named()?;
            if lists_links(&config.units) {
                let known = [replicated_directories(&config), self.named()?].concat();
                discovered.extend(discovery.directories(&known)?);
            }
            return match convert_links(&context, discovered, self.accept)? {
                Ended::Unchanged => Ok(()),
                _ => Ok(say(
                    "The links are replaced, so each standby has directories of its own.",
                )?),
            };
        }
        self.profile = match &self.pbx.profile {
            Some(profile) => {
                profile.note_ambiguity();
                Some(Definition::load_installed(profile.source())?)
            }
            None => None,
        };
        // Only the required units decide how the data gets into the cluster.
        let required = self
            .profile
            .as_ref()
            .map_or_else(|| self.units(), Definition::required_units)?;
        let data = &self.data(&config, &parse_units(&config, &required)?)?;
        // The optional units depend on which services run, and that changes when the procedure undoes an interrupted
        // migration. So each callback below determines the units anew.
        let discovery = || anyhow::Ok(self.discovery(parse_units(&config, &self.units()?)?));
        let is_bound = matches!(data, Data::Bound(_));
        let (text, with_classes) = self.with_classes(
            &config,
            is_bound.then(discovery).transpose()?.map(|found| found.classes()),
        )?;
        let units = discovery()?.units;
        let keeps_calls = self.keeps_calls(&config, &units)?;
        let restores_calls = keeps_calls || timers::restores_calls(&units, self.profile.as_ref());
        let corrected = timers::corrected(&config, timers::is_virtual_machine(), restores_calls);
        let text = match &corrected {
            Some(timers) => edit::with_timers(&config.file, &text, timers)?,
            None => text,
        };
        let migration = Migration {
            data,
            discover: &|| {
                if is_bound {
                    discovery()?.directories(data.directories())
                } else {
                    Ok(Vec::new())
                }
            },
            request: &|data| {
                let discovery = discovery()?;
                let request = self.request(&config, &text, data, &discovery)?;
                let mut text = discovery.with_required_files(&config.file, &request.text)?;
                if keeps_calls {
                    text = calls::switched(&config, &text, true)?;
                }
                Ok(MigrateRequest { text, ..request })
            },
            with_classes: (with_classes.classes != config.classes || corrected.is_some()).then(|| text.clone()),
            new_timeout: corrected.map(|timers| timers.election_timeout()),
            stop: self.stop.as_deref(),
            start: self.start.as_deref(),
            accept: self.accept,
        };
        if migration.run(&context)? == Ended::Unchanged {
            return Ok(());
        }
        self.print_next_steps(data)
    }

    /// Returns true if the operator wants Asterisk's calls to be kept. A script gets no question.
    fn keeps_calls(&self, config: &Config, units: &[Unit]) -> Result<bool> {
        let may_ask = calls::is_possible(units) && self.profile.is_some() && !self.yes && !self.dry_run;
        let mut is_wanted = self.keep_calls;
        if !is_wanted && may_ask && question::is_at_terminal() {
            say(calls::EXPLANATION)?;
            is_wanted = question::confirm("Keep calls?")?;
        }
        if is_wanted {
            calls::ensure_ready(config, units)?;
        }
        Ok(is_wanted)
    }

    /// Prints what is left for the operator after a successful migration, and the cluster's health.
    fn print_next_steps(&self, data: &Data) -> Result<()> {
        // Discovery may have added directories, so read the list from the new configuration.
        let config = holdfast_config::load(&self.config)?;
        let data = &match data {
            Data::Bound(_) => Data::Bound(Vec::from_iter(binds(&config.units))),
            mounted => mounted.clone(),
        };
        say("The PBX is in the cluster.")?;
        say(&old_data_advice(data))?;
        let table = mounts::own().unwrap_or_default();
        let mut volumes = data
            .directories()
            .iter()
            .filter_map(|directory| mounts::containing(&aside(directory).canonicalize().ok()?, &table));
        if let Some(volume) = volumes.find(|volume| volume.is_drbd()) {
            let kept = escape::path(&volume.point);
            say(&format!(
                "DRBD still holds it. To release it, run `umount {kept}` here, then `drbdadm down all` on each node."
            ))?;
        }
        for warning in crate::server::survey::warnings(&config) {
            say(&escape::printable(&warning))?;
        }
        block_on(settled_status(&config))?;
        // The verdict below is judged by the periodic comparisons if this fails.
        let _ = block_on(Nodes(&config).recheck(config.this, RecheckRequest::default()));
        let status = block_on(settled_status(&config))?;
        for lack in crate::doctor::lacks(&config, Some(&status)) {
            say(&format!("{} {}", lack.what, lack.advice))?;
        }
        if calls::is_possible(&config.units) && !calls::is_on(&config.units) {
            say("Calls end in a failover. To keep them, run `holdfast config keep-calls on`.")?;
        }
        say("Make a test call, then test a failover with `holdfast drill`.")?;
        cluster::show_verdict(&status)
    }

    /// Returns the template of the `[[unit]]` tables.
    fn units(&self) -> Result<String> {
        match (&self.profile, &self.pbx.units) {
            (Some(profile), _) => profile.units(),
            (_, Some(file)) => text::read(file).with_context(|| format!("reading {}", escape::path(file))),
            _ => Ok(self.pbx.service.iter().map(|name| service_table(name)).collect()),
        }
    }

    /// Returns the tables for `--service`, with the probes that the running services pass.
    fn probed_services(&self, config: &Config, vip: IpAddr) -> Result<String> {
        let passes = |line: &str| {
            let table = format!("{}health_timeout_ms = 1500\n{line}\n", service_table("trial"));
            let tried = with_only_units(config, &table);
            tried.is_ok_and(|(text, trial)| unit_check::probe(&trial, &text, &[], &trial.units[0]).is_ok())
        };
        let mut tables = String::new();
        for (name, probe) in self
            .pbx
            .service
            .iter()
            .zip(probes::derive(&self.pbx.service, vip, self.accept, &passes)?)
        {
            tables += &service_table(name);
            if let Some(line) = probe {
                say(&format!("{} gets the probe {line}.", escape::printable(name)))?;
                tables += &format!("{line}\n");
            }
        }
        Ok(tables)
    }

    /// Returns the directories on the command line.
    fn named(&self) -> Result<Vec<PathBuf>> {
        let resolve = |directory: &PathBuf| {
            let directory = resolve_parent(&std::path::absolute(directory)?);
            ensure!(
                directory.to_str().is_some_and(|utf8| !utf8.contains(char::is_control)),
                "expected a UTF-8 path without control characters; got {}",
                escape::path(&directory)
            );
            Ok(directory)
        };
        self.directories.iter().map(resolve).collect()
    }

    fn discovery(&self, units: Vec<Unit>) -> Discovery<'_> {
        Discovery {
            units,
            profile: self.profile.as_ref(),
            questions: if self.yes || self.dry_run {
                Questions::OnlyAtTerminal
            } else {
                Questions::Asked
            },
        }
    }

    /// Combines the directories on the command line with those of the units, and decides whether they are mounted or
    /// bound.
    fn data(&self, config: &Config, units: &[Unit]) -> Result<Data> {
        let mut all = binds(units);
        let has_directories = !all.is_empty();
        all.extend(self.named()?);
        let mut all: Vec<PathBuf> = all.into_iter().collect();
        ensure!(
            !all.is_empty(),
            "expected the PBX's data directory, such as /var/lib/pbx; got none"
        );
        // With `--service`, even a single directory is bound, because the service's package updates need that
        // directory on a standby too. The exception is a migration that an earlier release has begun or done: it keeps
        // its mount point.
        let is_begun = config.mount.path == all[0] || import::is_unfinished(&config.mount.path);
        let binds_for_service = !self.pbx.service.is_empty() && !is_begun;
        if has_directories || all.len() > 1 || binds_for_service {
            Ok(Data::Bound(all))
        } else {
            Ok(Data::Mounted(all.remove(0)))
        }
    }

    /// Returns this node's future configuration and the profile's files.
    fn request(
        &self,
        config: &Config,
        with_classes: &str,
        data: &Data,
        discovery: &Discovery<'_>,
    ) -> Result<MigrateRequest> {
        let is_ipv6 = config.cluster.nodes[config.this].address.is_ipv6();
        let present = config.vip.as_ref().map(|vip| (vip.address, vip.prefix));
        let (vip, prefix) = match (&self.vip, present) {
            (Some(text), _) => parse::vip_here(text, is_ipv6)?,
            (None, Some(present)) => present,
            (None, None) => {
                let is_free = |address: &IpAddr| config.cluster.nodes.iter().all(|node| node.address != *address);
                let free: Vec<IpAddr> = addresses::own().into_iter().filter(is_free).collect();
                let others = addresses::offer(&free);
                question::require(&format!("Address that phones use{others}:"), "--vip", |answer| {
                    let (vip, prefix) = parse::vip_here(answer, is_ipv6)?;
                    ensure!(is_free(&vip), "{vip} is the address of a node");
                    Ok((vip, prefix))
                })?
            }
        };
        ensure!(
            present.is_none_or(|present| present == (vip, prefix)),
            "--vip: the cluster has another VIP. Leave the option out, or remove [vip] from the configuration first"
        );
        if let Some(node) = config.cluster.nodes.iter().find(|node| node.address == vip) {
            bail!(
                "{vip} is the address of node {}, so it cannot be the VIP. Give that node another one first; see \"Change addresses\" in docs/operations.md",
                node.name
            );
        }
        ensure_session_survives(vip)?;
        let placeholders = Placeholders::new(vip, data.mount(config), self.public_address)?;

        let units = match self.pbx.service.is_empty() {
            true => self.units()?,
            false => self.probed_services(config, vip)?,
        };
        let text = format!("{with_classes}\n{}", placeholders.fill(&units));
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
        for line in self.profile.iter().filter_map(Definition::note).flat_map(str::lines) {
            say(&escape::printable(line))?;
        }
        // Offer to take in other Compose projects that use the data. With `--stop` this is skipped, because the
        // operator's own command may stop any of them.
        if self.stop.is_none() {
            for (file, unit) in projects::others(&future.units, data.directories())? {
                say(&format!(
                    "The Compose project {} also uses the data, so it must move with the PBX.",
                    escape::path(file)
                ))?;
                if self.yes
                    || self.dry_run
                    || question::confirm("Take it in, as a unit whose failure causes no failover?")?
                {
                    text += &unit;
                }
            }
        }
        if let Data::Bound(directories) = data {
            text = edit::with_binds(&config.file, &text, directories)
                .context("these directories cannot be replicated")?
                .0;
        }
        if self.pbx.profile.is_some() {
            text = edit::with_values(&config.file, &text, &[("recordings", "keep_ctime", true)])?.0;
        }
        let mut files = Vec::new();
        if let Some(profile) = &self.profile {
            let fill = |text: &str| placeholders.fill(text);
            files.extend(profile.files(&fill));
            files.push(profile.record(&units, &fill).to_file());
        }
        Ok(MigrateRequest {
            text: discovery.complete(&config.file, text)?,
            files,
            ..MigrateRequest::default()
        })
    }

    /// Returns this node's configuration, as text and parsed, with the classes of the profile and the `discovered` ones
    /// added. The classes that it has already take precedence.
    fn with_classes(&self, config: &Config, discovered: Option<Vec<ClassRule>>) -> Result<(String, Config)> {
        let text = text::read(&config.file)?;
        let of_profile = self.profile.as_ref().map(Definition::classes).unwrap_or_default();
        // Classes are discovered only for a PBX whose directories are bound. Its profile's take the place of PortSIP's.
        let (text, config) = if discovered.is_some() && !of_profile.is_empty() {
            edit::without_default_classes(config, &text)?
        } else {
            (text, config.clone())
        };
        let rules = [discovered.unwrap_or_default(), of_profile, config.classes.clone()].concat();
        let values: Vec<_> = rules
            .iter()
            .filter_map(|rule| Some(("classes", rule.path.to_str()?, &*rule.class)))
            .collect();
        Ok(edit::with_values(&config.file, &text, &values)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_command_deletes_the_old_data_and_nothing_else() {
        for count in [1, 12] {
            let top = tempfile::tempdir().unwrap();
            let live = Vec::from_iter((0..count).map(|number| top.path().join(format!("data {number}"))));
            let old = Vec::from_iter(live.iter().map(|directory| aside(directory)));
            for directory in live.iter().chain(&old) {
                std::fs::create_dir_all(directory.join("inner")).unwrap();
            }
            let line = shell_line(&removal_command(&Vec::from_iter(&old), true));
            let limit = holdfast_system::Limit::Total(holdfast_cluster::server::ANSWER_WITHIN);
            let mut shell = holdfast_system::Program::from_words(&["sh", "-c", &line], limit);
            shell.output().unwrap();
            assert!(old.iter().all(|directory| !directory.exists()), "{line}");
            assert!(live.iter().all(|directory| directory.join("inner").exists()), "{line}");
        }
    }
}
