//! Tests on a real cluster what docs/internals/semantics.md says about file classes, and that classes survive a
//! failover.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::common::classes::{CLASSES, directory_of};
use crate::common::disks::Disks;
use crate::common::{
    Held, PATIENCE, Pending, assert_same, content, lab, ready, start, wait_other, wait_problem, write,
};
use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::{LabOptions, Node, cluster_status};
use holdfast_tests::workload::writers::close;
use rustix::fs::lgetxattr;

const MIB: usize = 1 << 20;
/// Enough time for any call that is not blocked.
const SOON: Duration = Duration::from_secs(3);

fn attribute(path: &Path, name: &str) -> io::Result<String> {
    let mut value = [0; 100];
    let len = lgetxattr(path, name, &mut value)?;
    Ok(String::from_utf8_lossy(&value[..len]).into_owned())
}

fn class(path: &Path) -> String {
    attribute(path, "holdfast.class").unwrap()
}

fn seal(path: &Path) -> Option<String> {
    attribute(path, "holdfast.seal").ok()
}

/// Waits until the file has the seal of `bytes`. The seal is added shortly after the last `close`.
fn assert_sealed(path: &Path, bytes: &[u8]) {
    let expected = blake3::hash(bytes).to_hex().to_string();
    let sealed = wait_for("a seal", PATIENCE, || {
        Ok((seal(path).as_ref() == Some(&expected)).then_some(()))
    });
    sealed.unwrap_or_else(|error| panic!("{error:#}: {:?}, not {expected}", seal(path)));
}

/// Creates one directory for each class, named after the class.
fn directories(active: &Node) {
    for class in CLASSES {
        directory_of(class, &active.mnt());
    }
}

fn write_and_close(path: PathBuf) -> Pending<io::Result<()>> {
    start(move || {
        let mut file = File::create(path)?;
        file.write_all(b"x")?;
        close(file)
    })
}

/// Writes and syncs a file in a separate process. If the test process held the descriptor, any child that it spawned
/// meanwhile would close its copy at `exec` and block there.
fn write_and_sync(path: PathBuf) -> Pending<bool> {
    start(move || {
        let mut command = Command::new("dd");
        command.args(["if=/dev/zero", "bs=1", "count=1", "conv=fsync"]);
        let output = command.arg(format!("of={}", path.display())).output();
        output.is_ok_and(|output| output.status.success())
    })
}

/// Both standbys are paused. While the lease lasts, only writes in classes that wait for no standby may return.
#[test]
fn only_sequenced_classes_return_what_no_other_node_has() {
    let options = LabOptions::default().set("mount.request_deadline_ms", 6000);
    let lab = lab(options.set("timers.election_ticks", 40));
    let active = ready(&lab);
    directories(&active);
    let files = CLASSES.map(|class| Held::new(File::create(active.mnt().join(class).join("a")).unwrap()));
    for standby in lab.others(active.name()) {
        standby.pause().unwrap();
    }
    let pending = files.each_ref().map(|file| file.write_at(b"here alone", 0));
    for (class, pending) in CLASSES.iter().zip(&pending) {
        let sequenced = ["database", "logs", "prompts"].contains(class);
        // These waits are shorter than the lease, although a busy machine may use up the margin.
        let outcome = pending.within(Duration::from_millis(if sequenced { 1500 } else { 100 }));
        if sequenced {
            assert!(matches!(outcome, Some(Ok(_))), "{class}: {outcome:?}");
        } else {
            assert!(outcome.is_none(), "{class} returned what no other node has");
        }
    }
    let resume = || {
        for standby in lab.others(active.name()) {
            standby.resume().unwrap();
        }
        lab.wait_all_up_to_date(PATIENCE).unwrap();
        lab.wait_ready(PATIENCE).unwrap()
    };
    if resume() == active.name() {
        // Even these classes are bounded: once 4 MiB have reached no second node, further writes wait.
        static MUCH: [u8; 6 * MIB] = [b'm'; 6 * MIB];
        for standby in lab.others(active.name()) {
            standby.pause().unwrap();
        }
        let much = files[1].write_at(&MUCH, 0).within(Duration::from_millis(400));
        assert!(much.is_none(), "6 MiB that no other node has: {much:?}");
        resume();
    }
    assert_same(&lab);
}

