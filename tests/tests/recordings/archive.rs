//! The archive, in a directory and on an S3 server in the lab's network.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use holdfast_tests::lab::cluster_status::of_node;
use holdfast_tests::lab::{Lab, Node};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde_json::Value;

use super::{calls, listed, names_in, noise, options, parts_of, replace, run, try_run, unfinished_wav, wait_until};
use crate::common::classes::directory_of;
use crate::common::skip::skip;
use crate::common::{assert_same, content, lab, log, ready, seconds, status, wait_other, wait_problem};

const COUNT: u64 = 500;
const KEY_ID: &str = "holdfast-test";
const SECRET: &str = "the-secret-of-the-test";

/// The test's direct access to an archive, which bypasses Holdfast.
trait Store {
    fn stop(&mut self);
    fn start(&mut self);
    /// Returns the names in `recordings/`, each with a value that changes when the object is uploaded again.
    fn objects(&self) -> Vec<(String, String)>;
    /// Returns the concatenated contents of these objects.
    fn contents(&self, names: &[String]) -> Vec<u8>;
}

pub(super) fn name(number: u64) -> String {
    format!("call-{number:03}.wav")
}

/// Returns the content of a numbered recording. Recording 0 is large enough for a multipart upload.
pub(super) fn recording(number: u64) -> Vec<u8> {
    noise(
        number,
        if number == 0 {
            11 << 20
        } else {
            30_000 + number as usize
        },
    )
}

pub(super) fn record(node: &Node, numbers: Range<u64>) {
    numbers.for_each(|number| fs::write(calls(node).join(name(number)), recording(number)).unwrap());
}

fn archive_status(node: &Node) -> Value {
    of_node(node).unwrap()["recordings"]["archive"].clone()
}

pub(super) fn wait_archived(node: &Node, count: u64) {
    wait_until("the archived recordings", || {
        let archive = archive_status(node);
        let is_idle = archive["backlog_files"] == 0 && archive["scanning"] == false;
        let files = || listed(node, &calls(node), "recordings").into_iter();
        is_idle && files().filter(|file| file["state"] == "archived").count() as u64 == count
    });
}

/// Adds `[archive]` to this node's file and applies it to all nodes.
pub(super) fn configure(node: &Node, keys: &str) -> String {
    configure_with(node, keys, &["holdfast", "config", "apply", "--yes"])
}

