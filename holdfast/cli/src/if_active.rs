//! `holdfast if-active`: runs a command only on the active node. All nodes can then schedule the same job, and it runs
//! only where the files are.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use holdfast_daemon::host::leaving::{self, Left};
use holdfast_proto::control::{NodeStatusRequest, Role};

use crate::escape;
use crate::local::{ANSWER_WITHIN, Daemon, Target, block_on};

/// The exit code for a failure of `if-active` itself. With this code, systemd's `ExecCondition=` fails a unit instead
/// of skipping it.
pub(crate) const FAILED: u8 = 255;

/// Run a command only on the active node, for the site's own scheduled jobs
///
/// On a standby, or if no daemon listens on the socket, it prints nothing and runs nothing. It does not ask whether the
/// PBX runs. The role is checked once, so a job that is running during a failover loses its files, or sees the local directories. It needs root or the
/// group holdfast.
///
/// Exit code: that of COMMAND, or 0 if it was not run. Without COMMAND: 0 on the active node, 1 elsewhere. 255 means
/// that the role is unknown or that COMMAND could not be started.
#[derive(Args)]
#[command(after_help = "Example:\n  holdfast if-active -- /usr/local/bin/export-call-records")]
pub struct IfActive {
    /// The program and its arguments
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    target: Target,
}

impl IfActive {
    pub fn run(self) -> Result<ExitCode> {
        match (self.command.split_first(), self.is_active()?) {
            (Some((program, arguments)), true) => {
                Err(holdfast_system::program::unlimited(program).args(arguments).exec())
                    .with_context(|| format!("starting {}", escape::path(program)))
            }
            (Some(_), false) | (None, true) => Ok(ExitCode::SUCCESS),
            (None, false) => Ok(ExitCode::FAILURE),
        }
    }

    fn is_active(&self) -> Result<bool> {
        let socket = self.target.resolve()?;
        // Without a daemon, only the server that has kept the PBX after `holdfast leave` counts as active.
        if UnixStream::connect(&socket)
            .is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused))
        {
            let file = self
                .target
                .config
                .clone()
                .unwrap_or(holdfast_config::defaults::CONFIG_FILE.into());
            return Ok(leaving::state(&file) == Some(Left::WithPbx) && !leaving::is_unfinished());
        }
        let status = block_on(async {
            let daemon = Daemon::connect(socket).await?;
            daemon
                .answer(ANSWER_WITHIN, daemon.client().get_node_status(NodeStatusRequest {}))
                .await
        })?;
        let is_active = status.role() == Role::Active && status.writable;
        // A job must not run on a directory whose bind mount is missing, because it would see the local files.
        let unbound = status.agent.iter().flat_map(|agent| &agent.unbound).next();
        if is_active && let Some(directory) = unbound {
            bail!(
                "this node is active, but {} does not show the replicated data; see `holdfast status`",
                escape::path(directory)
            );
        }
        Ok(is_active)
    }
}
