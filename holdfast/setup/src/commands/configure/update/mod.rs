//! `holdfast config update`: brings a site up to the present version of its profile. `crate::profile::update` decides what that
//! changes.
//!
//! A *profile* is the set of units, scripts and settings for one kind of PBX, and the *site* is this cluster's
//! installed copy of it. The *record* holds the profile as the site last got it, which tells the operator's edits from
//! the profile's changes.

mod paths;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::{Args, ValueEnum};
use holdfast_cluster::client::block_on;
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::procedure::{Context, Flags};
use holdfast_cluster::server::profiles::{RECORD_FILE, Record};
use holdfast_cluster::terminal::output::say;
use holdfast_cluster::terminal::question;
use holdfast_cluster::terminal::target::Target;
use holdfast_config::{Config, Unit, defaults, edit, text};
use holdfast_health::status::words;
use holdfast_proto::control::SharedFile;
use holdfast_system::escape::{self, printable};

use super::apply::confirm_retention;
use super::status_for_change;
use crate::commands::init::{Placeholders, Profile};
use crate::procedures::migrate::{NAME, add_directories};
use crate::procedures::update::{File, Job};
use crate::profile::Profile as Definition;
use crate::profile::update::{self, Difference, Site};

/// Give the site the units and scripts of the installed package's profile, on the active node
///
/// The command shows the differences, says whether the PBX will restart, and asks. It keeps your own edits, and lets you
/// decide where both you and the profile have changed something. A site without a record of its profile decides about each
/// difference. Every node keeps its previous files.
#[derive(Args)]
#[command(after_help = "\
Examples:
  holdfast config update --dry-run
  holdfast config update")]
pub struct UpdateProfile {
    /// The profile, or its directory [default: the one that the site has]
    #[arg(long, value_name = "PBX", value_parser = Profile::parse)]
    profile: Option<Profile>,
    /// Decide each difference that needs a decision for this side, without asking
    #[arg(long, value_name = "SIDE")]
    prefer: Option<Side>,
    /// Only show the differences
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before the changes are made
    #[arg(long, short)]
    yes: bool,
    /// This node's configuration
    #[arg(long, value_name = "FILE", default_value = defaults::CONFIG_FILE)]
    config: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Side {
    Site,
    Profile,
}

/// The site's configuration and files after the update.
struct Plan {
    text: String,
    /// The configuration in `text`.
    future: Config,
    /// The contents of all of the profile's files.
    files: BTreeMap<String, String>,
    /// The directories that are to be replicated from then on.
    directories: Vec<PathBuf>,
    /// The number of differences for which the operator has kept the site's side.
    declined: u64,
}

impl UpdateProfile {
    pub fn run(self) -> Result<()> {
        let config = holdfast_config::load(&self.config)?;
        let status = status_for_change(&config)?;
        // The optional units follow from the services that run, and new directories are imported here.
        ensure!(
            status.active == status.asked,
            "this node is not active. Run the command on the active node"
        );
        let record = Record::read(&config.file).context("delete that file to decide about each difference")?;
        let profile = self.find_profile(&config, record.as_ref())?;
        let site = Site {
            config: text::read(&config.file)?,
            files: read_files(&config, &profile)?,
            record,
        };
        let vip = config
            .vip
            .as_ref()
            .context("the cluster has no VIP, which a profile needs")?;
        let placeholders = Placeholders::new(vip.address, &config.mount.path, public_address(&profile, &site))?;
        let fill = |text: &str| keep_recording(placeholders.fill(text), &site);
        let wanted = profile.record(&profile.units()?, &fill);
        let nothing = format!("There is nothing to take from the profile {}.", profile.name());

        // Decide and check everything first. Nothing is changed before the confirmation below.
        let plan = self.plan(&config, &site, &profile, &wanted)?;
        let files = with_contents(&profile.files(&fill), &plan.files);
        ensure_no_edit_is_lost(&config, &site, &files)?;
        let changes_config = plan.future.units != config.units || plan.future.classes != config.classes;
        let has_changes = changes_config || plan.files != site.files;
        let restarted = restarted_units(&config, &plan.future);
        if has_changes || !plan.directories.is_empty() {
            check_probes(&config, &site, &plan, &files)?;
            describe_effect(&restarted, &plan.directories)?;
        } else if plan.declined == 0 {
            say(&nothing)?;
        }
        if let Some(lack) = crate::doctor::machine_bound_files(&plan.future, &profile.directories()?) {
            say(&format!("WARNING: {} {}", lack.what, lack.advice))?;
        }
        if self.dry_run {
            return Ok(say("Nothing was changed, because this was a dry run.")?);
        }
        ensure!(
            !has_changes || self.yes || question::confirm("Make these changes on all nodes?")?,
            "the changes were not confirmed. Nothing was changed"
        );
        let interrupts = restarted.iter().any(|unit| unit.critical);
        install(
            &config,
            &site,
            &files,
            changes_config.then(|| plan.text.clone()),
            interrupts,
        )?;
        if !plan.directories.is_empty() {
            self.take_in(&config, plan.directories.clone())?;
        }
        // The record comes last, so that an interrupted update is simply repeated.
        write_record(&config, &wanted)?;
        if has_changes {
            say(&format!(
                "The site has the profile {}. A unit that keeps running uses new scripts and settings from its next start. \
                 Test that with `holdfast drill`.",
                profile.name()
            ))?;
        }
        describe_remainder(&config, &plan)
    }

