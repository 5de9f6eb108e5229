//! Waits for a command's outcome, such as a PBX that serves. A *judge* is a pure function that turns the cluster's
//! status into a [`State`], and a [`Waiter`] polls the status until those states end the wait.

use std::path::Path;
use std::time::Duration;

use holdfast_health::catalog::Kind;
use holdfast_health::status::Key;
use holdfast_health::status::agent_report::{problems_of, problems_of_unit};
use holdfast_health::status::serving::{Outage, outages};
use holdfast_health::status::view::Cluster;
use holdfast_proto::UnitState;
use holdfast_proto::control::reach_check::State as Reach;
use holdfast_proto::control::{AgentReport, UnitStatus};
use holdfast_system::clock::Stopwatch;
use holdfast_system::escape::printable;

use crate::client;
use crate::error::{Error, Result};

pub const POLL: Duration = Duration::from_millis(200);
/// How long a good state must last. The peers' reports lag, and a program may exit right after its start.
const STEADY_FOR: Duration = Duration::from_secs(2);
/// A takeover has failed when no unit has been starting for this long.
pub(super) const STALLED_FOR: Duration = Duration::from_secs(30);
/// The longest wait for a start. The units' own timeouts usually end it earlier, but they do not apply during
/// maintenance.
const START_WITHIN: Duration = Duration::from_secs(20 * 60);

/// How far the cluster is from the wanted state. Each variant has a text for the operator, which may be empty on
/// success.
#[derive(Debug, PartialEq)]
pub enum State {
    /// There is nothing to wait for, so the wait succeeds at once.
    Settled(String),
    /// This is the wanted state. The wait succeeds once it has lasted for `STEADY_FOR`.
    Good(String),
    /// The cluster is making progress.
    Starting(String),
    /// Nothing visible is under way, but the wanted state may still come.
    Stalled(String),
    /// The wanted state will not come, so the wait fails at once.
    Failed(String),
}

impl State {
    pub const MET: Self = Self::Settled(String::new());

    /// Returns why this is not the wanted state.
    pub fn obstacle(&self) -> Option<&str> {
        match self {
            Self::Settled(_) | Self::Good(_) => None,
            Self::Starting(why) | Self::Stalled(why) | Self::Failed(why) => Some(why),
        }
    }

    /// Returns `Settled` if the condition is met, and otherwise `Stalled` with this reason.
    pub fn once(is_met: bool, otherwise: impl Into<String>) -> Self {
        if is_met {
            Self::MET
        } else {
            Self::Stalled(otherwise.into())
        }
    }
}

/// Decides when a wait ends. All times count from the beginning of the wait.
pub struct Waiter {
    timeout: Duration,
    /// For how long the state may stay `Stalled`.
    stalled_max: Duration,
    good_since: Option<Duration>,
    stalled_since: Option<Duration>,
    /// The last reason for waiting that was shown.
    shown: String,
}

