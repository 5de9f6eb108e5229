//! Brings the guarded jobs of one server to another, for `holdfast migrate` and `holdfast join`.
//!
//! The guarded lines of a crontab arrive as `/etc/cron.d/holdfast-NAME`, so that the other server's own crontabs keep
//! their jobs and variables. Scripts and the files of timers arrive under their own names, unless those exist. A
//! job is scheduled there only if all its files have arrived, and if it is safe by that server's own files too.
//! Status reports what has not arrived, by `inventory`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Result;
use holdfast_cluster::server::file_copy::tree;
use holdfast_config::{Config, assignments};
use holdfast_health::status::words;
use holdfast_proto::software::{Entry, Tree};
use holdfast_system::accounts::Account;
use holdfast_system::{escape, systemctl};

use super::files::{CRON_D, Source, decode, encode, is_executable, is_periodic, name_of};
use super::usage::Usage;
use super::{Fate, Server, text};

const PREFIX: &str = "holdfast-";

/// The guarded jobs of a server.
#[derive(Default)]
pub(super) struct Guarded {
    /// The contents of each crontab's copy, by its name in /etc/cron.d.
    pub tables: BTreeMap<String, String>,
    pub files: BTreeSet<PathBuf>,
    /// The names of the enabled timers.
    pub timers: BTreeSet<String>,
    /// Every path that those jobs may mean.
    pub named: BTreeSet<PathBuf>,
    /// Some guarded job stays on this server.
    has_local: bool,
}

impl Server {
    pub(super) fn guarded(&self) -> Guarded {
        let disk = &self.disk;
        let mut found = Guarded::default();
        for source in self.sources() {
            let mut take = |usage: Usage, own: Option<PathBuf>| {
                let is_copied = usage.is_guarded && usage.obstacle.is_none();
                found.has_local |= usage.is_guarded && !is_copied;
                if is_copied {
                    found.files.extend(usage.needs.into_iter().chain(own));
                    found.named.extend(usage.named);
                }
                is_copied
            };
            match source {
                Source::Table(file, owner) => {
                    let mut copy = String::new();
                    let mut variables = String::new();
                    for (line, job) in text::lines(&file.text, owner.as_deref()) {
                        match job {
                            Some(job) if take(Usage::of_line(disk, &job), None) => {
                                copy.extend([std::mem::take(&mut variables), job.with_user()]);
                            }
                            None if assignments::variable(line).is_some() => variables += line,
                            _ => {}
                        }
                    }
                    let name = match owner {
                        Some(owner) => format!("user-{}", owner.replace('.', "_")),
                        None => name_of(&file.path).trim_start_matches(PREFIX).to_owned(),
                    };
                    if !copy.is_empty() {
                        *found.tables.entry(format!("{PREFIX}{name}")).or_default() += &copy;
                    }
                }
                Source::Script(file) => {
                    take(Usage::of_script(disk, &file.path, &file.text), Some(file.path));
                }
                Source::Timer(timer) => {
                    if timer.is_enabled && take(Usage::of_timer(disk, &timer), None) {
                        found.timers.insert(timer.name);
                    }
                }
            }
        }
        found
    }

    /// Returns the copy of a crontab without the jobs that this server has in another file or cannot run, or `None` if no
    /// job is left.
    pub(super) fn select(&self, name: &str, table: &str, arrival: &mut Arrival) -> Option<String> {
        let mut known = BTreeSet::new();
        for source in self.sources() {
            if let Source::Table(file, owner) = source
                && file.path != self.disk.root.join(CRON_D).join(name)
            {
                known.extend(text::lines(&file.text, owner.as_deref()).filter_map(|(_, job)| Some(job?.identity())));
            }
        }
        let mut rest = String::new();
        let mut has_job = false;
        for (line, job) in text::lines(table, None) {
            if let Some(job) = job {
                let mut usage = Usage::of_line(&self.disk, &job);
                if !matches!(Account::User.id(job.user), Ok(Some(_))) {
                    usage.obstacle = Some("its user does not exist");
                }
                let name = format!("a job of /{CRON_D}/{name}");
                if known.contains(&job.identity()) || !arrival.admits(&name, &usage) {
                    continue;
                }
                has_job = true;
            }
            rest += line;
        }
        has_job.then_some(rest)
    }

    /// Writes the files of `export` with `write`, which returns whether it has changed anything. Returns the timers that
    /// may be enabled.
    pub(super) fn receive(
        &self,
        trees: &[Tree],
        arrival: &mut Arrival,
        write: impl Fn(&Tree) -> Result<bool>,
    ) -> Vec<String> {
        let mut files = Vec::from_iter(trees.iter().filter(|tree| !tree.path.is_empty()).cloned());
        // A job starts as soon as cron has its file, so those come last.
        files.sort_by_key(|tree| (is_table(tree.path.as_ref()), is_periodic(tree.path.as_ref())));
        for mut tree in files {
            let path = PathBuf::from(&tree.path);
            if let Some(entry) = tree.entries.first_mut() {
                let text = decode(&entry.contents);
                if is_table(&path) {
                    let Some(table) = self.select(&name_of(&path), &text, arrival) else {
                        continue;
                    };
                    entry.contents = encode(&table);
                } else if is_periodic(&path)
                    && !arrival.admits(&escape::path(&path), &Usage::of_script(&self.disk, &path, &text))
                {
                    continue;
                }
            }
            match write(&tree) {
                Ok(true) => arrival.written.push(escape::path(&path)),
                Ok(false) => {}
                Err(error) => {
                    let warning = format!("WARNING: {} was not copied: {error:#}.", escape::path(&path));
                    arrival.notes.push(warning);
                    arrival.missing.insert(path);
                }
            }
        }
        let mut timers = Vec::new();
        for source in self.sources() {
            // This server may have a timer of its own under that name.
            if let Source::Timer(timer) = source
                && trees.iter().any(|tree| tree.path.is_empty() && tree.key == timer.name)
                && let usage = Usage::of_timer(&self.disk, &timer)
                && usage.is_guarded
                && arrival.admits(&escape::printable(&timer.name), &usage)
            {
                timers.push(timer.name);
            }
        }
        timers
    }
}

