//! `holdfast pbx local`: shows, copies or dismisses the files that were changed in the nodes' local directories.
//!
//! On the active node, a replicated directory is bind-mounted over the local directory with the same path. The PBX
//! therefore does not see a change to the local one, such as an edit on a standby.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use holdfast_config::Config;
use holdfast_health::status::words::count;
use holdfast_proto::local_files::Change;
use holdfast_proto::local_files::change::Replicated;
use holdfast_system::escape;

use super::sync::show_difference;
use crate::client::local_files::LocalFiles;
use crate::client::nodes::Nodes;
use crate::server::file_copy::Replaced;
use crate::server::local_changes::full_path;
use crate::terminal::output::say;
use crate::terminal::question;
use crate::terminal::target::Target;

#[derive(Args)]
pub struct Local {
    /// Only these files or directories [default: all]
    #[arg(value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Only the files of this node
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Copy the files into the replicated directories, on the active node
    #[arg(long)]
    copy: bool,
    /// Leave the files where they are, and stop reporting them until they change again
    #[arg(long, conflicts_with = "copy")]
    dismiss: bool,
    /// Also copy a file whose replicated version has changed too
    #[arg(long, requires = "copy")]
    force: bool,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    pub(super) target: Target,
}

/// The changes, each with the index of its node in the configuration.
type Found = [(usize, Change)];

impl Local {
    pub(super) async fn run(&self, config: &Config) -> Result<()> {
        let nodes = Nodes(config);
        let mut failures = Vec::new();
        let status = nodes.status(config.this).await?;
        ensure!(
            !self.copy || status.active == status.asked,
            "this node is not active. Run the command with --copy on the active node, which `holdfast status` names"
        );
        let found = self.find(&nodes, &mut failures).await?;
        for (node, change) in &found {
            show(&LocalFiles(&nodes, *node), change).await?;
        }
        if found.is_empty() {
            if failures.is_empty() {
                let scope = if self.paths.is_empty() && self.node.is_none() {
                    ""
                } else {
                    " such"
                };
                say(&format!("No{scope} local file has a change that the PBX does not see."))?;
            }
        } else if self.copy {
            self.ensure_unambiguous(&found)?;
            self.confirm("Copy these files into the replicated directories?")?;
            copy(&nodes, &found).await?;
        } else if self.dismiss {
            self.confirm("Dismiss these changes?")?;
            dismiss(&nodes, &found).await?;
            say("The changes are dismissed. The local files stay as they are.")?;
        } else {
            say("Repeat the command with --copy on the active node, or with --dismiss.")?;
        }
        ensure!(
            failures.is_empty(),
            "the list is incomplete:\n  {}",
            failures.join("\n  ")
        );
        Ok(())
    }

    /// Returns the changes on the selected nodes and paths. Whatever makes the list incomplete is added to `failures`.
    async fn find(&self, nodes: &Nodes<'_>, failures: &mut Vec<String>) -> Result<Vec<(usize, Change)>> {
        let paths = self
            .paths
            .iter()
            .map(std::path::absolute)
            .collect::<Result<Vec<_>, _>>()?;
        let members = nodes.0.cluster.nodes.iter().enumerate();
        let chosen: Vec<_> = members
            .filter(|(_, member)| !member.removed && self.node.as_ref().is_none_or(|name| *name == member.name))
            .collect();
        ensure!(
            !chosen.is_empty(),
            "--node: expected the name of a node; `holdfast status` lists them"
        );
        let mut found = Vec::new();
        for (node, member) in chosen {
            match LocalFiles(nodes, node).list().await {
                Ok(listed) => {
                    if listed.omitted > 0 {
                        failures.push(format!(
                            "{}: up to {} more follow when these are settled",
                            member.name, listed.omitted
                        ));
                    }
                    found.extend(listed.changes.into_iter().map(|change| (node, change)));
                }
                Err(error) => failures.push(escape::printable(&format!("{error:#}"))),
            }
        }
        found.retain(|(_, change)| paths.is_empty() || paths.iter().any(|path| full_path(change).starts_with(path)));
        Ok(found)
    }

    /// Fails if two nodes have different versions of one file, or, without `--force`, if the replicated file has
    /// changed too.
    fn ensure_unambiguous(&self, found: &Found) -> Result<()> {
        let mut digests = BTreeMap::new();
        for (_, change) in found {
            let name = escape::path(full_path(change));
            ensure!(
                *digests.entry(name.clone()).or_insert(&change.digest) == &change.digest,
                "the nodes have different versions of {name}. Choose one with --node. Nothing was changed"
            );
            ensure!(
                self.force || change.replicated() != Replicated::Other,
                "a copy would undo other changes to {name}. Make your change again on this node and use --dismiss, name \
                 only the other files, or add --force. Nothing was changed"
            );
        }
        Ok(())
    }

    fn confirm(&self, question: &str) -> Result<()> {
        ensure!(
            self.yes || question::confirm(question)?,
            "that was not confirmed. Nothing was changed"
        );
        Ok(())
    }
}

async fn show(files: &LocalFiles<'_>, change: &Change) -> Result<()> {
    let name = format!("{}: {}", files.0.name(files.1), escape::path(full_path(change)));
    match change.replicated() {
        Replicated::Missing => return Ok(say(&format!("{name} is new"))?),
        Replicated::AsBefore => say(&format!("{name} has changed"))?,
        Replicated::Other => say(&format!("{name} has changed, and so has the replicated file"))?,
    }
    let local = files.read(change, false, 0).await?;
    if blake3::hash(&local).to_string() != change.digest {
        return Ok(say("  It is too large to show, or is still being changed.")?);
    }
    let redactor = holdfast_config::redact::Redactor::for_operators(&files.0.0.file);
    show_difference(&files.read(change, true, 0).await?, &local, &redactor)
}

/// Copies each file once into the replicated directories, keeps the files that it replaces, and then dismisses the
/// changes.
async fn copy(nodes: &Nodes<'_>, found: &Found) -> Result<()> {
    let kept = Replaced::new(nodes.0)?;
    let files: BTreeMap<_, _> = found
        .iter()
        .map(|(node, change)| (full_path(change), (*node, change)))
        .collect();
    for (path, &(node, change)) in &files {
        let copied = LocalFiles(nodes, node).copy(change, &kept).await;
        copied.with_context(|| format!("copying {}", escape::path(path)))?;
    }
    say(&format!(
        "Copied {}. Reload the PBX if its settings are among them.",
        count(files.len() as u64, "file")
    ))?;
    if let Some(kept) = kept.shown()? {
        say(&format!("The previous files are in {kept}."))?;
    }
    dismiss(nodes, found).await
}

/// Tells each node to stop reporting its changes in `found`, which is ordered by node.
async fn dismiss(nodes: &Nodes<'_>, found: &Found) -> Result<()> {
    for group in found.chunk_by(|(one, _), (other, _)| one == other) {
        let (node, _) = group[0];
        let changes = group.iter().map(|(_, change)| change.clone()).collect();
        LocalFiles(nodes, node).dismiss(changes).await?;
    }
    Ok(())
}
