//! The terminal input and output of every procedure, and its handling of Ctrl-C.

use std::path::{Path, PathBuf};

use anyhow::Result;
use holdfast_config::defaults;
use holdfast_health::status::view::Cluster;
use holdfast_proto::failover::DrillResult;
use holdfast_system::escape::printable;
use parking_lot::Mutex;

use crate::client::idle::Interrupts;
use crate::commands::{drill_report, interruption};
use crate::procedure::{Console, Context, unfinished};
use crate::terminal::output::{Terminal, complain, say};
use crate::terminal::target::{self, Target, block_on};
use crate::terminal::{background, question};
use crate::{Observer, client};

/// The exit code of a program that Ctrl-C has ended.
const INTERRUPTED: i32 = 130;

/// The options `--dry-run` and `--yes` of a command that runs a procedure.
#[derive(Clone, Copy, Default)]
pub struct Flags {
    pub dry_run: bool,
    pub yes: bool,
}

/// The `Console` of a procedure: it prints to the terminal and asks the operator there.
#[derive(Default)]
pub struct Screen {
    /// True if the procedure's text is suppressed, for example because the command prints JSON instead.
    pub is_quiet: bool,
    /// The results of the drills that have been shown so far.
    pub drills: Mutex<Vec<DrillResult>>,
}

impl Screen {
    /// Returns the context for a command that begins the procedure `name`. It also installs a handler for Ctrl-C, which
    /// asks the daemon to undo that procedure and ends this process.
    pub fn context(&self, name: &'static str, target: &Target, flags: Flags) -> Result<Context<'_>> {
        let socket = target.resolve()?;
        self.context_at(name, config_file(target, &socket), socket, flags)
    }

    /// Works like `context`, for a caller that already knows the configuration file and the socket.
    pub fn context_at(&self, name: &'static str, file: PathBuf, socket: PathBuf, flags: Flags) -> Result<Context<'_>> {
        let context = self.bare_context(file, socket, flags)?;
        let file = context.config_file.clone();
        on_interrupt(move || {
            if !flags.dry_run && unfinished::cancel(&file, name) {
                Terminal.clear_progress();
                complain("\nThe daemon undoes what was begun, or completes it if it must. See `holdfast status`.");
            }
        });
        Ok(context)
    }

    /// Returns a context without installing a handler for Ctrl-C.
    pub fn bare_context(&self, file: PathBuf, socket: PathBuf, flags: Flags) -> Result<Context<'_>> {
        Ok(Context {
            socket: std::path::absolute(socket)?,
            config_file: std::path::absolute(file)?,
            console: self,
            is_dry_run: flags.dry_run,
            is_confirmed: flags.yes,
            is_unattended: false,
        })
    }
}

/// Makes Ctrl-C call `before` and end the process.
pub fn on_interrupt(before: impl FnOnce() + Send + 'static) {
    std::thread::spawn(move || {
        if target::run(async { anyhow::Ok(tokio::signal::ctrl_c().await?) }).is_ok() {
            before();
            exit(INTERRUPTED);
        }
    });
}

/// Kills the programs that a step has started, and ends the process. Those programs have sessions of their own, so they
/// would otherwise keep running while the step is undone.
fn exit(code: i32) -> ! {
    holdfast_system::program::kill_all();
    std::process::exit(code)
}

/// Fails if the operator is logged in by SSH through the address `vip`, because the session would end when the
/// procedure moves that address.
pub fn ensure_session_survives(vip: std::net::IpAddr) -> Result<()> {
    let session = std::env::var("SSH_CONNECTION").unwrap_or_default();
    anyhow::ensure!(
        session.split(' ').nth(2) != Some(&vip.to_string()),
        "this SSH session uses {vip} and would end during the cut-over. Connect to the node's own address"
    );
    Ok(())
}

/// Returns the configuration file that the running daemon uses. If the daemon does not answer, or is of an older
/// release that does not name its file, this returns `--config` or the default path.
pub fn config_file(target: &Target, socket: &Path) -> PathBuf {
    let status = block_on(client::status(socket)).unwrap_or_default();
    let named = Cluster::of(&status).asked().map(|node| node.status.config_file.clone());
    let named = named.filter(|file| !file.is_empty()).map(PathBuf::from);
    named.or(target.config.clone()).unwrap_or(defaults::CONFIG_FILE.into())
}

impl Observer for Screen {
    fn note(&self, line: &str) {
        Terminal.note(line);
    }

    fn progress(&self, done: u64, total: u64, text: String) {
        Terminal.progress(done, total, text);
    }

    fn clear_progress(&self) {
        Terminal.clear_progress();
    }

    fn shows_progress(&self) -> bool {
        Terminal.shows_progress()
    }
}

impl Console for Screen {
    fn say(&self, text: &str) {
        self.clear_progress();
        for line in text.split('\n').filter(|_| !self.is_quiet) {
            let _ = say(&printable(line));
        }
    }

    fn confirm(&self, question: &str) -> Result<bool> {
        self.clear_progress();
        question::confirm(question)
    }

    fn detach(&self) {
        crate::terminal::progress::clear();
        if let Err(error) = background::detach() {
            complain(&format!(
                "WARNING: keep this terminal open, because the command cannot leave it: {error}."
            ));
        }
    }

    fn exit(&self, why: &str) {
        self.clear_progress();
        complain(&format!("\nholdfast: {why}"));
        exit(1);
    }

    fn warn_of_interruption(&self, socket: &Path) -> bool {
        // The only possible error is that no runtime can be created. It is ignored, because the next step fails too.
        target::run(async { anyhow::Ok(interruption::warn(socket, Interrupts::Active).await) }).unwrap_or(false)
    }

    fn show_drill(&self, result: &DrillResult) {
        self.say(drill_report::to_text(result).trim_end());
        self.drills.lock().push(result.clone());
    }
}
