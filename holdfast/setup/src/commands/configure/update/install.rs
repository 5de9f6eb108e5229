//! Installs the files and the configuration of `holdfast config update` on all nodes.

use std::collections::BTreeMap;

use crate::profile::update::Site;
use anyhow::{Result, anyhow, bail};
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::server::profiles::Record;
use holdfast_config::Config;
use holdfast_proto::control::SharedFile;
use holdfast_system::escape::printable;

use crate::commands::configure::Apply;
use holdfast_cluster::terminal::output::{complain, say};
use holdfast_cluster::terminal::target;

/// Returns those of the files that have an entry in `contents`, with that text.
pub(super) fn with_contents(files: &[SharedFile], contents: &BTreeMap<String, String>) -> Vec<SharedFile> {
    let replace = |file: &SharedFile| {
        Some(SharedFile {
            contents: contents.get(&file.path)?.clone().into(),
            ..file.clone()
        })
    };
    files.iter().filter_map(replace).collect()
}

/// Refuses to overwrite an edit that only a standby has, such as one from the time when that node was active.
pub(super) fn ensure_no_edit_is_lost(config: &Config, site: &Site, files: &[SharedFile]) -> Result<()> {
    let mut versions = with_contents(files, &site.files);
    versions.extend_from_slice(files);
    for node in (0..config.cluster.nodes.len()).filter(|node| *node != config.this) {
        let checked = target::run(Nodes(config).ensure_known_files(node, versions.clone()));
        checked.map_err(|error| anyhow!("{error:#}. Nothing was changed"))?;
    }
    Ok(())
}

/// Installs the files on all nodes, and then applies the configuration `text` if there is one. The files come first,
/// because the nodes refuse units whose programs they lack. A failure puts the previous files back.
///
/// `files` has the unchanged ones too, so that a repeated command also reaches a node that has missed some.
pub(super) fn install(config: &Config, site: &Site, files: &[SharedFile], text: Option<String>) -> Result<()> {
    let installed = distribute(config, files).and_then(|()| match text {
        Some(text) => {
            stop_new_services_on_standbys(config, &text)?;
            Ok(Apply::for_command(config, text)?)
        }
        None => Ok(true),
    });
    if matches!(installed, Ok(true)) {
        return Ok(());
    }
    // Put the previous files back only if this node still has the previous configuration. Once the new one is committed
    // it stays, even if a node has yet to put it into effect.
    let is_undecided = holdfast_config::text::read(&config.file).is_ok_and(|present| present == site.config);
    if is_undecided && let Err(error) = distribute(config, &with_contents(files, &site.files)) {
        complain(&printable(&format!(
            "The previous files are not back on all nodes: {error:#}"
        )));
    }
    installed?;
    bail!("the update is not complete. Correct the cause, and repeat the command")
}

/// Stops the services that become units in `text` on the standbys, because vip-agent raises an alarm if it finds a unit
/// running there.
fn stop_new_services_on_standbys(config: &Config, text: &str) -> Result<()> {
    let standbys = (0..config.cluster.nodes.len()).filter(|node| *node != config.this);
    for node in standbys {
        target::run(Nodes(config).stop_new_services(node, text.to_owned()))?;
    }
    Ok(())
}

/// Replaces the files on all nodes. It continues after a failure, so that as few nodes as possible end up different,
/// and returns the last error.
fn distribute(config: &Config, files: &[SharedFile]) -> Result<()> {
    let nodes = Nodes(config);
    let mut outcome = Ok(());
    for node in 0..config.cluster.nodes.len() {
        match target::run(nodes.replace_files(node, files.to_vec())) {
            Ok(notes) => {
                for note in notes {
                    say(&printable(&format!("{}: {note}", nodes.name(node))))?;
                }
            }
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

/// Writes the record of the installed profile on all nodes. This node comes last, so that a repeated command finds the
/// earlier record here until all nodes have the new one.
pub(super) fn record(config: &Config, record: &Record) -> Result<()> {
    let count = config.cluster.nodes.len();
    for step in 1..=count {
        let node = (config.this + step) % count;
        target::run(Nodes(config).replace_files(node, vec![record.to_file()]))?;
    }
    Ok(())
}
