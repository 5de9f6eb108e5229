//! The checks and actions that several procedures share.
//!
//! A check returns a `State`. `State::Failed` ends a wait at once. The runner keeps polling after `State::Starting`,
//! `State::Stalled` or an error. An *order* is an instruction that stays in force on all nodes, such as a stop of the
//! PBX or a drain. The nodes share the orders in the *register*; see docs/internals/glossary.md.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use holdfast_config::settings;
use holdfast_health::catalog::Kind;
use holdfast_health::status::absence::{Absence, Obstacle};
use holdfast_health::status::view::Cluster;
use holdfast_health::status::{Key, Owner};
use holdfast_proto::configure::coordinator_client::CoordinatorClient;
use holdfast_proto::configure::{ApplyAnswer, ApplyRequest, DiffRequest};
use holdfast_proto::control::{OrderRequest, Orders, Role, SwitchoverRequest};
use holdfast_proto::setup::RestartRequest;

use super::Context;
use crate::client::nodes::Nodes;
use crate::client::outcome::{State, Waiter, readiness};
use crate::client::{self, block_on, configure, pbx};
use crate::procedure::files::Files;

const DIFF_WITHIN: Duration = Duration::from_secs(20);
/// The limit for an answer about the configuration, which has all settings of all nodes.
const DIFF_BYTES_MAX: usize = 64 << 20;
/// How long `switch` waits for an active node. It allows for the graceful stop of the PBX in a switchover that somebody
/// else has begun.
const ROLE_SETTLES_WITHIN: Duration = Duration::from_secs(30);

