//! Tests `holdfast import`. A tree with every kind of file and attribute is copied exactly, despite concurrent changes,
//! interruptions and a failover. An import that cannot work is refused before it changes anything.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::common::disks::{Disk, Disks, command};
use crate::common::{PATIENCE, all_output, assert_same, lab, ready, wait_other};
use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::options::find_binaries;
use holdfast_tests::lab::{Lab, LabOptions, Node};
use holdfast_tests::process::run_ok;
use holdfast_tests::workload::pattern::noise;
use rustix::fs::{SeekFrom, XattrFlags, lgetxattr, lsetxattr, seek};
use tempfile::TempDir;

fn scratch() -> TempDir {
    // The tests need extended attributes, ACLs and holes, which /tmp may not support.
    tempfile::Builder::new()
        .prefix("holdfast-import-")
        .tempdir_in("/var/tmp")
        .unwrap()
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Fills `source` with every kind of file and attribute that a tree can contain.
fn tree(source: &Path) {
    let at = |name: &str| source.join(name);
    for directory in ["postgresql/base/1", "pbx/recordings/2026", "pbx/log", "empty", "odd"] {
        fs::create_dir_all(at(directory)).unwrap();
    }
    for number in 0..300 {
        fs::write(
            at("postgresql/base/1").join(number.to_string()),
            noise(number as u64, number * 37),
        )
        .unwrap();
    }
    fs::write(at("pbx/recordings/2026/call.wav"), noise(1, 9_000_001)).unwrap();
    fs::write(at("pbx/log/day"), "a line\n").unwrap();
    fs::write(at("nothing"), "").unwrap();
    let sparse = File::create(at("sparse")).unwrap();
    sparse.set_len(3 << 30).unwrap();
    sparse.write_all_at(&noise(2, 10_000), 1 << 30).unwrap();
    sparse.write_all_at(b"end", (3 << 30) - 3).unwrap();
    fs::hard_link(at("pbx/recordings/2026/call.wav"), at("odd/the same call")).unwrap();
    fs::hard_link(at("nothing"), at("empty/nothing")).unwrap();
    symlink("../nowhere/at all", at("odd/dangling")).unwrap();
    symlink("/etc/hostname", at("odd/absolute")).unwrap();
    fs::write(source.join("odd").join(OsStr::from_bytes(b"new\nline \xff\xfe")), "odd").unwrap();
    drop(UnixListener::bind(at("odd/socket")).unwrap());
    command(&["mkfifo", text(&at("odd/pipe"))]);
    command(&["mknod", text(&at("odd/null")), "c", "1", "3"]);
    command(&["chown", "-R", "1234:2345", text(&at("postgresql"))]);
    command(&["chown", "-h", "77:88", text(&at("odd/dangling"))]);
    fs::set_permissions(at("postgresql"), PermissionsExt::from_mode(0o700)).unwrap();
    fs::set_permissions(at("pbx"), PermissionsExt::from_mode(0o3775)).unwrap();
    fs::set_permissions(at("pbx/log/day"), PermissionsExt::from_mode(0o4711)).unwrap();
    fs::set_permissions(at("nothing"), PermissionsExt::from_mode(0o000)).unwrap();
    command(&["setfacl", "-m", "u:1234:rwx,g:99:r-x,m::rw", text(&at("pbx/log/day"))]);
    command(&["setfacl", "-d", "-m", "u:1234:rwx", text(&at("pbx/log"))]);
    for (name, value) in [
        ("user.note", "for the file"),
        ("trusted.t", "only root's"),
        ("security.s", "x"),
    ] {
        lsetxattr(at("pbx/log/day"), name, value.as_bytes(), XattrFlags::empty()).unwrap();
        lsetxattr(at("pbx/log"), name, value.as_bytes(), XattrFlags::empty()).unwrap();
    }
    for (path, time) in [
        ("nothing", "1969-12-31 23:00:00.123456789 UTC"),
        ("postgresql/base", "2001-02-03 04:05:06.000000001 UTC"),
        ("odd/dangling", "2011-11-11 11:11:11.5 UTC"),
        ("pbx/recordings/2026/call.wav", "2026-01-01 00:00:00.999999999 UTC"),
    ] {
        command(&["touch", "-h", "-d", time, text(&at(path))]);
    }
    command(&["chmod", "750", text(source)]);
    // Backdate the new files. Import does not trust a recent mtime, because another write might not change it.
    command(&[
        "find",
        text(source),
        "-newermt",
        "-1 hour",
        "-exec",
        "touch",
        "-h",
        "-d",
        "-1 day",
        "{}",
        "+",
    ]);
}

/// Asserts that `mount` is an exact copy of `source`, so that rsync would change nothing.
fn assert_as_in(source: &Path, mount: &Path) {
    let said = command(&[
        "rsync",
        "-aHAXn",
        "--checksum",
        "--delete",
        // Compare times to the nanosecond.
        "--modify-window=-1",
        "--exclude=/lost+found",
        "--itemize-changes",
        &format!("{}/", text(source)),
        &format!("{}/", text(mount)),
    ]);
    assert_eq!(said, "", "rsync would change the copy of {}", source.display());
    // rsync does not notice names that are hard links in the copy but separate files in the source.
    let groups = |top: &Path| {
        let said = command(&["find", text(top), "-type", "f", "-printf", "%P:%n\\n"]);
        let mut lines: Vec<_> = said.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    assert_eq!(groups(source), groups(mount), "names and links");
}

fn import(lab: &Lab, node: &Node, words: &[&str]) -> (Option<i32>, String) {
    let output: Output = lab
        .exec(node.name(), &[&["holdfast", "import"], words].concat())
        .unwrap();
    (output.status.code(), all_output(&output))
}

fn imported(lab: &Lab, node: &Node, words: &[&str]) -> String {
    let (code, said) = import(lab, node, words);
    assert_eq!(code, Some(0), "{words:?}: {said}");
    said
}

/// A thread that keeps appending to a file, as a PBX does.
struct Writer {
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Writer {
    fn start(path: PathBuf) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let until = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut file = OpenOptions::new().create(true).append(true).open(path).unwrap();
            while !until.load(Ordering::SeqCst) {
                file.write_all(b"another line of the log\n").unwrap();
                pause(std::time::Duration::from_millis(1));
            }
        });
        Self {
            stop,
            thread: Some(thread),
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        drop(self.thread.take().unwrap().join());
    }
}

#[test]
fn a_tree_comes_in_as_it_is_while_it_is_in_use_and_at_its_end() {
    // The source is a separate file system, like the data volume of a PBX.
    let aside = scratch();
    let (image, point) = (aside.path().join("image"), aside.path().join("volume"));
    let volume = Disk::make(image, point, 200, &["mkfs.ext4", "-q", "-F", "-b", "4096", "-I", "256"]);
    let source = volume.point();
    tree(source);
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let mount = active.mnt();

    let writer = Writer::start(source.join("pbx/log/live"));
    let said = imported_or_changing(&lab, &active, text(source));
    assert!(said.contains("pbx/log/live") && said.contains("--final"), "{said}");
    // A final pass is refused while a process writes to the source.
    fs::write(source.join("pbx/log/new"), "a line\n").unwrap();
    let (code, said) = import(&lab, &active, &[text(source), "--final"]);
    assert!(code == Some(1) && said.contains("Stop the PBX"), "{code:?} {said}");
    drop(writer);
    // A file that was just written could change again without a new mtime. Its copy therefore gets a different mtime,
    // so that the next pass does not skip it.
    let modified = |root: &Path| fs::metadata(root.join("pbx/log/new")).unwrap().modified().unwrap();
    assert_ne!(modified(source), modified(&mount));

    // Change the source between the passes: overwrite, punch a hole, shrink, rename, remove, and change file types and
    // attributes.
    let at = |name: &str| source.join(name);
    let call = OpenOptions::new()
        .write(true)
        .open(at("pbx/recordings/2026/call.wav"))
        .unwrap();
    call.write_all_at(b"in the middle", 5_000_000).unwrap();
    drop(call);
    let sparse = OpenOptions::new().write(true).open(at("sparse")).unwrap();
    command(&[
        "fallocate",
        "--punch-hole",
        "-o",
        "1073741824",
        "-l",
        "8192",
        text(&at("sparse")),
    ]);
    sparse.write_all_at(b"new", 5000).unwrap();
    sparse.set_len(2 << 30).unwrap();
    drop(sparse);
    fs::rename(at("postgresql/base/1/17"), at("postgresql/base/1/seventeen")).unwrap();
    fs::remove_dir_all(at("empty")).unwrap();
    fs::write(at("empty"), "a file now").unwrap();
    fs::remove_file(at("odd/dangling")).unwrap();
    fs::create_dir(at("odd/dangling")).unwrap();
    fs::remove_file(at("odd/the same call")).unwrap();
    fs::write(at("odd/the same call"), "another one").unwrap();
    command(&["setfacl", "-b", text(&at("pbx/log/day"))]);
    lsetxattr(at("pbx/log/day"), "user.note", b"changed", XattrFlags::empty()).unwrap();
    command(&["chown", "5:6", text(&at("postgresql/base/1/20"))]);
    // Change a file's content but not its size or mtime. Only `--thorough` finds this.
    let time = fs::metadata(at("postgresql/base/1/200")).unwrap().modified().unwrap();
    let hidden = OpenOptions::new()
        .write(true)
        .open(at("postgresql/base/1/200"))
        .unwrap();
    hidden.write_all_at(b"hidden", 100).unwrap();
    hidden.set_modified(time).unwrap();
    drop(hidden);
    // Without this pause, the changes above could count as made during the pass.
    pause(std::time::Duration::from_millis(50));

    let report = aside.path().join("report");
    let words = [text(source), "--final", "--thorough", "--report", text(&report)];
    let said = imported(&lab, &active, &words);
    assert!(said.contains("The import is complete"), "{said}");
    let noticed = fs::read_to_string(&report).unwrap();
    assert!(noticed.contains("lost+found: skipped"), "{noticed}");
    assert_as_in(source, &mount);
    let copy = File::open(mount.join("sparse")).unwrap();
    assert_eq!(
        seek(&copy, SeekFrom::Data(8192)),
        Ok((1 << 30) + 8192),
        "holes stay holes"
    );
    let mut class = [0; 32];
    let len = lgetxattr(mount.join("postgresql/base"), "holdfast.class", &mut class).unwrap();
    assert_eq!(&class[..len], b"database", "the configuration's classes are given");
    assert_same(&lab);

    let (code, said) = import(&lab, &active, &[text(source)]);
    assert!(
        code == Some(1) && said.contains("is not empty"),
        "it is the PBX's now: {said}"
    );

    // `holdfast export` copies the tree back out, from the store of any node.
    let standby = lab.others(active.name())[0].clone();
    standby.kill().unwrap();
    let (config, back) = (standby.files().config(), scratch());
    let out = back.path().join("out");
    let words = ["holdfast", "export", "--config", text(&config), "--out", text(&out)];
    let exported = standby.exec_within(&words, PATIENCE).unwrap();
    assert!(
        exported.status.success(),
        "{}",
        String::from_utf8_lossy(&exported.stderr)
    );
    assert_as_in(source, &out);
}

/// Runs an import pass while a writer is active, and asserts that the pass reports changed files.
fn imported_or_changing(lab: &Lab, node: &Node, source: &str) -> String {
    let (code, said) = import(lab, node, &[source]);
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("changed during the import"), "{said}");
    said
}