fn configure_with(node: &Node, keys: &str, command: &[&str]) -> String {
    let mut file = fs::File::options().append(true).open(node.files().config()).unwrap();
    writeln!(file, "\n[archive]\nmib_s = 2\n{keys}").unwrap();
    let output = node.exec_within(command, seconds(60)).unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn all_arrive_once_through_a_failover_and_an_outage(lab: &Lab, keys: &str, store: &mut impl Store) {
    let first = ready(lab);
    directory_of("recordings", &first.mnt());
    record(&first, 0..100);
    configure(&first, keys);
    record(&first, 100..400);
    wait_until("some uploads", || {
        archive_status(&first)["uploaded_files"].as_u64() > Some(50)
    });
    first.kill().unwrap();
    let before = store.objects();
    assert!(before.len() < 400, "the failover came too late");

    let next = wait_other(lab, &first);
    wait_until("more uploads", || {
        archive_status(&next)["uploaded_files"].as_u64() > Some(20)
    });
    store.stop();
    record(&next, 400..COUNT);
    wait_problem(&next, "archive-failing", &["!"]);
    wait_until("the backlog", || {
        archive_status(&next)["backlog_files"].as_u64() >= Some(100)
    });
    let during_outage = status(&next);
    store.start();
    wait_archived(&next, COUNT);
    assert!(!status(&next).contains("archive-failing"));

    let (objects, names) = (store.objects(), Vec::from_iter((0..COUNT).map(name)));
    assert_eq!(Vec::from_iter(objects.iter().map(|(name, _)| name.clone())), names);
    assert!(
        before.iter().all(|object| objects.contains(object)),
        "a file was sent twice"
    );
    assert!(store.contents(&names) == Vec::from_iter((0..COUNT).flat_map(recording)));
    run(&next, &["verify", "--archive"], &calls(&next));
    assert!(!(during_outage + &log(&next, "holdfast")).contains(SECRET));

    let path = calls(&next).join(name(0));
    fs::remove_file(&path).unwrap();
    run(&next, &["restore"], &path);
    assert!(content(&path) == recording(0));
    assert_same(lab);
}

struct Directory(PathBuf);

impl Store for Directory {
    fn stop(&mut self) {
        fs::rename(&self.0, self.0.with_extension("away")).unwrap();
    }

    fn start(&mut self) {
        fs::rename(self.0.with_extension("away"), &self.0).unwrap();
    }

    fn objects(&self) -> Vec<(String, String)> {
        let directory = self.0.join("recordings");
        let identity = |name: String| {
            let found = directory.join(&name).metadata().ok()?;
            Some((name, format!("{} {:?}", found.ino(), found.modified().unwrap())))
        };
        let names = names_in(&directory).into_iter().filter(|name| name.ends_with(".wav"));
        names.filter_map(identity).collect()
    }

    fn contents(&self, names: &[String]) -> Vec<u8> {
        let read = |name: &String| {
            let path = self.0.join("recordings").join(name);
            let (bytes, hash) = (
                fs::read(&path).unwrap(),
                fs::read_to_string(path.with_extension("wav.blake3")),
            );
            assert_eq!(hash.unwrap(), format!("{}  {name}\n", blake3::hash(&bytes).to_hex()));
            bytes
        };
        names.iter().flat_map(read).collect()
    }
}

#[test]
fn five_hundred_recordings_reach_a_directory_through_a_failover_and_an_outage() {
    let (lab, root) = (lab(options()), tempfile::tempdir().unwrap());
    let mut store = Directory(root.path().join("archive"));
    fs::create_dir(&store.0).unwrap();
    all_arrive_once_through_a_failover_and_an_outage(&lab, &format!("url = {:?}", store.0), &mut store);
}

struct Minio<'a> {
    lab: &'a Lab,
    program: PathBuf,
    data: PathBuf,
    server: Option<Child>,
}

impl Minio<'_> {
    fn address(&self) -> String {
        format!("{}:9000", self.lab.id().address("client"))
    }

    fn curl(&self, options: &[&str], paths: impl IntoIterator<Item = String>) -> Option<Vec<u8>> {
        let user = format!("{KEY_ID}:{SECRET}");
        let fixed = [
            "curl",
            "--silent",
            "--fail",
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "--user",
            &user,
        ];
        let header = ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"];
        let mut words = Vec::from_iter(fixed.iter().chain(&header).chain(options).map(ToString::to_string));
        words.extend(
            paths
                .into_iter()
                .map(|path| format!("http://{}/{path}", self.address())),
        );
        let output = self.lab.client(&words).unwrap();
        output.status.success().then_some(output.stdout)
    }
}

impl Store for Minio<'_> {
    fn stop(&mut self) {
        if let Some(mut server) = self.server.take() {
            server.kill().unwrap();
            server.wait().unwrap();
        }
    }

    fn start(&mut self) {
        let mut command = self.lab.client_command(&self.program).unwrap();
        command.args(["server", "--quiet", "--address", &self.address(), "--certs-dir"]);
        command.arg(self.data.with_extension("certs")).arg(&self.data);
        command.envs([("MINIO_ROOT_USER", KEY_ID), ("MINIO_ROOT_PASSWORD", SECRET)]);
        command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]);
        self.server = Some(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
        wait_until("MinIO", || self.curl(&[], [String::new()]).is_some());
    }

    /// The bucket keeps versions, so an object that was uploaded twice is listed twice.
    fn objects(&self) -> Vec<(String, String)> {
        let listing = String::from_utf8(
            self.curl(&[], ["calls?prefix=site%2Frecordings&versions=".to_owned()])
                .unwrap(),
        )
        .unwrap();
        let between = |text: &str, start| text.split_once(start).unwrap().1.split('<').next().unwrap().to_owned();
        let versions = listing.split("<Version>").skip(1);
        Vec::from_iter(versions.map(|text| (between(text, "<Key>site/recordings/"), between(text, "<VersionId>"))))
    }

    fn contents(&self, names: &[String]) -> Vec<u8> {
        let paths = || names.iter().map(|name| format!("calls/site/recordings/{name}"));
        let head = String::from_utf8(self.curl(&["--head"], paths().take(1)).unwrap()).unwrap();
        assert!(head.contains(blake3::hash(&recording(0)).to_hex().as_str()), "{head}");
        self.curl(&[], paths()).unwrap()
    }
}

