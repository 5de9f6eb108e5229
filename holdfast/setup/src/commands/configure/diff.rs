//! `holdfast config diff`: how the nodes' files differ, and what is edited but not in effect.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use holdfast_cluster::client::block_on;
use holdfast_cluster::error::Result;
use holdfast_cluster::terminal::output::print;
use holdfast_cluster::terminal::target::Target;
use holdfast_config::settings;
use holdfast_proto::configure::{Change, DiffRequest, NodeSettings};
use holdfast_system::escape::printable;
use serde_json::{Value, json};

use super::{change_lines, connect, unit_of, value};

/// The time limit for the daemon's answer. The daemon waits up to 15 s for each node.
const WITHIN: Duration = Duration::from_secs(20);

#[derive(Args)]
pub struct Diff {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

impl Diff {
    pub fn run(self) -> Result<ExitCode> {
        let answer = block_on(async {
            let (daemon, mut client) = connect(&self.target).await?;
            daemon.answer(WITHIN, client.diff(DiffRequest {})).await
        })?;
        let comparison = Comparison::of(&answer.nodes);
        print(&if self.json {
            format!("{:#}\n", comparison.json())
        } else {
            comparison.text()
        })?;
        Ok(comparison.exit_code().into())
    }
}

/// Releases up to 0.5.0 do not report these keys if their file omits them, nor a probe by its position in a list. That
/// is no difference between the files, and it ends with the upgrade.
fn is_omitted_by_older_releases(key: &str) -> bool {
    let section = settings::section(key);
    key == "timers.hold_ms" || section == "floors" || (section == "unit" && key.contains('['))
}

struct Comparison<'a> {
    nodes: &'a [NodeSettings],
    /// The nodes whose files could be read.
    known: Vec<&'a NodeSettings>,
    /// The keys that differ although they must be the same on all nodes.
    shared: Vec<&'a str>,
    /// The keys that differ, and in which each node may have its own value.
    own: Vec<&'a str>,
}

impl<'a> Comparison<'a> {
    fn of(nodes: &'a [NodeSettings]) -> Self {
        let known: Vec<_> = nodes.iter().filter(|node| node.error.is_empty()).collect();
        let keys: BTreeSet<&str> = known
            .iter()
            .flat_map(|node| node.file.keys())
            .map(String::as_str)
            .collect();
        let differs = |key: &&str| {
            let values = known.iter().map(|node| node.file.get(*key));
            let compared = values.filter(|value| value.is_some() || !is_omitted_by_older_releases(key));
            *key != "node" && BTreeSet::from_iter(compared).len() > 1
        };
        let (shared, own) = keys
            .into_iter()
            .filter(differs)
            .partition(|key| settings::must_be_equal(key));
        Self {
            nodes,
            known,
            shared,
            own,
        }
    }

    /// Returns 2 if a node could not be asked. Otherwise it returns 1 if shared settings differ, or a file is invalid
    /// or not in effect, and else 0.
    fn exit_code(&self) -> u8 {
        if self.nodes.iter().any(|node| !node.error.is_empty() && !node.invalid) {
            return 2;
        }
        u8::from(!self.shared.is_empty() || self.nodes.iter().any(|node| node.invalid || !node.pending.is_empty()))
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for node in self.nodes.iter().filter(|node| !node.error.is_empty()) {
            text += &format!("{} was not compared: {}\n", node.node, printable(&node.error));
        }
        let names: Vec<&str> = self.known.iter().map(|node| node.node.as_str()).collect();
        if !self.shared.is_empty() {
            text += "These settings differ and must be the same:\n";
            text += &self.values(&self.shared);
            if self.shared.iter().any(|key| settings::is_shared(key)) {
                text += "Run `holdfast config apply` on the node whose file is right.\n";
            }
            if !self.shared.iter().all(|key| settings::is_shared(key)) {
                text += "Change addresses with `holdfast node move`. See docs/operations.md.\n";
            }
        } else if names.len() > 1 {
            text += &format!("The shared settings are the same on {}.\n", names.join(", "));
        }
        for node in &self.known {
            for (needs_restart, step) in [(false, "`holdfast config apply`"), (true, "a restart")] {
                let lines = change_lines(
                    node.pending
                        .iter()
                        .filter(|change| change.needs_restart == needs_restart),
                );
                if !lines.is_empty() {
                    text += &format!(
                        "\nPending on {} until {step} (in effect -> in the file):\n{lines}",
                        node.node
                    );
                }
            }
        }
        if self.exit_code() == 0 {
            text += "Everything in the files is in effect.\n";
        }
        if !self.own.is_empty() {
            text += &format!(
                "\nThese settings differ, and each node may have its own:\n{}",
                self.values(&self.own)
            );
        }
        text
    }

    /// Formats each node's value for each key. The keys of a unit that a node lacks are left out, because the list of
    /// units already shows that.
    fn values(&self, keys: &[&str]) -> String {
        let is_everywhere = |unit: &str| {
            self.known
                .iter()
                .all(|node| node.file.contains_key(&format!("{unit}.critical")))
        };
        let mut text = String::new();
        for key in keys.iter().filter(|key| unit_of(key).is_none_or(is_everywhere)) {
            text += &format!("  {}\n", printable(key));
            for node in &self.known {
                text += &format!(
                    "    {}: {}\n",
                    node.node,
                    value(node.file.get(*key).map_or("", String::as_str))
                );
            }
        }
        text
    }

    fn json(&self) -> Value {
        let differences = |keys: &[&str]| -> Vec<Value> {
            let values = |key: &str| -> Value {
                self.known
                    .iter()
                    .map(|node| (node.node.clone(), json!(node.file.get(key))))
                    .collect()
            };
            keys.iter()
                .map(|key| json!({ "key": key, "values": values(key) }))
                .collect()
        };
        let set = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let change = |change: &Change| {
            json!({
                "key": change.key,
                "in_effect": set(&change.from),
                "in_file": set(&change.to),
                "needs_restart": change.needs_restart,
            })
        };
        let node = |node: &NodeSettings| {
            let pending: Vec<Value> = node.pending.iter().map(change).collect();
            json!({ "name": node.node, "error": set(&node.error), "pending": pending })
        };
        json!({
            "differences": differences(&self.shared),
            "allowed_differences": differences(&self.own),
            "nodes": self.nodes.iter().map(node).collect::<Vec<_>>(),
        })
    }
}