#[test]
fn with_write_behind_only_writes_to_recordings_return_early() {
    let lab = lab(LabOptions::default()
        .set("timers.election_ticks", 40)
        .set("recordings.write_behind", true));
    let active = ready(&lab);
    directories(&active);
    let (listed, _) = classes(&lab, &active, &[]);
    assert!(listed.contains("recordings.write_behind is on"), "{listed}");
    let call = active.mnt().join("recordings/call.wav");
    let mut recording = File::create(&call).unwrap();
    let other = Held::new(File::create(active.mnt().join("default/a")).unwrap());
    let standbys = lab.others(active.name());
    standbys.iter().for_each(|standby| standby.pause().unwrap());

    recording.write_all(b"audio").unwrap();
    let created = active.mnt().join("recordings/next");
    let (closed, created) = (start(move || close(recording)), start(move || fs::create_dir(created)));
    let written = other.write_at(b"x", 0);
    let moment = Duration::from_millis(100);
    let returned = [
        closed.within(moment).is_some(),
        created.within(moment).is_some(),
        written.within(moment).is_some(),
    ];
    standbys.iter().for_each(|standby| standby.resume().unwrap());
    assert_eq!(returned, [false; 3], "close, mkdir, and a write in the default class");

    closed.within(PATIENCE).expect("close returns").unwrap();
    assert_sealed(&call, b"audio");
    assert_same(&lab);
}

#[test]
fn keep_ctime_skips_only_what_changes_nothing() {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
    let lab = lab(LabOptions::default()
        .set("recordings.keep_ctime", true)
        .set("timers.hold_ms", 0));
    let active = ready(&lab);
    directories(&active);
    let chmod = |file: &File, mode| file.set_permissions(fs::Permissions::from_mode(mode));
    let [file, ..] = ["recordings", "logs", "durable"].map(|class| {
        let file = File::create(active.mnt().join(class).join("a")).unwrap();
        let state = || {
            file.metadata()
                .map(|it| (it.mode() & 0o7777, (it.ctime(), it.ctime_nsec())))
                .unwrap()
        };
        chmod(&file, 0o6755).unwrap();
        let first = state();
        chmod(&file, 0o6755).unwrap();
        assert_eq!(state(), first);
        fchown(&file, Some(0), Some(0)).unwrap();
        let second = state();
        assert!(second.0 == 0o755 && second.1 > first.1, "{second:?}");
        fchown(&file, Some(0), Some(0)).unwrap();
        assert_eq!(state(), second);
        file
    });
    assert_same(&lab);
    let standbys = lab.others(active.name());
    standbys.iter().for_each(|standby| standby.pause().unwrap());
    pause(Duration::from_secs(2));
    let without_lease = start(move || chmod(&file, 0o755)).within(PATIENCE);
    standbys.iter().for_each(|standby| standby.resume().unwrap());
    without_lease.expect("it ends").unwrap_err();
}

#[test]
fn write_behind_on_one_node_is_reported_until_it_is_applied() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let mut config = File::options().append(true).open(active.files().config()).unwrap();
    config.write_all(b"\n[recordings]\nwrite_behind = true\n").unwrap();
    wait_problem(&active, "config-differs", &["recordings.write_behind"]);
    let applied = active.exec_within(&["holdfast", "config", "apply"], PATIENCE).unwrap();
    let applied = String::from_utf8(applied.stdout).unwrap();
    assert!(
        applied.contains("In effect now") && !applied.contains("never in effect"),
        "{applied}"
    );
    let waited = active.exec_within(&["holdfast", "wait"], PATIENCE).unwrap();
    assert!(waited.status.success(), "{waited:?}");
    for node in lab.nodes() {
        let ended = wait_for("the end of config-differs", PATIENCE, || {
            let view = cluster_status::of_node(node)?;
            let problems = view["problems"].as_array().unwrap();
            let is_gone = problems.iter().all(|problem| problem["id"] != "config-differs");
            anyhow::ensure!(is_gone, "{} still reports {problems:?}", node.name());
            Ok(Some(()))
        });
        ended.unwrap();
    }
}