#[test]
fn awkward_names_are_escaped_reversibly_and_never_split_a_line() {
    let (source, elsewhere) = (scratch(), scratch());
    let name = OsStr::from_bytes(b"a\nproblem\tb\x1b[31m\\n\xe9\xe2\x80\xae");
    let shown = r"a\nproblem\tb\x1b[31m\\n\xe9\xe2\x80\xae";
    fs::create_dir(source.path().join(name)).unwrap();
    // Import prints a note for a symbolic link that points outside the source. The note has its name and its target.
    let link = source.path().join(name).join("link");
    fs::write(elsewhere.path().join(name), "").unwrap();
    symlink(elsewhere.path().join(name), &link).unwrap();
    let report = elsewhere.path().join("report");
    let lab = lab(LabOptions::default());
    let active = ready(&lab);

    let output = imported(
        &lab,
        &active,
        &[text(source.path()), "--final", "--report", text(&report)],
    );
    let note = format!(
        "{}/{shown}/link: points to {}/{shown},",
        text(source.path()),
        text(elsewhere.path())
    );
    assert!(output.contains(&note), "{output:?}");
    let report = fs::read_to_string(report).unwrap();
    assert!(report.starts_with(&format!("note\t{note}")), "{report:?}");
    assert_eq!(report.lines().count(), 1, "{report:?}");

    lsetxattr(active.mnt().join(name), "holdfast.class", b"logs", XattrFlags::empty()).unwrap();
    let listed = lab.exec(active.name(), &["holdfast", "classes"]).unwrap();
    let listed = String::from_utf8(listed.stdout).unwrap();
    assert!(listed.contains(&format!("/{shown}: set manually")), "{listed:?}");
}

