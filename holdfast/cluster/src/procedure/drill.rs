//! `holdfast drill`: makes the active node fail on purpose, and checks that another node takes over the PBX.
//!
//! With `--all`, it is a procedure, the *tour*: each node runs the PBX and fails once, and the node that was active at
//! first is active again at the end. A drill begins only while every node is ready, and the first drill that does not
//! pass ends the tour. Nothing needs undoing.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use holdfast_health::catalog::Kind;
use holdfast_health::status::view::{Cluster, Node};
use holdfast_health::status::{Key, Owner};
use holdfast_proto::failover::drill_client::DrillClient;
use holdfast_proto::failover::{DrillRequest, DrillResult};
use serde::{Deserialize, Serialize};

use super::session::{AfterInterruption, Session};
use super::{Context, Ended, cluster, drill_report};
use crate::client::block_on;
use crate::client::outcome::{State, Waiter, every_node_ready, wait_for_takeover};
use crate::procedure::job;
use crate::procedure::runner::{Action, Check, Effect, Procedure, Step};

pub const NAME: &str = "drill";
const BEGIN_WITHIN: Duration = Duration::from_secs(10);
/// The limit for one step of the daemon's drill, which may be the start of the PBX. The daemon enforces the units' own
/// timeouts.
const STEP_WITHIN: Duration = Duration::from_secs(3600);
/// How long to wait for the PBX's TCP ports. FreePBX opens the last ones long after it serves calls. The daemon reports
/// a missing port sooner, unless the PBX keeps failing.
const PORTS_WITHIN: Duration = Duration::from_secs(300);
/// How long a drilled node may take to become ready again.
const REJOINS_WITHIN: Duration = Duration::from_secs(120);
/// How long to wait for the guards. A peer's status may still show a procedure that has just ended there.
const GUARDS_WITHIN: Duration = Duration::from_secs(2);

/// Asks the daemon for a drill, shows its steps as they happen, and returns its result.
fn request_drill(cx: &Context, request: DrillRequest) -> Result<DrillResult> {
    block_on(async {
        let daemon = cx.daemon().await?;
        let mut events = daemon
            .answer(BEGIN_WITHIN, DrillClient::new(daemon.channel()).run(request))
            .await?;
        loop {
            let event = daemon.next(STEP_WITHIN, &mut events).await?;
            match event.result {
                Some(result) => return Ok(result),
                None => cx.say(&event.step),
            }
        }
    })
}

/// Makes the named node fail, or the active one if the name is empty, and shows the result. The drill passes only if
/// the PBX then serves; otherwise the result's `failure` says why.
fn fail_node(cx: &Context, active: String) -> Result<DrillResult> {
    let mut result = request_drill(cx, DrillRequest { active, dry_run: false })?;
    if result.failure.is_empty()
        && let Err(error) = wait_for_same_service(cx, &result.to)
    {
        result.failure = match error {
            crate::error::Error::NotReached { why } => why,
            error => error.to_string(),
        };
    }
    let status = cx.status().unwrap_or_default();
    if let Some(why) = why_not_started(&Cluster::of(&status)).filter(|_| result.failure.is_empty()) {
        result.failure = why;
    }
    cx.say(drill_report::to_text(&result).trim_end());
    cx.drills.lock().push(result.clone());
    Ok(result)
}

/// Waits until the PBX serves on `node`, with all the TCP ports that it had before.
fn wait_for_same_service(cx: &Context, node: &str) -> crate::error::Result<()> {
    block_on(wait_for_takeover(&cx.socket, node, None, &cx.show()))?;
    block_on(Waiter::new(PORTS_WITHIN).run(&cx.socket, &cx.show(), has_its_ports))
}

/// Judges whether the PBX listens on the TCP ports that it had before the drill.
fn has_its_ports(cluster: &Cluster<'_>) -> State {
    let Some(active) = cluster.active() else {
        return State::Stalled("no node is known to serve".to_owned());
    };
    if cluster.in_force(Key::Stop).is_some() || why_not_started(cluster).is_some() {
        return State::MET;
    }
    match active.problem(Kind::PortMissing) {
        Some(problem) => State::Failed(problem.summary),
        None => State::once(
            !active.status.awaits_ports,
            format!("the PBX has not been seen on all its TCP ports on {}", active.name),
        ),
    }
}

fn confirm(cx: &Context, who: &str) -> Result<()> {
    cx.confirm(
        &format!("This makes {who} fail. Its PBX is killed, and calls are interrupted.\nContinue?"),
        "the drill was not confirmed; nothing was changed. Answer yes, or pass --yes",
    )
}

/// Drills the active node, and returns whether it has passed. The daemon does this in one action, so there is no record
/// to continue.
pub fn once(cx: &Context) -> Result<bool> {
    block_on(Waiter::new(GUARDS_WITHIN).run(&cx.socket, &|_| Ok(()), cluster::none_is_running))?;
    let request = DrillRequest {
        dry_run: true,
        ..DrillRequest::default()
    };
    let active = request_drill(cx, request)?.from;
    if cx.is_dry_run {
        cx.say(&format!(
            "A drill would make {active} fail. Nothing was changed, because this was a dry run."
        ));
        return Ok(true);
    }
    confirm(cx, &format!("the active node {active}"))?;
    cx.warn_of_interruption();
    Ok(fail_node(cx, active)?.failure.is_empty())
}

