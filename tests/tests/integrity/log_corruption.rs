//! A node's log is corrupt in an entry that a lagging peer needs.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::common::{PATIENCE, apart::apart, assert_same, lab, ready, seconds, wait_logged};
use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::LabOptions;

const MIB: usize = 1 << 20;
/// A marker at the beginning of each MiB, by which `damage` finds the data in the log.
const MARK: &[u8] = b"what a peer lacks, once in each MiB";

/// The size of the file in MiB. It is so large that the active node no longer has the first entries in memory.
const MIBS: usize = 64;

fn write(path: PathBuf) {
    let written = apart(move || {
        let file = File::create(path)?;
        let mut piece = vec![7; MIB];
        piece[..MARK.len()].copy_from_slice(MARK);
        for number in 0..MIBS {
            file.write_all_at(&piece, (number * MIB) as u64)?;
        }
        file.sync_all()
    });
    written.within(seconds(60)).expect("writing ends").unwrap();
}

/// Flips a bit in the first log entry that contains `MARK`.
fn damage(log: &Path) {
    let mut segments: Vec<PathBuf> = fs::read_dir(log)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|kind| kind == "seg"))
        .collect();
    segments.sort();
    for segment in segments {
        let bytes = fs::read(&segment).unwrap();
        if let Some(at) = bytes.windows(MARK.len()).position(|window| window == MARK) {
            let file = OpenOptions::new().write(true).open(&segment).unwrap();
            file.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
            file.sync_all().unwrap();
            return;
        }
    }
    panic!("no segment of {} has what was written", log.display());
}

/// The active node hands over to the standby whose log is intact, so that the lagging peer can catch up. At its next
/// start, the former active node reports its corrupt log. It then rejoins with an empty store.
#[test]
fn the_role_moves_to_a_node_whose_log_can_be_read() {
    let lab = lab(LabOptions {
        log_mib: 256,
        ..LabOptions::default()
    });
    let active = ready(&lab);
    let away = lab.others(active.name())[0].clone();
    away.kill().unwrap();
    write(active.mnt().join("file"));
    damage(&active.dir().join("store/log"));
    away.start().unwrap();
    let next = lab.wait_active_other_than(active.name(), PATIENCE).unwrap();
    lab.wait_writable(&next, PATIENCE).unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    assert_same(&lab);

    active.kill().unwrap();
    active.start().unwrap();
    wait_logged(&active, "holdfast", &["corrupt at log/"]);
    active.lose_store().unwrap();
    active.start().unwrap();
    lab.wait_all_up_to_date(seconds(90)).unwrap();
    assert_same(&lab);
}

/// Both logs that have the missing entries are corrupt, so the lagging peer gets a resync.
#[test]
fn a_peer_gets_a_copy_where_no_log_can_be_read() {
    let lab = lab(LabOptions {
        log_mib: 256,
        ..LabOptions::default()
    });
    let active = ready(&lab);
    let [away, other] = [0, 1].map(|at| lab.others(active.name())[at].clone());
    away.kill().unwrap();
    write(active.mnt().join("file"));
    damage(&active.dir().join("store/log"));
    damage(&other.dir().join("store/log"));
    away.start().unwrap();
    wait_logged(&away, "holdfast", &["the resync has transferred all differences"]);
    // The resynced node has the only intact log, so it becomes active. Wait for that now, because a change of the
    // active node would abort the check in `assert_same`.
    let sound = wait_for("the role to go there", seconds(90), || {
        Ok(lab.wait_active(PATIENCE)?.eq(away.name()).then_some(()))
    });
    sound.unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(30)));
    lab.wait_all_up_to_date(seconds(90)).unwrap();
    assert_same(&lab);
}
