//! The test cases: each procedure, with the model of the cluster on which it begins.

use std::time::Duration;

use holdfast_backup::procedures::backups;
use holdfast_backup::procedures::restore::{self, Begins};
use holdfast_cluster::procedure::drill::Tour;
use holdfast_cluster::procedure::runner::Procedure;
use holdfast_cluster::procedure::{restart, upgrade};
use holdfast_health::status::Key;
use holdfast_setup::procedures::{join, leave, migrate, setup, update};
use serde_json::json;

use super::model::{Model, NAMES};

pub(super) struct Case {
    pub name: &'static str,
    pub procedure: Procedure,
    pub model: Model,
    /// Returns true if the procedure has had its whole effect on the model.
    pub is_complete: fn(&Model) -> bool,
}

/// Gives a procedure its id, as the session does.
pub(super) fn identified(procedure: Procedure) -> Procedure {
    Procedure {
        id: 1,
        marks_orders: true,
        ..procedure
    }
}

pub(super) fn restore(begins: Begins, start_pbx: bool) -> Procedure {
    let marker = json!({
        "backup_id": "0123456789", "host": "pbx", "delete_newer_recordings": false, "copying": false,
        "start_pbx": start_pbx, "procedure": {"node": "n1", "id": 1},
    });
    identified(restore::procedure(&serde_json::from_value(marker).unwrap(), begins))
}

/// Returns a cluster whose first node serves.
pub(super) fn serving_cluster() -> Model {
    let mut model = Model {
        active: Some(0),
        is_configured: true,
        is_installed: true,
        ..Model::default()
    };
    for node in &mut model.nodes {
        node.instance = 1;
        node.is_prepared = true;
        node.has_units = true;
    }
    model
}

pub(super) fn migration(name: &'static str, starts_pbx: bool) -> Case {
    migration_with(name, starts_pbx, false)
}

fn migration_with(name: &'static str, starts_pbx: bool, moves_mount: bool) -> Case {
    let plan = migrate::Plan {
        moves_mount,
        names: NAMES.to_vec(),
        this: 0,
        adds_classes: true,
        new_timeout: moves_mount.then_some(Duration::from_secs(3)),
        outdated: Vec::new(),
        starts_pbx,
    };
    let mut model = Model {
        active: Some(1),
        has_old_pbx: starts_pbx,
        old_runs: starts_pbx,
        old_is_enabled: starts_pbx,
        is_installed: true,
        ..Model::default()
    };
    for node in &mut model.nodes {
        node.instance = 1;
    }
    Case {
        name,
        procedure: identified(plan.procedure()),
        model,
        is_complete: |model| model.nodes.iter().all(|node| node.is_prepared && node.has_units),
    }
}

pub(super) fn cases() -> Vec<Case> {
    let rolling = restart::Restart {
        all: false,
        when_idle: true,
        deadline: None,
        timeout: Duration::from_secs(60),
    };
    let mut outdated = serving_cluster();
    let mut new = serving_cluster();
    outdated.nodes.iter_mut().for_each(|node| node.is_outdated = true);
    new.active = None;
    new.is_installed = false;
    for node in &mut new.nodes[1..] {
        node.is_down = true;
        node.instance = 0;
    }
    let tour = Tour::new(NAMES.map(str::to_owned).to_vec());
    let restoring = |name, begins| Case {
        name,
        procedure: restore(begins, true),
        model: Model {
            has_marker: begins == Begins::Resumed,
            is_half_restored: begins == Begins::Resumed,
            ..serving_cluster()
        },
        is_complete: |model| !model.has_marker && !model.is_half_restored,
    };
    let updating = |name, interrupts| Case {
        name,
        procedure: update::procedure(true, interrupts),
        model: serving_cluster(),
        is_complete: |model| model.has_new_units && model.nodes.iter().all(|node| node.has_new_scripts),
    };
    let all = [
        migration("migrate", true),
        migration_with("migrate, with another mount point", true, true),
        Case {
            name: "migrate --from-links",
            procedure: migrate::conversion(&NAMES, 0, true),
            model: serving_cluster(),
            is_complete: |model| model.nodes.iter().all(|node| node.is_unlinked),
        },
        Case {
            name: "leave",
            procedure: leave::procedure(
                "n1",
                [1, 2],
                vec![
                    Key::Stop.to_string(),
                    Key::Drain("n2").to_string(),
                    Key::Drain("n3").to_string(),
                ],
                Duration::ZERO,
            ),
            model: serving_cluster(),
            is_complete: |model| model.runs_alone && model.nodes.iter().all(|node| node.is_out),
        },
        Case {
            name: "backup setup",
            procedure: backups::procedure(&[(0, "n1"), (1, "n2"), (2, "n3")]),
            model: serving_cluster(),
            is_complete: |model| model.nodes.iter().all(|node| node.backs_up),
        },
        restoring("restore", Begins::Anew),
        restoring("restore, resumed", Begins::Resumed),
        Case {
            name: "pbx restart",
            procedure: upgrade::procedure(),
            model: serving_cluster(),
            is_complete: |model| model.has_new_images,
        },
        updating("config update", false),
        updating("config update, with a restart", true),
        Case {
            name: "join",
            procedure: join::procedure(),
            model: Model {
                active: Some(1),
                is_installed: false,
                ..serving_cluster()
            },
            is_complete: |model| model.is_installed,
        },
        Case {
            name: "restart",
            procedure: rolling.procedure(&NAMES, &[(0, 1), (1, 1), (2, 1)], 0),
            model: outdated,
            is_complete: |model| model.nodes.iter().all(|node| node.instance == 2),
        },
        Case {
            name: "drill",
            procedure: tour.procedure("n1"),
            model: Model {
                tour: Some(tour),
                ..serving_cluster()
            },
            is_complete: |model| model.tour.as_ref().unwrap().passed == 3 && model.active == Some(0),
        },
        Case {
            name: "setup",
            procedure: setup::procedure(),
            model: new,
            is_complete: |model| model.is_installed && model.nodes.iter().all(|node| !node.is_down),
        },
    ];
    let identify = |case: Case| Case {
        procedure: identified(case.procedure),
        ..case
    };
    all.map(identify).into()
}

pub(super) fn case(name: &str) -> Case {
    cases().into_iter().find(|case| case.name == name).unwrap()
}
