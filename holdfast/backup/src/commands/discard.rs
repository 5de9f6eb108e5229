//! `holdfast backup discard`: deletes the files that restores have set aside.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use holdfast_cluster::terminal::output::say;
use holdfast_cluster::terminal::question;
use holdfast_cluster::terminal::target::Target;
use holdfast_config::defaults::SET_ASIDE;
use holdfast_health::status::words;
use holdfast_system::escape;

use crate::restore::aside;
use crate::restore::marker::{Marker, active_here, lock};

#[derive(Args)]
pub struct Discard {
    /// Only what one restore has set aside, by the name of its directory [default: everything]
    restore: Option<String>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    target: Target,
}

impl Discard {
    pub(super) fn run(self) -> Result<()> {
        let cluster = self.target.status()?;
        // Hold the restore's lock until the end, so that no restore sets files aside meanwhile.
        let (mount, _lock) = lock(Path::new(&active_here(&cluster)?.mount_path))?;
        let top = mount.join(SET_ASIDE);
        let Some(found) = top.find()? else {
            return Ok(say("No files are set aside.")?);
        };
        let mut to_delete = match found.is_dir() {
            true => top
                .entries()?
                .map(|entry| Ok(top.join(entry?.0)))
                .collect::<Result<Vec<_>>>()?,
            false => vec![top.clone()],
        };
        to_delete.sort_by_key(holdfast_system::safe_path::RootedPath::path);
        if let Some(name) = &self.restore {
            to_delete.retain(|path| path.relative().ends_with(name));
            ensure!(
                to_delete.len() == 1,
                "{} has no directory {name:?}",
                escape::path(top.path())
            );
        }
        for path in &to_delete {
            let (files, bytes) = aside::measure(path)?;
            say(&format!(
                "{}: {}, {}",
                escape::path(path.path()),
                words::count(files, "file"),
                words::bytes(bytes)
            ))?;
        }
        if Marker::read(&mount)?.is_some() {
            say("A restore is unfinished. These may be the only copies of the files that it replaces.")?;
        }
        ensure!(
            self.yes || question::confirm("Delete these files for good?")?,
            "it was not confirmed. Nothing was deleted"
        );
        let delete = || {
            to_delete
                .iter()
                .try_for_each(holdfast_system::safe_path::RootedPath::remove_tree)?;
            if found.is_dir() && top.is_empty_except(&[])? {
                top.remove_directory()?;
            }
            mount.open_directory()?.sync_all()
        };
        let outcome = delete().with_context(|| format!("deleting in {}", escape::path(top.path())));
        let name = self.restore.as_deref().unwrap_or_default();
        super::record_command(
            &self.target,
            format!("backup discard {name}").trim_end().into(),
            &outcome,
        );
        outcome?;
        Ok(say("They were deleted.")?)
    }
}