impl Waiter {
    pub fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            stalled_max: Duration::MAX,
            good_since: None,
            stalled_since: None,
            shown: String::new(),
        }
    }

    /// Returns a waiter that waits up to `START_WITHIN` while something is starting, and for `patience` while nothing
    /// is.
    pub(crate) fn for_start(patience: Duration) -> Self {
        Self {
            stalled_max: patience,
            ..Self::new(START_WITHIN.max(patience))
        }
    }

    /// Like `for_start`, but without any limit while something is under way.
    pub(crate) fn for_move(patience: Duration) -> Self {
        Self {
            stalled_max: patience,
            ..Self::new(Duration::MAX)
        }
    }

    /// Returns a line for the operator if the wait has a new reason.
    pub(crate) fn news(&mut self, state: &State) -> Option<String> {
        let (State::Starting(phase) | State::Stalled(phase)) = state else {
            return None;
        };
        (std::mem::replace(&mut self.shown, phase.clone()) != *phase).then(|| format!("Waiting: {}", printable(phase)))
    }

    /// Takes the state at the time `now`. Returns the result if that ends the wait.
    pub fn step(&mut self, now: Duration, state: State) -> Option<Result<String>> {
        self.good_since = matches!(state, State::Good(_)).then_some(self.good_since.unwrap_or(now));
        self.stalled_since = matches!(state, State::Stalled(_)).then_some(self.stalled_since.unwrap_or(now));
        let has_lasted = |since: Option<Duration>, time| since.is_some_and(|since| now >= since.saturating_add(time));
        let is_late = now >= self.timeout;
        let why = match state {
            State::Settled(what) => return Some(Ok(what)),
            State::Good(what) if is_late || has_lasted(self.good_since, STEADY_FOR) => return Some(Ok(what)),
            State::Failed(why) => why,
            State::Starting(why) | State::Stalled(why)
                if is_late || has_lasted(self.stalled_since, self.stalled_max) =>
            {
                format!("gave up after {} s: {why}", now.as_secs())
            }
            _ => return None,
        };
        Some(Err(Error::NotReached { why: printable(&why) }))
    }

    /// Polls the daemon until the wait ends, and passes each new reason for waiting to `show`. A daemon that does not
    /// answer counts as `Stalled`, because it may be restarting.
    pub async fn run(
        mut self,
        socket: &Path,
        show: Show<'_>,
        mut judge: impl FnMut(&Cluster<'_>) -> State,
    ) -> Result<()> {
        let began = Stopwatch::start();
        loop {
            let state = match client::status(socket).await {
                Ok(status) => judge(&Cluster::of(&status)),
                Err(error) if is_forbidden(socket) => return Err(error),
                Err(error) => State::Stalled(error.to_string()),
            };
            if let Some(line) = self.news(&state) {
                show(&line)?;
            }
            match self.step(began.elapsed(), state).transpose()? {
                Some(what) if what.is_empty() => return Ok(()),
                Some(what) => return show(&printable(&what)),
                None => tokio::time::sleep(POLL).await,
            }
        }
    }
}

/// A function that shows one line to the operator, or discards it.
pub type Show<'a> = &'a dyn Fn(&str) -> Result<()>;

/// Returns true if this user may not use the socket, so that waiting would not help.
fn is_forbidden(socket: &Path) -> bool {
    rustix::fs::access(socket, rustix::fs::Access::WRITE_OK) == Err(rustix::io::Errno::ACCESS)
}

/// Waits for the PBX on a node that has just taken over.
pub(crate) async fn wait_for_takeover(
    socket: &Path,
    node: &str,
    timeout: Option<Duration>,
    show: Show<'_>,
) -> Result<()> {
    let waiter = Waiter {
        stalled_max: STALLED_FOR,
        ..Waiter::new(timeout.unwrap_or(START_WITHIN))
    };
    let mut was_active = false;
    let judge = |cluster: &Cluster<'_>| takeover(cluster, node, &mut was_active);
    waiter.run(socket, show, judge).await
}

/// Judges a takeover by `node`. Another active node is a failure only once the status has shown `node` as active, which
/// `was_active` remembers. Until then it may be an outdated report.
fn takeover(cluster: &Cluster<'_>, node: &str, was_active: &mut bool) -> State {
    let active = &cluster.status.active;
    *was_active |= active == node;
    let moved = || format!("the PBX is not running on {node}, and {active} is active");
    if !cluster.status.needs_agent {
        State::Settled(String::new())
    } else if active == node || active.is_empty() {
        service(cluster)
    } else if *was_active {
        State::Failed(moved())
    } else {
        State::Stalled(moved())
    }
}

/// Returns why Holdfast does not start a critical unit, if a stop by hand or an unfinished upgrade keeps it down.
pub(crate) fn why_not_started(agent: &AgentReport) -> Option<String> {
    let down = agent
        .units
        .iter()
        .filter(|unit| !unit.non_critical && matches!(unit.state(), UnitState::Stopped | UnitState::Unhealthy));
    down.flat_map(|unit| problems_of_unit(agent, &unit.name))
        .find(|problem| matches!(problem.kind, Kind::UnitStopped | Kind::UpgradeUnfinished))
        .map(|cause| cause.summary)
}

