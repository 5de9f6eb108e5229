//! `holdfast recordings`: interrupted recordings and their repair, kept versions, and the archive.

mod archive;
mod protection;
mod versions;

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::{LabOptions, Node};
use holdfast_tests::process::run_ok;
use holdfast_tests::workload::pattern::noise;
use serde_json::Value;

use crate::common::classes::directory_of;
use crate::common::{Held, PATIENCE, assert_same, content, lab, ready, seconds, wait_other};

fn options() -> LabOptions {
    LabOptions {
        agent: false,
        ..LabOptions::default()
    }
}

/// A WAV file of 8 kHz and one channel as a recorder leaves it in mid-call, with both sizes still zero.
fn unfinished_wav(format: u16, bytes_per_sample: u16, samples: usize) -> Vec<u8> {
    let block = bytes_per_sample;
    let fields = [format, 1, 8000, 0, 8000 * block, 0, block, 8 * block].map(u16::to_le_bytes);
    let audio = noise(format.into(), samples * usize::from(block));
    [
        b"RIFF\0\0\0\0WAVEfmt \x10\0\0\0",
        &fields.concat()[..],
        b"data\0\0\0\0",
        &audio,
    ]
    .concat()
}

fn try_run(node: &Node, words: &[&str], path: &Path) -> Output {
    let mut words = [&["holdfast", "recordings"], words, &[path.to_str().unwrap()]].concat();
    words.retain(|word| !word.is_empty());
    node.exec_within(&words, seconds(120)).unwrap()
}

pub(crate) fn run(node: &Node, words: &[&str], path: &Path) -> String {
    let output = try_run(node, words, path);
    let [printed, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned());
    assert!(output.status.success(), "{words:?}: {printed}{errors}");
    printed
}

/// Returns one array from the output of `holdfast recordings verify --json`. `part` is `recordings` or `versions`.
pub(crate) fn listed(node: &Node, path: &Path, part: &str) -> Vec<Value> {
    let document: Value = serde_json::from_str(&run(node, &["verify", "--json"], path)).unwrap();
    document[part].as_array().unwrap().clone()
}

pub(crate) fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, 3 * PATIENCE, || Ok(holds().then_some(()))).unwrap();
}

fn names_in(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names = Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
    names.sort();
    names
}

/// Returns the files with the audio that was truncated from this recording, oldest first.
fn parts_of(path: &Path) -> Vec<PathBuf> {
    let prefix = format!("{}.until-", path.file_stem().unwrap().display());
    let names = names_in(path.parent().unwrap()).into_iter();
    let parts = names.filter(|name| name.starts_with(&prefix));
    parts.map(|name| path.with_file_name(name)).collect()
}

/// Writes a recording by a rename. With `keep_replaced`, the one that was there becomes a kept version.
pub(crate) fn replace(path: &Path, bytes: impl AsRef<[u8]>) {
    let new = path.with_extension("new");
    fs::write(&new, bytes).unwrap();
    fs::rename(new, path).unwrap();
}

fn calls(node: &Node) -> PathBuf {
    node.mnt().join("recordings")
}

fn leave_open(path: &Path, bytes: &[u8]) -> Held {
    let mut file = File::create(path).unwrap();
    file.write_all(bytes).unwrap();
    Held::new(file)
}

/// The number of samples that sox decodes.
fn samples(path: &Path) -> usize {
    let script = r#"sox "$0" --type u8 - | wc --bytes"#;
    let printed = run_ok(Command::new("sh").args(["-c", script]).arg(path), seconds(30));
    printed.unwrap().trim().parse().unwrap()
}