/// The disks of both standbys are frozen. Calls that wait for a second disk must block, and all others must return.
#[test]
fn closing_and_writing_wait_for_disks_where_the_class_says_so() {
    let disks = Disks::ext4([900; 3]);
    let lab = lab(disks.options().set("mount.request_deadline_ms", 20_000));
    let active = ready(&lab);
    directories(&active);
    let held = |class: &str| Held::new(File::create(active.mnt().join(class).join("held")).unwrap());
    let logs = [held("logs"), held("logs")];
    let standbys: Vec<_> = lab.others(active.name()).into_iter().cloned().collect();
    let frozen = [0, 1].map(|at| disks.of(standbys[at].name()).freeze());

    let closed = CLASSES.map(|class| (class, write_and_close(active.mnt().join(class).join("closed"))));
    for (class, closed) in &closed {
        let waits = ["recordings", "prompts", "durable"].contains(class);
        let outcome = closed.within(if waits { Duration::from_millis(700) } else { SOON });
        if waits {
            assert!(outcome.is_none(), "{class}: closed with one disk: {outcome:?}");
        } else {
            assert!(matches!(outcome, Some(Ok(()))), "{class}: {outcome:?}");
        }
    }
    let synced = CLASSES.map(|class| write_and_sync(active.mnt().join(class).join("synced")));
    for (class, synced) in CLASSES.iter().zip(&synced) {
        let early = synced.within(Duration::from_millis(300));
        assert!(early.is_none(), "{class}: fsync returned with one disk: {early:?}");
    }
    // In the class `logs`, a write waits if more than 1 MiB is uncommitted, or if any change has been uncommitted for
    // over a second. That second has passed by now.
    static LINES: [u8; MIB] = [b'l'; MIB];
    let first = logs[0]
        .write_at(&LINES[..MIB / 2], 0)
        .within(Duration::from_millis(700));
    assert!(first.is_none(), "logs more than a second ahead of the disks: {first:?}");
    drop(frozen);
    for (class, closed) in &closed {
        if let Some(outcome) = closed.within(PATIENCE) {
            outcome.unwrap_or_else(|error| panic!("{class}: {error}"));
        }
    }
    for synced in &synced {
        assert!(synced.within(PATIENCE).expect("fsync returns"));
    }

    // Test only the time limit: write a few bytes, and a few more just over a second later.
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let frozen = [0, 1].map(|at| disks.of(standbys[at].name()).freeze());
    let early = logs[0].write_at(&LINES[..10], 0).within(SOON);
    assert!(matches!(early, Some(Ok(_))), "a log waits for a disk: {early:?}");
    pause(Duration::from_millis(1050));
    let late = logs[1].write_at(&LINES[..10], 0);
    let outcome = late.within(Duration::from_millis(300));
    assert!(outcome.is_none(), "logs more than a second ahead: {outcome:?}");
    drop(frozen);
    late.within(PATIENCE).expect("the write returns").unwrap();

    // Test only the size limit: write more than 1 MiB in less than a second.
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let frozen = [0, 1].map(|at| disks.of(standbys[at].name()).freeze());
    let within = logs[0].write_at(&LINES[..MIB / 2], 0);
    let beyond = logs[1].write_at(&LINES[..MIB * 3 / 4], 0);
    let outcomes = [
        within.within(Duration::from_millis(900)),
        beyond.within(Duration::from_millis(300)),
    ];
    drop(frozen);
    // The two writes run concurrently, so either may be the one that fits within the limit.
    let returned = outcomes.iter().filter(|outcome| matches!(outcome, Some(Ok(_)))).count();
    assert_eq!(
        returned, 1,
        "one is within a MiB ahead of the disks, both are beyond: {outcomes:?}"
    );
    assert_same(&lab);
}

