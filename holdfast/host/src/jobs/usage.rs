//! Tells from the text of a job, and of the scripts that it runs, what it does with the replicated directories.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use holdfast_system::mounts;

use super::files::{path_of, read};
use super::text::{Obstacle, has_guard, has_lasting_guard, is_comment, values};
use crate::databases::MYSQL_DATA;

/// The usual directories of some programs' data, each with the programs that use it without naming it.
const CLIENTS: [(&str, &[&str]); 3] = [
    (MYSQL_DATA, &["mariadb-dump", "mysqldump"]),
    ("/var/lib/postgresql", &["pg_dump", "pg_dumpall"]),
    ("/etc/letsencrypt", &["certbot"]),
];
/// The programs that copy everything below the directories that they are given.
const COPIERS: [&str; 9] = [
    "borg",
    "bup",
    "duplicity",
    "kopia",
    "rclone",
    "rdiff-backup",
    "restic",
    "rsync",
    "tar",
];
/// How many scripts that run each other are followed.
const DEPTH_MAX: usize = 3;

#[derive(Default)]
pub(super) struct Usage {
    /// The job uses a replicated directory.
    pub uses_data: bool,
    /// The job copies a directory above a replicated one, and so also this server's own files.
    pub copies_server: bool,
    /// That copy loses the files that the source lacks.
    pub mirrors_server: bool,
    /// The job makes some copy that loses the files that its source lacks.
    pub mirrors: bool,
    /// Why the job is not safe on the other servers, even with a guard.
    pub obstacle: Option<Obstacle>,
    /// The job or one of its scripts has `holdfast if-active`.
    pub is_guarded: bool,
    /// That guard also ends a running job.
    pub is_guard_lasting: bool,
    /// The scripts and files of variables that the job needs, outside the replicated directories.
    pub needs: BTreeSet<PathBuf>,
}

impl Usage {
    pub(super) fn of(code: &str, replicated: &[PathBuf]) -> Self {
        let mut usage = Self::default();
        usage.add(code, replicated, 0);
        usage
    }

    fn add(&mut self, code: &str, replicated: &[PathBuf], depth: usize) {
        self.is_guarded |= has_guard(code);
        self.is_guard_lasting |= has_lasting_guard(code);
        let is_replicated = |path: &Path| replicated.iter().any(|directory| path.starts_with(directory));
        let contains_replicated = |path: &Path| replicated.iter().any(|directory| directory.starts_with(path));
        let variables = Vec::from_iter(values(code, "EnvironmentFile").filter_map(absolute));
        for line in code.replace("\\\n", " ").lines().filter(|line| !is_comment(line)) {
            let line = line.replace(['"', '\''], "");
            let words = words(&line);
            let runs = |program: &&str| words.iter().any(|word| Path::new(word).ends_with(program));
            // A path may follow a prefix such as `sqlite:`.
            let paths = Vec::from_iter(words.iter().flat_map(|word| word.split(':')).filter_map(absolute));
            self.uses_data |= paths.iter().any(|path| is_replicated(path))
                || CLIENTS
                    .iter()
                    .any(|(data, programs)| programs.iter().any(runs) && contains_replicated(data.as_ref()));
            let mirrors = (runs(&"rsync") && words.iter().any(|word| word.starts_with("--del")))
                || (runs(&"rclone") && words.contains(&"sync"));
            self.mirrors |= mirrors;
            let mut local = words.iter().copied().filter_map(absolute);
            if COPIERS.iter().any(runs) && local.any(|path| contains_replicated(&path) && !is_replicated(&path)) {
                self.copies_server = true;
                self.mirrors_server |= mirrors;
            }
            let sourced = Vec::from_iter(sourced(&line));
            // A system's own files, such as /etc/profile, read optional ones.
            if depth < 2 && sourced.iter().any(|file| !file.starts_with('/') || file.contains('$')) {
                self.obstacle = Some("it reads a file that has no fixed path");
            }
            if mirrors && pulls(&line, is_replicated) {
                self.obstacle = Some("it would empty a replicated directory on a server that lacks its source");
            }
            let has = |word: &&str| words.contains(word);
            if (runs(&"systemd-run") && !has(&"--scope"))
                || (["runuser", "su", "sudo"].iter().any(runs) && ["-b", "nohup", "setsid"].iter().any(has))
            {
                self.obstacle = Some("it starts a process that a guard cannot end");
            }
            for path in paths.iter().filter(|path| depth < DEPTH_MAX && !is_replicated(path)) {
                let extension = path.extension().unwrap_or_default();
                let is_code = variables.contains(path)
                    || sourced.iter().any(|file| path == Path::new(file))
                    || ["sh", "php", "pl", "py"].iter().any(|it| extension == *it);
                if !self.needs.contains(path)
                    && is_on_own_disk(path)
                    && let Some(text) = read(path).filter(|text| is_code || text.starts_with("#!"))
                {
                    self.needs.insert(path.clone());
                    self.add(&text, replicated, depth + 1);
                }
            }
        }
    }
}

