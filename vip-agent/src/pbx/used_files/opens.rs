//! Learns from fanotify which files the units' processes open. The kernel only notifies, so no process waits for this.
//!
//! The kernel reports every open on a file system, with the id of the process. That process's cgroup says whether it
//! belongs to a unit, but can be read only while it lives. A script's `cat` lives for a millisecond, so a thread with
//! real-time priority reads each event at once. During a flood of other programs' events, as a backup causes, the thread
//! reads them in batches instead, but still wakes for each program that starts.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fs, io, thread};

use holdfast_system::clock::boottime_ms;
use holdfast_system::mounts::{self, Mount};
use holdfast_system::processes::{Cgroups, Process, Use};
use holdfast_system::safe_path::path_of;
use nix::errno::Errno;
use nix::sys::fanotify::{EventFFlags, Fanotify, FanotifyEvent, InitFlags, MarkFlags, MaskFlags};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{AtFlags, StatxFlags};

use crate::realtime;

/// Asterisk runs with the real-time priority 10, which its scripts inherit.
const PRIORITY: i32 = 11;
/// The limit on the paths between two calls of `take`.
const BATCH_MAX: usize = 20_000;
/// A program often renames the file that it has written. This many are kept open to learn their final names.
const KEPT_OPEN_MAX: usize = 64;
/// The cgroup of a process is read again after this time, because it may have moved.
const REMEMBERED_MS: u64 = 1000;
/// This many events of one other process within `REMEMBERED_MS` are a flood. A program's start causes fewer.
const FLOOD_EVENTS: u32 = 500;
const FLOOD_PAUSE: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 10_000_000,
};
/// The thread checks this often whether it is still needed.
const IDLE: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// The paths that the processes of each cgroup have used.
pub(super) type Batch = BTreeMap<(Arc<Cgroups>, PathBuf), Use>;
type Filter = Box<dyn Fn(&Cgroups) -> bool + Send + Sync>;

/// Dropping this ends the notifications.
pub(super) struct Opens {
    group: Fanotify,
    /// This reports only the starts of programs, which end a pause and are read first.
    starts: Fanotify,
    is_wanted: Filter,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    watched: Vec<Mount>,
    batch: Batch,
    written: Vec<(Arc<Cgroups>, OwnedFd)>,
    /// Those of the previous batch, which may have been taken just before they were renamed.
    written_before: Vec<(Arc<Cgroups>, OwnedFd)>,
}

impl Opens {
    /// Begins to collect the opens of the processes whose cgroups are wanted, on the file systems given to `watch`.
    pub(super) fn start(is_wanted: Filter) -> io::Result<Arc<Self>> {
        let opens = Arc::new(Self::new(is_wanted)?);
        let weak = Arc::downgrade(&opens);
        let thread = thread::Builder::new().name("opens".to_owned());
        thread.spawn(move || Reader::default().run(&weak))?;
        Ok(opens)
    }

    fn new(is_wanted: Filter) -> io::Result<Self> {
        // Without O_NONBLOCK, reading an event would wait for a program that has a lease on the file.
        let group = || {
            Fanotify::init(
                InitFlags::FAN_CLASS_NOTIF | InitFlags::FAN_CLOEXEC | InitFlags::FAN_NONBLOCK,
                EventFFlags::O_RDONLY | EventFFlags::O_CLOEXEC | EventFFlags::O_NONBLOCK,
            )
        };
        Ok(Self {
            group: group()?,
            starts: group()?,
            is_wanted,
            state: Mutex::default(),
        })
    }

    /// Adds the file system of this mount.
    pub(super) fn watch(&self, mount: &Mount) -> io::Result<()> {
        if self.state.lock().watched.contains(mount) {
            return Ok(());
        }
        let events = MaskFlags::FAN_OPEN | MaskFlags::FAN_OPEN_EXEC | MaskFlags::FAN_CLOSE_WRITE | MaskFlags::FAN_ONDIR;
        let flags = MarkFlags::FAN_MARK_ADD | MarkFlags::FAN_MARK_FILESYSTEM;
        for (group, events) in [(&self.group, events), (&self.starts, MaskFlags::FAN_OPEN_EXEC)] {
            group.mark(flags, events, rustix::fs::CWD, Some(&mount.point))?;
        }
        self.state.lock().watched.push(mount.clone());
        Ok(())
    }

