//! Runs the network checks that the core requests as `Job`s, and reports their results and the node's routes to it as
//! `Input`s. The core's `reach` module decides what follows from them (docs/networks.md, "Reachability").
//!
//! The work is done on the agent's main runtime, apart from the thread that renews the VIPs.

mod bgp;
mod container_source;
mod dns;
mod gateway;
mod ping;
mod traffic;
mod unit_probes;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::sync::Arc;
use std::time::Duration;

use holdfast_config::{Config, Health, ReachTarget, Unit, Vip};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify, mpsc, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};
use vip_agent_core::reach::{Gateway, Input, Job, Subject, UnitProbe};
use vip_agent_core::{ProbeCause, VIP_SILENT_AFTER};

use crate::address::arrivals::Arrivals;
use crate::error::{Error, Result, program_of};
use crate::netlink::{self, Netlink, RouteMemory};
use crate::pbx::probes::{cause_of, explain_shortage, probe, with_timeout};
use crate::pbx::units::Environment;
use container_source::ContainerSource;
use gateway::Gateways;

/// How often the containers' NAT rules are checked, because a firewall reload may remove them. A failed survey of the
/// routes is repeated at this interval too.
const REPAIR_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct Checker {
    /// The channel to the core. A send fails only when the agent is exiting.
    pub inputs: mpsc::UnboundedSender<Input>,
    pub network_changed: Notify,
    vips: Vec<IpAddr>,
    static_address: IpAddr,
    nodes: Vec<IpAddr>,
    vip_interfaces: watch::Sender<Vec<u32>>,
    gateways: Gateways,
    /// Restores the routes that the kernel deletes with a VIP. It is `None` on a node that never has a VIP.
    route_memory: Option<Mutex<RouteMemory>>,
    /// A netlink socket for each routed VIP.
    routed_vips: Vec<Netlink>,
    /// The number of rounds of checks that are probing the VIPs from outside.
    outside_rounds: Mutex<usize>,
    environment: Environment,
    runtime: Handle,
}

impl Checker {
    /// Starts to watch the network. It must be called inside the runtime on which the checks are to run. Without a VIP,
    /// nothing is checked.
    pub(crate) fn start(config: &Config, inputs: mpsc::UnboundedSender<Input>) -> Result<Arc<Self>> {
        let vips = config.vip.iter().flat_map(Vip::addresses);
        let mut route_memory = None;
        if config.vip.is_some() && !config.never_serves() {
            let file = config.socket.with_extension("units").join("routes.json");
            route_memory = Some(Mutex::new(RouteMemory::open(open_sockets(config)?, file)));
        }
        let routed = (vips.clone().zip(open_sockets(config)?))
            .filter(|(vip, _)| holdfast_config::is_routed(vip.address, vip.prefix));
        let checker = Arc::new(Self {
            routed_vips: routed.map(|(_, socket)| socket).collect(),
            outside_rounds: Mutex::new(0),
            inputs,
            route_memory,
            network_changed: Notify::new(),
            vips: vips.map(|vip| vip.address).collect(),
            static_address: config.cluster.nodes[config.this].address,
            nodes: config.cluster.nodes.iter().map(|node| node.address).collect(),
            vip_interfaces: watch::Sender::default(),
            gateways: Gateways::default(),
            environment: Environment::of_node(config),
            runtime: Handle::current(),
        });
        if let Some(vip) = &config.vip {
            let targets = vip.reach.iter().map(|target| (name_of(target), target.clone()));
            let _ = checker.inputs.send(Input::Targets(targets.collect()));
            if holdfast_config::is_routed(vip.address, vip.prefix)
                && vip.commands.acquire.is_empty()
                && config.priority() > 0
            {
                let _ = checker.inputs.send(Input::MayNeedBgp);
            }
            checker.follow(&config.units);
            tokio::spawn(checker.clone().watch_network(open_sockets(config)?));
        }
        Ok(checker)
    }

    /// Uses the probes of these units from now on.
    pub(crate) fn follow(&self, units: &[Unit]) {
        let _ = self.inputs.send(Input::Probes(unit_probes::aimed_at_vips(
            units,
            &self.vips,
            self.static_address,
        )));
    }

