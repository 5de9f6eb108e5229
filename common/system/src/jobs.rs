//! Ties a job of `holdfast if-active` to a mount, and ends the job before that mount is detached.
//!
//! A job's processes carry a *mark*, which names the mount's device. The mark is the soft limit on file locks. Linux
//! does not enforce that limit, /proc shows it, and every child inherits it, also one that clears its environment or
//! outlives its parent. So a job needs no supervisor, and any user can mark their own. `su` and `sudo` may reset the
//! limit, so the descendants of a marked process count too.
//!
//! A job is marked first, and then checks that the mount is alive. A mount is aborted first, and then its jobs are
//! killed. In any order of the two, the job either does not start or is killed.

use std::collections::BTreeSet;
use std::io;

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};

use crate::processes::Process;

/// The upper bits of a mark, which no administrator would choose as a limit. They spell `HF`.
const PREFIX: u64 = 0x4846 << 32;

fn mark_of(device: u32) -> u64 {
    PREFIX | u64::from(device)
}

/// Makes a process and its future children a job of the mount with this `Mount::device`. `None` is this process.
pub fn mark(process: Option<Pid>, device: u32) -> io::Result<()> {
    let limit = Rlimit {
        current: Some(mark_of(device)),
        ..getrlimit(Resource::Locks)
    };
    Ok(prlimit(process, Resource::Locks, limit).map(drop)?)
}

/// Kills all jobs of the mount with this device, and returns the number of their processes. None of them runs any more
/// of its program afterwards.
pub fn end(device: u32) -> usize {
    // Each call fails for a process that has ended meanwhile.
    let adopt = |id| {
        let _ = Pid::from_raw(id).map(|id| mark(Some(id), device));
    };
    let kill = |id| {
        let _ = Pid::from_raw(id).map(|id| kill_process(id, Signal::KILL));
    };
    kill_all(|| scan(device), adopt, kill)
}

#[derive(Clone, Copy)]
struct Entry {
    id: i32,
    parent: i32,
    is_marked: bool,
}

/// Lists the processes other than init and this one. The list is empty if none is marked, which is the usual case.
fn scan(device: u32) -> Vec<Entry> {
    let mark = mark_of(device).to_string();
    let is_marked = |process: &Process| {
        let limits = process.text("limits");
        let locks = limits.lines().find_map(|line| line.strip_prefix("Max file locks"));
        locks.and_then(|values| values.split_whitespace().next()) == Some(mark.as_str())
    };
    let all = Vec::from_iter(Process::all().map(|process| (is_marked(&process), process)));
    if all.iter().all(|(is_marked, _)| !is_marked) {
        return Vec::new();
    }
    let entry = |(is_marked, process): (bool, Process)| {
        Some(Entry {
            id: process.id().parse().ok()?,
            parent: process.status()?.ppid,
            is_marked,
        })
    };
    let spared = [1, std::process::id().cast_signed()];
    let entries = all.into_iter().filter_map(entry);
    entries.filter(|entry| !spared.contains(&entry.id)).collect()
}

/// Returns the marked processes and their descendants, each parent before its children.
fn members(table: &[Entry]) -> Vec<i32> {
    let marked = BTreeSet::from_iter(table.iter().filter(|entry| entry.is_marked).map(|entry| entry.id));
    let roots = table
        .iter()
        .filter(|entry| entry.is_marked && !marked.contains(&entry.parent));
    let mut found = Vec::from_iter(roots.map(|entry| entry.id));
    let mut seen = BTreeSet::from_iter(found.iter().copied());
    let mut next = 0;
    while let Some(&parent) = found.get(next) {
        let children = table.iter().filter(|entry| entry.parent == parent);
        found.extend(children.map(|entry| entry.id).filter(|id| seen.insert(*id)));
        next += 1;
    }
    found
}

