//! What every procedure works with: this node's files and daemon, and the operator's terminal.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use holdfast_config::Config;
use holdfast_proto::control::{Classes, ClusterStatus};
use holdfast_proto::failover::DrillResult;
use holdfast_system::clock::Stopwatch;

use crate::client::outcome::{POLL, State, Waiter};
use crate::client::{ANSWER_WITHIN, Daemon, block_on};
use crate::procedure::files::{Files, Request};
use crate::procedure::runner::ABORTED;
use crate::{Observer, error};

/// The operator's terminal. The command line implements it.
pub trait Console: Observer {
    /// Prints a line. It is not an error if the terminal has gone.
    fn say(&self, line: &str);
    fn confirm(&self, question: &str) -> Result<bool>;
    fn show_drill(&self, result: &DrillResult);
    /// Warns that calls in progress are about to be interrupted, so that an operator at a terminal can still cancel.
    /// Returns true if it has waited for the operator.
    fn warn_of_interruption(&self, socket: &std::path::Path) -> bool;
    /// Detaches this process from the terminal. It is called once the procedure is confirmed, after which nothing that
    /// happens to the terminal may affect the process.
    fn detach(&self);
    /// Ends the process with this error, because a step hangs. The watchdog calls it from its own thread.
    fn exit(&self, why: &str);
}

pub struct Context<'a> {
    pub socket: PathBuf,
    /// This node's configuration file. The procedures' records are in a directory next to it.
    pub config_file: PathBuf,
    pub console: &'a dyn Console,
    /// Check the guards and show the steps, but do nothing.
    pub is_dry_run: bool,
    /// The operator has confirmed in advance.
    pub is_confirmed: bool,
    /// The daemon has started this process, so nobody can be asked.
    pub is_unattended: bool,
}

impl Context<'_> {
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
        Ok(block_on(async { self.daemon().await?.cluster().await })?)
    }

    /// Asks the daemon which directories have which class, such as `recordings`.
    pub fn classes(&self) -> Result<Classes> {
        Ok(block_on(async { self.daemon().await?.classes(ANSWER_WITHIN).await })?)
    }

    pub fn say(&self, line: &str) {
        self.console.say(line);
    }

    /// Returns `say` as a callback for the functions that expect printing to return a `Result`.
    pub fn show(&self) -> impl Fn(&str) -> error::Result<()> {
        |line| {
            self.say(line);
            Ok(())
        }
    }

    /// Asks the operator, unless the answer was given in advance. If nobody can be asked, the answer is no.
    pub fn agrees(&self, question: &str) -> Result<bool> {
        Ok(self.is_confirmed || (!self.is_unattended && self.console.confirm(question)?))
    }

    /// Asks like `agrees`, and fails with the message `otherwise` if the answer is no.
    pub fn confirm(&self, question: &str, otherwise: &str) -> Result<()> {
        ensure!(self.agrees(question)?, "{otherwise}");
        Ok(())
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