/// Drills every node. It returns the node that was active at first, and how the tour has ended or why it has failed.
pub fn all(cx: &Context) -> Result<(String, Result<Ended, String>)> {
    let session = Session::open(cx, NAME)?;
    let status = cx.status()?;
    let servers = Cluster::of(&status)
        .nodes
        .into_iter()
        .filter(|node| !node.never_serves());
    let tour = Tour::new(servers.map(|node| node.name.to_owned()).collect());
    let ended = match session.begin(tour.procedure(&status.active), tour, GUARDS_WITHIN, Vec::new()) {
        Err(error) if error.is::<AfterInterruption>() => Err(error.to_string()),
        ended => Ok(ended?),
    };
    Ok((status.active, ended))
}

/// The stored state of `holdfast drill --all`.
#[derive(Clone, Serialize, Deserialize)]
pub struct Tour {
    /// The names of the nodes that have not passed their drill yet.
    remaining: Vec<String>,
    pub passed: usize,
}

impl job::Job for Tour {
    const KEY: &str = "Drill";

    fn act(&mut self, cx: &Context, action: &Action, _: Option<Owner<'_>>) -> Result<()> {
        match action {
            Action::Confirm => confirm(cx, "each node in turn"),
            Action::Drill => self.drill_next(cx),
            _ => bail!("a drill has no action {action:?}"),
        }
    }

    fn check(&mut self, cx: &Context, check: &Check) -> Result<State> {
        match check {
            Check::DrillIsPossible => cluster::judge(cx, is_possible),
            Check::Drilled(count) => Ok(State::once(self.passed >= *count, "the drill has not passed")),
            _ => bail!("a drill has no check {check:?}"),
        }
    }
}

impl Tour {
    pub fn new(remaining: Vec<String>) -> Self {
        Self { remaining, passed: 0 }
    }

    /// Returns the steps. `first` is the node that is active at the beginning.
    pub fn procedure(&self, first: &str) -> Procedure {
        let when_ready = |step| Step {
            guards: vec![Check::DrillIsPossible],
            effect: Effect::Interrupts,
            patience_s: REJOINS_WITHIN.as_secs(),
            ..step
        };
        let drill = |count| Step::until("Making a node fail", [Action::Drill], Check::Drilled(count));
        let mut steps = vec![Step::new("Asking for the confirmation", [Action::Confirm])];
        steps.extend((1..=self.remaining.len()).map(drill).map(when_ready));
        steps.extend([
            when_ready(Step::until(
                format!("Returning to {first}"),
                [Action::SwitchTo(first.to_owned())],
                Check::IsActive(first.to_owned()),
            )),
            Step::check_service(),
            Step {
                effect: Effect::None,
                ..when_ready(Step {
                    evidence: Some(Check::IsActive(first.to_owned())),
                    ..Step::new("Checking the standbys", [])
                })
            },
        ]);
        Procedure::new("drill --all", &[Check::NoOtherProcedure], steps)
    }

    /// Returns the node to drill next: the active one, unless it has passed already. A drill cannot choose which node
    /// is elected, so the caller may have to switch over to the returned node.
    pub fn next(&self, active: &str) -> Option<&String> {
        self.remaining
            .iter()
            .find(|node| *node == active)
            .or(self.remaining.first())
    }

    pub fn pass(&mut self, node: &str) {
        self.remaining.retain(|other| other != node);
        self.passed += 1;
    }

    fn drill_next(&mut self, cx: &Context) -> Result<()> {
        let active = cx.status()?.active;
        let Some(node) = self.next(&active).cloned() else {
            return Ok(());
        };
        if node != active {
            cluster::switch(cx, &node, |active| active == node)?;
            block_on(wait_for_takeover(&cx.socket, &node, None, &cx.show()))?;
        }
        // The peers' reports lag, so wait until they have been ready for a while.
        block_on(Waiter::new(REJOINS_WITHIN).run(&cx.socket, &cx.show(), is_possible))?;
        let DrillResult { to, failure, .. } = fail_node(cx, node.clone())?;
        let successor = if to.is_empty() { "no node" } else { &to };
        ensure!(failure.is_empty(), "{successor} took over from {node}: {failure}");
        self.pass(&node);
        Ok(())
    }
}

/// Returns why Holdfast does not start the PBX on the active node, such as a stop by hand or an unfinished upgrade.
fn why_not_started(cluster: &Cluster<'_>) -> Option<String> {
    crate::client::outcome::why_not_started(cluster.active()?.agent()?)
}

/// Judges whether a drill may begin: the PBX is not stopped, maintenance is off, and every node is ready.
fn is_possible(cluster: &Cluster<'_>) -> State {
    let mut found = Vec::new();
    if cluster.in_force(Key::Stop).is_some() || why_not_started(cluster).is_some() {
        found.push("a stopped PBX proves nothing, so run `holdfast pbx start` first".to_owned());
    }
    found.extend(cluster::no_maintenance(cluster).obstacle().map(str::to_owned));
    let is_blocked = |node: &Node<'_>| node.problem(Kind::VipServiceBlocked).is_some();
    let has_failed = |node: &&Node<'_>| {
        node.name != cluster.status.active
            && (is_blocked(node) || node.agent().is_some_and(|agent| !agent.failed_unit.is_empty()))
    };
    let failed = cluster.nodes.iter().filter(has_failed);
    found.extend(failed.map(|node| format!("the PBX has failed on {}: {}", node.name, node.why_not_ready())));
    match found.is_empty() {
        true => every_node_ready(cluster),
        false => State::Failed(found.join("; ")),
    }
}
