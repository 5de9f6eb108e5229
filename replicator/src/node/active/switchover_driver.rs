//! Starts a switchover, carries out the steps that `Switchover` decides, and reports its outcome.
//!
//! An operator orders a switchover with `Command::Switchover`, and `failover` starts one automatically. The header of
//! `switchover` lists the steps.
//!
//! The *gate* tells the FUSE threads whether they may answer requests (see `write::gate`).

use super::findings::placement_node;
use super::switchover::{Facts, Next, Step, Switchover};
use crate::id::NodeId;
use crate::node::role::Role;
use crate::node::{Node, ReplyTo};
use crate::raft::core::Unfit;
use crate::raft::released::PLANNED;
use holdfast_health::catalog::{Finding, Findings};
use holdfast_health::placement::{self, Action};
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;
use std::sync::atomic::Ordering;

/// The reason why a switchover was refused or has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SwitchoverError {
    #[error("a switchover to {0} is already running; `holdfast status --watch` shows its progress")]
    AlreadyRunning(String),
    #[error("this node is not active, so it has no role to give away")]
    NotActive,
    #[error("no standby is reachable, up to date and able to serve; see `holdfast status`")]
    NoStandby,
    #[error("there is no node {0} in this cluster")]
    UnknownNode(String),
    #[error("{0} is the active node already")]
    AlreadyActive(String),
    #[error("{name} {}; nothing was changed", describe(*.why))]
    Unfit { name: String, why: Unfit },
    #[error("the lease expired before the switchover was complete; see `holdfast status`")]
    LeaseExpired,
    #[error("the active role was lost before the switchover was complete; see `holdfast status`")]
    RoleLost,
    #[error("{0}; this node stays active")]
    Abandoned(&'static str),
    #[error("{0} did not take the role; the nodes now elect one of them")]
    NotTaken(String),
    #[error("{0}")]
    Withdrawn(String),
    #[error("the daemon is stopping")]
    Stopping,
}

fn describe(why: Unfit) -> String {
    match why {
        Unfit::NeverServes => "has priority 0, so it never runs the PBX".into(),
        Unfit::NotReached => "is not reachable".into(),
        Unfit::Differs => "has a divergent replica: run `holdfast check --repair` first".into(),
        Unfit::NotEligible => "reports that it cannot take over: `holdfast status` shows why".into(),
        Unfit::UncleanStart => "is still catching up after an unclean shutdown".into(),
        Unfit::LeftBehind => "needs a resync first, because the log no longer has the entries that it lacks".into(),
        Unfit::Behind(bytes) => format!("is still catching up and is {} MiB behind", bytes >> 20),
    }
}

/// The name of the new active node, or the reason for the failure.
type Outcome = Result<String, SwitchoverError>;

/// A switchover in progress.
pub(in crate::node) struct Running {
    pub(in crate::node) state: Switchover,
    /// The facts on which the switchover was decided.
    pub(in crate::node) facts: placement::Facts,
    /// The caller that waits for the outcome. It is `None` if the node started the switchover itself.
    done: Option<ReplyTo<Outcome>>,
}

impl Running {
    pub(super) fn finish(self, outcome: Outcome) {
        if let Err(why) = &outcome {
            tracing::warn!(%why, "the switchover failed");
        }
        if let Some(mut done) = self.done {
            done.send(outcome);
        }
    }
}

impl<D: Disk, M: Meta> Node<D, M> {
    /// Starts a switchover. `reason` goes to the next active node, which shows it in status.
    pub(super) fn begin_switchover(
        &mut self,
        to: placement::Node,
        reason: String,
        facts: placement::Facts,
        done: Option<ReplyTo<Outcome>>,
    ) {
        tracing::info!(to = self.name(NodeId(to.id())), "starting a switchover");
        let term = self.role.term();
        // vip-agent sees this role in the view, and stops the PBX.
        self.role = Role::HandOver { term };
        let state = Switchover::new(term, to.id(), reason, self.now.boot_ms);
        self.switchover = Some(Running { state, facts, done });
    }

    /// Starts the switchover that an operator has ordered, or tells the caller why it is refused.
    pub(in crate::node) fn order_switchover(&mut self, to: Option<&str>, force: bool, mut done: ReplyTo<Outcome>) {
        match self.decide_switchover(to, force) {
            Ok((to, facts)) => self.begin_switchover(to, PLANNED.into(), facts, Some(done)),
            Err(error) => done.send(Err(error)),
        }
    }

