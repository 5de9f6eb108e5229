//! Starts the two control servers: the Unix socket for local callers, and the control port for the peers.

mod local_socket;

use crate::access;
use crate::remote::Paced;
use anyhow::Context as _;
use holdfast_cluster::node::live::Live;
use holdfast_cluster::node::peers::{self, Client};
use holdfast_cluster::node::sync::blocking;
use holdfast_config::{Config, defaults};
use holdfast_monitoring::panics::restarting;
use holdfast_monitoring::{Monitor, service};
use holdfast_proto::events::events_server::EventsServer;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::transport::Server;

/// The maximum number of concurrent TLS handshakes from the nodes' addresses. Further connections are closed at once.
const HANDSHAKES_MAX: usize = 32;
/// The maximum number of concurrent TLS handshakes from all other addresses. A node whose address has just changed may
/// be such a caller. The separate limit keeps these callers from locking out the nodes at the configured addresses.
const UNKNOWN_HANDSHAKES_MAX: usize = 4;
/// The timeout of a TLS handshake.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(2);
/// The interval of keepalive pings. A peer that does not answer within `KEEPALIVE_WITHIN` is disconnected. A machine
/// that loses power does not close its connections, so a stream to it would otherwise wait for a quarter of an hour.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(5);
const KEEPALIVE_WITHIN: Duration = Duration::from_secs(15);

pub(crate) struct Servers {
    tasks: Vec<JoinHandle<()>>,
    socket: std::path::PathBuf,
}

impl Servers {
    #[expect(clippy::disallowed_methods, reason = "it is in root's runtime directory")]
    pub(crate) fn stop(self) {
        for task in self.tasks {
            task.abort();
        }
        let _ = std::fs::remove_file(self.socket);
    }
}

/// Starts the tasks that run both while the node serves and during its resync. The tasks end with the runtime.
fn start_common_tasks(live: &Arc<Live>, monitor: &Arc<Monitor>, client: &Arc<Client>) {
    let current = live.current();
    let nodes = &current.config.cluster.nodes;
    for peer in nodes.iter().filter(|node| *node != current.own()) {
        let (monitor, client, name) = (monitor.clone(), client.clone(), peer.name.clone());
        tokio::spawn(restarting(move || {
            service::pull(monitor.clone(), client.clone(), name.clone())
        }));
    }
    let (mut changes, live, monitor) = (live.changes(), live.clone(), monitor.clone());
    tokio::spawn(restarting(move || live.clone().follow()));
    changes.mark_changed();
    tokio::spawn(async move {
        while changes.changed().await.is_ok() {
            let (current, monitor) = (changes.borrow_and_update().clone(), monitor.clone());
            let end = current.certificate_end.as_ref().map(|end| end.unix_s);
            let _ = blocking(move || monitor.reconfigure(&current.config, end)).await;
        }
    });
}

pub(crate) async fn start(
    live: &Arc<Live>,
    monitor: &Arc<Monitor>,
    client: &Arc<Client>,
    socket_routes: Routes,
    port_routes: Routes,
) -> anyhow::Result<Servers> {
    start_common_tasks(live, monitor, client);
    let history = EventsServer::new(service::EventsService(live.clone(), monitor.clone()));
    let socket_routes = socket_routes.add_service(holdfast_monitoring::alerts::server(monitor));
    let socket_routes = holdfast_monitoring::command_log::recorded(socket_routes.add_service(history.clone()), monitor);
    let port_routes = holdfast_monitoring::command_log::recorded(port_routes.add_service(history), monitor);
    let now = live.current();
    let socket = now.config.socket.clone();
    let local =
        bind_unix_socket(&socket).with_context(|| format!("opening the control socket {}", socket.display()))?;
    if let Err(error) = link_default_socket(&now.config) {
        tracing::warn!(%error, "cannot link {}; users without root must pass --socket", defaults::SOCKET);
    }
    let address = now.own().control();
    let remote = TcpListener::bind(address).await.map_err(|error| {
        let taken = error.kind() == io::ErrorKind::AddrInUse;
        anyhow::Error::new(error).context(match taken {
            true => format!(
                "cannot listen on the control port {address}: another process uses it. Find it with `ss -ltnp` and stop \
                 it, or change this node's `control_port` in the configuration of every node"
            ),
            false => format!("cannot listen on the control port {address}"),
        })
    })?;
    let local = Server::builder()
        .add_routes(access::guard(socket_routes))
        .serve_with_incoming(local_socket::connections(local));
    let (accepted, connections) = mpsc::channel(HANDSHAKES_MAX);
    let remote_server = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_EVERY))
        .http2_keepalive_timeout(Some(KEEPALIVE_WITHIN))
        .add_routes(peers::guard(port_routes, live.clone()))
        .serve_with_incoming(ReceiverStream::new(connections));
    let log_end = |what: &'static str, ended: Result<(), tonic::transport::Error>| {
        if let Err(error) = ended {
            tracing::error!(%error, what, "a control server has stopped");
        }
    };
    let tasks = vec![
        tokio::spawn(async move { log_end("Unix socket", local.await) }),
        tokio::spawn(access::admit_group(socket.clone())),
        tokio::spawn(accept(remote, live.clone(), accepted)),
        tokio::spawn(async move { log_end("control port", remote_server.await) }),
    ];
    Ok(Servers { tasks, socket })
}

