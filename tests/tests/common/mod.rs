//! Helpers for the cluster tests. Each test runs in a lab: a cluster of three nodes in network namespaces on this
//! machine.
//!
//! An access to a mount may hang, so the helpers in this file run it on its own thread, which the test can await with a
//! timeout. A thread that does hang is released when the lab is taken down.
#![allow(dead_code, reason = "each test file uses its own part of this")]

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use holdfast_tests::clock::{now, pause, wait_for, wait_for_status};
use holdfast_tests::lab::{CheckVerdict, Lab, LabOptions, Node};
use holdfast_tests::process::run_ok;
use holdfast_tests::workload::pattern::Pattern;
use parking_lot::Mutex;
use rustix::process::Signal;

use apart::apart;

pub(crate) mod apart;
pub(crate) mod classes;
pub(crate) mod delays;
pub(crate) mod disks;
pub(crate) mod limits;
pub(crate) use holdfast_tests::packages;
pub(crate) mod replace;
pub(crate) mod sampler;
#[path = "../../skip.rs"]
pub(crate) mod skip;
pub(crate) mod watch;

pub(crate) const PATIENCE: Duration = Duration::from_secs(40);
/// The extra time that timing assertions allow for a busy test machine.
pub(crate) const SLACK: Duration = Duration::from_secs(3);

pub(crate) fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

pub(crate) fn linux_is_at_least(oldest: [u32; 2]) -> bool {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    let version = release.split('.').map_while(|number| number.parse::<u32>().ok());
    version.ge(oldest)
}

/// Returns the path of `holdfast-bench`. The gate does not build it, so scripts/suite/catalog.py names its tests.
pub(crate) fn bench_program() -> PathBuf {
    let program = Path::new(env!("CARGO_BIN_EXE_holdfast-lab")).with_file_name("holdfast-bench");
    assert!(program.exists(), "run `scripts/build.sh holdfast-bench`");
    program
}

pub(crate) fn lab(options: LabOptions) -> Lab {
    lab_for(options, watch::TEST_LIMIT)
}

/// Starts a lab with its own time limit, for a test that takes longer than the others.
pub(crate) fn lab_for(options: LabOptions, limit: Duration) -> Lab {
    let lab = Lab::up(options).unwrap_or_else(|error| panic!("the lab comes up: {error:#}"));
    watch::watch(&lab, limit);
    lab
}

/// Returns the configuration of a PBX unit that runs the shell command `line`. The unit writes its pid to `pbx.pid` in
/// the node's directory.
pub(crate) fn pbx(line: &str) -> String {
    let pid = "{dir}/pbx.pid";
    format!(
        r#"
[[unit]]
name = "pbx"
start = ["/bin/sh", "-c", "echo $$ > {pid}; {line}"]
stop = ["/bin/sh", "-c", "kill $(cat {pid})"]
status = ["/bin/sh", "-c", "kill -0 $(cat {pid})"]
"#
    )
}

/// Waits until the active node is writable and both standbys are up to date. Returns the active node.
pub(crate) fn ready(lab: &Lab) -> Node {
    let active = lab.wait_ready(PATIENCE).unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    lab.node(&active).clone()
}

pub(crate) fn wait_other(lab: &Lab, former: &Node) -> Node {
    let next = lab.wait_active_other_than(former.name(), PATIENCE).unwrap();
    lab.wait_writable(&next, PATIENCE).unwrap();
    lab.node(&next).clone()
}

/// Starts any daemons that are not running, and asserts that the three replicas are identical.
pub(crate) fn assert_same(lab: &Lab) {
    for node in lab.nodes() {
        node.start().unwrap();
    }
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let outcome = lab.check().unwrap();
    assert_eq!(outcome.verdict, CheckVerdict::Same, "{}", outcome.said);
}

/// Asserts that the daemon still runs on every node. A refused request must not stop any of them.
pub(crate) fn assert_all_run(lab: &Lab) {
    for node in lab.nodes() {
        let runs = node.daemon("holdfast").is_some();
        assert!(runs, "{} died:\n{}", node.name(), node.log_tails(20));
    }
}

/// The result of work that runs on another thread.
pub(crate) struct Pending<T>(Receiver<T>);

impl<T> Pending<T> {
    /// Waits for the result. Returns `None` if it does not arrive within `limit`.
    pub(crate) fn within(&self, limit: Duration) -> Option<T> {
        self.0.recv_timeout(limit).ok()
    }
}

pub(crate) fn start<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Pending<T> {
    let (done, pending) = channel();
    // The receiver may be gone if the caller has timed out.
    thread::spawn(move || drop(done.send(work())));
    Pending(pending)
}

