//! Compares random operations with a model: on a local file system, which tests the model itself, and on a cluster with
//! injected faults. `make soak STEPS=torture` is a longer run.

use std::path::PathBuf;

use crate::common::{classes, lab, ready, seconds};
use holdfast_tests::lab::LabOptions;
use holdfast_tests::torture::course::{CLASSES, Course, Figures};

/// Seeds that have found bugs: a punched hole that got its old bytes back, and a punch that returned EAGAIN although it
/// had taken effect. A seed determines the operations and the faults, but not their relative timing.
const KEPT: [u64; 2] = [20_261_220, 20_261_221];

fn drawn() -> u64 {
    rand::random_range(0..1_000_000)
}

fn course(seed: u64, length: u64) -> Course {
    println!("drawn from seed {seed}");
    Course {
        class: CLASSES[0],
        program: PathBuf::from(env!("CARGO_BIN_EXE_holdfast-torture")),
        seed,
        workers: 6,
        length: seconds(length),
    }
}

fn outcome(course: &Course, figures: Result<Figures, impl std::fmt::Display>) -> Figures {
    figures.unwrap_or_else(|error| panic!("seed {}: {error:#}", course.seed))
}

#[test]
fn a_local_file_system_does_what_the_model_says() {
    let directory = tempfile::Builder::new()
        .prefix("holdfast-torture-")
        .tempdir_in("/var/tmp");
    let directory = directory.unwrap();
    let course = course(drawn(), 8);
    let figures = outcome(&course, course.on_directory(directory.path()));
    assert!(figures.operations > 10_000, "{figures:?}");
}

/// No faults are injected, so every operation must have exactly the outcome that the model predicts.
#[test]
fn each_class_does_what_the_model_says() {
    let lab = lab(LabOptions {
        log_mib: 1024,
        ..LabOptions::default()
    });
    let active = ready(&lab);
    for class in classes::CLASSES {
        println!("class {class}");
        let directory = classes::directory_of(class, &active.mnt());
        let course = course(drawn(), 6);
        let figures = course.on_directory(&directory);
        if figures.is_err() {
            eprintln!("{}", lab.log_tails(25));
        }
        let figures = outcome(&course, figures);
        assert!(figures.operations > 100 && figures.open == 0, "{class}: {figures:?}");
    }
}

#[test]
fn a_cluster_does_what_the_model_says_through_faults() {
    let lab = lab(LabOptions {
        log_mib: 1024,
        ..LabOptions::default()
    });
    let mut all = Figures::default();
    let drawn = CLASSES.map(|class| (drawn(), class, 12));
    for (seed, class, length) in KEPT.map(|seed| (seed, CLASSES[0], 20)).into_iter().chain(drawn) {
        println!("class {class}");
        let course = Course {
            class,
            ..course(seed, length)
        };
        let figures = course.on_lab(&lab, |what| println!("{what}"));
        if figures.is_err() {
            eprintln!("{}", lab.log_tails(25));
        }
        let figures = outcome(&course, figures);
        all.operations += figures.operations;
        all.faults += figures.faults;
    }
    assert!(all.operations > 3_000 && all.faults > 3, "{all:?}");
}