/// Kills the members until a scan finds no further one, because a job may fork after a scan. Returns their number.
///
/// Members without the mark get it by `adopt` before any is killed, because they cannot be found once their parent has
/// died. They are not stopped instead, because a parent such as `su` then stops itself too.
fn kill_all(mut scan: impl FnMut() -> Vec<Entry>, mut adopt: impl FnMut(i32), mut kill: impl FnMut(i32)) -> usize {
    let mut adopted = BTreeSet::new();
    let mut killed = BTreeSet::new();
    loop {
        let table = scan();
        let mut found = members(&table);
        let lacks_mark = |id: &i32| table.iter().any(|entry| entry.id == *id && !entry.is_marked);
        let unmarked = Vec::from_iter(found.iter().copied().filter(|id| lacks_mark(id) && adopted.insert(*id)));
        if !unmarked.is_empty() {
            unmarked.into_iter().for_each(&mut adopt);
            continue;
        }
        found.retain(|id| killed.insert(*id));
        if found.is_empty() {
            return killed.len();
        }
        found.into_iter().for_each(&mut kill);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::process::Stdio;

    use super::*;

    #[test]
    fn every_process_of_a_forking_job_is_killed_and_no_other() {
        for seed in 0..500_u32 {
            let mut random = blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof();
            let mut below = |bound: usize| {
                let mut byte = [0];
                random.fill(&mut byte);
                usize::from(byte[0]) % bound
            };
            // Each process comes with the truth about whether it belongs to the job.
            let root = |id, is_marked| {
                let entry = Entry {
                    id,
                    parent: 1,
                    is_marked,
                };
                (entry, is_marked)
            };
            let mut all = vec![root(2, true), root(3, false)];
            for id in 4..30 {
                let (parent, is_job) = all[below(all.len())];
                // A child is ordinary, is an orphan, or has lost its mark to `su`.
                let (parent, is_marked) = match below(3) {
                    0 if parent.is_marked => (1, true),
                    1 => (parent.id, false),
                    _ => (parent.id, parent.is_marked),
                };
                all.push((Entry { id, parent, is_marked }, is_job));
            }
            let all = RefCell::new(all);
            let killed = RefCell::new(BTreeSet::<i32>::new());
            let scan = || Vec::from_iter(all.borrow().iter().map(|(entry, _)| *entry));
            // Some living process forks before each action.
            let act = RefCell::new(|id: i32, is_kill: bool| {
                let mut all = all.borrow_mut();
                let (forker, is_job) = all[below(all.len())];
                if !killed.borrow().contains(&forker.id) {
                    let child = Entry {
                        id: all.len() as i32 + 2,
                        parent: forker.id,
                        ..forker
                    };
                    all.push((child, is_job));
                }
                for (entry, _) in all.iter_mut() {
                    entry.is_marked |= entry.id == id && !is_kill;
                    if entry.parent == id && is_kill {
                        entry.parent = 1;
                    }
                }
                killed.borrow_mut().extend(is_kill.then_some(id));
            });
            kill_all(scan, |id| act.borrow_mut()(id, false), |id| act.borrow_mut()(id, true));
            for (entry, is_job) in all.borrow().iter() {
                assert_eq!(killed.borrow().contains(&entry.id), *is_job, "seed {seed}");
            }
        }
    }

    #[test]
    fn a_job_ends_with_its_orphans_and_only_with_its_own_mount() {
        // No real device has a number this high.
        let device = 0xffc0_0000 | std::process::id();
        let script = "read go; (setsid env -i sleep 600 &); prlimit --locks=unlimited sh -c 'echo began; sleep 600'";
        let mut shell = crate::program::unlimited("sh");
        shell.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut job = shell.spawn().unwrap();
        mark(Some(Pid::from_child(&job)), device).unwrap();
        job.stdin.take().unwrap().write_all(b"\n").unwrap();
        let mut output = BufReader::new(job.stdout.take().unwrap());
        output.read_line(&mut String::new()).unwrap();

        assert_eq!(end(device ^ 0x0040_0000), 0);
        assert!(end(device) >= 3);
        assert!(!job.wait().unwrap().success());
        // The pipe ends only when every process that has inherited it is gone.
        assert_eq!(output.read(&mut [0]).unwrap(), 0);
    }
}
