//! The arguments that select this machine's daemon.

use std::path::{Path, PathBuf};

use clap::Args;
use holdfast_config::{Config, ConfigError, defaults};
use holdfast_health::status::view::Cluster;
use holdfast_proto::control::ClusterStatus;

use crate::client::{self, block_on};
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
    pub fn of(config: &Config) -> Self {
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

    /// Asks the daemon for the status of the whole cluster.
    pub fn status(&self) -> Result<ClusterStatus> {
        block_on(client::status(&self.resolve()?))
    }

    /// Loads the configuration file that the running daemon uses.
    pub fn load_config(&self) -> Result<Config> {
        Ok(holdfast_config::load(&self.config_file(&self.resolve()?))?)
    }

    /// Returns the configuration file that the daemon at `socket` uses. If the daemon does not answer, or is of an older
    /// release that does not name its file, this returns `--config` or the default path.
    pub fn config_file(&self, socket: &Path) -> PathBuf {
        let status = block_on(client::status(socket)).unwrap_or_default();
        let named = Cluster::of(&status).asked().map(|node| node.status.config_file.clone());
        let named = named.filter(|file| !file.is_empty()).map(PathBuf::from);
        named.or(self.config.clone()).unwrap_or(defaults::CONFIG_FILE.into())
    }
}
