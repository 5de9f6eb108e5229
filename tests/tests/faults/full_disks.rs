//! Disks run out of space or inodes. Operations that need space are refused in time, operations that free space still
//! work, and no node stops.

mod floors;

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};

use crate::applications::crashes::{Crash, Server, initialise};
use crate::common::delays::assert_nobody_waits;
use crate::common::disks::{Disk, Disks};
use crate::common::{
    PATIENCE, SLACK, assert_all_run, assert_same, lab, ready, seconds, wait_logged, wait_other, wait_problem, write,
    write_synced,
};
use crate::faults::disk_faults::{said_of, switch, wait_said};
use crate::replication::copies::outrun_the_log;
use holdfast_tests::clock::{now, pause, wait_for};
use holdfast_tests::lab::{Lab, LabOptions, Node};

#[test]
fn a_standby_with_a_smaller_disk_delays_nobody_and_goes_on_when_it_has_room() {
    let disks = Disks::ext4([1400, 1400, 700]);
    let ballast = disks.of("n3").point().join("ballast");
    let lab = lab(disks.options());
    let active = ready(&lab);
    let active = if active.name() == "n3" {
        switch(&lab, lab.node("n1"));
        lab.node("n1").clone()
    } else {
        active
    };
    fs::write(&ballast, vec![1; 360 << 20]).unwrap();
    let small = lab.node("n3").clone();
    for number in 0..120_u8 {
        let began = now();
        write_synced(active.mnt().join(format!("file-{number}")), vec![number; 2_500_000])
            .within(PATIENCE)
            .unwrap()
            .unwrap_or_else(|error| panic!("file {number}: {error}\n{}", lab.log_tails(20)));
        assert!(
            began.elapsed() < seconds(5) + SLACK,
            "file {number} took {:?}",
            began.elapsed()
        );
        if said_of(&lab, &small)
            .unwrap()
            .1
            .contains("not applied until there is free space")
            && number > 100
        {
            break;
        }
    }
    wait_said(&lab, &small, "not applied until there is free space");
    assert!(small.daemon("holdfast").is_some());
    assert_nobody_waits(&lab, &active, "full-standby");
    fs::remove_file(&ballast).unwrap();
    lab.wait_all_up_to_date(PATIENCE)
        .unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(20)));
    write(active.mnt().join("after"), "x")
        .within(PATIENCE)
        .unwrap()
        .unwrap();
    assert_same(&lab);
}

/// The standby cannot trim its log while it applies nothing, so the log fills up too. Votes must not queue behind the
/// entries that do not fit.
#[test]
fn a_standby_whose_disk_and_log_are_full_still_votes() {
    let disks = Disks::ext4([1400, 1400, 700]);
    let ballast = disks.of("n3").point().join("ballast");
    let lab = lab(disks.options());
    if ready(&lab).name() != "n1" {
        switch(&lab, lab.node("n1"));
    }
    let (active, small) = (lab.node("n1").clone(), lab.node("n3").clone());
    fs::write(&ballast, vec![1; 550 << 20]).unwrap();
    let mut beyond = 0;
    for number in 0..160_u8 {
        let file = active.mnt().join(format!("file-{}", number % 20));
        write_synced(file, vec![number; 2_500_000])
            .within(PATIENCE)
            .unwrap()
            .unwrap_or_else(|error| panic!("write {number}: {error}\n{}", lab.log_tails(20)));
        // Count the writes after n3 has stopped applying. Forty of them are about one and a half times its 64 MiB log.
        beyond += usize::from(
            said_of(&lab, &small)
                .unwrap()
                .1
                .contains("not applied until there is free space"),
        );
        if beyond > 40 {
            break;
        }
    }
    assert!(beyond > 40, "n3 took all of it\n{}", lab.log_tails(20));
    active.kill().unwrap();
    let follows = wait_for("n3 to vote for n2 and follow it", PATIENCE, || {
        let answer = lab.exec("n3", &["holdfast", "status", "--json"])?;
        let status: serde_json::Value = serde_json::from_slice(&answer.stdout)?;
        let nodes = status["nodes"].as_array().into_iter().flatten();
        let own = nodes.into_iter().find(|node| node["name"] == "n3");
        Ok(own.filter(|own| own["leader"] == "n2").map(drop))
    });
    follows.unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(20)));
    // n3 cannot store the entries of n2, so the cluster serves only after the killed node is back.
    active.start().unwrap();
    lab.wait_ready(PATIENCE)
        .unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(20)));
    fs::remove_file(&ballast).unwrap();
    lab.wait_all_up_to_date(PATIENCE * 3)
        .unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(20)));
    assert_same(&lab);
}