/// Accepts connections on the control port. Each handshake uses the certificates that are current when it begins.
async fn accept(listener: TcpListener, live: Arc<Live>, accepted: mpsc::Sender<io::Result<TlsStream<Paced>>>) {
    let permits = |count| Arc::new(Semaphore::new(count));
    let (node_permits, unknown_permits) = (permits(HANDSHAKES_MAX), permits(UNKNOWN_HANDSHAKES_MAX));
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // The likely cause is a lack of file descriptors, so an immediate retry would only waste CPU time.
                tracing::warn!(%error, "cannot accept a connection on the control port");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let from = from.ip().to_canonical();
        let is_a_node = live
            .current()
            .config
            .cluster
            .nodes
            .iter()
            .any(|node| node.address == from);
        let permits = if is_a_node { &node_permits } else { &unknown_permits };
        let Ok(permit) = permits.clone().try_acquire_owned() else {
            continue;
        };
        let _ = stream.set_nodelay(true);
        let (stream, acceptor) = (Paced::new(stream, from, &live.remote), acceptor(&live));
        let accepted = accepted.clone();
        tokio::spawn(async move {
            let _permit = permit;
            // A failure is not reported here. A caller without a certificate of this cluster gets the error from the
            // handshake.
            if let Ok(Ok(stream)) = tokio::time::timeout(HANDSHAKE_WITHIN, acceptor.accept(stream)).await {
                let _ = accepted.send(Ok(stream)).await;
            }
        });
    }
}

fn acceptor(live: &Live) -> TlsAcceptor {
    let mut config = (*live.current().tls.server).clone();
    config.alpn_protocols = vec![b"h2".to_vec()];
    TlsAcceptor::from(Arc::new(config))
}

/// Binds the Unix socket, and replaces one that a dead daemon has left. The store's lock ensures that no other daemon
/// is running.
#[expect(clippy::disallowed_methods, reason = "it is in root's runtime directory")]
fn bind_unix_socket(path: &Path) -> io::Result<UnixListener> {
    prepare_socket_path(path)?;
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Makes the default socket path a link to the configured socket. Only root can read the system's configuration, so all
/// other users connect to the default path.
#[expect(clippy::disallowed_methods, reason = "it is in root's runtime directory")]
fn link_default_socket(config: &Config) -> io::Result<()> {
    let default = Path::new(defaults::SOCKET);
    let is_same = |one: &Path, other: &Path| {
        one.canonicalize()
            .is_ok_and(|one| other.canonicalize().ok() == Some(one))
    };
    if !is_same(&config.file, Path::new(defaults::CONFIG_FILE)) || is_same(&config.socket, default) {
        return Ok(());
    }
    prepare_socket_path(default)?;
    std::os::unix::fs::symlink(&config.socket, default)
}

/// Creates the socket's directory so that all users can enter it, regardless of the umask. Also removes an old socket
/// or a link to one.
#[expect(clippy::disallowed_methods, reason = "it is in root's runtime directory")]
fn prepare_socket_path(socket: &Path) -> io::Result<()> {
    if let Some(directory) = socket.parent().filter(|directory| !directory.exists()) {
        std::fs::create_dir_all(directory)?;
        std::fs::set_permissions(directory, std::fs::Permissions::from_mode(0o755))?;
    }
    if std::fs::symlink_metadata(socket).is_ok_and(|found| found.file_type().is_socket() || found.is_symlink()) {
        std::fs::remove_file(socket)?;
    }
    Ok(())
}
