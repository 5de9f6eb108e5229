//! Finds the cron jobs and systemd timers on this server that use the directories that are being migrated. On a standby
//! they would work on stale files, so the operator must run them through `holdfast if-active`.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use holdfast_host::databases::MYSQL_DATA;
use holdfast_host::equipment::FUSIONPBX_JOBS;
use holdfast_host::files::entries;
use holdfast_host::migration::aside;
use holdfast_host::run;

use crate::escape;
use crate::profile::CERTBOT;

const CRON: [&str; 7] = [
    "/etc/crontab",
    "/etc/cron.d",
    "/etc/cron.hourly",
    "/etc/cron.daily",
    "/etc/cron.weekly",
    "/etc/cron.monthly",
    "/var/spool/cron/crontabs",
];
const SYSTEMD: &str = "/etc/systemd/system";
/// FusionPBX's profile replicates this directory, and lets FusionPBX's own jobs run only on the active node.
const FUSIONPBX: &str = "/etc/fusionpbx";
/// The usual directories of the databases, each with the programs that use its data without naming it.
const DATABASE_CLIENTS: [(&str, &[&str]); 2] = [
    (MYSQL_DATA, &["mariadb-dump", "mysqldump"]),
    ("/var/lib/postgresql", &["pg_dump", "pg_dumpall"]),
];
const SCRIPT_BYTES_MAX: u64 = 256 << 10;

/// Returns the lines that tell the operator about these jobs, if there are any.
pub fn warning(directories: &[PathBuf]) -> Vec<String> {
    let timers =
        entries(SYSTEMD.as_ref()).filter(|file| file.extension().is_some_and(|extension| extension == "timer"));
    let files = CRON
        .iter()
        .flat_map(|path| entries(path.as_ref()).chain([path.into()]))
        .chain(timers.map(|timer| timer.with_extension("service")));
    let mut lines = Vec::new();
    for file in files.filter(|file| !is_guarded_by_profile(file, directories)) {
        let numbers = lines_naming(&text_of(&file), directories);
        // A package's own job works as well on the local directories as on any other server, so it is not reported.
        // /etc/crontab is reported although it comes from a package.
        if !numbers.is_empty()
            && (file == Path::new(CRON[0]) || run(&["dpkg-query", "--search", &file.to_string_lossy()]).is_err())
        {
            lines.extend(
                numbers
                    .iter()
                    .map(|number| format!("  {}, line {number}", escape::path(&file))),
            );
        }
    }
    if !lines.is_empty() {
        lines.sort();
        let what = "WARNING: these jobs name the PBX's directories, and would find stale files on a standby. Begin each \
                    command with `holdfast if-active`, and install the jobs on every server:";
        lines.insert(0, what.to_owned());
    }
    lines
}

/// Returns true for one of FusionPBX's own jobs, which its profile restricts to the active node. This includes the
/// renamed copy that a server keeps of its own version, which cron does not run.
fn is_guarded_by_profile(file: &Path, directories: &[PathBuf]) -> bool {
    let is_job = |job: &Path| file == job || file == aside(job);
    FUSIONPBX_JOBS.map(Path::new).into_iter().any(is_job) && directories.contains(&FUSIONPBX.into())
}

/// Returns the beginning of a text file. It is empty for a binary file, and for anything but a regular file.
fn text_of(file: &Path) -> String {
    let mut bytes = Vec::new();
    let read = file.is_file()
        && fs::File::open(file)
            .and_then(|opened| opened.take(SCRIPT_BYTES_MAX).read_to_end(&mut bytes))
            .is_ok();
    if read && !bytes.contains(&0) {
        String::from_utf8_lossy(&bytes).into_owned()
    } else {
        String::new()
    }
}

/// Returns the absolute paths in a line of a crontab, a service or a script. A comment has none.
fn paths_in(line: &str) -> impl Iterator<Item = &Path> {
    let code = if line.trim_start().starts_with('#') { "" } else { line };
    let words = code.split(|c: char| c.is_whitespace() || "=\"';:<>|&()`,".contains(c));
    words.filter(|word| word.starts_with('/')).map(Path::new)
}