#[test]
fn classes_and_seals_outlive_their_node() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    directories(&active);
    let bytes: Vec<u8> = (0..2_000_003_u32).map(|at| (at % 253) as u8).collect();
    let call = |node: &Node| node.mnt().join("recordings/call.wav");
    let mut file = File::create(call(&active)).unwrap();
    file.write_all(&bytes).unwrap();
    // This recording is still open when the node dies.
    let mut open = File::create(active.mnt().join("recordings/open.wav")).unwrap();
    open.write_all(&bytes[..64_000]).unwrap();
    let open = Held::new(open);
    close(file).unwrap();
    assert_sealed(&call(&active), &bytes);
    write(active.mnt().join("prompts/hello.wav"), bytes.clone())
        .within(PATIENCE)
        .unwrap()
        .unwrap();
    active.kill().unwrap();
    drop(open);

    let next = wait_other(&lab, &active);
    for name in CLASSES {
        assert_eq!(class(&next.mnt().join(name)), name);
    }
    assert_eq!(seal(&call(&next)), Some(blake3::hash(&bytes).to_hex().to_string()));
    assert_eq!(content(&call(&next)), bytes);
    assert_eq!(content(&next.mnt().join("prompts/hello.wav")), bytes);
    // The received part of the open recording is present. It has no seal, which shows that it was never closed.
    let open = next.mnt().join("recordings/open.wav");
    assert_eq!(content(&open), &bytes[..64_000]);
    assert_eq!(seal(&open), None);
    let file = OpenOptions::new().write(true).open(&open).unwrap();
    file.write_all_at(b"RIFF", 0).unwrap();
    close(file).unwrap();
    let mut repaired = bytes[..64_000].to_vec();
    repaired[..4].copy_from_slice(b"RIFF");
    assert_sealed(&open, &repaired);
    assert_same(&lab);
}

/// A PBX that is stopped for a switchover ends all its calls at once. Their recordings must be sealed before the other
/// node takes over.
#[test]
fn a_planned_switch_leaves_no_recording_without_a_seal() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let directory = directory_of("recordings", &active.mnt());
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let calls: Vec<(String, Vec<u8>)> = (0..40_u8)
        .map(|call| (format!("{call}.wav"), vec![call; 2 << 20]))
        .collect();
    let open = calls.iter().map(|(name, bytes)| {
        let mut file = File::create(directory.join(name)).unwrap();
        file.write_all(bytes).unwrap();
        file
    });
    let open: Vec<File> = open.collect();
    drop(open);
    let switched = active.exec_within(&["holdfast", "switchover"], PATIENCE).unwrap();
    assert!(switched.status.success(), "{switched:?}");
    let next = wait_other(&lab, &active);
    let unsealed = calls.iter().filter(|(name, bytes)| {
        let sealed = seal(&next.mnt().join("recordings").join(name));
        sealed != Some(blake3::hash(bytes).to_hex().to_string())
    });
    assert_eq!(unsealed.count(), 0, "of {}", calls.len());
    assert_same(&lab);
}

