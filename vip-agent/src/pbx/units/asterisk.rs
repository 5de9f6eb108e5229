//! Detects the crashes and restarts of Asterisk that systemd never sees, by comparing scans of the processes.
//!
//! 1. The script `safe_asterisk` exits when Asterisk exits with 0. After any other end, it runs `sleep`, which this
//!    file calls a *pause*, and then Asterisk again. So the same script with a new child shows a crash, whereas
//!    `fwconsole restart` replaces the script too.
//! 2. A second script may be left over, whose Asterisk exits each time because another one runs. Only the oldest
//!    Asterisk is followed.
//! 3. `core restart` executes the program again in the same process. That counts as a graceful exit and a new start.
//! 4. If the script is gone too, Asterisk has exited in order, as after `core stop now`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_system::processes::Process;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use vip_agent_core::Ends;

use super::cgroup;

/// Reading /proc may hang. After this time the unit's check goes on without the scan, and a later check finds the end.
const SEARCH_WITHIN: Duration = Duration::from_millis(500);

/// An Asterisk, or the `sleep` of a `safe_asterisk`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Found {
    process: Process,
    /// Its parent, if that is a `safe_asterisk`.
    script: Option<Process>,
    /// True for a `sleep`.
    is_pause: bool,
    /// The start time of the process, in clock ticks since the boot.
    started_at: u64,
    /// The address of its stack, which the kernel chooses at random for each program that the process executes.
    stack: u64,
}

/// What the earlier scans have found.
#[derive(Default)]
struct Watch {
    /// The child of the script that is followed.
    child: Option<Found>,
    /// The stack address of each Asterisk in the last scan.
    stacks: BTreeMap<Process, u64>,
    /// Rule 4 applies to the last scan.
    is_gone: bool,
    /// This flag and the next stay set until they are reported.
    has_crashed: bool,
    has_restarted: bool,
}

impl Watch {
    /// Compares a scan with the previous one, and notes a crash or a restart.
    fn compare(&mut self, found: &[Found]) {
        // The same process with another stack has executed its program again.
        let mut stacks = BTreeMap::new();
        for asterisk in found.iter().filter(|found| !found.is_pause) {
            let before = self.stacks.get(&asterisk.process);
            self.has_restarted |= before.is_some_and(|stack| *stack != asterisk.stack);
            stacks.insert(asterisk.process.clone(), asterisk.stack);
        }
        self.stacks = stacks;
        self.is_gone = self.child.is_some() && found.is_empty();

        // The same script with another child shows a crash.
        let script = self.child.as_ref().and_then(|child| child.script.clone());
        let children = found.iter().filter(|found| found.script.is_some());
        if let Some(before) = &self.child
            && let Some(child) = children.clone().find(|child| child.script == script)
            && child.process != before.process
        {
            // The start after a pause belongs to the crash that was reported for that pause.
            self.has_crashed |= child.is_pause || !before.is_pause;
        }
        // Follow the oldest Asterisk from here on. While all scripts pause, keep following the same script.
        let next = children.min_by_key(|child| {
            let is_other_pause = child.is_pause && child.script != script;
            (child.is_pause, is_other_pause, child.started_at)
        });
        if let Some(next) = next {
            self.child = Some(next.clone());
        }
    }
}

#[derive(Default)]
pub(super) struct AsteriskWatch(Arc<Mutex<Watch>>);

impl AsteriskWatch {
    /// Scans the processes in these cgroups, and adds a crash or a restart since the last call to `ends`.
    pub(super) async fn record_ends(&self, cgroups: Vec<PathBuf>, ends: &mut Ends) {
        let watch = self.0.clone();
        let search = spawn_blocking(move || {
            // At most one thread waits for a process that is stuck.
            if let Some(mut watch) = watch.try_lock() {
                let processes = cgroups.iter().flat_map(|path| cgroup::processes_below(path));
                watch.compare(&Vec::from_iter(processes.filter_map(examine)));
            }
        });
        let _ = tokio::time::timeout(SEARCH_WITHIN, search).await;
        let Some(mut watch) = self.0.try_lock() else {
            return;
        };
        ends.is_gone = watch.is_gone;
        if std::mem::take(&mut watch.has_restarted) {
            let is_crash = false;
            ends.record(is_crash, "Asterisk is restarting itself".to_owned());
        }
        if std::mem::take(&mut watch.has_crashed) {
            // The script discards Asterisk's output.
            let why =
                "Asterisk has ended by a signal or with an error under safe_asterisk; see its log in /var/log/asterisk";
            let is_crash = true;
            ends.record(is_crash, why.to_owned());
        }
    }
}

/// Returns `None` unless the process is a main process of Asterisk, or the `sleep` of a `safe_asterisk`.
fn examine(process: Process) -> Option<Found> {
    let is_pause = match process.program().as_str() {
        "asterisk" => false,
        "sleep" => true,
        _ => return None,
    };
    let stat = process.stat()?;
    let parent = Process::with_id(stat.ppid);
    let script = match parent.program().as_str() {
        "safe_asterisk" => Some(parent),
        // Asterisk forks to run the commands of its dialplan.
        "asterisk" => return None,
        _ if is_pause => return None,
        _ => None,
    };
    // The stack's address is not final while a process exits, or is in the middle of executing a program.
    (stat.startcode != 0 && stat.startstack != 0).then_some(Found {
        process,
        script,
        is_pause,
        started_at: stat.starttime,
        stack: stat.startstack,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a script's letter, its child's number, and then `z` for a pause or `x` for another stack.
    fn found(word: &str) -> Found {
        Found {
            process: Process::with_id(&word[1..2]),
            script: Some(Process::with_id(&word[..1])),
            is_pause: word.ends_with('z'),
            started_at: word[1..2].parse().unwrap(),
            stack: if word.ends_with('x') { 2 } else { 1 },
        }
    }

    /// Returns one character for each scan: `C` for a crash, `R` for a restart, and otherwise a dot.
    fn play(scans: &str) -> String {
        let mut watch = Watch::default();
        let mut ends = String::new();
        for scan in scans.split(' ') {
            watch.compare(&scan.split('+').map(found).collect::<Vec<_>>());
            let has_crashed = std::mem::take(&mut watch.has_crashed);
            ends.push(match (has_crashed, std::mem::take(&mut watch.has_restarted)) {
                (true, _) => 'C',
                (false, true) => 'R',
                (false, false) => '.',
            });
        }
        ends
    }

    #[test]
    fn each_end_is_found_once_and_a_new_script_is_none() {
        for (scans, expected) in [
            ("A1 A1 B2 B2", "...."),
            ("A1 A2z A2z A3 A3", ".C..."),
            ("A1 A3", ".C"),
            ("A1z A2z A3z", ".CC"),
            ("A1 A1x A1x", ".R."),
        ] {
            assert_eq!(play(scans), expected, "{scans}");
        }
    }

    #[test]
    fn a_script_that_is_left_over_does_not_hide_or_invent_a_crash() {
        assert_eq!(play("A1z A1z+B2 A3+B2 A4z+B2 A5z+B2 A5z+B6z"), ".....C");
        assert_eq!(play("A3+B2 A4z+B2"), "..");
        // The other script has won the restart.
        assert_eq!(play("A1z+B2 A3+B4 A3+B5z A3+B6z"), ".C..");
    }
}
