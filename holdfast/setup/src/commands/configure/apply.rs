//! `holdfast config apply`: validates a configuration on all nodes, distributes it and reports what took effect.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use holdfast_cluster::client::block_on;
use holdfast_cluster::client::configure::{WITHIN, findings, problems};
use holdfast_cluster::client::idle::Interrupts;
use holdfast_cluster::error::Result;
use holdfast_cluster::terminal::interruption;
use holdfast_cluster::terminal::output::{complain, print};
use holdfast_cluster::terminal::target::Target;
use holdfast_config::{Config, settings, text};
use holdfast_health::status::view::Cluster;
use holdfast_proto::configure::{ApplyAnswer, ApplyRequest, Change, NodeOutcome, Prepared};
use holdfast_system::escape::printable;

use super::{change_lines, connect};
use crate::install;
use crate::paths::file_error;
use crate::server::preflight::network::is_local;

#[derive(Args)]
pub struct Apply {
    /// A complete configuration to install instead of this node's edited file
    file: Option<PathBuf>,
    /// Validate on all nodes and show the changes, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Apply the configuration despite new warnings, a VIP that another host has, or an archive that rejects the settings
    #[arg(long)]
    force: bool,
    /// Confirm the rules that delete more recordings than before, without a question
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    target: Target,
}

impl Apply {
    pub fn run(self) -> Result<ExitCode> {
        let read = |path: &Path| text::read(path).map_err(|source| file_error("reading", path, source));
        let text = self.file.as_deref().map(read).transpose()?;
        self.apply(text, true)
    }

    /// Applies the configuration `text` for another command, which has already shown the changes. Returns false after a
    /// failure, which it has reported.
    pub(super) fn for_command(config: &Config, text: String) -> Result<bool> {
        let this = Self {
            file: None,
            dry_run: false,
            force: false,
            yes: false,
            target: Target::of(config),
        };
        Ok(this.apply(Some(text), false)? == ExitCode::SUCCESS)
    }

