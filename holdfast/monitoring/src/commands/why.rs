//! `holdfast why`: explains where the PBX runs, would run, or was moved.

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::Args;
use holdfast_cluster::client::{self, Daemon, block_on};
use holdfast_cluster::terminal::output;
use holdfast_cluster::terminal::target::Target;
use holdfast_health::status::view::Cluster;
use holdfast_health::status::why::Explanation;
use holdfast_system::escape::printable;

use crate::events::{Event, time};
use crate::history;

const HELP: &str = "\
docs/failover.md has the grades and the rules. Members of the group holdfast may run this without root.

Examples:
  holdfast why
  holdfast why --if n1=down
  holdfast why --if n1=pbx-failed --if maintenance=off
  holdfast why --event last";

/// Explain why the PBX is where it is, and what will happen next. This changes nothing
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Why {
    /// Answer for NODE=down, NODE=drained, NODE=pbx-failed, maintenance=on or maintenance=off. It can be repeated
    #[arg(long = "if", value_name = "WHAT")]
    suppositions: Vec<String>,
    /// Explain an earlier move: the beginning of its id in `holdfast events`, or `last`
    #[arg(long, value_name = "ID")]
    event: Option<String>,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

impl Why {
    pub fn run(self) -> Result<()> {
        let socket = self.target.resolve()?;
        let (event, mut explanation) = match &self.event {
            Some(id) => {
                let events = block_on(async { history::read_all(&Daemon::connect(socket).await?).await })?;
                let event = find(events, id)?;
                let explanation = event.details.get("placement").and_then(Explanation::of_event);
                (
                    Some(event),
                    explanation.context("that event is no move, or another release has recorded it")?,
                )
            }
            None => {
                let status = block_on(client::status(&socket))?;
                let why = "every node that answers has halted or is being resynced; see `holdfast status`";
                (None, Explanation::of(&Cluster::of(&status)).context(why)?)
            }
        };
        for supposition in &self.suppositions {
            let outcome = explanation.suppose(supposition);
            outcome.map_err(|why| anyhow!("--if {}: {why}", printable(supposition)))?;
        }
        if self.json {
            let mut document = explanation.json();
            document["event"] = event.map(|event| event.id).into();
            document["if"] = self.suppositions.into();
            output::print(&format!("{document:#}\n"))?;
            return Ok(());
        }
        if let Some(event) = event {
            let heading = printable(&format!("{}  {}", time::local(event.unix_ms), event.message));
            output::print(&format!("{heading}\nThis was the situation when that was decided:\n\n"))?;
        }
        if !self.suppositions.is_empty() {
            output::print(&format!("If {}:\n\n", printable(&self.suppositions.join(" and "))))?;
        }
        output::print(&explanation.text())?;
        Ok(())
    }
}

/// Returns the event whose id begins with `id`, or for `last` the latest change of the active node.
fn find(mut events: Vec<Event>, id: &str) -> Result<Event> {
    if id == "last" {
        events.retain(|event| event.details.contains_key("failover"));
    } else {
        events.retain(|event| event.id.starts_with(id));
        ensure!(
            events.len() < 2,
            "several events begin with {id:?}; give more of the id"
        );
    }
    let newest = events.into_iter().max_by_key(Event::order_ms);
    newest.with_context(|| format!("there is no event {id:?}; `holdfast events` shows the id of each move"))
}
