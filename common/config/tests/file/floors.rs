//! The section `[floors]`.

use std::path::Path;

use holdfast_config::defaults::INIT_FLOORS;
use holdfast_config::edit::with_shared;
use holdfast_config::{Floors, render};

use crate::folder::GOOD;
use crate::recordings::load;

#[test]
fn a_file_without_floors_has_none() {
    let config = load(GOOD).unwrap();
    assert_eq!(config.floors, Floors::default());
    assert!(!render(&config).contains("\n[floors]"));
}

#[test]
fn floors_survive_rendering_and_reach_the_other_nodes() {
    let text = format!("{GOOD}\n[floors]\nsnapshots_mib = '8GiB'\nlogs_mib = 6144\nrecordings_mib = 4096\n");
    assert_eq!(load(&render(&load(&text).unwrap())).unwrap().floors, INIT_FLOORS);
    let merged = with_shared(Path::new("/etc/holdfast/holdfast.toml"), GOOD, &text).unwrap();
    assert_eq!(load(&merged).unwrap().floors, INIT_FLOORS);
}

#[test]
fn wrong_floors_are_refused() {
    for (keys, key, expected) in [
        (
            "logs_mib = 5",
            "floors.logs_mib",
            "at most 0 MiB (floors.snapshots_mib)",
        ),
        (
            "snapshots_mib = 9\nlogs_mib = 5\nrecordings_mib = 6",
            "floors.recordings_mib",
            "at most 5 MiB (floors.logs_mib)",
        ),
        (
            "logs_mib = 5\nsnapshots_mib = '5%'",
            "floors.snapshots_mib",
            "a whole number of MiB",
        ),
        (
            "snapshots_mib = 9000000000000000000",
            "floors.snapshots_mib",
            "0 to 1073741824 MiB",
        ),
    ] {
        let error = load(&format!("{GOOD}\n[floors]\n{keys}")).unwrap_err();
        assert!(error.contains(key) && error.contains(expected), "{error}");
    }
}
