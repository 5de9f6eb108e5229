//! Checks that callers get the same PBX after a move. It passes the server's settings and the PBX's ports, which
//! vip-agent reports, to the state machines in `holdfast_health::status`, and stores their results in the register.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::cadence::next_turn;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::sync::blocking;
use holdfast_cluster::server::backup_key;
use holdfast_health::catalog::Problem;
use holdfast_health::status::Key;
use holdfast_health::status::parity::{self, Firewall, JobPart, PortWatch, Ports, ServerWatch, Settings};
use holdfast_health::status::serving::units_are_healthy;
use holdfast_proto::control::AgentReport;
use holdfast_setup::server::{firewall, jobs};
use holdfast_system::clock::boottime_ms;
use holdfast_system::escape;
use tokio::sync::watch;

use crate::agent::AgentLink;

/// The longest pause between two steps. A change of the register, such as `holdfast clear`, causes a step at once.
const EVERY: Duration = Duration::from_secs(1);
/// This is well below the time for which a difference must last to be reported.
const FILES_EVERY: Duration = Duration::from_secs(3);
/// A firewall with long block lists takes a while to read.
const FIREWALL_EVERY_MS: u64 = 60_000;
/// The UDP ports from here on come and go with the calls. The comparison covers their whole range instead.
const FIRST_MEDIA_PORT: u32 = 10_000;

/// The settings that the daemon reads itself.
struct Files {
    /// The last request for a comparison at once that has preceded this reading.
    request: u64,
    firewall: Option<Firewall>,
    jobs: BTreeSet<JobPart>,
    unused_ssh_files: Vec<String>,
}

pub(crate) async fn watch_parity(local: Arc<LocalNode>, agent: Arc<AgentLink>, register: Arc<Register>) {
    // The first reading may take seconds, for which the comparison of the ports must not wait.
    let (sender, files) = watch::channel(None);
    tokio::join!(
        read_files(&local, &agent, sender),
        compare(&local, &agent, &register, files)
    );
}

async fn read_files(local: &LocalNode, agent: &AgentLink, result: watch::Sender<Option<Files>>) {
    let mut inventory = jobs::Inventory::default();
    let mut requests = agent.server_checks.requests();
    let mut firewall_due_ms = 0;
    loop {
        let current = local.live.current();
        let has_units = !current.file().own_units().is_empty();
        let request = *requests.borrow_and_update();
        let last = result
            .borrow()
            .as_ref()
            .map(|last| (last.request, last.firewall.clone()));
        let known_firewall = last.filter(|(served, _)| *served == request && boottime_ms() < firewall_due_ms);
        if known_firewall.is_none() && has_units {
            firewall_due_ms = boottime_ms() + FIREWALL_EVERY_MS;
        }
        let read = move || {
            let config = current.file();
            let files = Files {
                request,
                firewall: match known_firewall {
                    Some((_, known)) => known,
                    None => has_units.then(|| firewall::in_kernel(config)).flatten(),
                },
                jobs: if has_units {
                    inventory.read(config)
                } else {
                    BTreeSet::new()
                },
                unused_ssh_files: backup_key::unused(&config.file).iter().map(escape::path).collect(),
            };
            (Some(files), inventory)
        };
        let files;
        (files, inventory) = blocking(read).await.unwrap_or_default();
        if files.is_some() {
            result.send_replace(files);
        }
        tokio::select! {
            () = next_turn(FILES_EVERY) => {}
            _ = requests.changed() => {}
        }
    }
}

async fn compare(local: &LocalNode, agent: &AgentLink, register: &Register, mut files: watch::Receiver<Option<Files>>) {
    let node = &local.node().name;
    let mut changes = register.changes();
    let mut server_watch = ServerWatch::default();
    let mut port_watch = PortWatch::default();
    // The last settings stay in effect while vip-agent restarts.
    let mut settings: Option<Settings> = None;
    let mut served = 0;
    loop {
        let request = files.borrow_and_update().as_ref().map_or(0, |files| files.request);
        // An active node builds on the records of the previous one, so it must have read them from its peers.
        let is_active = local.is_active() && register.is_confirmed_in(local.view().role.term());
        let mut ports = None;
        let mut pbx_ports = BTreeSet::new();
        if let Some(report) = &agent.state().report {
            ports = healthy_ports(report).filter(|_| is_active);
            pbx_ports = public_ports(report);
            settings = serde_json::from_str(&report.server).ok().or(settings);
            settings.take_if(|_| !has_critical_unit(report));
        }
        let is_serving = ports.is_some();
        let now_ms = boottime_ms();
        let servers = local.servers();

        let mut problem = None;
        // A step without the files would end the acceptance of their differences.
        if let Some(mut settings) = settings.clone().filter(|_| servers.contains(node))
            && let Some(files) = &*files.borrow()
        {
            if request != served {
                server_watch.hurry();
            }
            settings.firewall.clone_from(&files.firewall);
            settings.pbx_ports = pbx_ports;
            settings.jobs = Some(files.jobs.clone());
            settings.unused_ssh_files.clone_from(&files.unused_ssh_files);
            let value =
                register.inspect(|orders| server_watch.step(now_ms, orders, &servers, node, settings, is_serving));
            register.set_value(Key::Server(node), value);
            problem = server_watch.problem(is_active);
        }
        agent.state().server_problem = problem;
        served = request;
        agent.server_checks.serve(served);

        if let Some(value) = register.inspect(|orders| port_watch.step(now_ms, orders, node, is_active, ports)) {
            register.set_value(Key::Ports, value);
        }
        tokio::select! {
            () = next_turn(EVERY) => {}
            _ = changes.changed() => {}
            _ = files.changed() => {}
        }
    }
}

fn has_critical_unit(report: &AgentReport) -> bool {
    report.units.iter().any(|unit| !unit.non_critical)
}

/// Returns the ports at which other hosts can reach the PBX.
fn public_ports(report: &AgentReport) -> BTreeSet<Ports> {
    let is_public = |address: &str| address.parse().is_ok_and(|address: IpAddr| !address.is_loopback());
    let listeners = report.listeners.iter();
    let public = listeners.filter(|listener| listener.of_pbx && is_public(&listener.address));
    let public = public.filter(|listener| !listener.udp || listener.port < FIRST_MEDIA_PORT);
    let ports = public.filter_map(|listener| Some((listener.udp, u16::try_from(listener.port).ok()?)));
    ports
        .map(|(is_udp, port)| Ports {
            is_udp,
            first: port,
            last: port,
        })
        .collect()
}

fn healthy_ports(report: &AgentReport) -> Option<BTreeSet<u32>> {
    let found = report.tcp_ports.as_ref().filter(|_| units_are_healthy(report))?;
    Some(found.ports.iter().copied().collect())
}

/// Returns true while this active node has yet to compare the ports. There is nothing to wait for until the
/// agent has reported its server's settings.
pub(crate) fn awaits_ports(local: &LocalNode, agent: Option<&AgentReport>, register: &Register) -> bool {
    let reports_ports = agent.is_some_and(|report| !report.server.is_empty() && has_critical_unit(report));
    reports_ports && local.is_active() && register.inspect(|orders| parity::awaits_ports(orders, &local.node().name))
}

pub(crate) fn missing_ports(local: &LocalNode, register: &Register) -> Option<Problem> {
    let problem = register.inspect(|orders| parity::missing_ports(orders, &local.node().name));
    problem.filter(|_| local.is_active())
}