#[test]
fn an_import_goes_on_where_it_was_killed_and_on_another_node() {
    let source = scratch();
    let source = source.path();
    for directory in 0..10 {
        let directory = source.join(format!("d{directory}"));
        fs::create_dir(&directory).unwrap();
        for number in 0..60 {
            fs::write(directory.join(number.to_string()), noise(number, 100_000)).unwrap();
        }
    }
    command(&["find", text(source), "-exec", "touch", "-d", "-1 day", "{}", "+"]);
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    // The command runs outside the node's namespace, so that it survives when the node is killed.
    let begin = |node: &Node| {
        let mut command = Command::new(find_binaries(None).unwrap().join("holdfast"));
        command.args(["import", text(source), "--socket", text(&node.files().socket())]);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let some_are_there = |node: &Node, most: usize| {
        let there = wait_for("files to come in", PATIENCE, || {
            let count = (0..10)
                .filter_map(|at| fs::read_dir(node.mnt().join(format!("d{at}"))).ok())
                .map(Iterator::count)
                .sum::<usize>();
            Ok((count > most).then_some(()))
        });
        there.unwrap();
    };
    let mut killed = begin(&active);
    some_are_there(&active, 100);
    killed.kill().unwrap();
    killed.wait().unwrap();

    let ended = begin(&active);
    some_are_there(&active, 200);
    active.kill().unwrap();
    let output = ended.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("repeat the command"), "{said}");

    let next = wait_other(&lab, &active);
    let said = imported(&lab, &next, &[text(source), "--final"]);
    assert!(said.contains("The import is complete"), "{said}");
    assert!(
        !said.contains(" 0 unchanged"),
        "what was there was copied again: {said}"
    );
    assert_as_in(source, &next.mnt());
    assert_same(&lab);
}