/// Writes and syncs files until a write is refused, and asserts that the reason is a full disk.
fn fill_until_refused(lab: &Lab, active: &Node) {
    let refused = (0..150_u8).find_map(|number| {
        let file = active.mnt().join(format!("file-{number}"));
        let outcome = write_synced(file, vec![number; 2_500_000]).within(PATIENCE);
        let refused = outcome.expect("a write ends").err()?;
        // Bytes that are being applied count twice against the free space: as still to be written, and as used on the
        // disk. On a busy machine, the first refusal can therefore come while there is space.
        pause(seconds(1));
        let is_full = said_of(lab, active).unwrap().1.contains("below the reserve");
        (is_full || refused.raw_os_error() != Some(libc::ENOSPC)).then_some(refused)
    });
    let refused = refused.unwrap_or_else(|| panic!("375 MB were taken\n{}", lab.log_tails(10)));
    assert_eq!(
        refused.raw_os_error(),
        Some(libc::ENOSPC),
        "{refused}\n{}",
        lab.log_tails(20)
    );
    wait_said(lab, active, "below the reserve");
}

fn wait_room(lab: &Lab, active: &Node) {
    let written = wait_for("room for writing", PATIENCE, || {
        let written = write_synced(active.mnt().join("again"), vec![1; 1 << 20]).within(PATIENCE);
        Ok(written.and_then(Result::ok))
    });
    written.unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(20)));
}

#[test]
fn two_standbys_that_are_full_refuse_what_needs_room_before_anything_stops() {
    let disks = Disks::ext4([1400, 700, 700]);
    let lab = lab(disks.options());
    let active = ready(&lab);
    if active.name() != "n1" {
        switch(&lab, lab.node("n1"));
    }
    let active = lab.node("n1").clone();
    let ballast = ["n2", "n3"].map(|node| disks.of(node).point().join("ballast"));
    for file in &ballast {
        fs::write(file, vec![1; 420 << 20]).unwrap();
    }
    fill_until_refused(&lab, &active);
    // Deleting files still works, the next write can use the freed space, and all daemons keep running.
    let mount = active.mnt();
    crate::common::start(move || (0..8).try_for_each(|number| fs::remove_file(mount.join(format!("file-{number}")))))
        .within(PATIENCE)
        .unwrap()
        .unwrap();
    let next = write_synced(active.mnt().join("next"), vec![1; 1 << 20]).within(PATIENCE);
    next.expect("a write ends").unwrap();
    assert_all_run(&lab);
    assert_eq!(lab.wait_active(PATIENCE).unwrap(), "n1");
    // Writes continue as soon as one of the two standbys has space again.
    fs::remove_file(&ballast[0]).unwrap();
    wait_room(&lab, &active);
    fs::remove_file(&ballast[1]).unwrap();
    lab.wait_all_up_to_date(PATIENCE)
        .unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(20)));
    assert_same(&lab);
}

/// Allocates the file `name` on the disk, so that only `mib` MiB stay free.
fn leave_free(disk: &Disk, name: &str, mib: u64) {
    let space = rustix::fs::statvfs(disk.point()).unwrap();
    let taken = (space.f_bavail * space.f_frsize).saturating_sub(mib << 20);
    let file = File::create(disk.point().join(name)).unwrap();
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, taken).unwrap();
}

/// The resync deletes outdated data on the standby, which frees the space for the new data. The standby first waits
/// for a minute, in case that it gets the room to keep that data.
#[test]
fn a_standby_that_comes_back_full_gets_its_copy() {
    let disks = Disks::ext4([700; 3]);
    let lab = lab(disks.options());
    let active = ready(&lab);
    let away = lab.others(active.name())[0].clone();
    let put = |name: &str, mib: usize| {
        let written = write_synced(active.mnt().join(name), vec![1; mib << 20]).within(PATIENCE);
        written.expect("a write ends").unwrap();
    };
    put("old", 150);
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    away.kill().unwrap();
    // 40 MiB are less than the node's reserve, and less than the new data that it will receive.
    leave_free(disks.of(away.name()), "ballast", 40);
    let old = active.mnt().join("old");
    let removed = crate::common::start(move || fs::remove_file(old)).within(PATIENCE);
    removed.expect("removing ends").unwrap();
    put("new", 90);
    outrun_the_log(active.mnt());
    away.start().unwrap();
    wait_problem(&active, "resync-blocked", &["the resync needs at least"]);
    lab.wait_all_up_to_date(seconds(60) + PATIENCE * 3)
        .unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(20)));
    wait_logged(&away, "holdfast", &["the resync is complete"]);
    assert_same(&lab);
}