/// Two open files change to a class whose `close` waits for the disks. The read-write descriptor then waits. The
/// write-only one does not, because for such a descriptor that was decided at `open`.
#[test]
fn closing_goes_by_the_class_that_the_file_has_by_then() {
    let disks = Disks::ext4([900; 3]);
    let lab = lab(disks.options().set("mount.request_deadline_ms", 20_000));
    let active = ready(&lab);
    let directory = directory_of("default", &active.mnt());
    let open = |name: &str, read| {
        let mut how = OpenOptions::new();
        let file = how.create(true).write(true).read(read).open(directory.join(name));
        file.unwrap()
    };
    let (both, written) = (open("both", true), open("written", false));
    let (said, good) = classes(&lab, &active, &["set", "prompts", "--all", directory.to_str().unwrap()]);
    assert!(good, "{said}");
    let standbys: Vec<_> = lab.others(active.name()).into_iter().cloned().collect();
    let frozen = [0, 1].map(|at| disks.of(standbys[at].name()).freeze());
    // This duplicate keeps the file open for the rest of the test. The `close` of `both` must wait for the disks
    // although it is not the last one.
    let _copy = Held::new(both.try_clone().unwrap());
    let ended = [both, written].map(|mut file| {
        start(move || {
            file.write_all(b"x")?;
            close(file)
        })
    });
    let outcome = ended[1].within(SOON);
    assert!(matches!(outcome, Some(Ok(()))), "opened for writing alone: {outcome:?}");
    let outcome = ended[0].within(Duration::from_millis(700));
    assert!(outcome.is_none(), "closed with one disk: {outcome:?}");
    drop(frozen);
    ended[0].within(PATIENCE).expect("closing ends").unwrap();
    assert_same(&lab);
}

#[test]
fn what_was_not_closed_after_writing_has_no_seal_and_a_renamed_directory_keeps_its_class() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let directory = directory_of("recordings", &active.mnt());
    let call = directory.join("call.wav");
    fs::write(&call, [7; 5000]).unwrap();
    assert_sealed(&call, &[7; 5000]);
    let name = std::ffi::CString::new(call.to_str().unwrap()).unwrap();
    // SAFETY: `name` is NUL-terminated and outlives the call.
    assert_eq!(unsafe { libc::truncate(name.as_ptr(), 4000) }, 0);
    assert_eq!(seal(&call), None, "cut without being opened");
    let reopen = |path: &Path| close(OpenOptions::new().write(true).open(path).unwrap()).unwrap();
    reopen(&call);
    assert_sealed(&call, &[7; 4000]);

    let later = directory_of("default", &active.mnt());
    let old = later.join("old.wav");
    fs::write(&old, [8; 5000]).unwrap();
    let (said, good) = classes(&lab, &active, &["set", "recordings", "--all", later.to_str().unwrap()]);
    assert!(good, "{said}");
    assert_eq!((class(&old).as_str(), seal(&old)), ("recordings", None));
    reopen(&old);
    assert_sealed(&old, &[8; 5000]);

    fs::create_dir(active.mnt().join("pbx")).unwrap();
    fs::create_dir(active.mnt().join("calls")).unwrap();
    let named = active.mnt().join("pbx/recordings");
    fs::rename(active.mnt().join("calls"), &named).unwrap();
    assert_eq!(class(&named), "default");
    let (said, good) = classes(&lab, &active, &["--json"]);
    let document: serde_json::Value = serde_json::from_str(&said).unwrap();
    let mut configured = document["configured"].as_array().unwrap().iter();
    let rule = configured.find(|rule| rule["path"] == "/pbx/recordings");
    assert!(good && rule.is_some_and(|rule| rule["is"] == "default"), "{said}");
    assert_same(&lab);
}

/// Runs `holdfast classes` on a node. Returns its output and whether it succeeded.
fn classes(lab: &holdfast_tests::lab::Lab, node: &Node, words: &[&str]) -> (String, bool) {
    let command = [&["holdfast", "classes"], words].concat();
    let output = lab.exec(node.name(), &command).unwrap();
    let said = [output.stdout, output.stderr].concat();
    (String::from_utf8_lossy(&said).into_owned(), output.status.success())
}

