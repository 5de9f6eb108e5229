//! The files, directories and services that Holdfast itself keeps on the server, and the programs that it runs.

pub mod backup_key;
pub mod file_copy;
pub mod files;
pub mod left;
pub mod local_changes;
pub mod local_directories;
pub mod old_data;
pub mod paths;
pub mod profiles;
pub mod services;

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

pub fn shares_network(process: &Path) -> bool {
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

/// Runs a program like `run`, and returns its output split at whitespace.
pub fn words_of(words: &[impl AsRef<str>]) -> anyhow::Result<Vec<String>> {
    Ok(output(words)?.split_whitespace().map(str::to_owned).collect())
}
