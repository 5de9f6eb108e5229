//! Finds the site's scheduled jobs that name the migrated directories. On a standby they would work on stale files.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use holdfast_host::files::entries;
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
const SCRIPT_BYTES_MAX: u64 = 256 << 10;

/// Returns the lines that tell the operator about these jobs, if there are any.
pub fn warning(directories: &[PathBuf]) -> Vec<String> {
    let timers = entries(SYSTEMD.as_ref()).filter(|file| file.extension().is_some_and(|it| it == "timer"));
    let files = CRON
        .iter()
        .flat_map(|path| entries(path.as_ref()).chain([path.into()]))
        .chain(timers.map(|it| it.with_extension("service")));
    let mut lines = Vec::new();
    for file in files {
        let numbers = lines_naming(&text_of(&file), directories);
        // A package's own job works as well on the local directories as on any other server.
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

/// Returns nothing for a program, or for anything but a regular file.
fn text_of(file: &Path) -> String {
    let mut bytes = Vec::new();
    let read = file.is_file()
        && fs::File::open(file)
            .and_then(|it| it.take(SCRIPT_BYTES_MAX).read_to_end(&mut bytes))
            .is_ok();
    if read && !bytes.contains(&0) {
        String::from_utf8_lossy(&bytes).into_owned()
    } else {
        String::new()
    }
}

fn paths_in(line: &str) -> impl Iterator<Item = &Path> {
    let code = if line.trim_start().starts_with('#') { "" } else { line };
    let words = code.split(|c: char| c.is_whitespace() || "=\"';:<>|&()`,".contains(c));
    words.filter(|word| word.starts_with('/')).map(Path::new)
}

/// certbot finds its directory without being told. The snap's service runs it under another name, and has a drop-in.
fn runs_certbot(line: &str) -> bool {
    let mut words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
    words.any(|word| Path::new(word).ends_with("certbot")) && words.any(|word| word.starts_with("renew"))
}

/// Returns the numbers of the lines that name one of the directories, or a script that does.
fn lines_naming(text: &str, directories: &[PathBuf]) -> Vec<usize> {
    let is_named = |path: &Path| directories.iter().any(|directory| path.starts_with(directory));
    let is_script = |path: &Path| {
        let text = text_of(path);
        text.starts_with("#!") && !text.contains("if-active") && text.lines().flat_map(paths_in).any(is_named)
    };
    let is_guarded = text
        .lines()
        .any(|line| line.starts_with("ExecCondition=") && line.contains("if-active"));
    let names = |line: &str| {
        let has_path = paths_in(line).any(|path| is_named(path) || is_script(path));
        !is_guarded && !line.contains("if-active") && (has_path || (is_named(CERTBOT.as_ref()) && runs_certbot(line)))
    };
    (1..)
        .zip(text.lines())
        .filter(|(_, line)| names(line))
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
}