#[test]
fn what_there_is_no_room_for_is_not_begun() {
    let source = scratch();
    let huge = source.path().join("huge");
    command(&["fallocate", "-l", "600M", text(&huge)]);
    let disks = Disks::ext4([700; 3]);
    let lab = lab(disks.options());
    let active = ready(&lab);
    let (code, said) = import(&lab, &active, &[text(source.path())]);
    assert!(code == Some(1) && said.contains("nothing was imported"), "{said}");
    assert_eq!(fs::read_dir(active.mnt()).unwrap().count(), 0);
    // Holes need no disk space.
    command(&["fallocate", "--punch-hole", "-o", "0", "-l", "600M", text(&huge)]);
    imported(&lab, &active, &[text(source.path()), "--final"]);
    assert_as_in(source.path(), &active.mnt());
}

/// `--accept` completes an import without the files that cannot be imported. The source is on tmpfs, which allows
/// larger files than Holdfast does.
#[test]
fn what_cannot_be_brought_in_can_be_done_without() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let source = tempfile::tempdir_in("/dev/shm").unwrap();
    fs::write(source.path().join("good"), "good").unwrap();
    let huge = File::create(source.path().join("huge")).unwrap();
    huge.set_len(17 << 40).unwrap();
    symlink("/usr", source.path().join("elsewhere")).unwrap();
    symlink("../../../etc/passwd", source.path().join("relative")).unwrap();
    let (code, said) = import(&lab, &active, &[text(source.path()), "--final"]);
    assert!(
        code == Some(1) && said.contains("Do not start the PBX"),
        "{code:?} {said}"
    );
    assert!(said.contains("points to /usr"), "{said}");
    assert!(said.contains("points to ../../../etc/passwd"), "{said}");
    // Pretend that an earlier pass has copied this file, which now cannot be imported.
    fs::write(active.mnt().join("huge"), "earlier").unwrap();
    // For this second file, pretend that an earlier pass has already set a partial copy aside.
    File::create(source.path().join("larger"))
        .unwrap()
        .set_len(18 << 40)
        .unwrap();
    fs::write(active.mnt().join("larger.holdfast-incomplete"), "earlier").unwrap();
    fs::write(active.mnt().join("larger"), "less").unwrap();
    let said = imported(&lab, &active, &[text(source.path()), "--final", "--accept"]);
    assert!(said.contains("except for the files listed above"), "{said}");
    let there = |name: &str| active.mnt().join(name).exists();
    assert!(there("good") && !there("huge"), "half a file isn't left under its name");
    assert!(there("huge.holdfast-incomplete"), "and may be all that there is");
    let kept = fs::read(active.mnt().join("larger.holdfast-incomplete")).unwrap();
    assert!(kept == b"earlier" && !there("larger"), "{kept:?}");
    let (code, said) = import(&lab, &active, &[text(source.path()), "--final"]);
    assert!(
        code == Some(1) && said.contains("no import into it is in progress"),
        "{code:?} {said}"
    );
}

