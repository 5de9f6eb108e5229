//! Brings the guarded jobs of one server to another, for `holdfast migrate` and `holdfast join`.
//!
//! The guarded lines of a crontab arrive as `/etc/cron.d/holdfast-NAME`, so that the other server's own crontabs keep
//! their jobs and variables. Scripts and the files of timers arrive under their own names, unless those exist.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Result;
use holdfast_config::Config;
use holdfast_proto::software::{Entry, Tree};
use holdfast_system::accounts::Account;
use holdfast_system::systemctl;

use super::Server;
use super::files::{CRON_D, Source, decode, encode, is_executable, name_of};
use super::text::{CronLine, assignment};
use crate::{compared, escape, words};

const PREFIX: &str = "holdfast-";

/// The guarded jobs of a server.
#[derive(Default)]
pub(super) struct Guarded {
    /// The contents of each crontab's copy, by its name in /etc/cron.d.
    pub tables: BTreeMap<String, String>,
    pub files: BTreeSet<PathBuf>,
    /// The names of the enabled timers.
    pub timers: BTreeSet<String>,
}

impl Server {
    pub(super) fn guarded(&self) -> Guarded {
        let mut found = Guarded::default();
        for source in self.sources() {
            let mut take = |code: &str, own: Vec<PathBuf>| {
                let usage = self.usage(code);
                let is_copied = usage.is_guarded && usage.obstacle.is_none();
                if is_copied {
                    found.files.extend(usage.needs.into_iter().chain(own));
                }
                is_copied
            };
            match source {
                Source::Table(file, owner) => {
                    let mut copy = String::new();
                    let mut variables = String::new();
                    for line in file.text.lines() {
                        match CronLine::parse(line, owner.as_deref()) {
                            Some(job) if take(job.command, Vec::new()) => {
                                copy.extend([std::mem::take(&mut variables), job.with_user()]);
                            }
                            None if assignment(line).is_some() => variables.extend([line, "\n"]),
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
                    take(&file.text, vec![file.path]);
                }
                Source::Timer(timer) => {
                    let own = timer.schedule.iter().chain(&timer.commands);
                    if timer.is_enabled && take(&timer.code(), own.map(|file| file.path.clone()).collect()) {
                        found.timers.insert(timer.name);
                    }
                }
            }
        }
        found
    }

    /// Returns the copy of a crontab without the jobs that this server has in another file, or `None` if no job is left.
    pub(super) fn without_known(&self, name: &str, table: &str) -> Option<String> {
        let mut known = BTreeSet::new();
        for source in self.sources() {
            if let Source::Table(file, owner) = source
                && file.path != self.root.join(CRON_D).join(name)
            {
                let jobs = file
                    .text
                    .lines()
                    .filter_map(|line| CronLine::parse(line, owner.as_deref()));
                known.extend(jobs.map(|job| job.identity()));
            }
        }
        let is_new = |line: &&str| CronLine::parse(line, None).is_none_or(|job| !known.contains(&job.identity()));
        let rest = String::from_iter(table.split_inclusive('\n').filter(is_new));
        let has_job = rest.lines().any(|line| CronLine::parse(line, None).is_some());
        has_job.then_some(rest)
    }
}

/// Returns the files of this server's guarded jobs. A tree without a path stands for the enabled timer that its key
/// names.
pub fn export(config: &Config) -> Vec<Tree> {
    let guarded = Server::of(config).map(|server| server.guarded()).unwrap_or_default();
    let mut trees = compared::read_all(config, guarded.files.into_iter().map(|path| (String::new(), path)));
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
    server.plan().apply()?;

    let mut notes = Vec::new();
    let mut written = Vec::new();
    for tree in trees.iter().filter(|tree| !tree.path.is_empty()) {
        match install_file(&server, config, tree.clone()) {
            Ok(true) => written.push(escape::path(&tree.path)),
            Ok(false) => {}
            Err(error) => notes.push(format!("WARNING: a job lacks {}: {error:#}.", escape::path(&tree.path))),
        }
    }
    if !written.is_empty() {
        notes.push(format!("Installed {}.", words::list(&written)));
    }
    let timers = Vec::from_iter(trees.iter().filter(|tree| tree.path.is_empty()).map(|tree| &tree.key));
    for source in server.sources() {
        // This server may have a timer of its own under that name.
        if let Source::Timer(timer) = source
            && timers.contains(&&timer.name)
            && server.usage(&timer.code()).is_guarded
        {
            let enabled = systemctl::control(&["enable", "--now"], &[&timer.name]);
            notes.extend(enabled.err().map(|error| format!("WARNING: {error}.")));
        }
    }
    let uses_cron = trees.iter().any(|tree| tree.path.starts_with("/etc/cron."));
    if uses_cron
        && !["cron.service", "crond.service"]
            .into_iter()
            .any(crate::services::exists)
    {
        notes.push("WARNING: the jobs need cron, so run `apt install cron` there.".to_owned());
    }
    Ok(notes)
}

/// Writes one file of a job if this server needs it, and returns whether it has.
fn install_file(server: &Server, config: &Config, mut tree: Tree) -> Result<bool> {
    let path = PathBuf::from(&tree.path);
    let is_table = path.starts_with(Path::new("/").join(CRON_D)) && name_of(&path).starts_with(PREFIX);
    let Some(entry) = tree.entries.first_mut() else {
        anyhow::ensure!(path.exists(), "{}", tree.refusal);
        return Ok(false);
    };
    if is_table {
        let Some(table) = server.without_known(&name_of(&path), &decode(&entry.contents)) else {
            return Ok(false);
        };
        for job in table.lines().filter_map(|line| CronLine::parse(line, None)) {
            anyhow::ensure!(Account::User.id(job.user)?.is_some(), "there is no user {:?}", job.user);
        }
        entry.contents = encode(&table);
        if compared::is_present(&tree) {
            return Ok(false);
        }
    } else {
        // `holdfast leave` switches a script off by its mode.
        let is_off = entry.mode & 0o100 != 0 && !is_executable(&path);
        if path.exists() && !is_off {
            return Ok(false);
        }
    }
    compared::write_all(config, &[(path, &tree)]).map(|_| true)
}
