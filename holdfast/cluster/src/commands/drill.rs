//! `holdfast drill`: asks for a confirmation, has the active node fail, and prints what happened.

use std::process::ExitCode;

use clap::Args;
use serde_json::json;

use crate::procedure::drill_report::to_json;
use crate::procedure::{Context, Ended, Flags, drill};
use crate::terminal::output::say;
use crate::terminal::target::Target;

/// Make the active node fail on purpose, and report each phase of the failover. This interrupts calls
///
/// The active node syncs a test file and then ignores the other nodes, as if its link were cut. They elect a new
/// active node, which starts the PBX and reads that file. The former active node kills its PBX and becomes a standby.
/// The drill is refused unless a standby is ready and both standbys are reachable. It passes only if the PBX then
/// answers at the VIP, as far as a standby can see that, and listens on the same TCP ports as before.
///
/// Exit code: 0 the drill passed, 1 it failed, was refused or was not confirmed.
#[derive(Args)]
#[command(after_help = "Examples:\n  holdfast drill\n  holdfast drill --yes --json\n  holdfast drill --all")]
pub struct Drill {
    /// Drill every node in turn, then return to the first. This interrupts calls three to five times
    #[arg(long)]
    pub all: bool,
    /// Only check whether the drill can begin, and show its steps
    #[arg(long, conflicts_with = "json")]
    dry_run: bool,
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
    /// Returns the arguments for a single drill that asks for no confirmation.
    pub fn confirmed(target: Target) -> Self {
        Self {
            all: false,
            dry_run: false,
            yes: true,
            json: false,
            target,
        }
    }

    pub fn run(self) -> anyhow::Result<ExitCode> {
        let flags = Flags {
            dry_run: self.dry_run,
            yes: self.yes,
        };
        let mut context = Context::of(&self.target, flags)?.undo_on_interrupt(drill::NAME);
        context.is_quiet = self.json;
        let results = || context.drills.lock().iter().map(to_json).collect::<Vec<_>>();
        if !self.all {
            let has_passed = drill::once(&context)?;
            for result in results().iter().filter(|_| self.json) {
                say(&format!("{result:#}"))?;
            }
            return Ok(ExitCode::from(u8::from(!has_passed)));
        }
        let (first, ended) = drill::all(&context)?;
        match &ended {
            _ if self.json => {
                let error = ended.as_ref().err();
                say(&format!(
                    "{:#}",
                    json!({"passed": ended.is_ok(), "error": error, "from": first, "drills": results()})
                ))?;
            }
            Ok(Ended::Unchanged) => {}
            Ok(Ended::Done) => say(&format!("Every node passed, and {first} is active again."))?,
            Err(why) => say(&format!("The drill of all nodes FAILED and was ended: {why}."))?,
        }
        Ok(ExitCode::from(u8::from(ended.is_err())))
    }
}
