//! The arguments that select this machine's daemon.

use std::path::{Path, PathBuf};

use clap::Args;
pub(crate) use holdfast_admin::client::block_on as run;
pub use holdfast_admin::client::{ANSWER_WITHIN, Daemon};
use holdfast_config::{ConfigError, defaults};

use crate::error::Result;
use crate::output;

/// Which daemon is meant.
#[derive(Debug, Clone, Default, Args)]
pub struct Target {
    /// Path of the daemon's socket
    #[arg(long, value_name = "PATH", conflicts_with = "config")]
    pub socket: Option<PathBuf>,
    /// Take the socket from this configuration [default: $HOLDFAST_SOCKET, then /etc/holdfast/holdfast.toml]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

impl Target {
    pub(crate) fn of(config: &holdfast_config::Config) -> Self {
        Self {
            socket: Some(config.socket.clone()),
            config: None,
        }
    }

    pub fn resolve(&self) -> Result<PathBuf> {
        if let Some(socket) = &self.socket {
            return Ok(socket.clone());
        }
        if let Some(config) = &self.config {
            return Ok(holdfast_config::load_without_keys(config)?.socket);
        }
        if let Some(socket) = std::env::var_os("HOLDFAST_SOCKET").filter(|socket| !socket.is_empty()) {
            return Ok(socket.into());
        }
        match holdfast_config::load_without_keys(Path::new(defaults::CONFIG_FILE)) {
            Ok(config) => Ok(config.socket),
            // Not there, or not ours to read: the daemon may answer all the same.
            Err(ConfigError::Read { .. }) => Ok(defaults::SOCKET.into()),
            // One that runs goes on with what it read when the file was whole, and its status is what is needed now.
            Err(broken) => {
                output::complain(&format!(
                    "{broken}\nTrying the default socket, {}. A running daemon keeps its current configuration, but \
                     it cannot restart with this file.",
                    defaults::SOCKET
                ));
                Ok(defaults::SOCKET.into())
            }
        }
    }
}

/// Runs a command's conversation with the daemon.
pub fn block_on<T>(conversation: impl Future<Output = Result<T>>) -> Result<T> {
    run(conversation)
}