#[test]
fn sox_reads_an_interrupted_wav_at_its_full_length_after_the_repair() {
    let lab = lab(options().set("recordings.repair_after_failover", false));
    let first = ready(&lab);
    let directory = directory_of("recordings", &first.mnt());
    let files = [
        ("pcm.wav", unfinished_wav(1, 2, 24_000)),
        ("alaw.wav", unfinished_wav(6, 1, 24_000)),
        ("ulaw.wav", unfinished_wav(7, 1, 24_000)),
    ];
    let _open = Vec::from_iter(
        files
            .iter()
            .map(|(name, bytes)| leave_open(&directory.join(name), bytes)),
    );
    let _other = leave_open(&directory.join("other.mp3"), &noise(0, 5000));
    assert!(
        listed(&first, &directory, "recordings")
            .iter()
            .all(|file| file["state"] == "open")
    );
    assert!(run(&first, &["repair"], &directory).starts_with("Repaired 0 "));
    // The pipe's reader has exited before the command starts, so a verification cannot finish.
    for (command, exit_code) in [("list", 0), ("verify", 1)] {
        let script = r#"exec > >(:); wait $!; exec holdfast recordings "$0" "$1""#;
        let words = ["bash", "-c", script, command, directory.to_str().unwrap()];
        let output = first.exec_within(&words, seconds(120)).unwrap();
        assert_eq!(output.status.code(), Some(exit_code), "{command}: {output:?}");
    }
    first.kill().unwrap();

    let next = wait_other(&lab, &first);
    let directory = calls(&next);
    for file in listed(&next, &directory, "recordings") {
        assert_eq!(file["state"], "interrupted", "{file}");
        assert_eq!(file["interrupted_by"]["from"], first.name(), "{file}");
    }
    // This also puts the wrong header into the page cache.
    assert_eq!(samples(&directory.join("pcm.wav")), 0);
    assert!(run(&next, &["repair"], &directory).contains("Repaired 3 "));
    for (name, bytes) in &files {
        let path = directory.join(name);
        assert_eq!(samples(&path), 24_000, "{name}");
        assert!(content(&path)[44..] == bytes[44..], "{name}");
        let file = &listed(&next, &path, "recordings")[0];
        assert_eq!(file["seal"], blake3::hash(&content(&path)).to_hex().as_str());
        assert_eq!(
            (&file["matches_seal"], &file["duration_ms"]),
            (&true.into(), &3000.into())
        );
    }
    assert_eq!(content(&directory.join("other.mp3")), noise(0, 5000));
    run(&next, &["repair", "--undo"], &directory.join("pcm.wav"));
    assert!(content(&directory.join("pcm.wav")) == files[0].1);
    assert_same(&lab);
}

/// Records with another process, and kills that while it has the file open.
fn record_and_crash(path: &Path, bytes: &[u8]) {
    let mut recorder = Command::new("sh");
    recorder.args(["-c", r#"exec cat >"$0""#]).arg(path);
    let mut recorder = recorder.stdin(Stdio::piped()).spawn().unwrap();
    recorder.stdin.as_ref().unwrap().write_all(bytes).unwrap();
    wait_until("the audio", || fs::read(path).is_ok_and(|found| found == bytes));
    recorder.kill().unwrap();
    recorder.wait().unwrap();
}

#[test]
fn interrupted_recordings_are_repaired_and_finished_ones_never_change() {
    let lab = lab(options().set("recordings.settle_s", 6));
    let first = ready(&lab);
    let directory = directory_of("recordings", &first.mnt());
    let wav = unfinished_wav(1, 2, 40_000);
    let wait_repaired = |path: &Path| {
        wait_until("the repair", || content(path) != wav);
        assert_eq!(samples(path), 40_000, "{path:?}");
    };
    fs::write(directory.join("finished.wav"), &wav).unwrap();
    wait_until("the seal", || {
        listed(&first, &directory.join("finished.wav"), "recordings")[0]["matches_seal"] == true
    });
    let names = ["left.wav", "resumed.wav", "restarted.wav", "stored.wav"];
    let _open = names.map(|name| leave_open(&directory.join(name), &wav));
    first.kill().unwrap();

    // The new PBX appends to one recording, starts one again, and stores one under its digest.
    let next = wait_other(&lab, &first);
    let [left, resumed, restarted, stored] = names.map(|name| calls(&next).join(name));
    let by_digest = calls(&next).join(blake3::hash(&wav).to_hex().as_str());
    fs::rename(stored, &by_digest).unwrap();
    let _resumed = Held::new(File::options().append(true).open(&resumed).unwrap());
    let _restarted = leave_open(&restarted, &wav);
    wait_repaired(&left);
    wait_repaired(&parts_of(&restarted)[0]);
    run(&next, &["repair", "--undo"], &left);

    // A recorder dies on the active node, and its file is renamed before it starts again.
    let [closed, killed, aside] = ["closed.wav", "killed.wav", "aside.wav"].map(|name| calls(&next).join(name));
    fs::write(&closed, &wav).unwrap();
    record_and_crash(&killed, &wav);
    fs::rename(killed, &aside).unwrap();
    wait_repaired(&aside);
    let finished = calls(&next).join("finished.wav");
    for path in [finished, by_digest, resumed, restarted, left, closed] {
        assert!(content(&path) == wav, "{path:?} has changed");
    }

    // A switchover kills the recorder.
    first.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    record_and_crash(&calls(&next).join("switched.wav"), &wav);
    wait_until("the switchover", || {
        let output = next.exec_within(&["holdfast", "switchover"], seconds(60));
        output.unwrap().status.success()
    });
    let last = wait_other(&lab, &next);
    wait_repaired(&calls(&last).join("switched.wav"));
    assert!(content(&calls(&last).join("closed.wav")) == wav);
}