    /// Runs these checks concurrently, as one round.
    pub(crate) fn begin(self: &Arc<Self>, jobs: Vec<Job>) {
        if jobs.is_empty() {
            return;
        }
        let this = self.clone();
        self.runtime.spawn(async move {
            let is_outside = |job: &Job| matches!(job.subject, Subject::OutsideProbe { .. } | Subject::OtherPbx(_));
            let probes_vips = jobs.iter().any(is_outside);
            if probes_vips {
                this.begin_outside_round().await;
            }
            futures::future::join_all(jobs.into_iter().map(|job| this.run(job))).await;
            if probes_vips {
                this.end_outside_round().await;
            }
        });
    }

    /// Makes the probes take the path through the router, whatever ICMP redirects it has sent.
    async fn begin_outside_round(&self) {
        let mut rounds = self.outside_rounds.lock().await;
        *rounds += 1;
        for vip in &self.routed_vips {
            if let Err(error) = vip.bypass_redirect().await {
                debug!("the probes may follow an ICMP redirect: {}", error.sentence());
            }
        }
    }

    /// Undoes `begin_outside_round` when the last of the overlapping rounds has ended.
    async fn end_outside_round(&self) {
        let mut rounds = self.outside_rounds.lock().await;
        *rounds -= 1;
        if *rounds > 0 {
            return;
        }
        for vip in &self.routed_vips {
            if let Err(error) = vip.end_bypass().await {
                debug!(
                    "the route of the probes stays until the next ones: {}",
                    error.sentence()
                );
            }
        }
    }

    /// Runs one check, and sends its result to the core.
    async fn run(&self, Job { id, subject, within }: Job) {
        let environment = &self.environment;
        // Choose which errors mean that the kernel has refused the check, which is no evidence about its target.
        let refusal: fn(&Error) -> Option<String> = match subject {
            // A full conntrack table does not count here. ARP does not pass it, and the PBX waits for its lookups
            // whatever keeps them from being answered.
            Subject::Gateway(_) | Subject::NameServers => |error| error.is_shortage().then(|| error.sentence()),
            Subject::BgpSession => |error| matches!(error, Error::Io { .. }).then(|| error.sentence()),
            Subject::LocalProbe(_) => |error| match cause_of(error) {
                ProbeCause::Kernel(why) => Some(why),
                _ => None,
            },
            _ => explain_shortage,
        };
        let result = match subject {
            Subject::NameServers => with_timeout(within, "asking the name servers", dns::ask()).await,
            Subject::Traffic(probe) => return self.watch_traffic(&probe, within),
            Subject::VipTraffic => return self.watch_vip(within).await,
            Subject::BgpSession => bgp::find_session().await,
            Subject::OtherPbx(own) => {
                let usual = Health::Sip(holdfast_config::SipTarget {
                    transport: holdfast_config::SipTransport::Udp,
                    host: self.vips[0].to_string(),
                    port: 5060,
                    sends_cancel: true,
                });
                if self.reach_pbx(&own.unwrap_or(usual), within).await.is_ok() {
                    let _ = self.inputs.send(Input::OtherPbx);
                }
                return;
            }
            Subject::Gateway(gateways) => self.gateways.ask(&gateways, within).await,
            Subject::GatewayPing(gateway) => with_timeout(within, "ping", ping::ping(scoped(gateway))).await,
            Subject::Target(ReachTarget::Ping(host)) => with_timeout(within, "ping", ping::ping((host, 0))).await,
            Subject::Target(ReachTarget::Sip(target)) => probe(&Health::Sip(target), environment, within).await,
            Subject::Target(ReachTarget::Command(words)) => probe(&Health::Command(words), environment, within).await,
            Subject::LocalProbe(health) | Subject::OutsideProbe { probe: health, .. } => {
                self.reach_pbx(&health, within).await
            }
        };
        let _ = self.inputs.send(match result.as_ref().err().and_then(refusal) {
            Some(why) => Input::Refused { job: id, why },
            None => Input::Result {
                job: id,
                error: result.err().map(|error| error.sentence()),
            },
        });
    }

    /// Sends a probe to the PBX. An answer of 503 is a success, because the PBX has been reached.
    async fn reach_pbx(&self, health: &Health, within: Duration) -> Result<()> {
        match probe(health, &self.environment, within).await {
            Err(Error::Busy { .. }) => Ok(()),
            other => other,
        }
    }

