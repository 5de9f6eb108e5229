//! `holdfast procedure`, and the list of all procedures.
//!
//! A *procedure* is a command of several recorded steps, such as `migrate`, which can be continued or undone after an
//! interruption (ADR 46).

#[cfg(test)]
mod tests;

use anyhow::Result;
use clap::{Args, Subcommand};
use holdfast_backup::procedures::{backups, restore};
use holdfast_cluster::procedure::files::Files;
use holdfast_cluster::procedure::job::Job;
use holdfast_cluster::procedure::{Context, Flags, drill, restart, unfinished, upgrade};
use holdfast_cluster::terminal::signals::on_interrupt;
use holdfast_cluster::terminal::target::Target;
use holdfast_setup::procedures::{join, leave, migrate, setup, update};

type Run = fn(&Command, &Context, &Files) -> Result<()>;

/// Every kind of procedure, by the name of its record.
const KINDS: [(&str, Run); 10] = [
    (backups::NAME, Command::run_on::<backups::Job>),
    (drill::NAME, Command::run_on::<drill::Tour>),
    (join::NAME, Command::run_on::<join::Job>),
    (leave::NAME, Command::run_on::<leave::Job>),
    (migrate::NAME, Command::run_on::<migrate::Job>),
    (restart::NAME, Command::run_on::<restart::Job>),
    (restore::NAME, Command::run_on::<restore::Job>),
    (setup::NAME, Command::run_on::<setup::Job>),
    (update::NAME, Command::run_on::<update::Job>),
    (upgrade::NAME, Command::run_on::<upgrade::Job>),
];

#[derive(Subcommand)]
pub enum Command {
    /// Follow the procedure that was begun on this node, and do what is left of it
    ///
    /// The daemon does this automatically when a procedure has lost its process, and at least once a minute after a failure.
    #[command(after_help = "Example:\n  holdfast procedure continue")]
    Continue {
        #[command(flatten)]
        which: Which,
        /// The daemon runs this command
        #[arg(long, hide = true)]
        unattended: bool,
    },
    /// Undo the procedure that was begun on this node, or give up its remaining steps
    ///
    /// It interrupts a step that hangs. After the point of no return, nothing is undone, and the command is refused while the
    /// procedure keeps the PBX down.
    #[command(after_help = "Example:\n  holdfast procedure abort")]
    Abort {
        #[command(flatten)]
        which: Which,
        /// Only forget the procedure. Its steps are not undone, and the PBX may stay down
        #[arg(long)]
        force: bool,
    },
}

#[derive(Args)]
pub struct Which {
    /// The procedure, if both a restore and another one are unfinished [default: the restore]
    #[arg(value_parser = KINDS.map(|(name, _)| name))]
    name: Option<String>,
    #[command(flatten)]
    target: Target,
}

impl Command {
    /// Returns true if the daemon has started this command, and no operator is present.
    pub(crate) fn is_unattended(&self) -> bool {
        matches!(self, Self::Continue { unattended: true, .. })
    }

    pub(crate) fn run(self) -> Result<()> {
        let (Self::Continue { which, .. } | Self::Abort { which, .. }) = &self;
        let name = which.name.as_deref();
        let mut context = Context::of(&which.target, Flags::default())?;
        on_interrupt(|| ());
        context.is_unattended = self.is_unattended();
        // A restore that another node has begun has no record here, only its marker in the file system.
        if matches!(self, Self::Continue { .. })
            && name.is_none_or(|name| name == restore::NAME)
            && restore::complete_inherited(&context)?
        {
            return Ok(());
        }
        let Some(files) = unfinished::choose(&context, name)? else {
            return Ok(());
        };
        // The record of any other name cannot be read as a restart's, but can be forgotten like one.
        let kind = KINDS.iter().find(|(name, _)| *name == files.name);
        let run = kind.map_or(Self::run_on::<restart::Job> as Run, |(_, run)| *run);
        run(&self, &context, &files)
    }

    fn run_on<J: Job>(&self, context: &Context, files: &Files) -> Result<()> {
        match self {
            Self::Continue { .. } => unfinished::resume::<J>(context, files),
            Self::Abort { force, .. } => unfinished::abort::<J>(context, files, *force),
        }
    }
}
