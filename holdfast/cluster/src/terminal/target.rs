//! The arguments that select this machine's daemon, and the helpers with which a command calls it.

use std::path::{Path, PathBuf};

pub use crate::client::block_on as run;
use clap::Args;
use holdfast_config::{ConfigError, defaults};

use crate::error::Result;
use crate::terminal::output;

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
    pub fn of(config: &holdfast_config::Config) -> Self {
        Self {
            socket: Some(config.socket.clone()),
            config: None,
        }
    }

    /// Returns the path of the daemon's socket. The first of these decides: `--socket`, `--config`, `$HOLDFAST_SOCKET`,
    /// the default configuration file, the default path.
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
            // The file is missing, or this user may not read it. The daemon may still answer on the default socket.
            Err(ConfigError::Read { .. }) => Ok(defaults::SOCKET.into()),
            // The file is invalid. A running daemon keeps the configuration that it read earlier, and the operator
            // needs its status in just this situation.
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

/// Runs the asynchronous part of a command to its end. This is `run` with the error type fixed to this crate's.
pub fn block_on<T>(conversation: impl Future<Output = Result<T>>) -> Result<T> {
    run(conversation)
}
