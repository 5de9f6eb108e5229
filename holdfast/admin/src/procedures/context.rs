//! What every procedure works with: this node, and the operator.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use holdfast_config::Config;
use holdfast_host::procedures::{Files, Request};
use holdfast_proto::control::ClusterStatus;
use holdfast_proto::failover::DrillResult;

use crate::client::{Daemon, block_on};
use crate::clock::Stopwatch;
use crate::outcome::{POLL, State, Waiter};
use crate::runner::ABORTED;
use crate::{Observer, error};

pub trait Console: Observer {
    /// Shows a line. A terminal that has gone is no error.
    fn say(&self, line: &str);
    fn confirm(&self, question: &str) -> Result<bool>;
    fn show_drill(&self, result: &DrillResult);
    /// Calls in progress are about to be interrupted. An operator at a terminal may still cancel that. Returns true if
    /// this has waited for the operator.
    #[doc(hidden)]
    fn warn_of_interruption(&self, _socket: &std::path::Path) -> bool {
        false
    }
    /// The procedure is confirmed, so nothing that happens to the terminal may affect this process any more.
    #[doc(hidden)]
    fn detach(&self) {}
    /// Ends the process with this error, because a step hangs. It is called on another thread than that step's.
    #[doc(hidden)]
    fn exit(&self, _why: &str) {}
}

pub struct Context<'a> {
    pub socket: PathBuf,
    /// The progress is kept next to this file.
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
    pub(super) fn config(&self) -> Result<Config> {
        Ok(holdfast_config::load(&self.config_file)?)
    }

    pub(super) fn files(&self, name: &str) -> Files {
        Files::new(&self.config_file, name)
    }

    pub(super) async fn daemon(&self) -> error::Result<Daemon> {
        Daemon::connect(self.socket.clone()).await
    }

    pub(super) fn status(&self) -> Result<ClusterStatus> {
        Ok(block_on(async { self.daemon().await?.cluster().await })?)
    }

    pub(super) fn say(&self, line: &str) {
        self.console.say(line);
    }

    /// Returns `say` for the functions that accept a failure to print.
    pub(super) fn show(&self) -> impl Fn(&str) -> error::Result<()> {
        |line| {
            self.say(line);
            Ok(())
        }
    }

    pub(super) fn agrees(&self, question: &str) -> Result<bool> {
        Ok(self.is_confirmed || (!self.is_unattended && self.console.confirm(question)?))
    }

    pub(super) fn confirm(&self, question: &str, otherwise: &str) -> Result<()> {
        ensure!(self.agrees(question)?, "{otherwise}");
        Ok(())
    }

    /// Repeats `look` until the waiter ends the wait. Returns the obstacle that remains then, if there is one.
    pub(super) fn wait(&self, mut waiter: Waiter, mut look: impl FnMut() -> Result<State>) -> Result<Option<String>> {
        let began = Stopwatch::start();
        loop {
            let state = look()?;
            let (news, obstacle) = (waiter.news(&state), state.obstacle().map(str::to_owned));
            if waiter.step(began.elapsed(), state).is_some() {
                return Ok(obstacle);
            }
            news.iter().for_each(|line| self.say(line));
            std::thread::park_timeout(POLL);
        }
    }

    /// Runs a wait that has no short limit, until it ends or the procedure of this name is aborted.
    pub(super) fn unless_aborted(&self, name: &str, wait: impl Future<Output = Result<()>>) -> Result<()> {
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
