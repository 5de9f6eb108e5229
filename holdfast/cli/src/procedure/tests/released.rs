//! The records that release 0.5.0 stores. docs/internals/testing.md says where they come from.

use std::fs;

use holdfast_backup::procedures::{backups, restore};
use holdfast_backup::restore::marker::Marker;
use holdfast_cluster::procedure::drill::Tour;
use holdfast_cluster::procedure::job::Job;
use holdfast_cluster::procedure::record::Record;
use holdfast_cluster::procedure::runner::{Action, Check};
use holdfast_cluster::procedure::{restart, upgrade};
use holdfast_setup::procedures::{join, leave, migrate, setup};
use serde_json::{Value, from_str, from_value};

fn text(name: &str) -> String {
    fs::read_to_string(format!("../../tests/fixtures/records/d983fd46/{name}.json")).unwrap()
}

/// Reads the stored jobs of one kind, and returns their number.
fn count<J: Job>(stored: &Value) -> usize {
    let jobs = stored["jobs"].as_array().unwrap();
    let of_kind = jobs.iter().filter_map(|job| job.get(J::KEY));
    let read: Result<Vec<J>, _> = of_kind.map(|job| from_value(job.clone())).collect();
    read.unwrap().len()
}

#[test]
fn the_records_of_a_drill_and_a_restore_are_read() {
    let drill: Record = from_str(&text("drill")).unwrap();
    drill.job::<Tour>().unwrap();
    assert_eq!(drill.procedure.steps.len(), 7);
    let restore: Record = from_str(&text("restore")).unwrap();
    restore.job::<restore::Job>().unwrap();
    assert_eq!(restore.procedure.steps.len(), 5);
}

#[test]
fn the_marker_of_a_restore_keeps_every_field() {
    let stored: Value = from_str(&text("marker")).unwrap();
    let marker: Marker = from_value(stored.clone()).unwrap();
    let written = serde_json::to_value(marker).unwrap();
    for (field, value) in stored.as_object().unwrap() {
        assert_eq!(&written[field], value, "{field}");
    }
}

#[test]
fn every_other_job_and_every_action_and_check_is_read() {
    let stored: Value = from_str(&text("from-source")).unwrap();
    assert_eq!(count::<backups::Job>(&stored), 1);
    assert_eq!(count::<join::Job>(&stored), 1);
    assert_eq!(count::<leave::Job>(&stored), 1);
    assert_eq!(count::<migrate::Job>(&stored), 2);
    assert_eq!(count::<restart::Job>(&stored), 1);
    assert_eq!(count::<setup::Job>(&stored), 1);
    assert_eq!(count::<upgrade::Job>(&stored), 1);
    let actions: Vec<Action> = from_value(stored["actions"].clone()).unwrap();
    let checks: Vec<Check> = from_value(stored["checks"].clone()).unwrap();
    assert_eq!((actions.len(), checks.len()), (46, 35));
}