    /// Returns the target of an ordered switchover, and the facts on which it was chosen.
    pub(super) fn decide_switchover(
        &mut self,
        name: Option<&str>,
        force: bool,
    ) -> Result<(placement::Node, placement::Facts), SwitchoverError> {
        if let Some(running) = &self.switchover {
            return Err(SwitchoverError::AlreadyRunning(self.name(NodeId(running.state.to))));
        }
        if !matches!(self.role, Role::Active { .. }) {
            return Err(SwitchoverError::NotActive);
        }
        let to = match name {
            Some(name) => Some(self.standby_named(name)?),
            None => None,
        };

        // Ask `place` with current findings and with the order added, as for any other move.
        self.observe_nodes();
        let mut facts = self.placement_facts();
        facts.orders.switchover = Some(placement::Switchover { to, force });
        match (placement::place(&facts).action, to) {
            (Action::Move { to }, _) => Ok((to, facts)),
            (_, None) => Err(SwitchoverError::NoStandby),
            (_, Some(to)) => Err(SwitchoverError::Unfit {
                name: self.name(NodeId(to.id())),
                why: self.refusal(to.id(), facts.findings(to)),
            }),
        }
    }

    /// Looks up the target that an operator has named, which must be one of the peers.
    fn standby_named(&self, name: &str) -> Result<placement::Node, SwitchoverError> {
        match self.config.names.iter().find(|(_, known)| *known == name) {
            None => Err(SwitchoverError::UnknownNode(name.to_owned())),
            Some((id, _)) if *id == self.config.id => Err(SwitchoverError::AlreadyActive(name.to_owned())),
            Some((id, _)) => Ok(placement_node(id.0)),
        }
    }

    /// Returns the reason to report when `place` has rejected this peer as the target.
    fn refusal(&self, id: u64, findings: Findings) -> Unfit {
        if findings.contains(Finding::Unreachable) {
            Unfit::NotReached
        } else if findings.contains(Finding::Divergent) {
            Unfit::Differs
        } else if findings.contains(Finding::NeverServes) {
            Unfit::NeverServes
        } else {
            let state = self.core.peer(id).and_then(|peer| peer.state);
            let lag = state.and_then(|state| self.core.check_caught_up(id, &state).err());
            lag.unwrap_or(Unfit::NotEligible)
        }
    }

    /// Returns false once a switchover has begun to flush. Until then the PBX needs its files in order to stop, and
    /// closed recordings need their seals.
    pub(in crate::node) fn switchover_allows_requests(&self) -> bool {
        let allows = |running: &Running| matches!(running.state.step, Step::Releasing | Step::Sealing);
        self.switchover.as_ref().is_none_or(allows)
    }

    /// Fails a switchover, unless its leadership transfer has begun and cannot be called back.
    pub(super) fn cancel_switchover(&mut self, why: SwitchoverError) {
        if let Some(running) = self
            .switchover
            .take_if(|running| running.state.step != Step::Transferring)
        {
            running.finish(Err(why));
        }
    }

    /// Advances the running switchover, if there is one.
    pub(in crate::node) fn step_switchover(&mut self) {
        let Some(mut running) = self.switchover.take() else {
            return;
        };
        if running.state.step == Step::Flushing {
            self.sequencer.predictor.now();
            // The gate is closed, but the lease is valid, so the last requests can be answered before the transfer.
            self.sequencer.progress(self.core.received(), self.core.committed());
        }
        let next = running.state.step(&Facts {
            now_ms: self.now.boot_ms,
            agent: &self.agent,
            vip_not_before_ms: self.vip_not_before_ms,
            units_stop_ms: self.config.units_stop_ms.max(self.agent.units_stop_ms),
            is_mute: self
                .shared
                .health
                .overdue_read_since(self.config.disk_stall_ms)
                .is_some(),
            is_sealed: self.shared.gate.unsealed.load(Ordering::Relaxed) == 0,
            is_flushed: self.core.committed() == self.core.last(),
            leader: self.core.leader(),
            still_leads: self.core.is_leader() && !self.core.is_transferring(),
        });
        let to = NodeId(running.state.to);
        match next {
            Next::Wait => self.switchover = Some(running),
            // Close the gate, so that the log stops growing and all of it can be committed.
            Next::Flush => {
                self.switchover = Some(running);
                self.shared.gate.set_serving(false);
                // If everything is committed already, no event would come before the next tick.
                self.step_switchover();
            }
            Next::Transfer(mut handover) => {
                // Zero would mean "not reported".
                handover.outage_ms = self.now.boot_ms.saturating_sub(self.served_ms).max(1);
                handover.facts = serde_json::json!(running.facts).to_string();
                // Put the switchover back, so that it learns the outcome. In `Step::Transferring`, `lose_role` does not
                // cancel it.
                self.switchover = Some(running);
                let messages = self.core.transfer(to.0, &handover);
                self.send(messages);
                self.lose_role();
            }
            Next::Stay(why) => {
                let has_moved = false;
                self.moves.note_outcome(has_moved, self.now.boot_ms);
                self.role = Role::Active { term: self.role.term() };
                running.finish(Err(SwitchoverError::Abandoned(why)));
            }
            Next::Ended { taken: true } => {
                let has_moved = true;
                self.moves.note_outcome(has_moved, self.now.boot_ms);
                running.finish(Ok(self.name(to)));
            }
            Next::Ended { taken: false } => running.finish(Err(SwitchoverError::NotTaken(self.name(to)))),
        }
    }
}