    /// Shows each difference, and has the operator decide where that is needed.
    fn plan(&self, config: &Config, site: &Site, profile: &Definition, wanted: &Record) -> Result<Plan> {
        let mut declined = 0;
        let mut decide = |difference: &Difference| {
            let is_taken = self.decide(difference)?;
            declined += u64::from(!is_taken);
            Ok(is_taken)
        };
        let update = update::plan(site, wanted, &mut decide)?;
        update.taken.iter().try_for_each(show)?;
        let (mut text, mut future) = with_classes(config, &update.config, profile)
            .context("these changes would make the configuration invalid. Nothing was changed")?;
        for rule in future.classes.iter().filter(|rule| !config.classes.contains(rule)) {
            say(&format!(
                "{} gets the class {}.",
                escape::path(&rule.path),
                printable(&rule.class)
            ))?;
        }
        for rule in &config.classes {
            if future.classes.iter().all(|kept| kept.path != rule.path) {
                say(&format!("The unused class of {} is removed.", escape::path(&rule.path)))?;
            }
        }

        // A profile that has changed since the record adds what is found below without a question. Otherwise the
        // operator decides, because the site may have left it out on purpose.
        let mut offer = |difference: Difference| match &site.record {
            Some(record) if record != wanted => show(&difference).map(|()| true),
            _ => decide(&difference),
        };
        let mut directories = Vec::new();
        for directory in paths::new_directories(&future, profile, &update.binds)? {
            let difference = Difference {
                subject: "a directory is not replicated".to_owned(),
                lines: vec![format!("+{}", escape::path(&directory))],
            };
            if offer(difference)? {
                directories.push(directory);
            }
        }
        let with_files = paths::with_required_files(&future, &text, profile)?;
        let difference = Difference {
            subject: "the profile names files that a standby may lack".to_owned(),
            lines: update::diff_lines(&text, &with_files),
        };
        if with_files != text && offer(difference)? {
            future = holdfast_config::parse_without_keys(&config.file, &with_files)?;
            text = with_files;
        }

        let mut files = site.files.clone();
        files.extend(update.files);
        Ok(Plan {
            text,
            future,
            files,
            directories,
            declined,
        })
    }

    /// Loads the profile that `--profile` or else the record names. Without either, it recognises a built-in profile by
    /// the site's units.
    fn find_profile(&self, config: &Config, record: Option<&Record>) -> Result<Definition> {
        ensure!(
            !config.units.is_empty(),
            "the cluster has no PBX yet. Run `holdfast migrate` first"
        );
        if let Some(profile) = &self.profile {
            profile.note_ambiguity();
        }
        let named = self.profile.as_ref().map(Profile::source);
        if let Some(source) = named.or(record.map(|record| record.source.as_str())) {
            let profile = Definition::load_installed(source)
                .with_context(|| format!("loading the profile {}; --profile names another", printable(source)))?;
            profile.check_units()?;
            return Ok(profile);
        }
        let base = Definition::of_units(&config.units)
            .context("the units are not those of a built-in profile. Name the site's profile with --profile")?;
        // Load it again as it is installed here, because a profile that extends this one may run the same service.
        let profile = Definition::load_installed(base.name())?;
        say(&format!(
            "This site has the profile {}, but no record of its version. So only you can tell your own edits from the \
             profile's changes.",
            profile.name()
        ))?;
        Ok(profile)
    }

    /// Returns true if the site takes the profile's side.
    fn decide(&self, difference: &Difference) -> Result<bool> {
        show(difference)?;
        if let Some(side) = self.prefer {
            let is_taken = side == Side::Profile;
            say(if is_taken {
                "  This is taken."
            } else {
                "  This is not taken."
            })?;
            return Ok(is_taken);
        }
        if self.dry_run {
            say("  You will be asked whether to take this.")?;
            return Ok(true);
        }
        let question = "Take the profile's lines (+) instead of yours (-)? [y/n]";
        question::require(question, "--prefer", |answer| match answer.to_lowercase().as_str() {
            "y" | "yes" => Ok(true),
            "n" | "no" => Ok(false),
            _ => bail!("expected yes or no"),
        })
    }

