//! The paths that `--only` and `--except` select for a restore. Naming an SQLite database also selects its *side
//! files*, such as its journal.

use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_system::escape;
use serde::{Deserialize, Serialize};

/// SQLite keeps parts of the database `NAME` in the files with these suffixes.
const SIDE_FILES: [&str; 3] = ["-wal", "-shm", "-journal"];

/// The paths of both options, relative to the mount and sorted. The default selects everything.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Selection {
    pub(crate) only: Vec<String>,
    pub(crate) except: Vec<String>,
}

/// How much of a file or directory is selected.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Extent {
    All,
    Part,
    Nothing,
}

/// Returns the path, and those of the side files that it would have as a database.
pub(crate) fn with_side_files(path: &str) -> impl Iterator<Item = String> {
    [""].into_iter()
        .chain(SIDE_FILES)
        .map(move |suffix| format!("{path}{suffix}"))
}

/// Returns true if `path` is the named one, is below it, or is one of its side files.
fn covers(named: &str, path: &Path) -> bool {
    let suffix = path.to_str().and_then(|path| path.strip_prefix(named));
    path.starts_with(named) || suffix.is_some_and(|suffix| SIDE_FILES.contains(&suffix))
}

/// Checks a path that the operator has given, and returns it relative to the mount.
fn relative(mount: &Path, given: &Path) -> Result<String> {
    let resolved = match given.is_absolute() && !given.starts_with(mount) {
        true => holdfast_system::safe_path::resolve(given)?,
        false => given.to_owned(),
    };
    let parts = resolved.strip_prefix(mount).unwrap_or(&resolved).components();
    let path = PathBuf::from_iter(parts.filter(|part| *part != Component::CurDir));
    let is_plain = path.components().all(|part| matches!(part, Component::Normal(_)));
    ensure!(
        is_plain && path.parent().is_some(),
        "expected a path below the mount, such as pbx/prompts"
    );
    let path = path
        .to_str()
        .context("restic cannot select a path that is not UTF-8; name its directory")?;
    ensure!(
        !SIDE_FILES.iter().any(|suffix| path.ends_with(suffix)),
        "it may be a part of an SQLite database; name the database, which selects this file too"
    );
    Ok(path.to_owned())
}

impl Selection {
    /// Each path is absolute, or relative to the mount.
    pub fn new(mount: &Path, only: &[PathBuf], except: &[PathBuf]) -> Result<Self> {
        let parse = |paths: &[PathBuf], option: &str| {
            let parse = |path| relative(mount, path).with_context(|| format!("{option} {}", escape::path(path)));
            let mut paths = paths
                .iter()
                .map(PathBuf::as_path)
                .map(parse)
                .collect::<Result<Vec<_>>>()?;
            paths.sort();
            paths.dedup();
            anyhow::Ok(paths)
        };
        Ok(Self {
            only: parse(only, "--only")?,
            except: parse(except, "--except")?,
        })
    }

    /// Selects one path. An error names no option.
    pub(crate) fn of_path(mount: &Path, path: &Path) -> Result<Self> {
        Ok(Self {
            only: vec![relative(mount, path)?],
            except: Vec::new(),
        })
    }

    pub(crate) fn is_everything(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the selection as command-line options, each with a space in front. The paths are relative to the mount.
    pub fn options(&self) -> String {
        let only = self.only.iter().map(|path| format!(" --only {}", escape::path(path)));
        let except = self
            .except
            .iter()
            .map(|path| format!(" --except {}", escape::path(path)));
        only.chain(except).collect()
    }

    /// True if the path is at or below one of `--only`, or there is none.
    pub(crate) fn is_included(&self, path: &Path) -> bool {
        self.only.is_empty() || self.only.iter().any(|named| covers(named, path))
    }

    /// Returns how much of the path and of what is below it is selected. `--except` overrides `--only`.
    pub(crate) fn extent(&self, path: &Path) -> Extent {
        let leads_to = |paths: &[String]| paths.iter().any(|named| Path::new(named).starts_with(path));
        match self.is_included(path) {
            _ if self.except.iter().any(|named| covers(named, path)) => Extent::Nothing,
            true if leads_to(&self.except) => Extent::Part,
            true => Extent::All,
            false if leads_to(&self.only) => Extent::Part,
            false => Extent::Nothing,
        }
    }

    /// Fails if only a part of this database is selected.
    pub(crate) fn ensure_whole(&self, database: &Path) -> Result<()> {
        ensure!(
            self.extent(database) != Extent::Part,
            "./{} is a database, and restoring a part of it would corrupt it; select all of it or none",
            escape::path(database)
        );
        Ok(())
    }

    /// The restic patterns for these paths and their side files.
    pub(crate) fn patterns(paths: &[String]) -> Vec<String> {
        paths.iter().flat_map(|path| with_side_files(path)).collect()
    }
}
