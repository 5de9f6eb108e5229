//! Shows the operator the backups, and finds the one that is meant.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use holdfast_cluster::terminal::output::tell;
use holdfast_cluster::terminal::question;
use holdfast_proto::control::ClusterStatus;

use super::{Backup, Listed, Origin};

/// Returns the restic host whose backups are meant, which is `host` or else this cluster, and the identity of this file
/// system. The identity is 0 for another cluster's host.
pub(crate) fn host_and_file_system(cluster: &ClusterStatus, host: Option<String>) -> (String, u64) {
    let mut nodes = cluster.nodes.iter().filter_map(|view| view.status.as_ref());
    let own = nodes
        .find(|node| node.name == cluster.asked)
        .map_or(0, |node| node.file_system_created_ns);
    match host {
        Some(host) if host != cluster.cluster => (host, 0),
        _ => (cluster.cluster.clone(), own),
    }
}

/// Returns a line for each backup. The lines name the origins unless all backups are this file system's.
pub(crate) fn describe<'a>(listed: impl IntoIterator<Item = &'a Listed> + Clone) -> String {
    let are_own = listed.clone().into_iter().all(|entry| entry.origin == Origin::Own);
    let line = |Listed { backup, origin }: &Listed| match are_own {
        true => backup.to_string(),
        false => format!("{backup} ({origin})"),
    };
    let lines: Vec<String> = listed.into_iter().map(line).collect();
    lines.join("\n")
}

/// Picks a backup from `listed`, which is ordered oldest first. `wanted` is `latest`, the name of a kept backup, or
/// the beginning of an id. If several file systems have backups under this host, `latest` is ambiguous, and the
/// operator must choose.
pub(crate) fn choose(mut listed: Vec<Listed>, wanted: &str, host: &str, may_ask: bool) -> Result<Backup> {
    if wanted == "latest" {
        if let Some(misdated) = listed.iter().rfind(|entry| entry.is_misdated()) {
            tell(&format!("Note: the repository has the backup {}.", misdated.backup));
        }
        let newest: BTreeMap<_, _> = listed.iter().map(|entry| (entry.origin, entry)).collect();
        if newest.len() > 1 {
            let choices = format!(
                "the repository has backups of several file systems named {host:?}. The latest of each is:\n{}\n",
                describe(newest.values().copied())
            );
            ensure!(
                may_ask && question::is_at_terminal(),
                "{choices}Repeat the command with the id of one. Nothing was changed"
            );
            let choose = |id: &str| choose(listed.clone(), id, host, may_ask);
            return question::require(
                &format!("Note: {choices}Which id do you want to restore?"),
                "BACKUP",
                choose,
            );
        }
    } else if listed.iter().any(|entry| entry.backup.kept_as() == Some(wanted)) {
        listed.retain(|entry| entry.backup.kept_as() == Some(wanted));
    } else {
        listed.retain(|entry| !wanted.is_empty() && entry.backup.id.starts_with(wanted));
        ensure!(
            listed.len() < 2,
            "several backups begin with {wanted:?}; give more of the id"
        );
    }
    listed.pop().map(|entry| entry.backup).with_context(|| {
        format!("{wanted:?} is not a complete backup of the cluster {host:?}; see `holdfast backup list`")
    })
}