/// Returns true if the line runs `certbot renew`, which uses certbot's directory without naming it. The snap's service
/// does not match, because it runs certbot under another name, but that service gets a drop-in.
fn runs_certbot(line: &str) -> bool {
    let mut words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
    words.any(|word| Path::new(word).ends_with("certbot")) && words.any(|word| word.starts_with("renew"))
}

/// Returns true if the line dumps a database whose directory is among these.
fn dumps_database(line: &str, directories: &[PathBuf]) -> bool {
    let mut words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
    words.any(|word| {
        DATABASE_CLIENTS.iter().any(|(data, programs)| {
            programs.iter().any(|program| Path::new(word).ends_with(program))
                && directories.iter().any(|directory| directory.starts_with(data))
        })
    })
}

/// Returns the numbers of the lines that use one of the directories, directly or through a script, without `holdfast
/// if-active`.
fn lines_naming(text: &str, directories: &[PathBuf]) -> Vec<usize> {
    let is_named = |path: &Path| directories.iter().any(|directory| path.starts_with(directory));
    let uses_data = |line: &str| paths_in(line).any(is_named) || dumps_database(line, directories);
    let is_script = |path: &Path| {
        let text = text_of(path);
        text.starts_with("#!") && !text.contains("if-active") && text.lines().any(uses_data)
    };
    let is_guarded = text
        .lines()
        .any(|line| line.starts_with("ExecCondition=") && line.contains("if-active"));
    let is_reported = |line: &str| {
        let has_path = uses_data(line) || paths_in(line).any(is_script);
        !is_guarded && !line.contains("if-active") && (has_path || (is_named(CERTBOT.as_ref()) && runs_certbot(line)))
    };
    (1..)
        .zip(text.lines())
        .filter(|(_, line)| is_reported(line))
        .map(|(number, _)| number)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_counts_if_it_or_its_script_names_a_directory_without_if_active() {
        let top = tempfile::tempdir().unwrap();
        let script = top.path().join("copy.sh");
        fs::write(&script, "#!/bin/sh\nFROM=\"/var/spool/pbx\"\n").unwrap();
        let table = format!(
            "@daily root rsync --delete /var/spool/pbx/monitor/ nas:\n# /var/spool/pbx\n@daily root {}\n\
             @daily root holdfast if-active tar c /var/spool/pbx\n@daily root ls /var/spool/pbx2\n",
            script.display()
        );
        assert_eq!(lines_naming(&table, &["/var/spool/pbx".into()]), [1, 3]);

        let table =
            "@daily root /opt/bin/certbot -q renew\n# certbot renew\n@daily root holdfast if-active certbot renew\n";
        assert_eq!(lines_naming(table, &[CERTBOT.into()]), [1]);
        assert!(lines_naming(table, &["/var/spool/pbx".into()]).is_empty());
    }

    #[test]
    fn a_dump_counts_if_its_database_is_replicated() {
        let script = "#!/bin/sh\n# pg_dump pbx\n/usr/bin/pg_dump pbx >/var/backups/pbx\nmysqldump pbx\n";
        assert_eq!(lines_naming(script, &["/var/lib/postgresql/15/main".into()]), [3]);
        assert_eq!(lines_naming(script, &[MYSQL_DATA.into()]), [4]);
    }

    #[test]
    fn fusionpbxs_own_jobs_are_left_to_its_profile() {
        let job = Path::new(FUSIONPBX_JOBS[0]);
        assert!(is_guarded_by_profile(job, &[FUSIONPBX.into()]));
        assert!(is_guarded_by_profile(&aside(job), &[FUSIONPBX.into()]));
        assert!(!is_guarded_by_profile(job, &["/var/lib/freeswitch".into()]));
        assert!(!is_guarded_by_profile(
            "/etc/cron.daily/own".as_ref(),
            &[FUSIONPBX.into()]
        ));
    }
}