    /// Replicates the directories, as `holdfast migrate --add` does.
    fn take_in(&self, config: &Config, directories: Vec<PathBuf>) -> Result<()> {
        let flags = Flags {
            dry_run: false,
            yes: self.yes,
        };
        let context = Context::new(&config.file, &config.socket, flags)?.undo_on_interrupt(NAME);
        let added = add_directories(&context, directories, false);
        added.context("the units and scripts are installed, but the new directories are not. Repeat the command")?;
        Ok(())
    }
}

/// Returns those of the files that have an entry in `contents`, with that text.
fn with_contents(files: &[SharedFile], contents: &BTreeMap<String, String>) -> Vec<SharedFile> {
    let replace = |file: &SharedFile| {
        Some(SharedFile {
            contents: contents.get(&file.path)?.clone().into(),
            ..file.clone()
        })
    };
    files.iter().filter_map(replace).collect()
}

/// Refuses to overwrite an edit that only a standby has, such as one from the time when that node was active.
fn ensure_no_edit_is_lost(config: &Config, site: &Site, files: &[SharedFile]) -> Result<()> {
    let mut versions = with_contents(files, &site.files);
    versions.extend_from_slice(files);
    for node in (0..config.cluster.nodes.len()).filter(|node| *node != config.this) {
        let checked = block_on(Nodes(config).ensure_known_files(node, versions.clone()));
        checked.map_err(|error| anyhow!("{error:#}. Nothing was changed"))?;
    }
    Ok(())
}

/// Installs the files on all nodes, and then applies the configuration `text` if there is one.
fn install(config: &Config, site: &Site, files: &[SharedFile], text: Option<String>, interrupts: bool) -> Result<()> {
    let stored = |file: &SharedFile| File {
        path: file.path.clone(),
        mode: file.mode,
        contents: String::from_utf8_lossy(&file.contents).into_owned(),
        previous: site.files.get(&file.path).cloned(),
    };
    let job = Job {
        files: files.iter().map(stored).collect(),
        previous: site.config.clone(),
        text,
        has_changed: false,
    };
    // A process has one handler for Ctrl-C, which `take_in` needs. Here the signal ends the process, and the daemon
    // takes the procedure over.
    let context = Context::new(&config.file, &config.socket, Flags::default())?;
    let ended = job.run(&context, interrupts);
    // The configuration may have changed even if the update has failed afterwards.
    if text::read(&config.file).is_ok_and(|present| present != site.config) {
        confirm_retention(Target::of(config), false);
    }
    ended.map(drop)
}

/// Writes the record of the installed profile on all nodes. This node comes last, so that a repeated command finds the
/// earlier record here until all nodes have the new one.
fn write_record(config: &Config, record: &Record) -> Result<()> {
    let count = config.cluster.nodes.len();
    for step in 1..=count {
        let node = (config.this + step) % count;
        block_on(Nodes(config).replace_files(node, vec![record.to_file()]))?;
    }
    Ok(())
}

fn show(difference: &Difference) -> Result<()> {
    let colon = if difference.lines.is_empty() { "." } else { ":" };
    say(&printable(&format!("{}{colon}", difference.subject)))?;
    for line in &difference.lines {
        say(&format!("  {}", printable(&line.replace('\t', "    "))))?;
    }
    Ok(())
}

/// Returns those of the profile's files that this node has.
fn read_files(config: &Config, profile: &Definition) -> Result<BTreeMap<String, String>> {
    let mut files = BTreeMap::new();
    for file in profile.files(&str::to_owned) {
        let path = config.file.with_file_name(&file.path);
        if path.exists() {
            let reading = || format!("reading {}", escape::path(&path));
            let bytes = text::read_bytes(&path).with_context(reading)?;
            files.insert(file.path, String::from_utf8(bytes).with_context(reading)?);
        }
    }
    Ok(files)
}

/// Finds the address that the site has in place of `{public_address}`.
fn public_address(profile: &Definition, site: &Site) -> Option<IpAddr> {
    profile.files(&str::to_owned).iter().find_map(|file| {
        let template = String::from_utf8_lossy(&file.contents);
        let (before, after) = template.lines().find_map(|line| line.split_once("{public_address}"))?;
        let mut lines = site.files.get(&file.path)?.lines();
        lines.find_map(|line| line.strip_prefix(before)?.strip_suffix(after)?.parse().ok())
    })
}

/// Keeps a site of the Kamailio profile recording its calls. A new site records none, and the merge would otherwise take
/// that for a change of the profile.
fn keep_recording(text: String, site: &Site) -> String {
    const ON: &str = "export RECORD_CALLS=on";
    let mut lines = site.files.values().flat_map(|text| text.lines());
    if lines.any(|line| line.starts_with(ON)) {
        text.replace("export RECORD_CALLS=off", ON)
    } else {
        text
    }
}

/// Adds the profile's classes for those directories that have none, and removes PortSIP's from the site of another PBX.
fn with_classes(config: &Config, text: &str, profile: &Definition) -> Result<(String, Config)> {
    let has_binds = config.units.iter().any(|unit| !unit.binds.is_empty());
    let (text, config) = if has_binds && !profile.classes().is_empty() {
        edit::without_default_classes(config, text)?
    } else {
        (text.to_owned(), config.clone())
    };
    let mut rules = profile.classes();
    rules.retain(|rule| config.classes.iter().all(|known| known.path != rule.path));
    // Another class for existing files could let them expire as recordings, which only the operator may decide.
    rules.retain(|rule| !config.mount.path.join(&rule.path).exists());
    let values: Vec<_> = rules
        .iter()
        .filter_map(|rule| Some(("classes", rule.path.to_str()?, rule.class.as_str())))
        .collect();
    Ok(edit::with_values(&config.file, &text, &values)?)
}

/// Refuses probes that the running PBX fails, because they would restart it on one node after the other.
fn check_probes(config: &Config, site: &Site, plan: &Plan, files: &[SharedFile]) -> Result<()> {
    let present_files = with_contents(files, &site.files);
    for unit in plan.future.units.iter().filter(|unit| unit.critical) {
        let runs_already = |present: &&Unit| present.name == unit.name && !present.needs_restart_for(unit);
        let name = printable(&unit.name);
        let Some(present) = config.units.iter().find(runs_already) else {
            say(&format!(
                "The probes of {name} cannot be tried before it starts with its new settings."
            ))?;
            continue;
        };
        let Err(error) = crate::unit_check::probe(&plan.future, &plan.text, files, unit) else {
            continue;
        };
        // If the present probes fail too, the fault may not be that of the update.
        ensure!(
            crate::unit_check::probe(config, &site.config, &present_files, present).is_err(),
            "the PBX passes its present probes, but not the new ones: {error:#}. Keep your own lines for that probe, or give \
             the PBX what it needs. Nothing was changed"
        );
        say(&format!(
            "WARNING: the new probes of {name} are untested, because it is stopped or fails its present ones too."
        ))?;
    }
    Ok(())
}

fn restarted_units<'a>(config: &'a Config, future: &Config) -> Vec<&'a Unit> {
    let is_restarted = |unit: &&Unit| {
        let mut successors = future.units.iter().filter(|new| new.name == unit.name);
        successors.any(|new| unit.needs_restart_for(new))
    };
    config.units.iter().filter(is_restarted).collect()
}

