//! `holdfast pbx sync`: copies the compared files, and the used files that differ, from this node to the others.
//!
//! The *compared files* are those that a unit lists under `compare`. They are not replicated, but should be equal on
//! all nodes. A `Tree` holds the files at or below one such path. The *used files* are those that the daemons have
//! recorded for the PBX. A node fetches those itself.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use clap::Args;
use holdfast_config::Config;
use holdfast_config::redact::Redactor;
use holdfast_health::status::software::outdated_files;
use holdfast_health::status::words;
use holdfast_proto::control::ClusterStatus;
use holdfast_proto::software::{Entry, Files, RecheckRequest, Tree};
use holdfast_system::{Limit, Program, escape};

use super::reachable;
use crate::client::Daemon;
use crate::client::nodes::Nodes;
use crate::client::pbx::surveyed_status;
use crate::server::ANSWER_WITHIN;
use crate::server::file_copy::tree::{has_same_readers, is_equal};
use crate::terminal::output::say;
use crate::terminal::question;
use crate::terminal::target::Target;

#[derive(Args)]
pub struct SyncFiles {
    /// Only show the differences
    #[arg(long)]
    dry_run: bool,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
    /// Copy from this node although it is not active, or its compose files are older than the data
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    pub(super) target: Target,
}

impl SyncFiles {
    pub(super) async fn run(&self, config: &Config) -> Result<()> {
        let nodes = Nodes(config);
        let status = nodes.status(config.this).await?;
        let own = nodes.read_files(config.this).await?;
        ensure!(
            self.force || status.active == status.asked,
            "this node is not active. Run the command on the active node, or add --force if this one has the right files"
        );
        // Compose files that may be older than the data must not replace those of the other nodes.
        if !self.force {
            let surveyed = surveyed_status(&Daemon::connect(config.socket.clone()).await?).await?;
            if let Some(problem) = super::active_agent(&surveyed).and_then(outdated_files) {
                bail!(escape::printable(&format!(
                    "{}. {} Nothing was changed",
                    problem.summary, problem.advice
                )));
            }
        }
        let redactor = Redactor::for_operators(&config.file);
        let differing_here = nodes.recheck(config.this, RecheckRequest::default()).await?.differing;
        let mut changes = Vec::new();
        let mut failures = Vec::new();
        for node in
            (0..config.cluster.nodes.len()).filter(|node| *node != config.this && !config.cluster.nodes[*node].removed)
        {
            match nodes.read_files(node).await {
                Ok(theirs) => {
                    let trees = compare(&own, &theirs, (&status, nodes.name(node)), &redactor, &mut failures)?;
                    let used = compare_used(&nodes, node, &differing_here, &redactor, &mut failures).await?;
                    changes.push((node, trees, used));
                }
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
        changes.retain(|(_, trees, used)| !trees.is_empty() || !used.is_empty());
        if changes.is_empty() && failures.is_empty() {
            return Ok(say("The compared files are equal on all nodes.")?);
        }
        if !changes.is_empty() && !self.dry_run {
            ensure!(
                self.yes || question::confirm("Make these changes?")?,
                "the changes were not confirmed. Nothing was changed"
            );
            for (node, trees, used) in changes {
                match write(&nodes, node, trees, used).await {
                    Ok(kept_in) if kept_in.is_empty() => say(&format!("{} has the files now.", nodes.name(node)))?,
                    Ok(kept_in) => say(&format!(
                        "{} has the files now. It keeps the previous ones in {}.",
                        nodes.name(node),
                        escape::printable(&words::list(&kept_in))
                    ))?,
                    Err(error) => failures.push(format!("{error:#}")),
                }
            }
        }
        let failures: Vec<String> = failures.iter().map(|failure| escape::printable(failure)).collect();
        ensure!(
            failures.is_empty(),
            "not everything can be copied:\n  {}",
            failures.join("\n  ")
        );
        Ok(())
    }
}

/// Gives a peer this node's files, and returns the directories in which it keeps the previous ones.
async fn write(nodes: &Nodes<'_>, peer: usize, trees: Vec<Tree>, used: Vec<Vec<u8>>) -> Result<Vec<String>> {
    let mut kept_in = Vec::new();
    if !trees.is_empty() {
        kept_in.push(nodes.write_files(peer, Files { trees }).await?.kept_in);
    }
    let request = RecheckRequest {
        replace: used,
        source: nodes.name(nodes.0.this).to_owned(),
        ..RecheckRequest::default()
    };
    kept_in.push(nodes.recheck(peer, request).await?.kept_in);
    kept_in.retain(|directory| !directory.is_empty());
    Ok(kept_in)
}

/// Prints how the peer's used files differ from this node's, and returns the paths that it needs. Either node may be
/// the one that reports a difference.
async fn compare_used(
    nodes: &Nodes<'_>,
    peer: usize,
    differing_here: &[Vec<u8>],
    redactor: &Redactor,
    failures: &mut Vec<String>,
) -> Result<Vec<Vec<u8>>> {
    let mut needed = Vec::new();
    if nodes.0.priorities.of_nodes[peer] == 0 {
        return Ok(needed);
    }
    let differing_there = nodes.recheck(peer, RecheckRequest::default()).await?.differing;
    for path in BTreeSet::from_iter(differing_there.iter().chain(differing_here)) {
        let name = format!("{}: {}", nodes.name(peer), escape::escape(path));
        let read = |node| nodes.read_used(node, path.clone());
        let (old, new) = match tokio::try_join!(read(peer), read(nodes.0.this)) {
            Ok(both) => both,
            Err(error) => {
                failures.push(format!("{name}: {error:#}"));
                continue;
            }
        };
        let Some(state) = new.state.as_ref().filter(|_| old.state != new.state) else {
            continue;
        };
        if state.has_own_address {
            failures.push(format!("{name}: it has this node's own address. Edit it there"));
            continue;
        }
        if old.state.as_ref().is_some_and(|old| old.digest == state.digest) {
            let mode = state.mode & 0o7777;
            let owner = escape::printable(&format!("{}:{}", state.user, state.group));
            say(&format!("{name} gets the owner {owner} and the mode {mode:o}"))?;
        } else {
            say(&format!("{name} changes"))?;
            show_difference(&old.contents, &new.contents, redactor)?;
        }
        needed.push(path.clone());
    }
    Ok(needed)
}

/// Prints how the peer's files differ from this node's, and returns the trees that the peer needs. Trees that differ
/// but cannot be copied are added to `failures`.
fn compare(
    own: &Files,
    theirs: &Files,
    (status, peer): (&ClusterStatus, &str),
    redactor: &Redactor,
    failures: &mut Vec<String>,
) -> Result<Vec<Tree>> {
    let digest = |node: &str, key: &str| {
        let agent = reachable(status)
            .find(|peer_status| peer_status.name == node)?
            .agent
            .as_ref()?;
        Some(&agent.software.iter().find(|item| item.key == key)?.digest)
    };
    let mut needed = Vec::new();
    for old in &theirs.trees {
        let Some(new) = own.trees.iter().find(|tree| tree.key == old.key) else {
            continue;
        };
        // A node has refused to read this tree for copying. That matters only if the digests in the status differ.
        if let Some(refusal) = [&new.refusal, &old.refusal]
            .into_iter()
            .find(|reason| !reason.is_empty())
        {
            if digest(peer, &old.key) != digest(&status.asked, &old.key) {
                failures.push(format!("{peer}: {}: {refusal}", old.path));
            }
            continue;
        }
        let mut differs = false;
        let paths: BTreeSet<_> = old
            .entries
            .iter()
            .chain(&new.entries)
            .map(|entry| &entry.path)
            .collect();
        for path in paths {
            let [before, after] = [old, new].map(|tree| tree.entries.iter().find(|entry| entry.path == *path));
            let file = Path::new(&old.path).join(OsStr::from_bytes(path));
            let name = format!("{peer}: {}", escape::path(file.components().as_path()));
            match before.zip(after).filter(|(before, after)| is_equal(before, after)) {
                Some((before, after)) if has_same_readers(before, after) => continue,
                Some((_, after)) => say(&format!(
                    "{name} gets the owner {}:{} and the mode {:o}",
                    after.uid,
                    after.gid,
                    after.mode & 0o777
                ))?,
                None => show(&name, before, after, redactor)?,
            }
            differs = true;
        }
        if differs {
            needed.push(new.clone());
        }
    }
    Ok(needed)
}

fn show(name: &str, before: Option<&Entry>, after: Option<&Entry>, redactor: &Redactor) -> Result<()> {
    let verb = match (before, after) {
        (None, _) => "is added",
        (_, None) => "is removed",
        _ => "changes",
    };
    say(&format!("{name} {verb}"))?;
    let [before, after] = [before, after].map(|entry| entry.map_or(&[][..], |present| &present.contents));
    show_difference(before, after, redactor)
}

/// Prints a unified diff of the two contents, without their secrets.
pub(super) fn show_difference(before: &[u8], after: &[u8], redactor: &Redactor) -> Result<()> {
    let lines = difference(before, after, redactor)?;
    Ok(lines.iter().try_for_each(|line| say(&format!("  {line}")))?)
}

#[expect(clippy::disallowed_methods, reason = "the directory is new and private")]
fn difference(before: &[u8], after: &[u8], redactor: &Redactor) -> Result<Vec<String>> {
    // A diff may show the lines of a key without the first one, by which the redactor knows them.
    let has_key = |contents: &[u8]| String::from_utf8_lossy(contents).contains("PRIVATE KEY-----");
    if has_key(before) || has_key(after) {
        return Ok(vec!["It has a private key, so its lines are not shown.".to_owned()]);
    }
    let directory = tempfile::Builder::new()
        .permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700))
        .tempdir()?;
    for (file, contents) in [("before", before), ("after", after)] {
        std::fs::write(directory.path().join(file), contents)?;
    }
    let ended = Program::new("diff", Limit::Total(ANSWER_WITHIN))
        .args(["--unified", "before", "after"])
        .current_dir(directory.path())
        .capture()?;
    let text = String::from_utf8_lossy(&ended.output);
    // The first two lines name the temporary files.
    let lines = text.lines().skip(2);
    Ok(lines.map(|line| escape::printable(&redactor.text(line))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_shows_that_a_secret_changes_but_not_its_value() {
        let shown =
            |before: &str, after: &str| difference(before.as_bytes(), after.as_bytes(), &Redactor::default()).unwrap();
        assert_eq!(
            shown("port=1\nsecret=old\n", "port=2\nsecret=new\n")[1..],
            ["-port=1", "-secret=[redacted]", "+port=2", "+secret=[redacted]"]
        );
        let key = |end: &str| format!("-----BEGIN PRIVATE KEY-----\n1\n2\n3\n4\n{end}\n");
        assert!(!shown(&key("hunter1"), &key("hunter2")).concat().contains("hunter"));
    }
}