    /// Reports if no packet arrives for the first VIP within `VIP_SILENT_AFTER`, and reports the first one that does.
    /// If no socket can be opened, the VIP counts as receiving packets.
    async fn watch_vip(&self, period: Duration) {
        let report = |is_silent| drop(self.inputs.send(Input::VipTraffic { is_silent }));
        match Arrivals::from_outside(self.vips[0]) {
            Ok(arrivals) => {
                if timeout(VIP_SILENT_AFTER, arrivals.wait()).await.is_err() {
                    report(true);
                    if timeout(period, arrivals.wait()).await.is_err() {
                        return;
                    }
                }
            }
            Err(error) => warn!(%error, "cannot see whether packets arrive for the VIP"),
        }
        report(false);
    }

    /// Reports for `period` which other hosts send requests to the probe's port, and which are answered. Each interface
    /// gets a thread of its own, because the runtime's threads would delay the agent's exit.
    fn watch_traffic(&self, probe: &UnitProbe, period: Duration) {
        let interfaces: BTreeSet<u32> = self.vip_interfaces.borrow().iter().copied().collect();
        for interface in interfaces {
            let probe = probe.clone();
            let inputs = self.inputs.clone();
            let own = [&self.nodes[..], &self.vips].concat();
            std::thread::spawn(move || {
                let report = |host, is_answer| {
                    if !own.contains(&host) {
                        let _ = inputs.send(Input::Traffic {
                            probe: probe.name.clone(),
                            host,
                            is_answer,
                        });
                    }
                };
                if let Err(error) = traffic::watch(&probe, interface, period, report) {
                    warn!(%error, "cannot see whether {} answers other hosts", probe.name);
                }
            });
        }
    }

    /// Restores the routes that have gone with a VIP. Returns false if that must be tried again.
    pub(crate) async fn keep_routes(&self) -> bool {
        let Some(memory) = &self.route_memory else {
            return true;
        };
        let updated = memory.lock().await.update().await;
        updated.inspect_err(|error| warn!("{}", error.sentence())).is_ok()
    }

    /// Surveys the routes and interfaces after each change of the network, and keeps the NAT rules loaded.
    async fn watch_network(self: Arc<Self>, sockets: Vec<Netlink>) {
        let mut containers = ContainerSource::default();
        let mut reported = None;
        loop {
            // Restore the routes first, so that the survey does not report them as missing.
            let is_complete = self.keep_routes().await;
            let survey = match netlink::survey(&sockets).await {
                Ok(survey) => survey,
                Err(error) => {
                    warn!("{}", error.sentence());
                    sleep(REPAIR_EVERY).await;
                    continue;
                }
            };
            self.gateways.follow(&survey);
            self.vip_interfaces.send_replace(survey.vip_interfaces.clone());
            let _ = self.inputs.send(Input::Routes(survey.routes.clone()));
            loop {
                let error = containers.repair(&survey).await;
                if error != reported {
                    reported.clone_from(&error);
                    let _ = self.inputs.send(Input::ContainerSource(error));
                }
                if timeout(REPAIR_EVERY, self.network_changed.notified()).await.is_ok() || !is_complete {
                    break;
                }
            }
        }
    }
}

/// Returns a netlink socket for each VIP.
fn open_sockets(config: &Config) -> Result<Vec<Netlink>> {
    let vips = config.vip.iter().flat_map(Vip::addresses);
    vips.map(|vip| {
        Netlink::open(&Vip {
            interface: vip.interface,
            ..Vip::new(vip.address, vip.prefix)
        })
    })
    .collect()
}

fn name_of(target: &ReachTarget) -> String {
    match target {
        ReachTarget::Ping(host) => format!("host {host}"),
        ReachTarget::Sip(target) => format!("SIP server {target}"),
        // The arguments may hold a secret, so a hash tells the commands apart.
        ReachTarget::Command(words) => {
            let hash = blake3::hash(words.join("\0").as_bytes()).to_hex();
            format!("the target of `{}` [{}]", program_of(words), &hash[..4])
        }
    }
}

/// Returns the gateway's address with its interface as the scope, which a link-local IPv6 address needs.
fn scoped(gateway: Gateway) -> SocketAddr {
    match gateway.address {
        IpAddr::V4(address) => (address, 0).into(),
        IpAddr::V6(address) => SocketAddrV6::new(address, 0, 0, gateway.interface).into(),
    }
}
