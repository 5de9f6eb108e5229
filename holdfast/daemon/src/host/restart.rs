//! Restarts this node's services through systemd.
//!
//! A node announces its restart before it asks its peers for their state. Of two nodes that are asked at the same
//! time, at least one therefore sees the other and refuses.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::sync::blocking;
use holdfast_config::monitoring::Monitoring;
use holdfast_config::{Config, ConfigError, settings, version};
use holdfast_health::status::Key;
use holdfast_health::status::view::is_up;
use holdfast_proto::control::control_client::ControlClient;
use holdfast_proto::control::{NodeStatusRequest, RestartState, Role};
use holdfast_proto::setup::RestartRequest;
use holdfast_system::systemctl;

use super::HostService;

const ANSWER_WITHIN: Duration = Duration::from_secs(3);

static INSTANCE: LazyLock<u64> = LazyLock::new(rand::random);
static UNDER_WAY: AtomicBool = AtomicBool::new(false);
static IS_SERVICE: LazyLock<bool> = LazyLock::new(|| {
    let cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    cgroups.lines().any(|line| line.ends_with("/holdfast.service"))
});

pub(crate) fn state() -> RestartState {
    RestartState {
        instance: *INSTANCE,
        automatic: *IS_SERVICE,
        under_way: UNDER_WAY.load(Ordering::SeqCst),
    }
}

pub(super) async fn run(host: HostService, request: RestartRequest) -> Result<()> {
    ensure!(*IS_SERVICE, "its daemon does not run as holdfast.service");
    ensure!(request.instance == *INSTANCE, "it has been restarted meanwhile");
    if UNDER_WAY.swap(true, Ordering::SeqCst) {
        return Ok(());
    }
    let outcome = check_and_restart(host, request.in_place).await;
    UNDER_WAY.store(matches!(outcome, Ok(Restarted::Both)), Ordering::SeqCst);
    outcome.map(drop)
}

enum Restarted {
    Agent,
    Both,
}

async fn check_and_restart(host: HostService, in_place: bool) -> Result<Restarted> {
    let file = host.local.config.file.clone();
    let next = blocking(move || holdfast_config::load(&file).map_err(ConfigError::without_secrets)).await??;
    if in_place && only_adds_vip_and_units(&host.local, &next) {
        blocking(move || adopt(&host, &next)).await??;
        return Ok(Restarted::Agent);
    }
    // While the PBX is stopped, a brief loss of the quorum is harmless.
    if !(in_place && host.register.is_on(Key::Stop)) {
        check_is_dispensable(&host).await?;
    }
    blocking(move || restart(&host.local, &next)).await??;
    Ok(Restarted::Both)
}

/// Returns true if the daemon needs no restart, so that a migration causes no election.
fn only_adds_vip_and_units(local: &LocalNode, next: &Config) -> bool {
    let without = Config {
        vip: None,
        units: Vec::new(),
        ..next.clone()
    };
    let flatten = |config: &Config| settings::of(config, &Monitoring::default());
    !local.needs_agent()
        && next.vip.is_some()
        && !version::is_replaced()
        && flatten(&without) == flatten(&local.live.current().config)
}

fn adopt(host: &HostService, next: &Config) -> Result<()> {
    // Enabling a service reloads systemd, which takes a second or more.
    if systemctl::properties("vip-agent", "UnitFileState")? != ["enabled"] {
        systemctl::run(&["enable", "vip-agent"])?;
    }
    tracing::info!("adopting the VIP and the units, and restarting vip-agent");
    host.local.live.adopt_vip_and_units(next)?;
    next.vip.iter().for_each(|vip| host.monitor.adopt_vip(vip));
    // The replicator must expect the VIP before an agent can add it.
    host.agent.send_facts_to_replicator();
    Ok(systemctl::run(&["--no-block", "restart", "vip-agent"]).map(drop)?)
}

async fn check_is_dispensable(host: &HostService) -> Result<()> {
    for peer in host.local.others() {
        let request = |to| async { ControlClient::new(to).get_node_status(NodeStatusRequest {}).await };
        let status = host.peers.client.call(&peer.name, ANSWER_WITHIN, request).await;
        ensure!(
            status.as_ref().is_ok_and(is_up),
            "{} is not up, so the cluster would lose its quorum",
            peer.name
        );
    }
    let is_standby = host.local.view().reported_role() == Role::Standby;
    ensure!(is_standby, "it is no longer a standby");
    Ok(())
}

fn restart(local: &LocalNode, next: &Config) -> Result<()> {
    let needs_agent = next.vip.is_some() || !next.units.is_empty();
    if needs_agent && !local.needs_agent() {
        systemctl::run(&["enable", "vip-agent"])?;
    }
    tracing::info!("restarting both services at an operator's request");
    let verb = if needs_agent { "restart" } else { "try-restart" };
    Ok(systemctl::run(&["--no-block", verb, "vip-agent", "holdfast"]).map(drop)?)
}