/// Fetches the cluster's status from this node's daemon, and applies a check to it.
pub fn judge(cx: &Context, judge: impl FnOnce(&Cluster<'_>) -> State) -> Result<State> {
    Ok(judge(&Cluster::of(&cx.status()?)))
}

/// Checks that no procedure is unfinished on any node, except the one named `own` on this node. A node that is down is
/// ignored, because it runs nothing and other guards report it.
pub(crate) fn no_other_procedure(cx: &Context, own: &str) -> Result<State> {
    let advice = "Only one procedure runs at a time; see `holdfast status`";
    for other in Files::unfinished(&cx.config_file)?
        .iter()
        .filter(|files| files.name != own)
    {
        if let Some(progress) = other.progress()? {
            bail!("`holdfast {}` is unfinished on this node. {advice}", progress.command);
        }
    }
    let status = cx.status().unwrap_or_default();
    let cluster = Cluster::of(&status);
    if let Some((node, other)) = cluster
        .procedures()
        .find(|(node, _)| node.reachable && node.name != status.asked)
    {
        bail!("`holdfast {}` is unfinished on {}. {advice}", other.command, node.name);
    }
    Ok(State::once(
        !cluster.is_restoring(),
        format!("a restore is unfinished. {advice}"),
    ))
}

/// Checks that neither a restore nor any procedure but the one with the id `own` keeps the PBX down.
pub(crate) fn no_other_outage(cluster: &Cluster<'_>, own: u64) -> State {
    match cluster
        .procedures()
        .find(|(node, progress)| node.reachable && progress.is_down && progress.id != own)
    {
        Some((node, progress)) => State::Failed(format!(
            "`holdfast {}` on {} keeps the PBX down",
            progress.command, node.name
        )),
        None => State::once(!cluster.is_restoring(), "a restore is unfinished"),
    }
}

/// Checks that no procedure is running. Unlike `no_other_procedure`, it accepts one that has failed and does not keep
/// the PBX down.
pub(crate) fn none_is_running(cluster: &Cluster<'_>) -> State {
    let mut all = cluster.procedures();
    let running = all.find(|(node, progress)| node.reachable && (progress.is_down || progress.failure.is_none()));
    running.map_or(State::MET, |(node, progress)| {
        State::Stalled(format!(
            "`holdfast {}` is under way on {}, so nothing was changed",
            progress.command, node.name
        ))
    })
}

pub(crate) fn no_maintenance(cluster: &Cluster<'_>) -> State {
    match cluster.in_force(Key::Maintenance) {
        Some(_) => {
            State::Failed("maintenance is on, so the PBX cannot move. Run `holdfast maintenance off` first".into())
        }
        None => State::MET,
    }
}

/// Checks that the nodes' configuration files have the same shared settings, because a restart must not put files into
/// effect that contradict each other. It also fails if a node has been removed.
///
/// A node whose release cannot report its file is not compared, and a node that is down is reported by `nodes_up`.
pub(crate) fn files_agree(cx: &Context) -> Result<State> {
    if let Some(node) = cx.config()?.cluster.nodes.iter().find(|node| node.removed) {
        let why = "was removed, so restarting another node would stop the cluster. Replace it first";
        return Ok(State::Failed(format!("{} {why}", node.name)));
    }
    let request = async |to| {
        let mut coordinator = CoordinatorClient::new(to).max_decoding_message_size(DIFF_BYTES_MAX);
        coordinator.diff(DiffRequest {}).await
    };
    let nodes = client::ask(&cx.socket, DIFF_WITHIN, request)?.nodes;
    // `[recordings]` takes effect without a restart. Its defaults depend on the release, so equal files may seem to
    // differ there in the middle of an upgrade.
    let mut shared = nodes
        .iter()
        .flat_map(|node| &node.file)
        .filter(|(key, _)| settings::is_shared(key) && settings::section(key) != "recordings");
    let differs = |(key, value): &(&String, &String)| {
        nodes
            .iter()
            .any(|node| node.file.get(*key).is_some_and(|other| other != *value))
    };
    Ok(shared.find(differs).map_or(State::MET, |(key, _)| {
        State::Failed(format!(
            "{key} differs between the nodes' files. Run `holdfast config apply` first"
        ))
    }))
}

/// Judges whether `wanted` accepts the node that is active.
pub(crate) fn active_is(cluster: &Cluster<'_>, wanted: impl Fn(&str) -> bool) -> State {
    match cluster.active() {
        Some(node) if node.role == Role::Handover => State::Starting(format!("{} is handing over", node.name)),
        Some(node) => State::once(wanted(node.name), format!("{} is active", node.name)),
        None => State::Stalled("no node is active".to_owned()),
    }
}

/// Judges whether a procedure owes a running PBX at its end. A broken VIP does not excuse it from that.
pub fn works(cluster: &Cluster<'_>) -> State {
    match pbx::has_healthy_units(cluster) {
        true => State::MET,
        false => State::Failed("the PBX does not work".to_owned()),
    }
}

pub(crate) fn can_start(cluster: &Cluster<'_>) -> State {
    pbx::obstacle_to_start(cluster).map_or(State::MET, State::Failed)
}

/// Judges whether the PBX has started. Unlike `pbx::serves`, it does not wait until a standby has reached the PBX.
pub(crate) fn has_started(cluster: &Cluster<'_>) -> State {
    match pbx::serves(cluster) {
        state @ (State::Starting(_) | State::Stalled(_)) if !pbx::has_healthy_units(cluster) => state,
        _ => State::MET,
    }
}

/// Returns true if the order to stop the PBX is in force, and is known not to be that of `owner`.
pub fn is_stopped_by_another(cluster: &Cluster<'_>, owner: Option<Owner<'_>>) -> bool {
    (cluster.in_force(Key::Stop).zip(owner)).is_some_and(|(order, owner)| Owner::of(order) != Some(owner))
}

/// Gives (`on`) or ends a procedure's orders. A request to give no orders is still sent, because it makes the daemon
/// look for the marker of a restore.
pub(crate) fn set_orders(cx: &Context, owner: Option<Owner<'_>>, keys: &[String], on: bool) -> Result<()> {
    block_on(async {
        let daemon = cx.daemon().await?;
        let mut keys = keys.to_vec();
        // Without an owner, the daemon cannot tell whose an order is. Only those given on this node are ended.
        if owner.is_none() && !on {
            let status = daemon.cluster().await?;
            let cluster = Cluster::of(&status);
            keys.retain(|key| cluster.order(key).is_some_and(|order| order.node == status.asked));
        }
        if on || !keys.is_empty() {
            let request = OrderRequest {
                set: keys.into_iter().map(|key| (key, on)).collect(),
                of_procedure: true,
                owner: owner.map(|owner| owner.to_string()).unwrap_or_default(),
                records_ends: false,
            };
            daemon.store(request).await?;
        }
        Ok(())
    })
}

/// Stores on a quorum which of this node's procedures have ended, and returns the register as that quorum has it.
pub(crate) fn exchange_ends(cx: &Context) -> Result<Orders> {
    let request = OrderRequest {
        of_procedure: true,
        records_ends: true,
        ..OrderRequest::default()
    };
    block_on(async { Ok(cx.daemon().await?.store(request).await?.orders.unwrap_or_default()) })
}

/// Switches over, to the best standby if `to` is empty, unless `wanted` accepts the node that is active.
pub fn switch(cx: &Context, to: &str, wanted: impl Fn(&str) -> bool) -> Result<()> {
    block_on(async {
        // First let any switchover or election end that is under way.
        let has_settled = |cluster: &Cluster<'_>| active_is(cluster, |_| true);
        Waiter::for_start(ROLE_SETTLES_WITHIN)
            .run(&cx.socket, &cx.show(), has_settled)
            .await?;
        let daemon = cx.daemon().await?;
        let status = daemon.cluster().await?;
        // Without a PBX, the daemon's messages about stopping it would alarm the operator, so they are not shown.
        let has_pbx = Cluster::of(&status)
            .active()
            .and_then(|node| node.agent())
            .is_some_and(|agent| !agent.units.is_empty());
        if !wanted(&status.active) {
            let request = SwitchoverRequest {
                to: to.to_owned(),
                force: false,
            };
            let show = |line: &str| if has_pbx { cx.show()(line) } else { Ok(()) };
            daemon.switch_over(request, &show).await?;
        }
        Ok(())
    })
}

pub async fn request_apply(cx: &Context, request: ApplyRequest) -> Result<ApplyAnswer> {
    let daemon = cx.daemon().await?;
    let mut client = CoordinatorClient::new(daemon.channel()).max_decoding_message_size(DIFF_BYTES_MAX);
    Ok(daemon.answer(configure::WITHIN, client.apply(request)).await?)
}

/// Applies a configuration despite its warnings, which the guards have dealt with.
pub async fn apply(cx: &Context, text: &str, dry_run: bool) -> Result<()> {
    let request = ApplyRequest {
        text: Some(text.to_owned()),
        dry_run,
        force: true,
        of_procedure: true,
    };
    let answer = request_apply(cx, request).await?;
    let problems = configure::problems(&answer);
    ensure!(
        answer.committed || problems.is_empty(),
        "the configuration is refused: {}",
        problems.join(" ")
    );
    Ok(())
}

/// What a node reports about itself. All fields come from one answer, so they cannot mix the states before and after a
/// restart.
#[derive(Default)]
pub struct Observed {
    /// Why the node cannot count for the quorum, or is active and does not serve.
    pub unavailable: Option<String>,
    /// A warning for the operator if writes will be slow while this node is down.
    delay: Option<String>,
    /// Why this standby could not take over, unless it is drained.
    pub not_ready: Option<String>,
    /// Why the node needs a restart.
    pub outdated: Option<String>,
    pub is_active: bool,
    /// A number that changes with each start of the daemon. It is 0 if the node has reported none.
    pub instance: u64,
    /// The daemon can restart on request. A daemon outside systemd cannot.
    is_automatic: bool,
}

async fn observe(nodes: &Nodes<'_>, index: usize) -> Observed {
    let name = nodes.name(index);
    let status = nodes.status(index).await.unwrap_or_default();
    let cluster = Cluster::of(&status);
    let Some(node) = cluster.asked() else {
        return Observed {
            unavailable: Some(format!("{name} does not answer, or is being resynced")),
            ..Observed::default()
        };
    };
    let problem = |kinds: &[Kind]| {
        let found = node.problems().find(|problem| kinds.contains(&problem.kind));
        found.map(|problem| format!("{name}: {}", problem.summary))
    };
    let restart = node.status.restart.unwrap_or_default();
    let is_active = node.role == Role::Active;
    let unreadiness = readiness(&cluster, name).obstacle().map(str::to_owned);
    let is_older = || {
        node.status
            .restart
            .is_none()
            .then(|| format!("{name} has not been restarted"))
    };
    Observed {
        unavailable: Obstacle::lasting_reason(&cluster, node)
            .or_else(|| problem(&[Kind::ConfigInvalid]))
            .or_else(|| unreadiness.clone().filter(|_| is_active)),
        delay: Absence::of(&cluster, name).delay(),
        not_ready: unreadiness.filter(|_| cluster.in_force(Key::Drain(name)).is_none()),
        outdated: problem(&[Kind::RestartPending, Kind::ConfigPending]).or_else(is_older),
        is_active,
        instance: restart.instance,
        is_automatic: restart.automatic,
    }
}

pub fn observe_all(cx: &Context) -> Result<[Observed; 3]> {
    let config = cx.config()?;
    let nodes = Nodes(&config);
    block_on(async { Ok(tokio::join!(observe(&nodes, 0), observe(&nodes, 1), observe(&nodes, 2)).into()) })
}

pub fn observe_one(cx: &Context, node: usize) -> Result<Observed> {
    let config = cx.config()?;
    block_on(async { Ok(observe(&Nodes(&config), node).await) })
}

/// Checks that all nodes are up and one is active. `due` has the nodes that await a restart, each with its instance
/// before that restart. Any other standby must also be able to take over, so a bad package reaches only one node.
pub(crate) fn nodes_up(cx: &Context, due: &[(usize, u64)]) -> Result<State> {
    let all = observe_all(cx)?;
    let obstacle = |(index, node): (usize, &Observed)| {
        let not_ready = node
            .not_ready
            .clone()
            .filter(|_| !due.contains(&(index, node.instance)));
        node.unavailable.clone().or(not_ready)
    };
    let found: Vec<_> = all.iter().enumerate().filter_map(obstacle).collect();
    Ok(match found.is_empty() {
        true => State::once(all.iter().any(|node| node.is_active), "no node is active"),
        false => State::Stalled(found.join("; ")),
    })
}

/// Checks that a node is ready, needs no restart, and has another instance than `before`.
pub(crate) fn restarted(cx: &Context, node: usize, before: Option<u64>) -> Result<State> {
    let observed = observe_one(cx, node)?;
    let name = &cx.config()?.cluster.nodes[node].name;
    let asked = cx.restarted.lock().get(&node).copied();
    Ok(judge_restart(name, observed, before, asked))
}

/// `asked` is the instance that this process has asked to restart, if it has.
fn judge_restart(name: &str, observed: Observed, before: Option<u64>, asked: Option<u64>) -> State {
    let is_back = asked.is_some_and(|asked| asked != observed.instance)
        && observed.unavailable.is_none()
        && observed.not_ready.is_none();
    // Nobody else will restart the node, so a wait would last until the timeout.
    if is_back && let Some(why) = &observed.outdated {
        return State::Failed(format!(
            "{name} was changed again during its restart ({why}). Finish that change on all nodes first"
        ));
    }
    let is_same = (before == Some(observed.instance)).then(|| format!("{name} has not been restarted"));
    let obstacle = observed
        .unavailable
        .or(observed.outdated)
        .or(is_same)
        .or(observed.not_ready);
    obstacle.map_or(State::Good(String::new()), State::Stalled)
}

/// Asks a node to restart Holdfast, or tells the operator how to if it cannot. With `in_place`, the node may be active
/// or needed for the quorum, provided that the PBX is kept stopped.
pub fn restart(cx: &Context, node: usize, in_place: bool) -> Result<()> {
    let config = cx.config()?;
    let nodes = Nodes(&config);
    let observed = observe_one(cx, node)?;
    if let Some(why) = observed.unavailable.filter(|_| observed.instance == 0) {
        bail!(why);
    }
    if let Some(delay) = observed.delay.filter(|_| !in_place) {
        cx.say(&delay);
    }
    if !observed.is_automatic {
        cx.say(&format!(
            "{} has no systemd service. With the new package installed, run this there now:\n  \
             systemctl restart holdfast vip-agent",
            nodes.name(node)
        ));
        return Ok(());
    }
    let instance = observed.instance;
    cx.restarted.lock().insert(node, instance);
    block_on(nodes.restart(node, RestartRequest { instance, in_place }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_that_arrives_during_a_restart_ends_the_wait() {
        let judge = |instance, outdated: bool, asked| {
            let observed = Observed {
                instance,
                outdated: outdated.then(|| "a new package is installed".to_owned()),
                ..Observed::default()
            };
            judge_restart("n1", observed, Some(1), asked)
        };
        assert!(matches!(judge(2, false, Some(1)), State::Good(_)));
        assert!(matches!(judge(2, true, Some(1)), State::Failed(_)));
        // The restart has not begun yet, is the second one, or is left to the operator.
        for (instance, asked) in [(1, Some(1)), (2, Some(2)), (2, None)] {
            assert!(matches!(judge(instance, true, asked), State::Stalled(_)));
        }
    }
}