/// Splits a line without quotes into words, and leaves out what a backup excludes.
fn words(line: &str) -> Vec<&str> {
    let all = line.split(|it: char| it.is_ascii_whitespace() || "=;<>|&(`,".contains(it));
    let mut is_excluded = false;
    all.map(|word| word.trim_end_matches(')'))
        .filter(|word| !word.is_empty())
        .take_while(|word| !word.starts_with('#'))
        .filter(|word| !std::mem::replace(&mut is_excluded, *word == "--exclude"))
        .collect()
}

/// Returns true if a copy in this line without quotes goes into a replicated directory, or from a local one to a variable.
fn pulls(line: &str, is_replicated: impl Fn(&Path) -> bool) -> bool {
    let is_ours = |word: &&str| absolute(word).is_some_and(|path| is_replicated(&path));
    line.split([';', '&', '|', '>']).any(|command| {
        let arguments = words(command)
            .into_iter()
            .skip_while(|word| !word.ends_with("rsync") && !word.ends_with("rclone"));
        let paths = Vec::from_iter(arguments.skip(1).filter(|word| word.contains(['/', '$', ':'])));
        let [.., from, to] = &paths[..] else { return false };
        is_ours(to) || (to.starts_with('$') && from.starts_with('/') && !paths.iter().any(is_ours))
    })
}

/// Returns the files that a line without quotes reads with `.` or `source`.
fn sourced(line: &str) -> impl Iterator<Item = &str> {
    line.split([';', '&', '|', '(', '{']).filter_map(|command| {
        let mut words = command
            .split_ascii_whitespace()
            .skip_while(|word| ["then", "else", "do"].contains(word));
        words
            .next()
            .filter(|first| [".", "source"].contains(first))
            .and(words.next())
    })
}

/// Returns the absolute path with which a word begins, up to its first pattern or variable.
fn absolute(word: &str) -> Option<PathBuf> {
    // systemd's prefixes of a command are not a part of its path.
    let word = word.trim_start_matches(['-', '+', '!', '@']);
    let fixed = word.split(['*', '?', '[', '{', '$']).next()?;
    fixed.starts_with('/').then(|| path_of(fixed))
}

/// Returns false for a device, and for a path on a share, which may hang.
fn is_on_own_disk(path: &Path) -> bool {
    let is_share = |kind: &str| {
        ["autofs", "cifs", "fuse", "nfs", "smb"]
            .iter()
            .any(|it| kind.starts_with(it))
    };
    let mut all = mounts::own().unwrap_or_default().into_iter();
    !["/dev", "/proc", "/sys"].iter().any(|top| path.starts_with(top))
        && !all.any(|mount| mount.point.parent().is_some() && path.starts_with(&mount.point) && is_share(&mount.kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_is_told_from_the_whole_server() {
        let replicated = ["/var/spool/pbx", "/var/lib/postgresql/15/main", "/etc/letsencrypt"].map(PathBuf::from);
        for (code, expected) in [
            (r#"rsync --delete /var/spool/pbx/ "$TO"/ nas:/"#, [true, false, false]),
            ("cd / && rm \\\n '/var/spool/pbx'/*.wav", [true, false, false]),
            ("x=$(/usr/bin/pg_dump pbx)", [true, false, false]),
            ("certbot -q renew", [true, false, false]),
            ("mysqldump pbx; ls /var/spool/pbx2 # /var/spool/pbx", [false; 3]),
            ("restic backup -x --exclude=/var/spool/pbx/tmp /", [false, true, false]),
            ("rsync -a --delete /var/* nas:", [false, true, true]),
            ("tar c /etc /var/spool/pbx", [true, true, false]),
        ] {
            let usage = Usage::of(code, &replicated);
            let found = [usage.uses_data, usage.copies_server, usage.mirrors_server];
            assert_eq!(found, expected, "{code}");
        }
    }

    #[test]
    fn scripts_are_followed_also_if_they_run_each_other() {
        let top = tempfile::tempdir().unwrap();
        let [outer, inner, log] = ["outer", "inner", "log"].map(|name| top.path().join(name));
        std::fs::write(&outer, format!("#!/bin/sh\n. {}\n", inner.display())).unwrap();
        std::fs::write(&inner, format!("FROM=\"/var/spool/pbx\"\n{}\n", outer.display())).unwrap();
        std::fs::write(&log, "holdfast if-active\n").unwrap();
        let code = format!("{} >>{}", outer.display(), log.display());
        let usage = Usage::of(&code, &["/var/spool/pbx".into()]);
        assert!(usage.uses_data && !usage.is_guarded);
        assert_eq!(usage.needs, [outer, inner].into());
    }
}
