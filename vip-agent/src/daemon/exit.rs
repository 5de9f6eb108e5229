//! Proves that the daemon's process has exited, and tells the peers so on their control ports.
//!
//! A closed socket proves nothing, because a daemon that lives closes it too. Without a proof, or if the peers cannot
//! be told, they wait for the lease to expire.
//!
//! `docs/internals/adr/0033-a-crashed-daemon.md` has the design.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use holdfast_config::{Config, Node};
use holdfast_proto::control::LeaseFacts;
use holdfast_proto::failover::{self, exits_client::ExitsClient};
use holdfast_proto::route::Route;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::UnixStream;
use tokio::runtime::Handle;
use tracing::{info, warn};
use vip_agent_core::ExitNotice;

/// A notice that takes longer saves nothing, because the peers have elected a node by then.
const SEND_WITHIN: Duration = Duration::from_secs(2);

/// The process at the other end of the socket.
pub(crate) struct PeerProcess {
    pid: i32,
    pidfd: AsyncFd<OwnedFd>,
}

impl PeerProcess {
    /// Call this before the first request. An answer then shows that the process lived after the pidfd was opened, so
    /// its pid was not reused. Returns `None` if the kernel has no pidfds or the process is in another pid namespace.
    pub(crate) fn of(stream: &UnixStream) -> Option<Self> {
        let pid = stream.peer_cred().ok()?.pid()?;
        let pidfd = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
        // SAFETY: the `OwnedFd` keeps this one descriptor open for as long as the `AsyncFd` has it.
        let pidfd = unsafe { AsyncFd::register_with_interest(pidfd, Interest::READABLE) }.ok()?;
        Some(Self { pid, pidfd })
    }

    /// Returns the daemon if `facts` name this process as their sender. They do not if a proxy forwards the socket.
    pub(crate) fn into_daemon(self, facts: &LeaseFacts) -> Option<Daemon> {
        (i64::from(self.pid) == i64::from(facts.pid)).then_some(Daemon {
            pidfd: self.pidfd,
            boot: facts.boot,
        })
    }
}

/// The daemon process from which the latest facts came.
pub(crate) struct Daemon {
    pidfd: AsyncFd<OwnedFd>,
    boot: u64,
}

/// Waits until all threads of the daemon have ended, and returns the number of its start. It never completes if there
/// is no daemon to watch.
pub(crate) async fn exited(daemon: Option<&Daemon>) -> u64 {
    while let Some(daemon) = daemon
        && let Ok(mut ready) = daemon.pidfd.readable().await
    {
        // tokio may report readiness spuriously, so only the kernel's own answer counts.
        let mut pidfd = [PollFd::new(daemon.pidfd.get_ref(), PollFlags::IN)];
        if poll(&mut pidfd, Some(&Timespec::default())).is_ok() && pidfd[0].revents().contains(PollFlags::IN) {
            return daemon.boot;
        }
        ready.clear_ready();
    }
    std::future::pending().await
}

/// Sends notices from the ordinary runtime, because the thread that renews the VIP opens no file.
pub(crate) struct ExitReporter {
    config: Arc<Config>,
    runtime: Handle,
}

impl ExitReporter {
    pub(crate) fn new(config: Arc<Config>) -> Self {
        let runtime = Handle::current();
        Self { config, runtime }
    }

    pub(crate) fn report(&self, notice: ExitNotice) {
        warn!(
            term = notice.term,
            "the daemon has exited while this node was active; the VIP is released, and the peers are told to take over"
        );
        let config = self.config.clone();
        let runtime = self.runtime.clone();
        self.runtime.spawn_blocking(move || {
            // Addresses and certificates change while the agent runs. A file that is being edited may be unreadable.
            let config = holdfast_config::load_without_keys(&config.file).map_or(config, Arc::new);
            let own = &config.cluster.nodes[config.this];
            let peers = config.cluster.nodes.iter();
            for peer in peers.filter(|peer| peer.name != own.name && !peer.removed) {
                runtime.spawn(send_notice(peer.name.clone(), route(&config, peer), notice));
            }
        });
    }
}

fn route(config: &Config, peer: &Node) -> anyhow::Result<Route> {
    Ok(Route {
        tls: config.tls.client()?,
        from: config.cluster.nodes[config.this].address,
        to: peer.control(),
        name: peer.name.clone(),
    })
}

/// Sends the notice to one peer, and logs the outcome.
async fn send_notice(peer: String, route: anyhow::Result<Route>, ExitNotice { boot, term }: ExitNotice) {
    let call = async {
        let mut client = ExitsClient::new(route?.connect().await?);
        client.report(failover::ExitNotice { boot, term }).await?;
        anyhow::Ok(())
    };
    let sent = tokio::time::timeout(SEND_WITHIN, call).await;
    match sent.context("no answer").and_then(|sent| sent) {
        Ok(()) => info!(peer, "reported the daemon's exit"),
        Err(error) => warn!(
            peer,
            error = format!("{error:#}"),
            "cannot report the daemon's exit; the failover waits for the election timeout"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn neither_a_closed_socket_nor_a_proxy_proves_an_exit() {
        let (near, far) = UnixStream::pair().unwrap();
        let daemon = |pid| {
            let facts = LeaseFacts {
                pid,
                ..LeaseFacts::default()
            };
            PeerProcess::of(&near).unwrap().into_daemon(&facts)
        };
        let own = std::process::id();
        assert!(daemon(0).is_none() && daemon(own + 1).is_none());
        let daemon = daemon(own).unwrap();
        drop(far);
        let exit = tokio::time::timeout(Duration::from_millis(100), exited(Some(&daemon)));
        assert!(exit.await.is_err());
    }
}