    /// Applies `text`, or this node's edited file if that is `None`, and prints the outcome.
    fn apply(self, text: Option<String>, shows_changes: bool) -> Result<ExitCode> {
        let request = ApplyRequest {
            text,
            dry_run: self.dry_run,
            force: self.force,
            of_procedure: false,
        };
        if !self.force
            && let Some(vip) = taken_vip(&self.target, request.text.as_deref())
        {
            complain(&format!(
                "vip.address: another host has {vip}, so the PBX would wait for it after the next restart. Choose a free \
                 address, or add --force. Nothing was changed."
            ));
            return Ok(ExitCode::FAILURE);
        }
        let answer = block_on(async {
            let (daemon, mut client) = connect(&self.target).await?;
            let socket = self.target.resolve()?;
            // If an operator is watching and there are calls, a dry run first finds out whether the change would
            // interrupt them.
            if !request.dry_run
                && interruption::calls_at_stake(&socket, Interrupts::Active)
                    .await
                    .is_some()
            {
                let trial = ApplyRequest {
                    dry_run: true,
                    ..request.clone()
                };
                let tried = daemon.answer(WITHIN, client.apply(trial)).await?;
                let mut prepared = tried.nodes.iter().flat_map(|node| &node.prepared);
                if problems(&tried).is_empty() && prepared.any(|node| node.interrupts_calls) {
                    interruption::warn(&socket, Interrupts::Active).await;
                }
            }
            daemon.answer(WITHIN, client.apply(request)).await
        })?;
        let problems = problems(&answer);
        findings(&answer).iter().for_each(|finding| complain(finding));
        if shows_changes && (answer.committed || problems.is_empty()) {
            print(&report(&answer))?;
        }
        for problem in &problems {
            complain(&printable(problem));
        }
        if answer.committed {
            confirm_retention(self.target, self.yes);
        }
        Ok(if problems.is_empty() {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    }
}

/// Asks for the confirmation of the rules that delete more recordings than before. A failure is only reported.
pub(super) fn confirm_retention(target: Target, yes: bool) {
    if let Err(error) = holdfast_recordings::commands::retention::Retention::after_apply(target, yes) {
        complain(&printable(&format!(
            "The configuration is applied. About the deletion of recordings: {error:#}"
        )));
    }
}

/// Returns the new VIP if the configuration changes it to an address for which another host answers. Any error gives
/// `None`, because the daemon reports whatever else is wrong with the text.
fn taken_vip(target: &Target, text: Option<&str>) -> Option<IpAddr> {
    let status = block_on(async { connect(target).await?.0.cluster().await }).ok()?;
    let file = PathBuf::from(&Cluster::of(&status).asked()?.status.config_file);
    let text = text.map(str::to_owned).or_else(|| text::read(&file).ok())?;
    let future = holdfast_config::parse_without_keys(&file, &text).ok()?;
    let vip = future.vip.as_ref()?;
    let present = status.vip.split('/').next()?.parse().ok()?;
    let would_wait =
        !vip.has_address(present) && vip.probe && vip.commands.acquire.is_empty() && !is_local(vip.address);
    if !would_wait || !is_local(future.cluster.nodes[future.this].address) {
        return None;
    }
    install::is_in_use(vip.address).ok()?.then_some(vip.address)
}

fn report(answer: &ApplyAnswer) -> String {
    // Nodes with the same changes share one paragraph.
    let mut paragraphs: Vec<(Vec<&str>, String)> = Vec::new();
    let (present, absent): (Vec<_>, Vec<_>) = answer.nodes.iter().partition(|node| node.absent_because.is_empty());
    for node in present {
        let body = changes(node, answer.committed);
        match paragraphs.iter_mut().find(|(_, other)| *other == body) {
            Some((names, _)) => names.push(&node.node),
            None => paragraphs.push((vec![&node.node], body)),
        }
    }
    let paragraphs = paragraphs
        .iter()
        .map(|(names, body)| format!("{}:\n{body}", names.join(", ")));
    let mut text: String = paragraphs.collect();
    let mut notes = BTreeMap::<&String, Vec<&str>>::new();
    for node in &answer.nodes {
        for note in node.prepared.iter().flat_map(|prepared| &prepared.notes) {
            notes.entry(note).or_default().push(&node.node);
        }
    }
    text.extend(
        notes
            .iter()
            .map(|(note, names)| format!("{}: {}\n", names.join(", "), printable(note))),
    );
    for node in &absent {
        text += &format!(
            "{} takes no part, because {}. It installs an applied change when it returns.\n",
            node.node,
            printable(&node.absent_because)
        );
    }
    if !answer.committed {
        return text
            + if absent.is_empty() {
                "All nodes"
            } else {
                "The other nodes"
            }
            + " accept the configuration. Nothing was changed, because this was a dry run.\n";
    }
    let mut needs_restart = false;
    for (node, activated) in answer
        .nodes
        .iter()
        .filter_map(|node| Some((&node.node, node.activated.as_ref()?)))
    {
        if !activated.backup.is_empty() {
            text += &format!("The previous file of {node} is {}.\n", printable(&activated.backup));
        }
        needs_restart |= activated.pending.iter().any(|change| change.needs_restart);
    }
    if needs_restart && !absent.is_empty() {
        text += "Restart nothing until all three nodes are back, or the cluster loses its quorum.\n";
    }
    if needs_restart {
        text +=
            "To finish, run `holdfast cluster restart`. It interrupts calls once if the active node needs a restart.\n";
    }
    text
}

/// Lists one node's changes, grouped by when they take effect.
///
/// `prepared.changes` lead from the values in effect to the new ones, and `prepared.edits` from the values in the
/// node's file to the new ones.
fn changes(node: &NodeOutcome, is_committed: bool) -> String {
    let empty = Prepared::default();
    let prepared = node.prepared.as_ref().unwrap_or(&empty);
    let remaining = node
        .activated
        .as_ref()
        .map_or(&prepared.changes, |activated| &activated.pending);
    let is_among = |change: &Change, list: &[Change]| list.iter().any(|other| other.key == change.key);
    // An edit of these sections takes effect at once, because the daemon rereads them from its file. An edited priority
    // is listed with them, unless it is also among the changes.
    let is_immediate_edit = |change: &&Change| {
        matches!(
            settings::section(&change.key),
            "web" | "alerts" | "recordings" | "archive"
        ) || (settings::is_priority(&change.key) && !is_among(change, &prepared.changes))
    };
    let immediate = prepared.changes.iter().filter(|change| !change.needs_restart);
    let (waiting, effective): (Vec<_>, Vec<_>) =
        immediate.partition(|change| is_committed && is_among(change, remaining));
    let undone = prepared
        .edits
        .iter()
        .filter(|edit| !is_immediate_edit(edit) && !is_among(edit, &prepared.changes));
    let groups = [
        (
            if is_committed {
                "In effect now"
            } else {
                "Would take effect at once"
            },
            change_lines(
                effective
                    .into_iter()
                    .chain(prepared.edits.iter().filter(is_immediate_edit)),
            ),
        ),
        ("Not in effect yet", change_lines(waiting)),
        (
            "Needs a restart",
            change_lines(remaining.iter().filter(|change| change.needs_restart)),
        ),
        (
            "Edits in the file that were never in effect are replaced",
            change_lines(undone),
        ),
    ];
    let groups = groups.iter().filter(|(_, lines)| !lines.is_empty());
    let text: String = groups.map(|(title, lines)| format!("  {title}:\n{lines}")).collect();
    if text.is_empty() {
        "  Everything in the file is in effect.\n".to_owned()
    } else {
        text
    }
}
