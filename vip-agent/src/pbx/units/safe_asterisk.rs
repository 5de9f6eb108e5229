//! Finds the crashes of an Asterisk that the script `safe_asterisk` restarts, which systemd never sees.
//!
//! The script exits when Asterisk does so with 0. After any other end it runs `sleep`, and then Asterisk again. So one
//! script with a new child shows a crash, whereas `fwconsole restart` replaces the script too.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_system::processes::Process;
use tokio::task::spawn_blocking;

use super::cgroup;

/// Reading /proc may hang. The check then goes on, and a later one finds the crash.
const SEARCH_WITHIN: Duration = Duration::from_millis(500);

pub(super) const CRASH: &str = "Asterisk has ended with an error or a signal, and safe_asterisk restarts it";

/// Where a unit's `safe_asterisk` may run.
pub(super) enum Scope {
    Cgroup(PathBuf),
    /// Anywhere in this machine's PID namespace.
    Machine,
}

/// What one `safe_asterisk` runs at the moment.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Child {
    script: Process,
    process: Process,
    /// The child is the `sleep` before a restart.
    is_pause: bool,
}

#[derive(Default)]
pub(super) struct SafeAsterisk {
    last: Arc<Mutex<Watch>>,
}

#[derive(Default)]
struct Watch {
    child: Option<Child>,
    /// A crash was found, and has not been reported.
    has_crashed: bool,
}

impl Watch {
    fn hear(&mut self, child: Child) {
        let before = self.child.take().filter(|before| before.script == child.script);
        self.has_crashed |= match before {
            Some(before) if before == child => false,
            // The start after a pause belongs to the crash that was reported for that pause.
            Some(before) => child.is_pause || !before.is_pause,
            None => child.is_pause,
        };
        self.child = Some(child);
    }
}

impl SafeAsterisk {
    /// Returns true if Asterisk has crashed since the last call.
    pub(super) async fn has_crashed(&self, scope: Scope) -> bool {
        let watch = self.last.clone();
        let search = spawn_blocking(move || {
            // At most one thread waits for a process that is stuck.
            if let Ok(mut watch) = watch.try_lock()
                && let Some(child) = find_child(&scope)
            {
                watch.hear(child);
            }
        });
        let _ = tokio::time::timeout(SEARCH_WITHIN, search).await;
        self.last
            .try_lock()
            .is_ok_and(|mut watch| std::mem::take(&mut watch.has_crashed))
    }
}

fn find_child(scope: &Scope) -> Option<Child> {
    let processes: Vec<Process> = match scope {
        Scope::Cgroup(directory) => cgroup::members_below(directory)
            .iter()
            .map(|pid| Process::with_id(pid.as_raw_nonzero()))
            .collect(),
        Scope::Machine => Process::all().collect(),
    };
    let mut found = Vec::new();
    for process in processes {
        let program = process.program();
        if (program == "asterisk" || program == "sleep")
            && let Some(script) = parent(&process)
            && script.program() == "safe_asterisk"
            && is_in_own_namespace(&script)
        {
            found.push(Child {
                script,
                process,
                is_pause: program == "sleep",
            });
        }
    }
    // With several scripts, the same one must be followed each time.
    found.into_iter().min_by_key(|child| child.script.clone())
}

fn parent(process: &Process) -> Option<Process> {
    let status = process.text("status");
    let id = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
    Some(Process::with_id(id.trim()))
}

/// A container on the same machine may run an Asterisk of its own.
fn is_in_own_namespace(process: &Process) -> bool {
    fs::read_link(process.0.join("ns/pid")).ok() == fs::read_link("/proc/self/ns/pid").ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a script, its child, and `z` for a pause. Returns the positions at which a crash is found.
    fn crashes(looks: &str) -> Vec<usize> {
        let mut watch = Watch::default();
        let mut found = Vec::new();
        for (position, word) in looks.split(' ').enumerate() {
            watch.hear(Child {
                script: Process::with_id(&word[..1]),
                process: Process::with_id(&word[1..2]),
                is_pause: word.ends_with('z'),
            });
            if std::mem::take(&mut watch.has_crashed) {
                found.push(position);
            }
        }
        found
    }

    #[test]
    fn each_crash_is_found_once_and_a_new_script_is_none() {
        for (looks, expected) in [
            ("A1 A1 B2 B2", &[][..]),
            ("A1 A2z A2z A3 A3", &[1]),
            ("A1 A3", &[1]),
            ("A1z A2z A3z", &[0, 1, 2]),
        ] {
            assert_eq!(crashes(looks), expected, "{looks}");
        }
    }
}
