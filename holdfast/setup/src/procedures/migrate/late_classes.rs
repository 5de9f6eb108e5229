//! Gives classes to the copies that an earlier attempt at a migration has imported.
//!
//! A directory gets its configured class when it is created. A migration that was declined or refused keeps its import,
//! and the operator may add a class before the next attempt.

use std::collections::HashSet;
use std::path::Path;

use anyhow::Result;
use holdfast_cluster::commands::classes::change;
use holdfast_cluster::procedure::Context;
use holdfast_cluster::server::local_directories::binds;
use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;

use crate::migrate::Data;

/// Leaves the directories alone that have another class of their own, or that the cluster serves already.
pub(super) fn apply(cx: &Context, data: &Data) -> Result<()> {
    let config = cx.config()?;
    let served = binds(&config.units);
    let is_imported = |path: &Path| {
        let mut new = data
            .directories()
            .iter()
            .filter(|directory| !served.contains(*directory));
        new.any(|directory| path.starts_with(data.path_in_mount(directory)))
    };
    let given = cx.classes()?.given;
    let own = HashSet::from_iter(given.iter().map(|given| given.inode));
    let mount = RootedPath::open_root(&config.mount.path)?;
    // A directory precedes those below it, so their classes win.
    for rule in config.classes.iter().filter(|rule| is_imported(&rule.path)) {
        let directory = mount.join(&rule.path);
        if !directory.metadata().is_ok_and(|found| found.is_dir()) {
            continue;
        }
        match given.iter().find(|given| given.path == escape::path(&rule.path)) {
            None => directory.node()?.set_attribute(change::CLASS, rule.class.as_bytes())?,
            Some(given) if given.class != rule.class => continue,
            // The command that has given the class may have been killed before it reached all the contents.
            Some(_) => {}
        }
        change::apply_below(&directory, &rule.class, &own)?;
    }
    Ok(())
}