#[test]
fn the_operator_sees_and_changes_classes() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let at = |name: &str| active.mnt().join(name);
    for made in [
        "postgresql/base",
        "pbx/recordings/may",
        "pbx/log",
        "archive/old/deep",
        "archive/own",
    ] {
        fs::create_dir_all(at(made)).unwrap();
    }
    fs::write(at("archive/old/deep/file"), "x").unwrap();
    for (path, expected) in [
        (".", "default"),
        ("postgresql/base", "database"),
        ("pbx", "default"),
        ("pbx/recordings/may", "recordings"),
        ("pbx/log", "logs"),
        ("archive/old/deep/file", "default"),
    ] {
        assert_eq!(class(&at(path)), expected, "{path}");
    }
    let text = |name: &str| at(name).to_str().unwrap().to_owned();
    let run = |words: &[&str]| {
        let (said, good) = classes(&lab, &active, words);
        assert!(good, "{words:?}: {said}");
        said
    };
    let refused = |words: &[&str]| {
        let (said, good) = classes(&lab, &active, words);
        assert!(!good, "{words:?}: {said}");
        said
    };
    run(&["set", "logs", &text("archive/own")]);
    let said = run(&["set", "prompts", "--all", &text("archive")]);
    assert!(said.contains("prompts"), "{said}");
    assert_eq!(class(&at("archive/old/deep/file")), "prompts");
    assert_eq!(class(&at("archive/own")), "logs", "it has one of its own");
    let all = run(&[]);
    for line in [
        "/archive: set manually",
        "/archive/own: set manually",
        "/postgresql: set from [classes]",
    ] {
        assert!(all.contains(line), "{line:?} isn't in\n{all}");
    }
    assert!(all.contains("/pbx/prompts: listed in [classes]"), "{all}");
    let json: serde_json::Value = serde_json::from_str(&run(&["--json"])).unwrap();
    assert_eq!(json["given"].as_array().unwrap().len(), 5, "{json:#}");
    let shown = run(&["show", &text("archive/old/deep/file")]);
    assert!(
        shown.contains("class prompts") && shown.contains("inherited from /archive"),
        "{shown}"
    );
    run(&["clear", &text("archive"), "--all"]);
    assert_eq!(class(&at("archive/old/deep/file")), "default");
    assert!(refused(&["set", "fast", &text("archive")]).contains("expected default"));
    assert!(refused(&["set", "logs", &text("archive/old/deep/file")]).contains("expected a directory"));
    assert!(refused(&["show", "/proc"]).contains("not on a Holdfast file system"));

    // A standby can list the classes, but cannot show the class of a path.
    let standby = lab.others(active.name())[0].clone();
    let (said, good) = classes(&lab, &standby, &[]);
    assert!(good && said.contains("/archive/own"), "{said}");
    let (said, good) = classes(
        &lab,
        &standby,
        &["show", standby.mnt().join("archive").to_str().unwrap()],
    );
    assert!(!good && said.contains("this node is not active"), "{said}");

    // A user other than root may read the class, but not change it.
    let as_nobody = |words: &[&str]| {
        let all = [
            &["setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups"],
            words,
        ]
        .concat();
        lab.exec(active.name(), &all).unwrap()
    };
    let own = at("archive/own");
    fs::set_permissions(&own, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
    let own = own.to_str().unwrap();
    let got = as_nobody(&["getfattr", "--only-values", "-n", "holdfast.class", own]);
    assert_eq!(String::from_utf8_lossy(&got.stdout), "logs");
    let set = as_nobody(&["setfattr", "-n", "holdfast.class", "-v", "default", own]);
    assert!(!set.status.success());
    assert_eq!(class(Path::new(own)), "logs");
    fs::remove_dir(own).unwrap();
    assert!(!run(&[]).contains("/archive/own"));
    assert_same(&lab);
}

#[test]
fn status_names_write_behind_for_a_recorder_that_only_waits() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let dir = directory_of("recordings", &active.mnt());
    let script = "exec 3>a 4>b 5>c; until [ -e stop ]; do echo >&3; echo >&4; echo >&5; done";
    let mut recorder = Command::new("sh")
        .args(["-ec", script])
        .current_dir(&dir)
        .spawn()
        .unwrap();
    wait_problem(
        &active,
        "recorder-waiting",
        &["waits for the mount", "write_behind", "100 ms"],
    );
    fs::write(dir.join("stop"), "").unwrap();
    assert!(recorder.wait().unwrap().success());
}