/// Turns the first of the active node's `outages` into the state of a wait for the PBX.
pub fn service(cluster: &Cluster<'_>) -> State {
    let first_outage = cluster
        .active()
        .map(|node| (node, outages(cluster, node).first().copied()));
    let (node, outage) = match first_outage {
        None | Some((_, Some(Outage::NotActive | Outage::ReadOnly))) => {
            return State::Stalled("no node is known to serve".to_owned());
        }
        Some(found) => found,
    };
    let name = node.name;
    let Some(agent) = node.agent() else {
        return State::once(outage.is_none(), format!("vip-agent is not running on {name}"));
    };
    if let Some(why) = why_not_started(agent).filter(|_| outage != Some(Outage::VipNotHeld)) {
        return State::Settled(format!(
            "The PBX does not serve on {name}: {why}. See `holdfast status`."
        ));
    }
    let describe = |unit: &UnitStatus| match unit.detail.as_str() {
        "" => format!("unit {} {}", unit.name, unit.state),
        detail => format!("unit {} {} ({detail})", unit.name, unit.state),
    };
    let unhealthy = agent.units.iter().filter(|unit| unit.state() != UnitState::Healthy);
    let units = unhealthy.map(describe).collect::<Vec<_>>().join(", ");
    match outage {
        Some(_) if agent.gives_up => {
            let alarms = problems_of(agent).filter(|problem| problem.needs_action);
            let reasons = match agent.not_eligible_because.is_empty() {
                true => Vec::from_iter(alarms.map(|problem| problem.summary)),
                false => agent.not_eligible_because.clone(),
            };
            State::Failed(format!("the PBX cannot serve on {name}: {}", reasons.join("; ")))
        }
        Some(Outage::VipNotHeld) => State::Stalled(format!("{name} does not hold the VIP")),
        _ if agent.units.is_empty() && !outage.is_some_and(Outage::is_of_vip) => State::MET,
        _ if cluster.in_force(Key::Stop).is_some() => {
            State::Settled("The PBX stays stopped until `holdfast pbx start`.".to_owned())
        }
        None => {
            let confirmation = witness(cluster, agent).map(|peer| format!(" It answers {peer} at the VIP."));
            State::Good(format!(
                "The PBX is healthy on {name}.{}",
                confirmation.unwrap_or_default()
            ))
        }
        Some(Outage::Unconfirmed) => State::Stalled(format!(
            "the PBX runs on {name}, but has not answered a standby's probe yet"
        )),
        Some(_) if agent.units.iter().any(|unit| unit.state().is_starting_or_stopping()) => {
            State::Starting(format!("the PBX is starting on {name}: {units}"))
        }
        Some(outage) if outage.is_of_vip() => State::Stalled(format!("the VIP does not work on {name}")),
        Some(_) => State::Stalled(format!("the PBX is not healthy on {name}: {units}")),
    }
}

/// Returns a standby that confirms from outside that the PBX answers. Its probe must pass, and refer to the active
/// node's current term and current run of passes, so that an old result does not count.
fn witness<'a>(cluster: &Cluster<'a>, active: &AgentReport) -> Option<&'a str> {
    let own = active.reach.as_ref()?;
    let confirms = |node: &&holdfast_health::status::view::Node<'a>| {
        let reach = node.agent().and_then(|agent| agent.reach.as_ref());
        let reach = reach.filter(|reach| node.reachable && !reach.active && reach.term == own.term);
        reach.into_iter().flat_map(|reach| &reach.checks).any(|check| {
            let is_current = own
                .checks
                .iter()
                .any(|own_check| own_check.name == check.name && own_check.run == check.run);
            check.run != 0 && is_current && matches!(check.state(), Reach::Passing | Reach::Steady)
        })
    };
    cluster.nodes.iter().find(confirms).map(|node| node.name)
}