/// Writes of zeros take little space in the log, and none in the data files until they are committed. They must still
/// count against the free space. Otherwise no node would have the space to apply them, and so none could apply a later
/// deletion that frees space.
#[test]
fn zeros_on_their_way_do_not_fill_a_disk_for_good() {
    let disks = Disks::ext4([700; 3]);
    let lab = lab(disks.options());
    let active = ready(&lab);
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    for node in lab.nodes() {
        leave_free(disks.of(node.name()), "ballast", 64 + 8);
    }
    let path = active.mnt().join("zeros");
    let frozen: Vec<_> = lab
        .others(active.name())
        .into_iter()
        .map(|node| disks.of(node.name()).freeze())
        .collect();
    let written = crate::common::start(move || {
        let mut file = File::create(path)?;
        (0..100).try_for_each(|_| file.write_all(&[0; 1 << 20]))
    });
    let outcome = written.within(PATIENCE).expect("writing ends");
    drop(frozen);
    let refused = outcome.expect_err("100 MiB find no room in 8").raw_os_error();
    assert_eq!(refused, Some(libc::ENOSPC));
    let path = active.mnt().join("zeros");
    crate::common::start(move || fs::remove_file(path))
        .within(PATIENCE)
        .expect("removing ends")
        .unwrap();
    wait_room(&lab, &active);
    lab.wait_all_up_to_date(PATIENCE)
        .unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(20)));
    assert_all_run(&lab);
}

/// A database that cannot overwrite its files cannot even shut down. With a log of 512 MiB, the reserve is 512 MiB too,
/// and overwrites still work until only 384 MiB are free.
#[test]
fn a_full_store_lets_what_is_there_be_written_over() {
    let disks = Disks::ext4([2400; 3]);
    let lab = lab(LabOptions {
        log_mib: 512,
        ..disks.options()
    });
    let active = ready(&lab);
    let path = active.mnt().join("wal");
    write_synced(path.clone(), vec![1; 4_000_000])
        .within(PATIENCE)
        .expect("a write ends")
        .unwrap();
    let over = |offset: u64, len: usize| {
        let path = path.clone();
        let written = crate::common::start(move || {
            let file = fs::OpenOptions::new().write(true).open(path)?;
            file.write_all_at(&vec![7; len], offset)?;
            file.sync_all()
        });
        let outcome = written.within(PATIENCE).expect("a write ends");
        outcome.map_err(|error| error.raw_os_error())
    };
    for node in lab.nodes() {
        leave_free(disks.of(node.name()), "ballast", 460);
    }
    wait_said(&lab, &active, "below the reserve");
    wait_problem(&active, "disk-full", &["!", active.name()]);
    assert_eq!(over(1_000_000, 100_000), Ok(()));
    assert_eq!(over(3_999_999, 2), Err(Some(libc::ENOSPC)), "it would be longer");
    for node in lab.nodes() {
        leave_free(disks.of(node.name()), "more", 340);
    }
    wait_for("the end of that", PATIENCE, || {
        Ok((over(0, 4096) == Err(Some(libc::ENOSPC))).then_some(()))
    })
    .unwrap();
    // Deleting a file still works.
    let removed = path.clone();
    crate::common::start(move || fs::remove_file(removed))
        .within(PATIENCE)
        .unwrap()
        .unwrap();
    assert_all_run(&lab);
}