    /// Returns what was collected since the last call.
    pub(super) fn take(&self) -> Batch {
        let mut state = self.state.lock();
        let mut batch = std::mem::take(&mut state.batch);
        let [written, before] = [
            std::mem::take(&mut state.written),
            std::mem::take(&mut state.written_before),
        ];
        drop(state);
        for (cgroups, file) in written.iter().chain(&before) {
            if let Ok(path) = fs::read_link(path_of(file)) {
                batch.insert((cgroups.clone(), path), Use::Written);
            }
        }
        self.state.lock().written_before = written;
        batch
    }
}

#[derive(Default)]
struct Reader {
    processes: HashMap<i32, Opener>,
    /// The mounts of recent containers, by id.
    container_mounts: HashMap<u64, Mount>,
    forget_at_ms: u64,
    flood_until_ms: u64,
}

/// A process that has recently opened a file.
#[derive(Default)]
struct Opener {
    /// This is `None` if the process is not wanted.
    cgroups: Option<Arc<Cgroups>>,
    events: u32,
}

impl Opener {
    /// Reads the cgroups, unless the process has ended. The id is 0 for any process outside this container.
    fn identify(&mut self, opens: &Opens, id: i32) {
        if id != 0
            && let text = Process::with_id(id).text("cgroup")
            && !text.is_empty()
        {
            self.cgroups = Some(Cgroups::parse(&text)).filter(&opens.is_wanted).map(Arc::new);
        }
    }
}

impl Reader {
    fn run(mut self, opens: &Weak<Opens>) {
        // Without the priority, more short-lived processes are missed. The VIP's thread has logged the same failure.
        let _ = realtime::ask_for_priority(PRIORITY);
        while let Some(opens) = opens.upgrade() {
            let now_ms = boottime_ms();
            match self.read(&opens, now_ms) {
                Ok(()) => {}
                Err(Errno::EAGAIN) => {
                    let (group, time) = match now_ms < self.flood_until_ms {
                        true => (&opens.starts, FLOOD_PAUSE),
                        false => (&opens.group, IDLE),
                    };
                    let _ = poll(&mut [PollFd::new(&group.as_fd(), PollFlags::IN)], Some(&time));
                }
                // The kernel has dropped an event whose file it cannot open. A lasting error must not occupy a core.
                Err(_) => thread::park_timeout(Duration::from_millis(1)),
            }
        }
    }

    /// Reads one buffer of events.
    fn read(&mut self, opens: &Opens, now_ms: u64) -> Result<(), Errno> {
        if now_ms >= self.forget_at_ms {
            // A process may end before its next event is read, so its cgroup stays known for another period.
            self.processes
                .retain(|_, opener| std::mem::take(&mut opener.events) > 0);
            self.container_mounts.clear();
            self.forget_at_ms = now_ms + REMEMBERED_MS;
        }
        // A process joins its unit's cgroup between fork and exec. It may end before a backlog of opens is read.
        for start in opens.starts.read_events().unwrap_or_default() {
            let opener = self.processes.entry(start.pid()).or_default();
            opener.events += 1;
            opener.identify(opens, start.pid());
        }
        for event in opens.group.read_events()? {
            self.hear(opens, &event, now_ms);
        }
        Ok(())
    }

