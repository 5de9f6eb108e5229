//! The read-only HTTP server: the status page, metrics, health checks and the JSON API.
//!
//! It has one thread of low priority and answers from the monitor's last snapshot. No request causes work for the
//! consensus thread, the disk or the peers.

mod access;
mod connections;
mod metrics;
mod routes;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use holdfast_config::monitoring::{Credentials, FileError, Web};
use holdfast_health::catalog::{Kind, Problem};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::monitor::Monitor;

const NICE: i32 = 10;
/// Certificates and secrets are read this often, and a port that is in use is tried again.
const REFRESH_EVERY: Duration = Duration::from_secs(2);
/// This is the kernel's default limit. A client that finds the queue full tries again only after a second.
const BACKLOG: u32 = 4096;

/// What each connection and request needs.
#[derive(Clone)]
struct Site {
    monitor: Arc<Monitor>,
    credentials: watch::Receiver<Arc<Credentials>>,
}

/// A running server with the settings that it was started with. Dropping it stops the server.
struct Server {
    web: Web,
    credentials: watch::Sender<Arc<Credentials>>,
    task: JoinHandle<()>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Starts, restarts and stops the server so that it matches the `[web]` section of the configuration.
pub(crate) async fn run(monitor: Arc<Monitor>) {
    // On Linux the priority belongs to the thread, so this does not slow down the rest of the daemon.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICE);
    let mut settings = monitor.settings_changes();
    let mut server = None::<Server>;
    let mut last_error = None;
    loop {
        let wanted = settings.borrow_and_update().web.clone();
        // Stop a server whose settings have changed or whose task has ended. Its open connections end too, because they
        // were admitted under the old settings.
        if let Some(mut old) =
            server.take_if(|server| server.task.is_finished() || Some(&server.web) != wanted.as_ref())
        {
            old.task.abort();
            let _ = (&mut old.task).await;
        }
        let result = match &wanted {
            Some(web) => refresh(&monitor, web, &mut server).await,
            None => Ok(()),
        };
        // A node that lacks its token or its certificate is incomplete, which degrades health.
        let serious = result.as_ref().is_err_and(|error| error.is::<FileError>());
        let error = result.err().map(|error| match server {
            Some(_) => format!("the web server keeps its previous certificate and secrets: {error:#}"),
            None => format!("the web page and the metrics are not served: {error:#}"),
        });
        if error != last_error {
            if let Some(error) = &error {
                tracing::warn!("{error}");
            }
            monitor.set_fault(
                "web",
                error
                    .clone()
                    .map(|what| Problem::new(Kind::WebUnavailable, what).needs_action(serious)),
            );
            last_error = error;
        }
        tokio::select! {
            _ = settings.changed() => {}
            () = tokio::time::sleep(REFRESH_EVERY), if wanted.is_some() => {}
        }
    }
}

/// Reads the certificate and the secrets, and passes them to the running server. If none runs, this starts one.
async fn refresh(monitor: &Arc<Monitor>, web: &Web, server: &mut Option<Server>) -> anyhow::Result<()> {
    let files = web.clone();
    let next = Arc::new(tokio::task::spawn_blocking(move || files.credentials()).await??);
    if let Some(server) = server {
        server.credentials.send_replace(next);
        return Ok(());
    }
    let is_vip = monitor.vip.get().is_some_and(|vip| vip.has_address(web.listen.ip()));
    let listener = listen(web.listen, is_vip);
    let listener = listener.with_context(|| format!("cannot listen on {}", web.listen))?;
    let scheme = if next.tls.is_some() { "https" } else { "http" };
    tracing::info!("serving the status page at {scheme}://{}/", web.listen);
    let (credentials, receiver) = watch::channel(next);
    let site = Site {
        monitor: monitor.clone(),
        credentials: receiver,
    };
    *server = Some(Server {
        web: web.clone(),
        credentials,
        task: tokio::spawn(connections::serve(listener, site)),
    });
    Ok(())
}

fn listen(address: SocketAddr, is_vip: bool) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    // A standby does not have the VIP yet, and IP_FREEBIND lets it bind the address anyway. The option also applies to
    // IPv6 sockets.
    if is_vip {
        rustix::net::sockopt::set_ip_freebind(&socket, true)?;
    }
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
