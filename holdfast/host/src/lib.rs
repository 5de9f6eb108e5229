//! Examines and changes the server that Holdfast runs on. The daemon and the administrator's tools share this code.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests create their files by path"))]

pub mod access;
pub mod backup_key;
pub mod backups;
pub mod compared;
pub mod comparison;
pub mod databases;
pub mod equipment;
pub mod exposure;
pub mod fail2ban;
pub mod files;
pub mod firewall;
pub mod jobs;
pub mod last_heard;
pub mod leaving;
pub mod local_changes;
pub mod local_directories;
pub mod migration;
pub mod mounts;
pub mod network_files;
pub mod old_data;
pub mod paths;
pub mod preflight;
pub mod procedures;
pub mod profiles;
pub mod restore_marker;
pub mod services;
pub mod survey;

use std::path::Path;
use std::time::Duration;

use holdfast_system::{Limit, Program};

/// The backup job's settings. The file lies next to the configuration.
pub const SETTINGS_FILE: &str = "backup.env";
/// The extended attribute that the root directory has during `holdfast backup restore`.
pub const RESTORE_MARKER: &str = "trusted.holdfast.restore";

/// `holdfast setup` waits for the other servers on this port.
pub const ENROLMENT_PORT: u16 = 7403;

/// Returns true if this process is in the server's main network namespace. The server's network files and services do
/// not apply in any other namespace.
pub fn is_in_servers_network() -> bool {
    shares_network(Path::new("/proc/1"))
}

fn shares_network(process: &Path) -> bool {
    let network = |process: &Path| std::fs::read_link(process.join("ns/net")).ok();
    network(process).is_some_and(|theirs| Some(theirs) == network(Path::new("/proc/self")))
}

/// Returns a command as an operator would type it into a shell.
pub fn shell_line(words: &[impl AsRef<str>]) -> String {
    let is_plain = |word: &str| {
        !word.is_empty()
            && word
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || "+-./:=@_,".contains(it))
    };
    let quote = |word: &str| {
        if is_plain(word) {
            word.to_owned()
        } else {
            format!("'{}'", word.replace('\'', r"'\''"))
        }
    };
    Vec::from_iter(words.iter().map(|word| quote(word.as_ref()))).join(" ")
}

/// The limit for a program that asks or changes the server, and waits for no service.
pub const ANSWER_WITHIN: Duration = Duration::from_secs(60);

/// Runs a program without a shell, for at most a minute. The error names it and quotes its standard error.
pub fn run(words: &[impl AsRef<str>]) -> anyhow::Result<()> {
    output(words).map(drop)
}

/// Runs a program like `run`, and returns its standard output.
pub fn output(words: &[impl AsRef<str>]) -> anyhow::Result<String> {
    Ok(Program::from_words(words, Limit::Total(ANSWER_WITHIN)).output()?)
}
