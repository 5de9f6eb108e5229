//! Runs a profile's `directories_command`, which finds the PBX's directories and files, and parses its output.
//!
//! Each line has a word, a space and an absolute path. The word is `file`, `local`, or the class of a directory to
//! replicate. See docs/units.md#write-a-profile.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use holdfast_cluster::server::{ANSWER_WITHIN, files};
use holdfast_config::ClassRule;
use holdfast_config::binds::resolve_parent;
use holdfast_proto::control::SharedFile;
use holdfast_system::{Limit, Program};

/// The paths that a profile's commands have found.
#[derive(Clone, Debug, Default)]
pub(crate) struct Directories {
    /// The directories to replicate. They need not exist yet.
    pub replicated: Vec<PathBuf>,
    /// The classes of those replicated directories that do not have the default class.
    pub classes: Vec<ClassRule>,
    /// The directories that belong to the installed version of the PBX, so that each node keeps its own.
    pub local: Vec<PathBuf>,
    /// The files and directories that the PBX only reads, such as certificates. Their links are not resolved.
    pub files: Vec<PathBuf>,
}

impl Directories {
    /// Runs the command in a temporary copy of the `files` of the profile `name`, and adds the paths that it prints.
    pub(super) fn add_from(&mut self, command: &[String], name: &str, files: &[SharedFile]) -> Result<()> {
        let copy = tempfile::tempdir()?;
        files::install(copy.path(), files)?;
        let directory = copy.path().join(if files.is_empty() { "" } else { name });
        let output = Program::from_words(command, Limit::Total(ANSWER_WITHIN))
            .current_dir(directory)
            .output()?;
        output.lines().try_for_each(|line| self.add(line))
    }

    /// Adds the path in one line of the command's output.
    fn add(&mut self, line: &str) -> Result<()> {
        let is_path = |text: &str| {
            text.starts_with('/')
                && !text.contains(|character: char| character.is_control() || character == char::REPLACEMENT_CHARACTER)
        };
        let Some((kind, path)) = line.split_once(' ').filter(|(_, path)| is_path(path)) else {
            bail!("expected a class and an absolute UTF-8 path without control characters; got {line:?}");
        };
        if kind == "file" {
            self.files.push(path.into());
            return Ok(());
        }
        let path = resolve_parent(Path::new(path));
        if !["default", "local"].contains(&kind) {
            self.classes.push(ClassRule {
                path: path.iter().skip(1).collect(),
                class: kind.to_owned(),
            });
        }
        if kind == "local" {
            self.local.push(path);
        } else {
            self.replicated.push(path);
        }
        Ok(())
    }
}