fn is_table(path: &Path) -> bool {
    path.with_file_name("").ends_with(CRON_D) && name_of(path).starts_with(PREFIX)
}

/// How far another server's jobs have arrived.
#[derive(Default)]
pub(super) struct Arrival {
    written: Vec<String>,
    /// The files that could not be copied.
    missing: BTreeSet<PathBuf>,
    /// Sentences for the operator.
    pub notes: Vec<String>,
}

impl Arrival {
    /// Returns true if a job may be scheduled here, and otherwise notes why not.
    fn admits(&mut self, name: &str, usage: &Usage) -> bool {
        let is_needed = |file: &&PathBuf| usage.named.iter().any(|path| path.starts_with(file));
        let why = match (self.missing.iter().find(is_needed), usage.obstacle) {
            (Some(file), _) => format!("it needs {}", escape::path(file)),
            (None, Some(obstacle)) => obstacle.to_owned(),
            (None, None) => return true,
        };
        self.notes.push(format!(
            "WARNING: {name} was not installed, so it does not run while this server has the PBX: {why}."
        ));
        false
    }
}

/// Returns the files of this server's guarded jobs. A tree without a path stands for the enabled timer that its key
/// names.
pub fn export(config: &Config) -> Vec<Tree> {
    let guarded = Server::of(config).map(|server| server.guarded()).unwrap_or_default();
    let mut trees = tree::read_all(config, guarded.files.into_iter().map(|path| (String::new(), path)));
    trees.extend(guarded.tables.iter().map(|(name, text)| Tree {
        path: format!("/{CRON_D}/{name}"),
        // A crontab may have a password.
        entries: vec![Entry {
            mode: libc::S_IFREG | 0o600,
            contents: encode(text),
            ..Entry::default()
        }],
        ..Tree::default()
    }));
    trees.extend(guarded.timers.into_iter().map(|key| Tree { key, ..Tree::default() }));
    // The other server may have the same job already, and guards its own only if it gets something.
    trees.extend(guarded.has_local.then(Tree::default));
    trees
}

/// Guards this server's own jobs, and adds those of `export` that it lacks. Returns sentences for the operator. Without
/// `is_new`, a server that has guarded jobs keeps just those, because they may be the later versions.
pub(crate) fn install(config: &Config, trees: &[Tree], is_new: bool) -> Result<Vec<String>> {
    if trees.is_empty() {
        return Ok(Vec::new());
    }
    // A daemon's own configuration has the units of its start.
    let config = &holdfast_config::load_without_keys(&config.file)?;
    let Some(server) = Server::of(config) else {
        return Ok(Vec::new());
    };
    let own = server.guarded();
    let has_jobs = !own.tables.is_empty() || !own.files.is_empty();
    if has_jobs && !is_new {
        return Ok(Vec::new());
    }
    let plan = server.plan(&[]);
    plan.apply()?;

    let mut arrival = Arrival::default();
    let timers = server.receive(trees, &mut arrival, |tree| install_file(config, tree));
    let mut notes = arrival.notes;
    if !arrival.written.is_empty() {
        notes.push(format!("Installed {}.", words::list(&arrival.written)));
    }
    for timer in timers {
        let enabled = systemctl::control(&["enable", "--now"], &[&timer]);
        notes.extend(enabled.err().map(|error| format!("WARNING: {error}.")));
    }
    for verdict in plan.verdicts.iter().filter(|verdict| verdict.needs_answer) {
        notes.push(match verdict.fate {
            Fate::Local => format!("This server's own job now runs only while it has the PBX: {verdict}."),
            _ => format!("WARNING: this server's own job stays unguarded, and sees old files on a standby: {verdict}."),
        });
    }
    let uses_cron = trees.iter().any(|tree| tree.path.starts_with("/etc/cron."));
    if uses_cron
        && !["cron.service", "crond.service"]
            .into_iter()
            .any(holdfast_cluster::server::services::exists)
    {
        notes.push("WARNING: the jobs need cron, so run `apt install cron` there.".to_owned());
    }
    Ok(notes)
}

/// Writes one file of a job if this server needs it, and returns whether it has.
fn install_file(config: &Config, tree: &Tree) -> Result<bool> {
    let path = PathBuf::from(&tree.path);
    let exists = path.symlink_metadata().is_ok();
    let Some(entry) = tree.entries.first() else {
        anyhow::ensure!(exists, "{}", tree.refusal);
        return Ok(false);
    };
    // `holdfast leave` switches a script off by its mode.
    let is_off = is_periodic(&path) && entry.mode & 0o100 != 0 && !is_executable(&path);
    let is_needed = match is_table(&path) {
        true => !tree::is_present(tree),
        false => !exists || is_off,
    };
    if is_needed {
        tree::write_all(config, &[(path, tree)])?;
    }
    Ok(is_needed)
}
