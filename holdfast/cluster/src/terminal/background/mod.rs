//! Lets a confirmed procedure, such as `migrate`, continue whatever happens to its terminal.
//!
//! A command that may run a procedure starts itself again as a *worker*. The original process, the *follower* (see
//! `follower`), only watches it. At first the worker shares the terminal, so questions, Ctrl-C and Ctrl-Z work as in
//! any command, and it dies with the follower.
//!
//! Once the procedure is confirmed, the worker *detaches*: it begins a session of its own and writes to files in
//! memory, which never block. The follower copies those to the terminal, draws the progress, reads the answers and
//! passes Ctrl-C on.

mod worker;

use serde::{Deserialize, Serialize};

pub use self::worker::become_worker;
pub(crate) use self::worker::{detach, detached};

/// The environment variable that gives the worker three descriptor numbers: the socket to the follower, and the files
/// for its standard output and standard error.
pub const VARIABLE: &str = "HOLDFAST_FOLLOWER";
pub const MESSAGE_BYTES_MAX: usize = 16 << 10;

/// What a detached worker sends to its follower.
#[derive(Serialize, Deserialize)]
pub enum Message {
    Progress {
        done: u64,
        total: u64,
        text: String,
    },
    ClearProgress,
    /// The follower answers with the next line from its terminal.
    ReadLine,
}

/// Fails if the operator is logged in by SSH through the address `vip`, because the session would end when the
/// procedure moves that address.
pub fn ensure_session_survives(vip: std::net::IpAddr) -> anyhow::Result<()> {
    let session = std::env::var("SSH_CONNECTION").unwrap_or_default();
    anyhow::ensure!(
        session.split(' ').nth(2) != Some(&vip.to_string()),
        "this SSH session uses {vip} and would end during the cut-over. Connect to the node's own address"
    );
    Ok(())
}