impl Drop for Minio<'_> {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Starts a lab and a MinIO server with a versioned bucket. `test` gets the `[archive]` settings for that bucket.
fn with_minio(test: impl FnOnce(&Lab, &str, &mut Minio<'_>)) {
    with_unversioned_minio(|lab, keys, store| {
        enable_versioning(store);
        test(lab, keys, store);
    });
}

fn enable_versioning(store: &Minio<'_>) {
    let versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let paths = ["calls?versioning=".to_owned()];
    store.curl(&["--request", "PUT", "--data", versioning], paths).unwrap();
}

fn with_unversioned_minio(test: impl FnOnce(&Lab, &str, &mut Minio<'_>)) {
    let path = std::env::var_os("PATH").unwrap();
    let mut candidates = std::env::split_paths(&path).map(|directory| directory.join("minio"));
    let Some(program) = candidates.find(|program| program.is_file()) else {
        return skip("minio is not installed (`scripts/setup.sh all`, with micromamba)");
    };
    let (lab, root) = (lab(options()), tempfile::tempdir().unwrap());
    let mut store = Minio {
        lab: &lab,
        program,
        data: root.path().join("data"),
        server: None,
    };
    store.start();
    store.curl(&["--request", "PUT"], ["calls".to_owned()]).unwrap();
    let credentials = root.path().join("credentials");
    let file = fs::File::options()
        .create_new(true)
        .write(true)
        .mode(0o600)
        .open(&credentials);
    writeln!(
        file.unwrap(),
        "AWS_ACCESS_KEY_ID={KEY_ID}\nAWS_SECRET_ACCESS_KEY={SECRET}"
    )
    .unwrap();
    let endpoint = format!("http://{}", store.address());
    let keys = format!("url = \"s3://calls/site\"\nendpoint = {endpoint:?}\ncredentials_file = {credentials:?}");
    test(&lab, &keys, &mut store);
}

#[test]
fn five_hundred_recordings_reach_an_s3_server_through_a_failover_and_an_outage() {
    with_minio(|lab, keys, store| {
        all_arrive_once_through_a_failover_and_an_outage(lab, keys, store);
        let active = ready(lab);
        run(&active, &["purge", "--yes"], &calls(&active).join(name(1)));
        assert_eq!(store.curl(&[], [format!("calls/site/recordings/{}", name(1))]), None);
        assert!(
            store.objects().iter().all(|(other, _)| *other != name(1)),
            "a version is left"
        );
        assert!(run(&active, &["reindex"], Path::new("")).contains("Added 0"));
    });
}

#[test]
fn a_purge_leaves_no_version_of_an_object_from_before_versioning() {
    with_unversioned_minio(|lab, keys, store| {
        let active = ready(lab);
        directory_of("recordings", &active.mnt());
        configure(&active, keys);
        record(&active, 1..4);
        wait_archived(&active, 3);
        run(&active, &["purge", "--yes"], &calls(&active).join(name(1)));
        enable_versioning(store);
        run(&active, &["purge", "--yes"], &calls(&active).join(name(2)));
        let left = Vec::from_iter(store.objects().into_iter().map(|(name, _)| name));
        assert_eq!(left, [name(3)]);
    });
}

fn only_what_is_confirmed_and_not_held_expires(lab: &Lab, keys: &str, store: &impl Store) {
    let (first, nothing) = (ready(lab), Path::new(""));
    let objects = || Vec::from_iter(store.objects().into_iter().map(|(name, _)| name));
    directory_of("recordings", &first.mnt());
    record(&first, 1..5);
    let keys = format!(
        "{keys}\nkeep_for = '2s'\nmixed = ['recordings']\ndelete_include = ['**/call-00[123].wav', '**/*ed.wav']"
    );
    let keys = format!("{keys}\n[recordings]\nkeep_s = 1");
    // A script confirms nothing without `--yes`.
    configure_with(&first, &keys, &["holdfast", "config", "apply"]);
    wait_problem(&first, "deletion-unconfirmed", &["recordings.keep_s"]);
    wait_archived(&first, 4);
    wait_problem(&first, "recordings-not-expiring", &["confirmed"]);
    let held = |node: &Node| calls(node).join("renamed.wav");
    run(&first, &["hold", "--reason", "case 7"], &calls(&first).join(name(1)));
    fs::rename(calls(&first).join(name(1)), held(&first)).unwrap();
    assert!(!try_run(&first, &["purge", "--yes"], &calls(&first)).status.success());
    let events = first.exec_within(&["holdfast", "events"], seconds(20)).unwrap();
    assert!(String::from_utf8_lossy(&events.stdout).contains("case 7"));
    holdfast_tests::clock::pause(seconds(3));
    assert_eq!(objects().len(), 4);

    let shown = run(lab.others(first.name())[0], &["retention", "--yes"], nothing);
    assert!(shown.contains("2  are deleted at once"), "{shown}");
    first.kill().unwrap();
    let next = wait_other(lab, &first);
    wait_until("the expiry", || objects() == [1, 4].map(name));
    assert_eq!(names_in(&calls(&next)), [name(4), "renamed.wav".into()]);
    fs::write(held(&next), "overwritten").unwrap();
    holdfast_tests::clock::pause(seconds(6));
    assert!(objects().contains(&name(1)));
    run(&next, &["purge", "--yes"], &parts_of(&held(&next))[0]);
    assert_eq!(listed(&next, &held(&next), "recordings")[0]["hold"]["reason"], "case 7");
    run(&next, &["release", "--reason", "settled"], &held(&next));
    wait_until("the end of the held recording", || {
        objects() == [name(4)] && !held(&next).exists()
    });
    assert!(!status(&next).contains("recordings-not-expiring"));
}

#[test]
fn a_saved_file_deletes_nothing_and_expiry_accounts_for_moved_and_linked_recordings() {
    let (root, lab) = (tempfile::tempdir().unwrap(), lab(options()));
    let active = ready(&lab);
    directory_of("recordings", &active.mnt());
    record(&active, 1..4);
    configure(&active, &format!("url = {:?}", root.path()));
    wait_archived(&active, 3);
    let [moved, linked, plain] = [1, 2, 3].map(|number| calls(&active).join(name(number)));
    fs::rename(moved, active.mnt().join("training.wav")).unwrap();
    fs::hard_link(&linked, active.mnt().join("link.wav")).unwrap();
    let mut file = fs::File::options().append(true).open(active.files().config()).unwrap();
    writeln!(file, "delete_after_s = 1").unwrap();
    wait_problem(&active, "deletion-unconfirmed", &["!", "archive.delete_after_s"]);
    holdfast_tests::clock::pause(seconds(4));
    assert!(plain.exists());
    run(&active, &["retention", "--yes"], Path::new(""));
    wait_until("the deletion", || !plain.exists());

    writeln!(file, "keep_for = 1").unwrap();
    wait_problem(&active, "recordings-not-expiring", &["confirmed"]);
    let shown = run(&active, &["retention", "--yes"], Path::new(""));
    assert!(
        shown.contains("2  are deleted at once") && shown.contains("other names"),
        "{shown}"
    );
    wait_problem(&active, "recordings-not-expiring", &["!", &name(2)]);
    let is_archived = |number| root.path().join("recordings").join(name(number)).exists();
    assert_eq!([1, 2, 3].map(is_archived), [false, true, false]);
    assert!(active.mnt().join("training.wav").exists() && linked.exists());
}

#[test]
fn a_hold_covers_the_same_content_when_it_returns_as_another_file() {
    let (root, lab) = (tempfile::tempdir().unwrap(), lab(options()));
    let active = ready(&lab);
    directory_of("recordings", &active.mnt());
    record(&active, 1..2);
    configure(&active, &format!("url = {:?}", root.path()));
    wait_archived(&active, 1);
    let [path, aside] = [name(1), "aside.wav".into()].map(|name| calls(&active).join(name));
    run(&active, &["hold", "--reason", "case 7"], &path);
    fs::rename(&path, &aside).unwrap();
    fs::copy(&aside, &path).unwrap();
    wait_archived(&active, 2);
    assert!(!try_run(&active, &["purge", "--yes"], &path).status.success() && path.exists());
    run(&active, &["release", "--reason", "settled"], &aside);
    run(&active, &["purge", "--yes"], &path);
}

#[test]
fn recordings_expire_in_a_directory_unless_they_are_held() {
    let root = tempfile::tempdir().unwrap();
    only_what_is_confirmed_and_not_held_expires(
        &lab(options()),
        &format!("url = {:?}", root.path()),
        &Directory(root.path().into()),
    );
}

#[test]
fn recordings_expire_on_an_s3_server_unless_they_are_held() {
    with_minio(|lab, keys, store| only_what_is_confirmed_and_not_held_expires(lab, keys, store));
}

#[test]
fn the_local_file_goes_only_while_the_archive_has_it_and_a_purge_removes_every_copy() {
    let root = tempfile::tempdir().unwrap();
    let options = options().set("archive.url", root.path().to_str().unwrap());
    let options = options.set("recordings.keep_truncated", false);
    let lab = lab(options.set("archive.delete_after_s", "8s"));
    let active = ready(&lab);
    let directory = directory_of("recordings", &active.mnt());
    let archived = |name: &str| root.path().join("recordings").join(name);
    let [damaged, rewritten, renamed] =
        ["damaged.wav", "rewritten.wav", "renamed.wav"].map(|name| directory.join(name));
    fs::write(&damaged, recording(1)).unwrap();
    fs::write(&rewritten, recording(2)).unwrap();
    wait_archived(&active, 2);
    fs::write(archived("damaged.wav"), noise(9, recording(1).len())).unwrap();
    assert_eq!(
        try_run(&active, &["verify", "--archive"], &damaged).status.code(),
        Some(1)
    );
    fs::write(&rewritten, recording(3)).unwrap();
    wait_until("the second content", || names_in(&archived("")).len() == 6);
    fs::rename(&rewritten, &renamed).unwrap();

    wait_until("the deletion", || names_in(&directory).is_empty());
    assert!(!damaged.exists() && !renamed.exists());
    assert!(content(&archived("rewritten.wav")) == recording(2));
    run(&active, &["restore"], &directory);
    assert!(content(&damaged) == recording(1) && content(&renamed) == recording(3));

    run(&active, &["purge", "--yes"], &renamed);
    assert_eq!(names_in(&archived("")), ["damaged.wav", "damaged.wav.blake3"]);
    let nothing = |path: &Path| !try_run(&active, &["restore"], path).status.success();
    assert!(nothing(&renamed) && nothing(&rewritten));
    assert_same(&lab);
}

#[test]
fn huge_sparse_files_are_named_in_status_and_hold_up_no_recording() {
    let root = tempfile::tempdir().unwrap();
    let lab = lab(options().set("archive.url", root.path().to_str().unwrap()));
    let active = ready(&lab);
    let directory = directory_of("recordings", &active.mnt());
    // There are more of them than concurrent uploads.
    let sparse = Vec::from_iter((0..6).map(|number| directory.join(format!("sparse-{number}.wav"))));
    for path in &sparse {
        let mut file = fs::File::create(path).unwrap();
        file.write_all(&unfinished_wav(1, 2, 8000)).unwrap();
        file.set_len(8 << 40).unwrap();
    }
    wait_problem(&active, "archive-failing", &["sparse-", "holes"]);
    record(&active, 1..3);
    let is_archived = |number| root.path().join("recordings").join(name(number)).exists();
    wait_until("the other uploads", || is_archived(1) && is_archived(2));
    sparse.iter().for_each(|path| fs::remove_file(path).unwrap());
    wait_archived(&active, 2);
    wait_until("the end of the problem", || {
        !status(&active).contains("archive-failing")
    });
}

#[test]
fn the_copies_of_a_renamed_directory_are_listed_under_its_new_name() {
    let root = tempfile::tempdir().unwrap();
    let lab = lab(options().set("archive.url", root.path().to_str().unwrap()));
    let active = ready(&lab);
    let directory = directory_of("recordings", &active.mnt());
    fs::create_dir_all(directory.join("current/pcaps")).unwrap();
    fs::write(directory.join("current/pcaps/call"), recording(1)).unwrap();
    wait_archived(&active, 1);
    fs::rename(directory.join("current"), directory.join("earlier")).unwrap();
    wait_until("a single entry", || {
        listed(&active, &directory, "recordings").len() == 1
    });
    // A restored backup brings the same content back under the old path, and the two recordings share an object.
    fs::create_dir_all(directory.join("current/pcaps")).unwrap();
    fs::write(directory.join("current/pcaps/call"), recording(1)).unwrap();
    wait_archived(&active, 2);
    assert!(run(&active, &["purge", "--yes"], &directory.join("current")).contains("its object stays"));
    let path = directory.join("earlier/pcaps/call");
    fs::remove_file(&path).unwrap();
    run(&active, &["restore"], &path);
    assert!(content(&path) == recording(1));

    // When a restore sets a recording aside, its archived copy keeps the original path.
    wait_archived(&active, 1);
    let aside = active.mnt().join(holdfast_config::defaults::SET_ASIDE);
    fs::create_dir(&aside).unwrap();
    fs::rename(&path, aside.join("call")).unwrap();
    holdfast_tests::clock::pause(seconds(2));
    assert!(run(&active, &["purge", "--yes"], &path).contains("removed"));
    assert!(aside.join("call").exists() && listed(&active, &active.mnt(), "recordings").is_empty());
}

#[test]
fn recordings_without_a_file_follow_their_directory_through_a_failover() {
    let root = tempfile::tempdir().unwrap();
    let lab = lab(options().set("recordings.keep_replaced", true));
    let first = ready(&lab);
    directory_of("recordings", &first.mnt());
    let at = |path: &str| calls(&first).join(path);
    // The second content replaces the file, which keeps a version.
    let record_in = |directory: &str, number| {
        fs::create_dir_all(at(directory)).unwrap();
        for content in [recording(10 + number), recording(number)] {
            replace(&at(directory).join(name(number)), content);
        }
    };
    let directories = ["current/day", "current/removed", "current-2"];
    directories
        .iter()
        .zip(1..)
        .for_each(|(directory, number)| record_in(directory, number));
    configure(&first, &format!("url = {:?}\ndelete_after_s = 1", root.path()));
    wait_until("the deletions", || {
        directories.iter().all(|it| names_in(&at(it)).is_empty())
    });
    fs::remove_dir(at("current/removed")).unwrap();
    fs::rename(at("current"), at("earlier")).unwrap();
    record_in("current/day", 4);
    fs::rename(at("earlier/day"), at("earlier/monday")).unwrap();
    renameat_with(CWD, at("earlier/monday"), CWD, at("current-2"), RenameFlags::EXCHANGE).unwrap();
    // A rename that fails moves nothing.
    fs::rename(at("earlier"), at("current")).unwrap_err();
    first.kill().unwrap();

    let next = wait_other(&lab, &first);
    let at = |path: &str| calls(&next).join(path);
    fs::rename(at("earlier"), at("old")).unwrap();
    let expected = [
        "current-2/call-001.wav",
        "current/day/call-004.wav",
        "old/monday/call-003.wav",
        "old/removed/call-002.wav",
    ];
    let assert_listed = |expected: &[&str]| {
        for part in ["recordings", "versions"] {
            let items = listed(&next, &calls(&next), part);
            let paths = BTreeSet::from_iter(items.iter().map(|item| next.mnt().join(item["path"].as_str().unwrap())));
            assert_eq!(paths, expected.iter().map(|path| at(path)).collect(), "{part}");
        }
    };
    assert_listed(&expected);
    wait_until("the new path in the archive's index", || {
        let mut grep = std::process::Command::new("grep");
        grep.args(["-rqF", expected[3]])
            .arg(root.path().join(".holdfast/index"))
            .status()
            .unwrap()
            .success()
    });
    run(&next, &["purge", "--yes"], &at("old"));
    assert_listed(&expected[..2]);
    for directory in &directories[1..] {
        assert_eq!(names_in(&root.path().join("recordings").join(directory)), [""; 0]);
    }
    let (id, to) = (blake3::hash(&recording(1)).to_hex(), next.mnt().join("restored"));
    run(
        &next,
        &["restore", "--id", &id[..12], "--to", to.to_str().unwrap()],
        &at(expected[0]),
    );
    assert!(content(&to) == recording(1));
}

#[test]
fn a_directory_moved_to_a_configured_path_is_archived_and_restore_names_what_it_leaves_out() {
    let root = tempfile::tempdir().unwrap();
    let lab = lab(options());
    let active = ready(&lab);
    fs::create_dir_all(active.mnt().join("new/recordings")).unwrap();
    fs::write(active.mnt().join("new/recordings/call"), recording(1)).unwrap();
    fs::rename(active.mnt().join("new"), active.mnt().join("pbx")).unwrap();
    configure(&active, &format!("url = {:?}\ndelete_after_s = 1", root.path()));
    let directory = active.mnt().join("pbx/recordings");
    wait_until("the first deletion", || names_in(&directory).is_empty());
    fs::write(directory.join("call"), recording(2)).unwrap();
    wait_until("the second deletion", || names_in(&directory).is_empty());
    let output = try_run(&active, &["restore"], &directory);
    let hint = format!("--id {}", &blake3::hash(&recording(1)).to_hex()[..12]);
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stderr).contains(&hint),
        "{output:?}"
    );
}