/// Returns the state of the first node that is not ready.
pub(crate) fn every_node_ready(cluster: &Cluster<'_>) -> State {
    let mut states = cluster.nodes.iter().map(|node| readiness(cluster, node.name));
    states
        .find(|state| !matches!(state, State::Good(_)))
        .unwrap_or(State::Good(String::new()))
}

/// Judges whether a node is ready. A standby is ready if it could take over, or if only its priority prevents that. The
/// active node is ready if it serves.
pub fn readiness(cluster: &Cluster<'_>, name: &str) -> State {
    let Some(node) = cluster.nodes.iter().find(|node| node.name == name) else {
        let names: Vec<_> = cluster.nodes.iter().map(|node| node.name).collect();
        let names = names.join(", ");
        return State::Failed(format!("there is no node {name:?}; the nodes are {names}"));
    };
    if name == cluster.status.active {
        match service(cluster) {
            State::Settled(_) | State::Good(_) => State::Good(format!("{name} is active.")),
            State::Starting(why) | State::Stalled(why) | State::Failed(why) => State::Stalled(why),
        }
    } else if node.could_take_over() {
        State::Good(format!("{name} is ready."))
    } else if node.is_ready() {
        State::Good(format!("{name} is up to date and votes."))
    } else if node.reachable {
        State::Stalled(format!("{name} is not ready: {}", node.why_not_ready()))
    } else {
        State::Stalled(format!("{name} is unreachable"))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_health::catalog::{Finding, Findings};
    use holdfast_proto::control::{ClusterStatus, NodeStatus, PeerView, Role};

    use super::State::{Failed, Good, Stalled, Starting};
    use super::*;

    /// Feeds one state a second, repeating them, and returns when the wait ends and whether it succeeds.
    fn end(states: &[fn(String) -> State]) -> (u64, bool) {
        let mut waiter = Waiter {
            stalled_max: STALLED_FOR,
            ..Waiter::new(Duration::from_secs(101))
        };
        let mut states = (0..).zip(states.iter().cycle());
        states
            .find_map(|(at, state)| Some((at, waiter.step(Duration::from_secs(at), state(String::new()))?.is_ok())))
            .unwrap()
    }

    #[test]
    fn only_a_lasting_state_ends_a_wait_early() {
        assert_eq!(end(&[Starting, Good, Good, Good]), (3, true));
        assert_eq!(end(&[Good, Good, Stalled]), (101, false));
        assert_eq!(end(&[Starting]), (101, false));
        assert_eq!(end(&[Stalled]), (30, false));
        assert_eq!(end(&[Good, Failed]), (1, false));
    }

    #[test]
    fn a_cluster_without_units_serves_only_if_its_vip_works() {
        for is_cut_off in [false, true] {
            let agent = AgentReport {
                findings: Some(Findings::NONE.with_if(is_cut_off, Finding::GatewayUnreachable).bits()),
                ..AgentReport::default()
            };
            let node = NodeStatus {
                role: Role::Active.into(),
                writable: true,
                agent: Some(agent),
                ..NodeStatus::default()
            };
            let status = ClusterStatus {
                nodes: vec![PeerView {
                    status: Some(node),
                    reachable: true,
                    ..PeerView::default()
                }],
                needs_agent: true,
                ..ClusterStatus::default()
            };
            assert_eq!(crate::procedure::cluster::works(&Cluster::of(&status)).obstacle(), None);
            let state = service(&Cluster::of(&status));
            assert_eq!(matches!(state, Stalled(_)), is_cut_off, "{state:?}");
        }
    }

    #[test]
    fn a_takeover_fails_when_the_role_moves_on() {
        let mut was_active = false;
        let states = ["n1", "n2", "", "n3"].map(|active| {
            let status = ClusterStatus {
                active: active.to_owned(),
                needs_agent: true,
                ..ClusterStatus::default()
            };
            takeover(&Cluster::of(&status), "n2", &mut was_active)
        });
        assert!(
            matches!(states, [Stalled(_), Stalled(_), Stalled(_), Failed(_)]),
            "{states:?}"
        );
    }
}
