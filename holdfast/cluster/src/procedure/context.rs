//! What every procedure works with: this node's files and daemon, and the operator's terminal.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use holdfast_config::Config;
use holdfast_proto::control::{Classes, ClusterStatus};
use holdfast_proto::failover::DrillResult;
use holdfast_system::clock::Stopwatch;
use parking_lot::Mutex;

use crate::client::idle::Interrupts;
use crate::client::outcome::{POLL, State, Waiter};
use crate::client::{self, ANSWER_WITHIN, Daemon, block_on};
use crate::error;
use crate::procedure::files::{Files, Request};
use crate::procedure::runner::ABORTED;
use crate::terminal::output::{note, tell};
use crate::terminal::signals::on_interrupt;
use crate::terminal::target::Target;
use crate::terminal::{interruption, progress, question};

/// The options `--dry-run` and `--yes` of a command that runs a procedure.
#[derive(Clone, Copy, Default)]
pub struct Flags {
    pub dry_run: bool,
    pub yes: bool,
}

#[derive(Clone)]
pub struct Context {
    pub socket: PathBuf,
    /// This node's configuration file. The procedures' records are in a directory next to it.
    pub config_file: PathBuf,
    /// Check the guards and show the steps, but do nothing.
    pub is_dry_run: bool,
    /// The operator has confirmed in advance.
    pub is_confirmed: bool,
    /// The daemon has started this process, so nobody can be asked.
    pub is_unattended: bool,
    /// The procedure's text is suppressed, for example because the command prints JSON instead.
    pub is_quiet: bool,
    /// The results of the drills that have been shown so far.
    pub drills: Arc<Mutex<Vec<DrillResult>>>,
    /// The instance of each node's daemon that this process has last asked to restart, by the node's position.
    pub restarted: Arc<Mutex<BTreeMap<usize, u64>>>,
}

impl Context {
    pub fn new(config_file: &Path, socket: &Path, flags: Flags) -> Result<Self> {
        Ok(Self {
            socket: std::path::absolute(socket)?,
            config_file: std::path::absolute(config_file)?,
            is_dry_run: flags.dry_run,
            is_confirmed: flags.yes,
            is_unattended: false,
            is_quiet: false,
            drills: Arc::default(),
            restarted: Arc::default(),
        })
    }

    /// Returns the context of the daemon that a command's arguments select.
    pub fn of(target: &Target, flags: Flags) -> Result<Self> {
        let socket = target.resolve()?;
        Self::new(&target.config_file(&socket), &socket, flags)
    }

    /// Installs a handler for Ctrl-C, which asks the daemon to undo the procedure `name` and ends this process.
    pub fn undo_on_interrupt(self, name: &str) -> Self {
        let files = self.files(name);
        let is_dry_run = self.is_dry_run;
        on_interrupt(move || {
            if !is_dry_run && matches!(files.progress(), Ok(Some(_))) && files.ask(Request::Undo).is_ok() {
                note("\nThe daemon undoes what was begun, or completes it if it must. See `holdfast status`.");
            }
        });
        self
    }

    pub fn config(&self) -> Result<Config> {
        Ok(holdfast_config::load(&self.config_file)?)
    }

    /// Returns the record, the lock and the other files of the procedure with this name.
    pub fn files(&self, name: &str) -> Files {
        Files::new(&self.config_file, name)
    }

    pub async fn daemon(&self) -> error::Result<Daemon> {
        Daemon::connect(self.socket.clone()).await
    }

    pub fn status(&self) -> Result<ClusterStatus> {
        Ok(block_on(client::status(&self.socket))?)
    }

    /// Asks the daemon which directories have which class, such as `recordings`.
    pub fn classes(&self) -> Result<Classes> {
        Ok(block_on(async { self.daemon().await?.classes(ANSWER_WITHIN).await })?)
    }

    /// Prints a line. It is not an error if the terminal has gone.
    pub fn say(&self, line: &str) {
        match self.is_quiet {
            true => progress::clear(),
            false => tell(line),
        }
    }

    /// Returns `say` as a callback for the functions that expect printing to return a `Result`.
    pub fn show(&self) -> impl Fn(&str) -> error::Result<()> {
        |line| {
            self.say(line);
            Ok(())
        }
    }

    /// Asks the operator. If nobody can be asked, the answer is no.
    pub fn ask(&self, question: &str) -> Result<bool> {
        if self.is_unattended {
            return Ok(false);
        }
        progress::clear();
        question::confirm(question)
    }

    /// Asks like `ask`, unless the answer was given in advance.
    pub fn agrees(&self, question: &str) -> Result<bool> {
        Ok(self.is_confirmed || self.ask(question)?)
    }

    /// Asks like `agrees`, and fails with the message `otherwise` if the answer is no.
    pub fn confirm(&self, question: &str, otherwise: &str) -> Result<()> {
        ensure!(self.agrees(question)?, "{otherwise}");
        Ok(())
    }

    /// Warns that calls in progress are about to be interrupted, so that an operator at a terminal can still cancel.
    /// Returns true if it has waited for the operator.
    pub(crate) fn warn_of_interruption(&self) -> bool {
        // The only possible error is that no runtime can be created. It is ignored, because the next step fails too.
        block_on(async { anyhow::Ok(interruption::warn(&self.socket, Interrupts::Active).await) }).unwrap_or(false)
    }

    /// Polls `observe` until the waiter ends the wait. Returns the obstacle that remains then, if there is one.
    pub fn wait(&self, mut waiter: Waiter, mut observe: impl FnMut() -> Result<State>) -> Result<Option<String>> {
        let began = Stopwatch::start();
        loop {
            let state = observe()?;
            let news = waiter.news(&state);
            let obstacle = state.obstacle().map(str::to_owned);
            if waiter.step(began.elapsed(), state).is_some() {
                return Ok(obstacle);
            }
            if let Some(line) = news {
                self.say(&line);
            }
            std::thread::park_timeout(POLL);
        }
    }

    /// Runs a future that may wait for a long time. Fails early if the operator aborts the procedure of this name.
    pub fn unless_aborted(&self, name: &str, wait: impl Future<Output = Result<()>>) -> Result<()> {
        let aborted = async {
            while self.files(name).request() != Some(Request::Abort) {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        };
        block_on(async {
            tokio::select! {
                biased;
                ended = wait => ended,
                () = aborted => Err(anyhow!(ABORTED)),
            }
        })
    }
}
