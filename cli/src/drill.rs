//! `holdfast drill`: asks for a confirmation, has the active node fail, and prints what happened.

mod all;

use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use holdfast_daemon::report::view::phases;
use holdfast_proto::failover::drill_client::DrillClient;
use holdfast_proto::failover::{DrillRequest, DrillResult};
use serde_json::{Map, Value, json};

use crate::error::Result;
use crate::local::{Daemon, Target, block_on};
use crate::{output, words};

const BEGIN_WITHIN: Duration = Duration::from_secs(10);
/// One step may be the start of the PBX. The daemon enforces the units' own timeouts.
const STEP_WITHIN: Duration = Duration::from_secs(3600);

/// Make the active node fail on purpose, and report each phase of the failover. This interrupts calls
///
/// The active node syncs a marker file and then ignores the other nodes, as if its link were cut. They elect a new
/// active node, which starts the PBX and reads the marker. The former active node kills its PBX and becomes a standby.
/// The drill is refused unless a standby is ready and both standbys are reachable.
///
/// Exit code: 0 the drill passed, 1 it failed, was refused or was not confirmed.
#[derive(Args)]
#[command(after_help = "Examples:\n  holdfast drill\n  holdfast drill --yes --json\n  holdfast drill --all")]
pub struct Drill {
    /// Drill every node in turn, then return to the first. This interrupts calls three to five times
    #[arg(long)]
    all: bool,
    /// Do not ask for a confirmation
    #[arg(long, short)]
    yes: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

impl Drill {
    pub(crate) fn confirmed(target: Target) -> Self {
        Self {
            all: false,
            yes: true,
            json: false,
            target,
        }
    }

    pub fn run(self) -> anyhow::Result<ExitCode> {
        if self.all {
            return all::run(&self);
        }
        let mut request = DrillRequest::default();
        if !self.yes {
            let check = DrillRequest {
                dry_run: true,
                ..DrillRequest::default()
            };
            request.active = self.call(check)?.from;
            confirm(&format!("the active node {}", request.active))?;
        }
        let result = self.call(request)?;
        output::print(&if self.json {
            format!("{:#}\n", to_json(&result))
        } else {
            to_text(&result)
        })?;
        Ok(ExitCode::from(u8::from(!result.failure.is_empty())))
    }

    fn call(&self, request: DrillRequest) -> Result<DrillResult> {
        block_on(async {
            let daemon = Daemon::connect(self.target.resolve()?).await?;
            let mut client = DrillClient::new(daemon.channel());
            let mut events = daemon.answer(BEGIN_WITHIN, client.run(request)).await?;
            loop {
                let event = daemon.next(STEP_WITHIN, &mut events).await?;
                if let Some(result) = event.result {
                    return Ok(result);
                }
                if !self.json {
                    output::print(&format!("{}\n", event.step))?;
                }
            }
        })
    }
}

fn confirm(who: &str) -> anyhow::Result<()> {
    let question = format!("This makes {who} fail. Its PBX is killed, and calls are interrupted.\nContinue?");
    ensure!(
        crate::question::confirm(&question)?,
        "the drill was not confirmed; nothing was changed. Answer yes, or pass --yes"
    );
    Ok(())
}

/// Returns the phases with their times. The first write depends on the PBX, so the marker stands in for it.
fn timeline(result: &DrillResult) -> impl Iterator<Item = (&'static str, Option<u64>)> {
    let all = result.failover.iter().flat_map(phases);
    all.filter(|(name, _)| *name != "first_write")
}

fn to_json(result: &DrillResult) -> Value {
    let phases: Map<_, _> = timeline(result)
        .map(|(name, ms)| (format!("{name}_ms"), json!(ms)))
        .collect();
    json!({
        "passed": result.failure.is_empty(),
        "error": Some(&result.failure).filter(|why| !why.is_empty()),
        "from": result.from,
        "to": Some(&result.to).filter(|to| !to.is_empty()),
        "phases": phases,
        "marker_survived": result.marker_survived,
    })
}

fn to_text(result: &DrillResult) -> String {
    let mut text = String::new();
    for (name, ms) in timeline(result) {
        let what = match name {
            "detected" => "failure detected",
            "lease" => "elected, lease held",
            "mounted" => "file system mounted",
            "vip" => "VIP added",
            "units" => "PBX healthy",
            other => other,
        };
        if let Some(ms) = ms {
            let _ = writeln!(text, "  {:>8}  {what}", words::seconds(ms));
        }
    }
    text += match result.marker_survived {
        Some(true) => "The synced marker survived.\n",
        Some(false) => "The synced marker was LOST.\n",
        None => "The synced marker could not be read.\n",
    };
    let DrillResult { from, to, failure, .. } = result;
    let _ = if failure.is_empty() {
        writeln!(
            text,
            "The drill passed: {to} is active, and {from} rejoins as a standby."
        )
    } else {
        writeln!(
            text,
            "The drill FAILED: {failure}. See `holdfast status` and `holdfast events`."
        )
    };
    text
}
