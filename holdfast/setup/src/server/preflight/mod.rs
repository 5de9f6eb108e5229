//! Finds what would keep the daemon or a unit from starting on this machine. `holdfast config validate`,
//! `holdfast config apply` and `holdfast doctor` share these checks.
//!
//! The checks change nothing, and only `compose` starts a program. They never look below the mount point, whose files
//! exist only on the active node and whose daemon may hang.

pub(crate) mod compose;
pub mod network;
mod paths;
mod units;

use std::os::unix::net::UnixStream;
use std::path::Path;

use holdfast_config::{Config, Review};

/// Adds a warning to `review` for each setting that cannot work on this machine.
pub fn check(review: &mut Review) {
    let Some(config) = review.draft().cloned() else { return };
    let mut machine = Machine {
        daemon: Daemon::at(&config.socket),
        config: &config,
        review,
    };
    machine.socket();
    machine.store();
    machine.mount_point();
    machine.watchdog();
    machine.network();
    machine.units();
    machine.monitoring();
}

struct Machine<'a> {
    config: &'a Config,
    review: &'a mut Review,
    daemon: Daemon,
}

impl Machine<'_> {
    fn report(&mut self, key: &str, outcome: Result<(), String>) {
        if let Err(message) = outcome {
            self.review.warn(key, &message);
        }
    }
}

/// Whether a daemon listens on the configuration's socket.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Daemon {
    Stopped,
    Running,
    /// The daemon runs in another network namespace, such as a container, so the network that is visible here is not
    /// its own.
    InOtherNamespace,
}

impl Daemon {
    fn at(socket: &Path) -> Self {
        let stream = match UnixStream::connect(socket) {
            Ok(stream) => stream,
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => return Self::Running,
            Err(_) => return Self::Stopped,
        };
        let namespace = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/net")).ok();
        let peer = rustix::net::sockopt::socket_peercred(&stream).ok();
        let theirs = peer.and_then(|peer| namespace(&peer.pid.as_raw_nonzero().to_string()));
        if theirs.is_some() && theirs != namespace("thread-self") {
            Self::InOtherNamespace
        } else {
            Self::Running
        }
    }
}

pub(crate) use paths::store_file_system;