#[test]
fn only_unused_recordings_are_deleted_and_a_new_cluster_finds_them() {
    let root = tempfile::tempdir().unwrap();
    let first = lab(options());
    let active = ready(&first);
    let (directory, outside) = (directory_of("recordings", &active.mnt()), active.mnt().join("tmp"));
    fs::create_dir_all(outside.join("day")).unwrap();
    fs::create_dir(directory.join("mixed")).unwrap();
    let inside = ["played", "out", "mixed/logo", "mixed/call", "mixed/unwanted"].map(|name| directory.join(name));
    for (number, path) in (1..).zip(
        ["day/call", "linked"]
            .map(|name| outside.join(name))
            .iter()
            .chain(&inside),
    ) {
        fs::write(path, recording(number)).unwrap();
    }
    fs::rename(outside.join("day"), directory.join("day")).unwrap();
    fs::rename(directory.join("out"), outside.join("out")).unwrap();
    fs::hard_link(outside.join("linked"), directory.join("linked")).unwrap();
    fs::remove_file(outside.join("linked")).unwrap();
    let rule = "delete_after_s = 3\nmixed = ['recordings/mixed']\ndelete_include = ['**/call']";
    let printed = configure(&active, &format!("url = {:?}\n{rule}", root.path()));
    assert!(
        printed.contains("removes 4 files") && printed.contains("no longer play"),
        "{printed}"
    );
    let mut late = fs::File::create(outside.join("late")).unwrap();
    fs::rename(outside.join("late"), directory.join("late")).unwrap();
    let play_until_gone = |names: &[&str]| {
        wait_until("the deletion", || {
            assert!(content(&directory.join("played")) == recording(3));
            names.iter().all(|name| !directory.join(name).exists())
        });
    };
    play_until_gone(&["day/call", "linked", "mixed/call"]);
    late.write_all(b"late").unwrap();
    drop(late);
    play_until_gone(&["late"]);
    wait_problem(&active, "archive-mixed-directory", &["2 files"]);
    assert_eq!(names_in(&outside), ["out"]);

    fs::remove_file(directory.join("mixed/unwanted")).unwrap();
    run(&active, &["restore"], &directory.join("mixed"));
    assert_eq!(names_in(&directory.join("mixed")), ["call", "logo"]);
    fs::remove_file(root.path().join("recordings/late")).unwrap();
    assert!(!try_run(&active, &["verify", "--archive"], &directory).status.success());
    wait_problem(&active, "archive-copy-missing", &["late"]);
    // A new recording takes the name, so the purge must be told which one is meant.
    let newer = fs::File::create(directory.join("late")).unwrap();
    assert!(
        !try_run(&active, &["purge", "--yes"], &directory.join("late"))
            .status
            .success()
    );
    let id = &blake3::hash(b"late").to_hex()[..12];
    run(&active, &["purge", "--yes", "--id", id], &directory.join("late"));
    fs::remove_file(directory.join("late")).unwrap();
    drop(newer);
    wait_until("the end of the problem", || {
        !status(&active).contains("archive-copy-missing")
    });
    drop(first);

    let second = lab(options().set("archive.url", root.path().to_str().unwrap()));
    let active = ready(&second);
    let path = directory_of("recordings", &active.mnt()).join("day/call");
    wait_archived(&active, 6);
    run(&active, &["restore"], &path);
    assert!(content(&path) == recording(1));
}