/// Prints what the update restarts, and whether that interrupts calls.
fn describe_effect(restarted: &[&Unit], directories: &[PathBuf]) -> Result<()> {
    if !restarted.is_empty() {
        let names: Vec<&str> = restarted.iter().map(|unit| unit.name.as_str()).collect();
        say(&format!("This restarts {}.", words::list(&names)))?;
    }
    if !directories.is_empty() {
        let names: Vec<String> = directories.iter().map(escape::path).collect();
        say(&format!(
            "The cluster then takes in {}, as with `holdfast migrate --add`.",
            words::list(&names)
        ))?;
    }
    let interrupts_calls = !directories.is_empty() || restarted.iter().any(|unit| unit.critical);
    Ok(say(if interrupts_calls {
        "The PBX will restart, which interrupts calls."
    } else {
        "The PBX will not restart."
    })?)
}

/// Prints what is left for the operator to do.
fn describe_remainder(config: &Config, plan: &Plan) -> Result<()> {
    if plan.declined > 0 {
        say(&format!(
            "You have kept your side of {}. To decide again, delete {} and repeat the command.",
            words::count(plan.declined, "difference"),
            escape::path(config.file.with_file_name(RECORD_FILE))
        ))?;
    }
    let compared = |config: &Config| config.units.iter().map(|unit| unit.compare.len()).sum::<usize>();
    if compared(&plan.future) > compared(config) {
        say("The servers compare more files now. If status reports a difference, run `holdfast pbx sync`.")?;
    }
    Ok(())
}
