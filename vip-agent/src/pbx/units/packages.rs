//! Finds out whether the machine's packages are being changed, and whether a package or an operator runs `systemctl`.

use std::time::Duration;

use holdfast_system::processes::Process;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// `dpkg-reconfigure`, cut to the 15 characters that the kernel keeps of a program's name.
const RECONFIGURE: &str = "dpkg-reconfigur";
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Runs a blocking query, and returns the default value if it does not end in time.
async fn query_with_timeout<T: Default + Send + 'static>(query: impl FnOnce() -> T + Send + 'static) -> T {
    let answer = timeout(ANSWER_WITHIN, spawn_blocking(query)).await;
    answer.ok().and_then(Result::ok).unwrap_or_default()
}

/// Returns true if apt or dpkg holds one of its locks.
pub(crate) async fn is_updating() -> bool {
    query_with_timeout(holdfast_system::packages::is_updating).await
}

/// Like `is_updating`, but it also finds `dpkg-reconfigure`, which runs the packages' scripts without a lock.
pub(super) async fn is_configuring() -> bool {
    is_updating().await || query_with_timeout(|| running(RECONFIGURE).next().is_some()).await
}

/// Returns root's processes of this program, apart from those in containers.
fn running(program: &str) -> impl Iterator<Item = Process> {
    Process::all().filter(move |process| {
        process.program() == program
            && process.status().is_some_and(|status| status.euid == 0)
            && process.cgroups().container().is_none()
    })
}

/// A `systemctl` command that is running.
#[derive(Default)]
pub(super) struct Systemctl {
    /// The words of its command line, each followed by a zero.
    pub(super) arguments: String,
    /// True if a package's script has started the command.
    pub(super) is_of_package: bool,
    /// True if the command belongs to a system service, and not to somebody's session.
    pub(super) is_of_service: bool,
}

impl Systemctl {
    pub(super) fn has_any(&self, words: &[&str]) -> bool {
        self.arguments.split('\0').any(|word| words.contains(&word))
    }

    pub(super) fn names(&self, unit: &str) -> bool {
        self.has_any(&[unit, unit.trim_end_matches(".service")])
    }
}

pub(super) async fn systemctl_commands() -> Vec<Systemctl> {
    let describe = |process: Process| Systemctl {
        is_of_package: process
            .text("environ")
            .split('\0')
            .any(|variable| variable.starts_with("DPKG_MAINTSCRIPT_NAME=")),
        is_of_service: process.cgroups().service().is_some(),
        // This comes last, so that a process that has ended meanwhile names nothing.
        arguments: process.text("cmdline"),
    };
    query_with_timeout(move || running("systemctl").map(describe).collect()).await
}

/// Returns true if an operator's `systemctl stop` is stopping this unit, and not only a package's.
///
/// If some commands name the unit, one of them must be an operator's. Otherwise any command may reach the unit through
/// an alias or a dependency, so all of them must be an operator's.
pub(super) fn is_operator_stopping(unit: &str, commands: &[Systemctl]) -> bool {
    let stops: Vec<_> = commands
        .iter()
        .filter(|command| command.has_any(&["stop", "--now"]))
        .collect();
    if stops.iter().any(|command| command.names(unit)) {
        stops
            .iter()
            .any(|command| command.names(unit) && !command.is_of_package)
    } else {
        !stops.is_empty() && stops.iter().all(|command| !command.is_of_package)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stops_that_coincide_are_told_apart_by_their_units() {
        let commands = [("stop\0pbx", false), ("stop\0db.service", true)].map(|(arguments, is_of_package)| Systemctl {
            arguments: arguments.into(),
            is_of_package,
            is_of_service: false,
        });
        let judge = |unit, count| is_operator_stopping(unit, &commands[..count]);
        assert!(judge("pbx.service", 2) && judge("dependent.service", 1));
        assert!(!judge("db.service", 2) && !judge("dependent.service", 2) && !judge("pbx.service", 0));
    }
}