#[test]
fn status_shows_what_is_archived_privately_and_an_id_purges_one_content_with_an_event() {
    let root = tempfile::tempdir().unwrap();
    let lab = lab(options().set("recordings.keep_replaced", true));
    let active = ready(&lab);
    assert!(configure(&active, &format!("url = {:?}", root.path())).contains("covers no file"));
    wait_problem(&active, "archive-covers-nothing", &["!"]);
    let file = directory_of("recordings", &active.mnt()).join("day/call.wav");
    fs::create_dir(file.parent().unwrap()).unwrap();
    for (number, copies) in [(1, "1 archived, last upload"), (2, "2 archived, last upload")] {
        replace(&file, recording(number));
        wait_until("the census", || {
            status(&active).contains(&format!("1 file covered, {copies}"))
        });
    }
    assert!(!status(&active).contains("archive-covers-nothing"));
    let objects = root.path().join("recordings/day");
    let mode = |path: &Path| path.metadata().unwrap().mode() & 0o777;
    assert_eq!((mode(&objects), mode(&objects.join("call.wav"))), (0o700, 0o600));

    let version = listed(&active, &file, "versions")[0]["id"].as_str().unwrap().to_owned();
    let printed = run(&active, &["purge", "--yes", "--id", &version], &file);
    assert_eq!(printed.lines().count(), 2, "{printed}");
    assert!(content(&file) == recording(2) && listed(&active, &file, "versions").is_empty());
    assert!(names_in(&objects).len() == 2 && !objects.join("call.wav").exists());
    let events =
        || String::from_utf8(active.exec_within(&["holdfast", "events"], seconds(60)).unwrap().stdout).unwrap();
    let command = format!("finished `holdfast recordings purge --yes --id {version} ./recordings/day/call.wav`");
    wait_until("the event", || {
        events()
            .lines()
            .any(|it| it.contains(&command) && it.contains("removed 1 recording"))
    });

    fs::remove_dir_all(file.parent().unwrap()).unwrap();
    run(&active, &["restore"], &file);
    assert_eq!(mode(file.parent().unwrap()), 0o700);
}
