//! `holdfast leave`: turns the active node into one ordinary server with the current data, and ends the cluster.
//!
//! The data is copied out of the mount in *passes*, of which the final one is made while the PBX is stopped. An *order*
//! is an instruction that stays in force on all nodes, such as a stop of the PBX or a drain.
//!
//! 1. The cluster has the valid data until this server is marked as having left. That is the point of no return.
//! 2. During the final pass, the order to stop the PBX applies to this node alone, so a standby takes over if this node
//!    is lost.
//! 3. At the point of no return, orders drain the standbys and stop the PBX everywhere, so a standby that cannot be
//!    reached afterwards serves nothing.
//! 4. From then on, a systemd service stands in for the daemon, and completes the procedure if its process dies.
//! 5. The PBX starts before the other servers are taken out, and before anything is enabled or disabled. If an action
//!    fails after the point of no return, the other servers are taken out at once.

mod copy;
mod job;
mod pbx;
mod read_only;

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use holdfast_cluster::server::left::{self, Left};
use holdfast_health::catalog::Kind;
use holdfast_health::status::Key;
use holdfast_health::status::view::Cluster;

use crate::server::fail2ban::Jails;
use crate::server::{leaving, survey};

pub use self::job::Job;
use holdfast_cluster::client::block_on;
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::procedure::runner::{Action, Check, Effect, Procedure, Step};
use holdfast_cluster::procedure::session::Session;
use holdfast_cluster::procedure::{Context, Ended};

pub const NAME: &str = left::PROCEDURE;
const GUARDS_WITHIN: Duration = Duration::from_secs(3);
const RETRIES: usize = 2;

/// Runs `holdfast leave` on the active node. `to` is a directory on another volume for the data. `start` is the shell
/// command for the units that only vip-agent could start. With `accept`, the paths that are too deep are not copied.
pub fn run(cx: &Context, to: Option<&Path>, start: Option<&str>, accept: bool) -> Result<Ended> {
    let session = Session::open(cx, NAME)?;
    if let Some(earlier) = session.undo_earlier::<Job>()? {
        ensure!(
            !cx.is_dry_run,
            "`holdfast leave` is unfinished. Run `holdfast procedure continue`"
        );
        cx.say("Continuing the unfinished procedure. Options do not change it.");
        return session.resume::<Job>(earlier);
    }
    if left::state(&cx.config_file).is_some() {
        cx.say("This server has left its cluster.");
        return Ok(Ended::Unchanged);
    }
    let config = cx.config()?;
    let status = cx.status()?;
    leaving::ensure_possible(&config)?;
    match status.active.as_str() {
        "" => bail!("no node is active; see `holdfast status`"),
        active => ensure!(
            active == status.asked,
            "this node is not active. Run the command on {active}, which keeps the PBX"
        ),
    }
    let cluster = Cluster::of(&status);
    let peers = [1, 2].map(|step| (config.this + step) % 3);
    let mut orders = Vec::from(peers.map(|node| Key::Drain(&config.cluster.nodes[node].name).to_string()));
    orders.push(Key::Stop.to_string());
    let starts_pbx = cluster.in_force(Key::Stop).is_none();
    let (job, mut found) = Job::plan(&config, to, start, starts_pbx, accept)?;
    if starts_pbx && !holdfast_cluster::client::pbx::has_healthy_units(&cluster) {
        found.push(
            "the PBX does not work. Repair it, or run `holdfast pbx stop` to leave with a stopped PBX".to_owned(),
        );
    }
    let patience = config.units.iter().map(|unit| unit.start_timeout).sum();
    session.begin(
        procedure(&status.asked, peers, orders, patience),
        job,
        GUARDS_WITHIN,
        found,
    )
}

/// Runs `holdfast leave --standby`, which takes this standby out of a cluster that has ended without it.
pub fn standby(cx: &Context) -> Result<()> {
    let config = holdfast_config::load_without_keys(&cx.config_file)?;
    leaving::ensure_possible(&config)?;
    let state = left::state(&config.file);
    ensure!(
        state != Some(Left::WithPbx),
        "this server has kept the PBX, so it is no standby. Nothing was changed"
    );
    if state.is_none() {
        let ask_peers = || {
            let config = cx.config().ok()?;
            (0..3).find_map(|node| block_on(Nodes(&config).status(node)).ok())
        };
        let active = cx.status().ok().or_else(ask_peers).unwrap_or_default().active;
        ensure!(
            active.is_empty(),
            "the cluster still runs. Run `holdfast leave` on {active}. Nothing was changed"
        );
        let found = survey::with_jails(&config, &Ok(Jails::default()));
        if let Some(problem) = found.iter().find(|problem| problem.kind == Kind::VipInNetworkFile) {
            bail!("{}. Remove it there first. Nothing was changed", problem.summary);
        }
        cx.confirm(
            "Has another server left with the PBX's data?",
            "that was not confirmed. Nothing was changed",
        )?;
    }
    leaving::retire_standby(&config)
}

/// Returns the steps. `own` is this node's name, and `orders` has the keys of the orders that keep the peers from
/// serving. `start_within` is how long the PBX may take to start.
pub fn procedure(own: &str, peers: [usize; 2], orders: Vec<String>, start_within: Duration) -> Procedure {
    let guards = vec![Check::IsActive(own.to_owned()), Check::CanLeave];
    let stop_here = vec![Key::LocalStop(own).to_string()];
    let with_retries = |step| Step {
        retries: RETRIES,
        ..step
    };
    let steps = vec![
        Step {
            guards: guards.clone(),
            undo: vec![Action::DeleteCopy],
            ..Step::new(
                "Copying the data while the PBX runs",
                // The second pass shows how long the final one will take.
                [Action::CopyOut(false), Action::CopyOut(false), Action::Confirm],
            )
        },
        Step::new("Installing the service that completes this", [Action::StartStandIn]),
        Step {
            guards,
            evidence: Some(Check::PbxStopped),
            undo: vec![Action::Release([&stop_here[..], &orders].concat())],
            undo_evidence: Some(Check::Serving),
            effect: Effect::Stops,
            ..Step::new("Stopping the PBX", [Action::Give(stop_here)])
        },
        Step {
            is_volatile: true,
            undo: vec![Action::AllowWrites],
            ..Step::new("Making the final pass", [Action::CopyOut(true)])
        },
        Step {
            commits: Some(Check::HasLeft),
            ..Step::until(
                "Leaving the cluster",
                [Action::InstallStandIn, Action::Give(orders), Action::MarkAsLeft],
                Check::HasLeft,
            )
        },
        with_retries(Step::new("Stopping Holdfast", [Action::StopHoldfast])),
        with_retries(Step::new("Putting the data in its place", [Action::PlaceCopy])),
        with_retries(Step::new(
            "Giving the address and the PBX to this server",
            [Action::StartHere],
        )),
        Step::await_start(Check::ServesAlone),
        with_retries(Step::new("Taking the other servers out", peers.map(Action::Dismiss))),
        with_retries(Step {
            effect: Effect::Starts,
            ..Step::new("Enabling the PBX at boot", [Action::StartAlone])
        }),
        Step {
            evidence: Some(Check::ServesAlone),
            patience_s: start_within.max(Step::PATIENCE).as_secs(),
            ..Step::new("Checking the service", [])
        },
    ];
    Procedure::new(NAME, &[Check::NoOtherProcedure, Check::NoMaintenance], steps)
}
