//! Connects the keeper to the server: the kernel's packet filter, Asterisk, the mount and the daemon.

mod audio;
mod driver;
mod ledger_file;
mod manager_link;
mod manager_user;
pub(crate) mod netfilter;
mod rules;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;

pub use holdfast_config::defaults::SOCKET;

pub use self::driver::{Options, remove, run};

/// Returns the socket on which the running program tells its problem, next to that of the daemon.
fn own_socket(daemon: &Path) -> PathBuf {
    daemon.with_extension("calls")
}

/// Returns the problem of the running program, or an empty text.
pub async fn ask_running(daemon: &Path) -> Result<String> {
    let mut problem = String::new();
    let stream = UnixStream::connect(own_socket(daemon)).await;
    stream
        .context("holdfast-calls does not run")?
        .read_to_string(&mut problem)
        .await?;
    Ok(problem)
}

/// Returns why calls cannot be kept, and what to do. That the program does not run is its probe's to report.
pub async fn check(settings: &Path, daemon: &Path) -> Option<String> {
    if let Err(error) = manager_user::address(settings).and_then(|_| rules::ensure_installed()) {
        return Some(format!("{error:#}"));
    }
    ask_running(daemon).await.ok().filter(|problem| !problem.is_empty())
}
