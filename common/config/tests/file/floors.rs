//! The section `[floors]`.

use std::path::Path;

use holdfast_config::defaults::MIB;
use holdfast_config::edit::with_shared;
use holdfast_config::{Floors, render, summary};

use crate::directory::GOOD;
use crate::recordings::load;

#[test]
fn an_omitted_floor_has_its_default_unless_the_one_above_is_lower() {
    for (table, expected_mib) in [
        ("", [8192, 6144, 4096]),
        ("[floors]\nsnapshots_mib = 0", [0, 0, 0]),
        ("[floors]\nsnapshots_mib = 5000", [5000, 5000, 4096]),
        ("[floors]\nrecordings_mib = 0", [8192, 6144, 0]),
    ] {
        let floors = load(&format!("{GOOD}\n{table}")).unwrap().floors;
        let found = [floors.snapshots_bytes, floors.logs_bytes, floors.recordings_bytes];
        assert_eq!(found, expected_mib.map(|mib| mib * MIB), "{table}");
    }
}

#[test]
fn floors_survive_rendering_and_reach_the_other_nodes() {
    for keys in ["snapshots_mib = '9GiB'\nlogs_mib = 7000", "snapshots_mib = 0"] {
        let text = format!("{GOOD}\n[floors]\n{keys}\n");
        let config = load(&text).unwrap();
        assert_ne!(config.floors, Floors::default());
        assert_eq!(load(&render(&config)).unwrap().floors, config.floors);
        let merged = with_shared(Path::new("/etc/holdfast/holdfast.toml"), GOOD, &text).unwrap();
        assert_eq!(load(&merged).unwrap().floors, config.floors);
    }
}

#[test]
fn floors_and_timers_are_compared_only_between_releases_with_the_same_defaults() {
    let own = summary::settings(&load(GOOD).unwrap());
    let released = [
        ("floors", "snapshots 0 MiB, logs 0 MiB, recordings 0 MiB"),
        (
            "timers",
            "tick 50 ms, heartbeat 2, election 20, drift 10, grace 3000 ms, forgetful 10000 ms, disk stall 3000 ms",
        ),
    ];
    let released = released.map(|(name, text)| (name.to_owned(), text.to_owned()));
    assert_eq!(summary::differences(&own, &released.into()), [""; 0]);

    let mut edited = load(&format!("{GOOD}\n[floors]\nsnapshots_mib = 0")).unwrap();
    edited.timers.hold = std::time::Duration::ZERO;
    let found = summary::differences(&own, &summary::settings(&edited));
    assert!(
        found[0].starts_with("[floors] is snapshots 0") && found[1].starts_with("[timers] is"),
        "{found:?}"
    );
}

#[test]
fn wrong_floors_are_refused() {
    for (keys, key, expected) in [
        (
            "logs_mib = 9000",
            "floors.logs_mib",
            "at most 8192 MiB (floors.snapshots_mib)",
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