/// Writes a new file on another thread, without an fsync.
pub(crate) fn write(path: PathBuf, content: impl Into<Vec<u8>>) -> Pending<io::Result<()>> {
    let content = content.into();
    apart(move || fs::write(path, content))
}

/// Writes and fsyncs a new file on another thread.
pub(crate) fn write_synced(path: PathBuf, content: impl Into<Vec<u8>>) -> Pending<io::Result<()>> {
    let content = content.into();
    apart(move || {
        let mut file = File::create(path)?;
        file.write_all(&content)?;
        file.sync_all()
    })
}

pub(crate) fn read(path: PathBuf) -> Pending<io::Result<Vec<u8>>> {
    apart(move || fs::read(path))
}

/// Reads a file from a mount that is expected to respond. Panics with the file's name if the read fails or hangs.
pub(crate) fn content(path: &Path) -> Vec<u8> {
    read(path.to_owned())
        .within(PATIENCE)
        .unwrap_or_else(|| panic!("reading {} hangs", path.display()))
        .unwrap_or_else(|error| panic!("reading {}: {error}", path.display()))
}

pub(crate) const RECORD: usize = 512;

/// The content of every file of records, whatever its name.
fn records() -> Pattern {
    Pattern::of("records")
}

/// A thread that appends numbered records to a file until it is stopped or fails, and counts the acknowledged ones.
pub(crate) struct Appender {
    acknowledged: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    ended: Pending<Option<io::Error>>,
}

impl Appender {
    /// Starts appending. With `sync`, a record counts as acknowledged only after it has been synced.
    pub(crate) fn start(path: PathBuf, sync: bool) -> Self {
        let (acknowledged, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (count, until) = (Arc::clone(&acknowledged), Arc::clone(&stop));
        let ended = apart(move || append(&path, sync, &count, &until).err());
        Self {
            acknowledged,
            stop,
            ended,
        }
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    pub(crate) fn wait_for(&self, count: u64) {
        let reached = wait_for("acknowledged records", PATIENCE, || {
            Ok((self.acknowledged() >= count).then_some(()))
        });
        reached.unwrap_or_else(|error| panic!("{error:#}, there are {}", self.acknowledged()));
    }

    /// Stops appending. Returns the number of acknowledged records, and the error if one ended the thread.
    pub(crate) fn finish(self) -> (u64, Option<io::Error>) {
        self.stop.store(true, Ordering::SeqCst);
        let error = self.ended.within(PATIENCE).expect("a write ends by its deadline");
        (self.acknowledged.load(Ordering::SeqCst), error)
    }
}

fn append(path: &Path, sync: bool, count: &AtomicU64, until: &AtomicBool) -> io::Result<()> {
    let mut file = OpenOptions::new().create(true).append(true).open(path)?;
    for number in 0_u64.. {
        if until.load(Ordering::SeqCst) {
            break;
        }
        file.write_all(&records().bytes(number * RECORD as u64, RECORD))?;
        if sync {
            file.sync_data()?;
        }
        count.store(number + 1, Ordering::SeqCst);
        pause(Duration::from_millis(2));
    }
    Ok(())
}

/// Asserts that the file has at least `acknowledged` records, and that all its bytes are correct.
pub(crate) fn assert_records(path: &Path, acknowledged: u64) {
    let bytes = content(path);
    let name = path.display();
    let found = (bytes.len() / RECORD) as u64;
    assert!(
        found >= acknowledged,
        "{name}: {found} records of {acknowledged} acknowledged ones"
    );
    assert_eq!(records().first_difference(0, &bytes), None, "{name} has a wrong byte");
}

/// A thread that repeatedly opens and reads a file. Tests use it to detect a mount that answers when it should not.
pub(crate) struct Reader {
    answers: Arc<Mutex<Vec<Answer>>>,
    stop: Arc<AtomicBool>,
}

#[derive(Debug, Clone)]
pub(crate) struct Answer {
    pub(crate) asked: Instant,
    pub(crate) answered: Instant,
    pub(crate) content: Vec<u8>,
}

impl Reader {
    pub(crate) fn start(path: PathBuf) -> Self {
        let (answers, stop) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(false)));
        let (into, until) = (Arc::clone(&answers), Arc::clone(&stop));
        apart(move || {
            while !until.load(Ordering::SeqCst) {
                let asked = now();
                if let Ok(content) = fs::read(&path) {
                    let answered = now();
                    into.lock().push(Answer {
                        asked,
                        answered,
                        content,
                    });
                }
                pause(Duration::from_millis(10));
            }
        });
        Self { answers, stop }
    }

    /// Stops reading and returns the successful reads. Does not wait for a read that hangs.
    pub(crate) fn finish(self) -> Vec<Answer> {
        self.stop.store(true, Ordering::SeqCst);
        self.answers.lock().clone()
    }
}

