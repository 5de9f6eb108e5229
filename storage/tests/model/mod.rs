//! An in-memory model of a file system, written from the manual pages and independently of the planner. This module
//! also has the tools to compare a replica with the model: random operations, a replica that applies effects, and a
//! common representation of their trees.

// Each test uses only a part of this module.
#![allow(dead_code, unreachable_pub)]

pub mod build;
pub mod fs;
pub mod ops;
pub mod replica;
pub mod sparse;

use holdfast_storage::meta::class::Class;
use holdfast_storage::types::Time;
use proptest::test_runner::{Config as ProptestConfig, FileFailurePersistence};
use std::collections::BTreeMap;

/// Everything that an application can observe about an inode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    pub ino: u64,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub nlink: u32,
    pub size: u64,
    pub rdev: u32,
    pub atime: Time,
    pub mtime: Time,
    pub ctime: Time,
    pub btime: Time,
    /// The blocks that are not all zeros.
    pub content: BTreeMap<u64, Vec<u8>>,
    pub target: Vec<u8>,
    pub xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
    pub class: Class,
    /// True for a directory whose class was assigned to it and not inherited.
    pub own_class: bool,
    pub seal: Option<[u8; 32]>,
}

/// A whole file system: every path, and every inode without a name. The root's path is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tree {
    pub paths: BTreeMap<Vec<u8>, Facts>,
    pub orphans: BTreeMap<u64, Facts>,
}

/// Returns the time of a test step. Each step takes one second.
pub fn at(step: usize) -> Time {
    Time {
        secs: 1_000_000 + i64::try_from(step).expect("few steps"),
        nanos: 5,
    }
}

/// Returns the settings of a property test: the number of cases, and the file that keeps the seeds of failures (commit
/// that file). Inside `proptest!`, `PROPTEST_CASES` replaces `cases`. Elsewhere it scales them, from its default of 256.
pub fn config(cases: u32, regressions: &'static str) -> ProptestConfig {
    let failure_persistence = Some(Box::new(FileFailurePersistence::Direct(regressions)) as Box<_>);
    let given = ProptestConfig::default();
    ProptestConfig {
        cases: (cases * given.cases).div_ceil(256),
        failure_persistence,
        ..given
    }
}