/// Recordings have used all the space. Every commit that the database has acknowledged must be present afterwards,
/// whether or not the full disk stopped the database.
#[test]
fn a_database_on_a_full_store_keeps_every_commit() {
    let disks = Disks::ext4([2400; 3]);
    let lab = lab(LabOptions {
        log_mib: 512,
        ..disks.options()
    });
    let active = ready(&lab);
    let sockets = tempfile::TempDir::new_in("/var/tmp").unwrap();
    fs::set_permissions(sockets.path(), fs::Permissions::from_mode(0o777)).unwrap();
    initialise(&active);
    let server = Server::start(&active, sockets.path());
    server.sql("CREATE TABLE calls (number int PRIMARY KEY, text text)");
    server.sql("CREATE TABLE counter (value int)");
    server.sql("INSERT INTO counter VALUES (0)");
    // Each row has 100 KiB of random text, because PostgreSQL would compress repeated text.
    let insert = |number: i32| {
        let text = "SELECT string_agg(md5(random()::text), '') FROM generate_series(1, 3200)";
        server.try_sql(&format!("INSERT INTO calls VALUES ({number}, ({text}))"))
    };
    let before = (1..=20).filter(|number| insert(*number).is_some()).count();
    for node in lab.nodes() {
        leave_free(disks.of(node.name()), "ballast", 512 + 40);
    }
    // A PostgreSQL checkpoint creates files and would panic, as on any full disk. So none may become due.
    server.sql("ALTER SYSTEM SET checkpoint_timeout = '1h'");
    server.sql("SELECT pg_reload_conf()");
    fill_until_refused(&lab, &active);
    // Updates of existing rows still work, but inserts that need more space are refused.
    let counted = (0..200)
        .filter(|_| server.try_sql("UPDATE counter SET value = value + 1").is_some())
        .count();
    let more = (21..400).take_while(|number| insert(*number).is_some()).count();
    println!("on a full store: {counted} of 200 changes, {more} new rows");
    assert!(
        before == 20 && counted == 200 && more < 379,
        "{before}, {counted}, {more}"
    );
    assert_all_run(&lab);
    assert_eq!(
        lab.wait_active(PATIENCE).unwrap(),
        active.name(),
        "another node has no more room"
    );
    let mount = active.mnt();
    let removed = crate::common::start(move || {
        (0..10).try_for_each(|number| fs::remove_file(mount.join(format!("file-{number}"))))
    });
    removed.within(PATIENCE).expect("removing ends").unwrap();
    wait_room(&lab, &active);
    server.crash(Crash::Family);
    let server = Server::start(&active, sockets.path());
    let rows = server.sql("SELECT count(*), min(length(text)), (SELECT value FROM counter) FROM calls");
    // The last insert may have been committed without being acknowledged.
    let whole = |count| format!("{count}|102400|{counted}");
    let committed = before + more;
    assert!(
        [committed, committed + 1].map(whole).contains(&rows),
        "{committed} and {rows}"
    );
    server.sql("INSERT INTO calls VALUES (1000, 'there is room')");
    server.crash(Crash::Immediate);
    assert_same(&lab);
}

#[test]
fn an_active_node_that_is_full_alone_hands_over_once_both_standbys_have_room() {
    let disks = Disks::ext4([400; 3]);
    let lab = lab(disks.options());
    let active = ready(&lab);
    let standby = disks.of(lab.others(active.name())[0].name());
    leave_free(standby, "ballast", 40);
    leave_free(disks.of(active.name()), "ballast", 40);
    wait_said(&lab, &active, "below the reserve");
    // The role stays, because only one standby has space, and writes need two nodes with space.
    pause(seconds(3));
    assert_eq!(lab.wait_active(PATIENCE).unwrap(), active.name());
    fs::remove_file(standby.point().join("ballast")).unwrap();
    let next = wait_other(&lab, &active);
    wait_room(&lab, &next);
    wait_said(&lab, &next, "handed over: its disk is below the reserve");
    fs::remove_file(disks.of(active.name()).point().join("ballast")).unwrap();
    lab.wait_all_up_to_date(PATIENCE)
        .unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(20)));
    assert_same(&lab);
}

#[test]
fn stores_without_free_inodes_refuse_new_files_and_go_on_when_some_are_removed() {
    // Each store keeps 2048 of these inodes free as its reserve.
    let disks = Disks::of_few_inodes(900, 8_000);
    let lab = lab(disks.options());
    let active = ready(&lab);
    let mount = active.mnt();
    let fill = move || {
        let file = |number: u32| fs::write(mount.join(format!("file-{number}")), "x");
        (0..10_000).find_map(|number| file(number).err().map(|error| (number, error)))
    };
    let refused = crate::common::start(fill).within(seconds(120)).expect("writing ends");
    let (count, error) = refused.unwrap_or_else(|| panic!("no node has 10,000 inodes\n{}", lab.log_tails(10)));
    assert_eq!(
        error.raw_os_error(),
        Some(libc::ENOSPC),
        "file {count}: {error}\n{}",
        lab.log_tails(20)
    );
    assert!(count > 1000, "only {count} files");
    wait_said(&lab, &active, "of bytes or inodes");
    assert_all_run(&lab);
    // A node that is equally full must still take over, because files can only be deleted through its mount.
    active.kill().unwrap();
    let next = lab.wait_active_other_than(active.name(), PATIENCE).unwrap();
    let next = lab.node(&next).clone();
    active.start().unwrap();
    let first = wait_for("a mount that lets a file be removed", PATIENCE, || {
        let file = next.mnt().join("file-0");
        Ok(crate::common::start(move || fs::remove_file(file))
            .within(PATIENCE)
            .and_then(Result::ok))
    });
    first.unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(20)));
    let mount = next.mnt();
    let clear = move || (1..count).try_for_each(|number| fs::remove_file(mount.join(format!("file-{number}"))));
    crate::common::start(clear)
        .within(seconds(120))
        .expect("removing ends")
        .unwrap();
    let again = wait_for("room for writing", PATIENCE, || {
        let written = write_synced(next.mnt().join("again"), vec![1; 1 << 20]).within(PATIENCE);
        Ok(written.and_then(Result::ok))
    });
    again.unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(20)));
    assert_same(&lab);
}