/// An open file whose `close` may hang. Dropping it closes the file on a separate thread.
pub(crate) struct Held(Option<File>);

impl Held {
    pub(crate) fn new(file: File) -> Self {
        Self(Some(file))
    }

    pub(crate) fn file(&self) -> File {
        self.0
            .as_ref()
            .expect("there until the drop")
            .try_clone()
            .expect("a free descriptor")
    }

    pub(crate) fn write_at(&self, content: &'static [u8], offset: u64) -> Pending<io::Result<usize>> {
        let file = Held::new(self.file());
        start(move || file.0.as_ref().expect("there until the drop").write_at(content, offset))
    }

    pub(crate) fn sync(&self) -> Pending<io::Result<()>> {
        let file = Held::new(self.file());
        start(move || file.0.as_ref().expect("there until the drop").sync_all())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let file = self.0.take();
        thread::spawn(move || drop(file));
    }
}

/// The first shell command in a new mount namespace. The namespace has copies of the mounts of all labs, and their
/// agents would report `stale-directory-in-use` when one of those ends.
pub(crate) const DROP_COPIED_MOUNTS: &str = "umount --all --lazy --no-canonicalize --types fuse.holdfast 2>/dev/null";

/// Returns the output of `holdfast status` on this node, with each wrapped entry and its advice joined into one line.
pub(crate) fn status(node: &Node) -> String {
    let output = node.exec_within(&["holdfast", "status"], seconds(10)).unwrap();
    String::from_utf8_lossy(&output.stdout).replace("\n    ", " ")
}

/// Waits until one line of `holdfast status` contains all these words.
pub(crate) fn wait_status(node: &Node, words: &[&str]) {
    let has_all = |line: &str| words.iter().all(|word| line.contains(word));
    let shown = wait_for_status("a line of status", PATIENCE, || {
        Ok(status(node).lines().any(has_all).then_some(()))
    });
    shown.unwrap_or_else(|error| panic!("{error:#} with {words:?}:\n{}", status(node)));
}

/// Waits until status has the problem `id`, with these details in its line. The detail "!" matches the mark with which
/// status shows an alarm.
pub(crate) fn wait_problem(node: &Node, id: &str, details: &[&str]) {
    wait_status(node, &[&[format!("[{id}]").as_str()], details].concat());
}

/// Returns the text of a daemon's log file.
pub(crate) fn log(node: &Node, daemon: &str) -> String {
    let text = fs::read(node.files().log(daemon)).unwrap_or_default();
    String::from_utf8_lossy(&text).into_owned()
}

/// Deletes a daemon's log file, so that `wait_logged` does not match a line from an earlier run of the daemon. The node
/// must not be running.
pub(crate) fn forget_log(node: &Node, daemon: &str) {
    fs::remove_file(node.files().log(daemon)).unwrap();
}

/// Waits until a daemon's log contains all these words in one line.
pub(crate) fn wait_logged(node: &Node, daemon: &str, words: &[&str]) {
    let found = wait_for("a line in the log", seconds(90), || {
        let text = log(node, daemon);
        Ok(text
            .lines()
            .any(|line| words.iter().all(|word| line.contains(word)))
            .then_some(()))
    });
    if let Err(error) = found {
        panic!(
            "{error:#} with {words:?} of {daemon} on {}:\n{}",
            node.name(),
            log(node, daemon)
        );
    }
}

/// Stops the node's daemon gracefully and waits until it has exited.
pub(crate) fn stop(node: &Node) {
    node.signal_daemon("holdfast", Signal::TERM).unwrap();
    let ended = wait_for("the end of the daemon", PATIENCE, || {
        Ok(node.daemon("holdfast").is_none().then_some(()))
    });
    ended.unwrap();
}

/// Returns whether one of the node's interfaces has the VIP.
pub(crate) fn holds_vip(lab: &Lab, node: &str) -> bool {
    let output = lab.exec(node, &["ip", "-o", "-4", "addr", "show"]).unwrap();
    String::from_utf8_lossy(&output.stdout).contains(&format!(" {}/", lab.vip()))
}

/// Returns a command's standard output, followed by its standard error.
pub(crate) fn all_output(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned()
}

/// Runs `ip` on the node, with these arguments separated by spaces.
pub(crate) fn ip(node: &Node, arguments: &str) {
    run_ok(node.command("ip").unwrap().args(arguments.split(' ')), PATIENCE).unwrap();
}

/// Runs a switchover on `asked`, with retries: a node that has just started is not yet ready to take over.
pub(crate) fn switch(asked: &Node, to: &Node) {
    wait_for("the switchover", PATIENCE, || {
        let mut command = asked.command("holdfast")?;
        run_ok(command.args(["switchover", "--to", to.name()]), seconds(60)).map(Some)
    })
    .unwrap();
}