    fn hear(&mut self, opens: &Opens, event: &FanotifyEvent, now_ms: u64) {
        let Some(file) = event.fd() else { return };
        let opener = self.processes.entry(event.pid()).or_default();
        opener.events += 1;
        if opener.events == 1 || event.mask().contains(MaskFlags::FAN_OPEN_EXEC) {
            opener.identify(opens, event.pid());
        }
        let Some(cgroups) = opener.cgroups.clone() else {
            if opener.events >= FLOOD_EVENTS {
                self.flood_until_ms = now_ms + REMEMBERED_MS;
            }
            return;
        };
        let Ok(mut path) = fs::read_link(path_of(&file)) else {
            return;
        };
        let is_container = cgroups.container().is_some();
        if is_container {
            match self.on_host(opens, event.pid(), file, &path) {
                Some(on_host) => path = on_host,
                None => return,
            }
        }
        let is_written = event.mask().contains(MaskFlags::FAN_CLOSE_WRITE);
        let usage = if is_written { Use::Written } else { Use::Read };
        let mut state = opens.state.lock();
        if is_written && !is_container && state.written.len() < KEPT_OPEN_MAX {
            let kept = file.try_clone_to_owned().map(|file| (cgroups.clone(), file));
            state.written.extend(kept);
        }
        if state.batch.len() < BATCH_MAX {
            let known = state.batch.entry((cgroups, path)).or_insert(usage);
            *known = usage.max(*known);
        }
    }

    /// Returns the server's path of a file that a container has opened in a volume.
    fn on_host(&mut self, opens: &Opens, process: i32, file: BorrowedFd<'_>, path: &Path) -> Option<PathBuf> {
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let id = rustix::fs::statx(file, "", flags, StatxFlags::MNT_ID).ok()?.stx_mnt_id;
        let mount = match self.container_mounts.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let table = mounts::of(&Process::with_id(process).0).ok()?;
                // A file of the image may be in no mount of the table.
                unknown.insert(table.into_iter().find(|mount| mount.id == id).unwrap_or_default())
            }
        };
        let location = mount.locate(path).filter(|_| mount.point.parent().is_some())?;
        let watched = &opens.state.lock().watched;
        watched.iter().find_map(|mount| mount.path_of(&location))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_system::{Limit, Program};

    use super::*;

    fn run(directory: &Path, cgroup: &Path, script: &str) {
        let words = ["sh", "-ec", script, "sh", cgroup.to_str().unwrap()];
        let mut shell = Program::from_words(&words, Limit::Total(Duration::from_secs(60)));
        shell.current_dir(directory).output().unwrap();
    }

    #[test]
    fn a_process_that_ends_behind_a_flood_has_its_files_reported_under_their_final_names() {
        let top = tempfile::tempdir_in("/var/lib").unwrap();
        let name = format!("opens-test-{}", std::process::id());
        let cgroup = mounts::cgroups().unwrap().join(&name);
        // Other tests must not overflow the kernel's queue, so the files are on a file system of their own.
        let run = |script: &str| run(top.path(), &cgroup, script);
        run(r#"mount -t tmpfs none .; cd "$PWD"; touch read foreign; cp /bin/sh .; mkfifo started go; mkdir "$1""#);
        let opens = Opens::new(Box::new(move |cgroups| cgroups.contains(&name))).unwrap();
        opens
            .watch(mounts::containing(top.path(), &mounts::own().unwrap()).unwrap())
            .unwrap();
        let mut reader = Reader::default();

        thread::scope(|scope| {
            scope.spawn(|| {
                run(r#"for file in $(seq 1000); do : >flood$file; done; : <foreign
                    sh -c 'echo $$ >"$1/cgroup.procs"; exec ./sh -c "echo >started; : <go; : <read; echo >new"' sh "$1"
                    mv new written; rmdir "$1""#);
            });
            fs::read(top.path().join("started")).unwrap();
            reader.read(&opens, 0).unwrap();
            assert!(opens.take().is_empty(), "only a part of the flood is read");
            run(": >go");
        });
        while reader.read(&opens, 0).is_ok() {}
        let take = || BTreeMap::from_iter(opens.take().into_iter().map(|((_, path), usage)| (path, usage)));
        let found = take();
        run("mv written late");
        let later = take();
        run("umount --lazy \"$PWD\"");

        let usage = |name: &str| found.get(&top.path().join(name)).copied();
        let expected = [Some(Use::Read), Some(Use::Written), None];
        assert_eq!(["read", "written", "foreign"].map(usage), expected);
        assert!(later.contains_key(&top.path().join("late")));
    }
}
