//! The errors of the operator's commands. Their messages say what has failed, where, and what to do.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use holdfast_config::ConfigError;
use holdfast_config::version::TooOld;
use holdfast_system::escape;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    TooOld(#[from] TooOld),
    #[error("no daemon answers at {}: {why}; {advice}", socket.display())]
    NoDaemon {
        socket: PathBuf,
        why: String,
        advice: &'static str,
    },
    #[error(
        "the daemon at {} did not answer within {} s; it hangs or is suspended. See `systemctl status holdfast` and \
         `journalctl -u holdfast`",
        socket.display(),
        after.as_secs()
    )]
    /// The daemon did not answer in time.
    Silent { socket: PathBuf, after: Duration },
    #[error("the daemon at {} refused: {why}", socket.display())]
    Refused { socket: PathBuf, why: String },
    #[error("the daemon at {} closed the connection before it had answered; see `journalctl -u holdfast`, then try again", socket.display())]
    CutShort { socket: PathBuf },
    /// The daemon's answer lacks this part.
    #[error("the daemon's answer lacks {0}; check that this command and the daemon are of the same release")]
    Incomplete(&'static str),
    /// An order is stored, but has not had its effect.
    #[error("the command is recorded and stays in effect, but its goal was not reached: {why}; see `holdfast status`")]
    NotCarriedOut { why: String },
    /// The wait of `--when-idle` was cancelled.
    #[error("{why}. Nothing was changed")]
    NotIdle { why: String },
    #[error("{why}. Nothing was restarted")]
    NotRestarted { why: String },
    #[error("{why}")]
    Failed { why: String },
    /// The cluster has not reached the state for which the command waited.
    #[error("{why}; see `holdfast status`")]
    NotReached { why: String },
    #[error("starting the runtime")]
    Runtime(#[source] io::Error),
    #[error("writing the output")]
    Output(#[source] io::Error),
    /// An argument is not valid. `right` says what would be.
    #[error("{text:?}: {right}")]
    Argument { text: String, right: &'static str },
    #[error("{}: {problem}", escape::path(path))]
    Path { path: PathBuf, problem: &'static str },
    /// The option or setting `key` is not valid.
    #[error("{key}: {problem}; {right}")]
    Plan {
        key: String,
        problem: String,
        right: String,
    },
    #[error(
        "{} exists and is not empty; name a new directory with --out, so that no keys are overwritten",
        escape::path(dir)
    )]
    NotEmpty { dir: PathBuf },
    #[error("{what} {}", escape::path(path))]
    File {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{what} must run on the active node, and {node} is not active; {advice}")]
    NotHere {
        what: &'static str,
        node: String,
        advice: String,
    },
    /// The target has an unfinished import from another source.
    #[error(
        "an import from {from} into {path} is unfinished. Finish it with --final, or choose another directory with \
         --into. If {from} was the wrong source or has moved, run `setfattr -x trusted.holdfast.import {path}`, \
         empty the directory and import again",
        path = escape::path(into)
    )]
    Begun { into: PathBuf, from: String },
    #[error("creating the certificate of {name:?}")]
    Certificate {
        name: String,
        #[source]
        source: rcgen::Error,
    },
}

pub type Result<T> = std::result::Result<T, Error>;