#[test]
fn what_cannot_be_imported_is_said_before_anything_is_done() {
    let source = scratch();
    let other = scratch();
    fs::write(source.path().join("a"), "a").unwrap();
    command(&["touch", "-d", "-1 day", text(&source.path().join("a"))]);
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let refused = |node: &Node, words: &[&str], why: &str| {
        let (code, said) = import(&lab, node, words);
        assert!(code == Some(1) && said.contains(why), "{words:?}: {code:?} {said}");
    };
    let mount = active.mnt();
    refused(&active, &["/no/such/place"], "reading the directory /no/such/place");
    refused(&active, &[text(&source.path().join("a"))], "reading the directory");
    refused(&active, &["/"], "contain each other");
    refused(&active, &[text(lab.dir())], "contain each other");
    refused(&active, &[text(&mount)], "contain each other");
    refused(
        &active,
        &[text(source.path()), "--into", "../elsewhere"],
        "expected a directory below the mount",
    );
    fs::write(mount.join("mine"), "mine").unwrap();
    refused(&active, &[text(source.path())], "is not empty");
    assert_eq!(fs::read(mount.join("mine")).unwrap(), b"mine");
    let standby = lab.others(active.name())[0].clone();
    refused(
        &standby,
        &[text(source.path())],
        &format!("run it on {}", active.name()),
    );

    let first = imported(&lab, &active, &[text(source.path()), "--into", "part"]);
    assert!(first.contains("1 file verified by hash, 0 unchanged"), "{first}");
    refused(&active, &[text(other.path()), "--into", "part"], "is unfinished");
    let second = imported(&lab, &active, &[text(source.path()), "--into", "part", "--final"]);
    assert!(second.contains("; 0 B written"), "{second}");
    assert_as_in(source.path(), &mount.join("part"));

    // Import refuses to continue if a volume inside the source is no longer mounted, if its mount point is gone, or if
    // the source itself was replaced. It also refuses to import into a subdirectory of an unfinished import.
    let volume = source.path().join("volume");
    fs::create_dir(&volume).unwrap();
    command(&["mount", "-t", "tmpfs", "none", text(&volume)]);
    fs::write(volume.join("kept"), "kept").unwrap();
    let recent = import(&lab, &active, &[text(source.path()), "--into", "whole"]);
    command(&["umount", text(&volume)]);
    assert!(recent.1.contains("another file system is mounted here"), "{}", recent.1);
    refused(
        &active,
        &[text(source.path()), "--into", "whole", "--final"],
        "Mount it and repeat the command",
    );
    refused(
        &active,
        &[text(other.path()), "--into", "whole/part"],
        "parent directory is unfinished",
    );
    assert_eq!(fs::read(mount.join("whole/volume/kept")).unwrap(), b"kept");
    fs::remove_dir(&volume).unwrap();
    refused(
        &active,
        &[text(source.path()), "--into", "whole", "--final"],
        "Mount it and repeat the command",
    );
    assert_eq!(fs::read(mount.join("whole/volume/kept")).unwrap(), b"kept");
    let moved = source.path().with_extension("moved");
    fs::rename(source.path(), &moved).unwrap();
    fs::create_dir(source.path()).unwrap();
    refused(
        &active,
        &[text(source.path()), "--into", "whole", "--final"],
        "is unfinished",
    );
    fs::remove_dir(source.path()).unwrap();
    fs::rename(&moved, source.path()).unwrap();
    assert_eq!(fs::read(mount.join("whole/a")).unwrap(), b"a");
    fs::remove_file(source.path().join("a")).unwrap();
    refused(
        &active,
        &[text(source.path()), "--into", "whole", "--final"],
        "check that its volume is mounted",
    );
    // A source that contains only the `lost+found` of `mkfs` is refused too. Then check that import deletes nothing
    // from a file system that is mounted deep inside the copy.
    fs::create_dir(source.path().join("lost+found")).unwrap();
    refused(
        &active,
        &[text(source.path()), "--into", "whole", "--final"],
        "check that its volume is mounted",
    );
    fs::write(source.path().join("b"), "b").unwrap();
    let deep = mount.join("whole/gone/deep");
    fs::create_dir_all(&deep).unwrap();
    command(&["mount", "-t", "tmpfs", "none", text(&deep)]);
    fs::write(deep.join("archive"), "kept").unwrap();
    let (code, said) = import(&lab, &active, &[text(source.path()), "--into", "whole"]);
    let kept = fs::read(deep.join("archive"));
    command(&["umount", text(&deep)]);
    // Import may first fail on the volume that was unmounted above. In both cases it must delete nothing.
    assert!(code == Some(1) && said.contains("mounted"), "{said}");
    assert_eq!(kept.unwrap(), b"kept");
    // The source contains a bind mount of the Holdfast mount itself.
    let again = other.path().join("again");
    fs::create_dir(&again).unwrap();
    command(&["mount", "--bind", text(&mount), text(&again)]);
    let (code, said) = import(&lab, &active, &[text(other.path()), "--into", "loop"]);
    command(&["umount", text(&again)]);
    assert!(
        code == Some(1) && said.contains("the Holdfast mount under another name"),
        "{said}"
    );
    assert_same(&lab);
}

/// Follows a real migration: the database is imported while it runs, then stopped, imported again and started from the
/// mount.
#[test]
fn a_database_goes_on_from_where_it_was_imported() {
    const SERVER: &str = r#"
        data=$1; sockets=$2; shift 2
        run() { pg_ctl -D "$data" -l "$sockets/log" -w -o "-k $sockets -c listen_addresses= -p 5499" "$@" >/dev/null; }
        query() { psql -h "$sockets" -p 5499 -AtX "$@" postgres; }
        sums='SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(bbalance) FROM pgbench_branches), (SELECT count(*) FROM pgbench_history)'
    "#;
    let (source, sockets) = (scratch(), scratch());
    let database = source.path().join("postgresql/data");
    fs::create_dir_all(&database).unwrap();
    fs::set_permissions(source.path(), PermissionsExt::from_mode(0o755)).unwrap();
    command(&[
        "chown",
        "-R",
        "postgres:postgres",
        text(&source.path().join("postgresql")),
        text(sockets.path()),
    ]);
    let server = |data: &Path, script: &str| {
        let mut shell = Command::new("setpriv");
        shell.args(["--reuid=postgres", "--regid=postgres", "--clear-groups", "bash", "-euc"]);
        shell
            .arg(format!("{SERVER}\n{script}"))
            .args(["server", text(data), text(sockets.path())]);
        let programs = holdfast_tests::workload::postgresql::programs().unwrap();
        shell
            .env("PATH", format!("{}:/usr/bin:/bin", programs.display()))
            .current_dir("/");
        run_ok(&mut shell, PATIENCE).unwrap_or_else(|error| panic!("{error:#}"))
    };
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let begin =
        "initdb -k -A trust $data >/dev/null; run start; pgbench -i -s 2 -q -h $sockets -p 5499 postgres 2>/dev/null
        pgbench -T 600 -c 4 -h $sockets -p 5499 postgres >/dev/null 2>&1 & echo $! >$sockets/pgbench";
    server(&database, begin);
    // This pass may report changed files. Only the final pass must succeed.
    let (code, said) = import(&lab, &active, &[text(source.path())]);
    assert!(matches!(code, Some(0 | 1)), "{said}");
    let before = server(
        &database,
        "kill $(cat $sockets/pgbench); query -c \"$sums\"; run stop -m fast",
    );
    imported(&lab, &active, &[text(source.path()), "--final"]);

    let moved = active.mnt().join("postgresql/data");
    let after = server(
        &moved,
        "run start; query -c \"$sums\"; query -c CHECKPOINT >/dev/null; run stop -m fast; pg_checksums --check -D $data | grep Bad",
    );
    assert_eq!(after, format!("{before}Bad checksums:  0\n"));
    assert!(
        !before.ends_with("|0\n"),
        "nothing was changed beside the first pass: {before}"
    );
    assert_same(&lab);
}
