//! Finds restarts of units and resyncs in the successive statuses of this node.

use std::collections::HashMap;

use holdfast_health::catalog::{Kind, Severity};
use holdfast_health::status::agent_report::problems_of;
use holdfast_health::status::words;
use holdfast_proto::UnitState;
use holdfast_proto::control::{AgentReport, CopyProgress, NodeStatus, Role};

use super::{Draft, kind};

/// What the previous statuses showed, with which the next one is compared.
pub(crate) struct OwnNode {
    /// When this daemon started. vip-agent outlives the daemon, so it may still report earlier restarts, which the
    /// previous daemon has recorded.
    started_unix_ms: u64,
    /// The time of the last restart that vip-agent reported, by unit or service.
    restarted: HashMap<String, u64>,
    /// When each unit last became healthy in this period as the active node.
    healthy_since: HashMap<String, u64>,
    resync: Option<CopyProgress>,
}

impl OwnNode {
    pub(crate) fn new(started_unix_ms: u64) -> Self {
        Self {
            started_unix_ms,
            restarted: HashMap::new(),
            healthy_since: HashMap::new(),
            resync: None,
        }
    }

    pub(crate) fn observe(&mut self, status: &NodeStatus) -> Vec<Draft> {
        let mut drafts: Vec<Draft> = self.resync(status).into_iter().collect();
        if !matches!(status.role(), Role::Active | Role::Suspended) {
            self.healthy_since.clear();
        }
        if let Some(agent) = &status.agent {
            self.automatic_restarts(&status.name, agent, &mut drafts);
            if status.role() == Role::Active {
                self.other_restarts(&status.name, agent, &mut drafts);
            }
        }
        drafts
    }

    /// Adds an event for each new `unit-restarted` problem of vip-agent.
    fn automatic_restarts(&mut self, node: &str, agent: &AgentReport, drafts: &mut Vec<Draft>) {
        let restarts = problems_of(agent).filter(|problem| problem.kind == Kind::UnitRestarted);
        for restart in restarts.filter(|restart| restart.since >= self.started_unix_ms) {
            let at = restart.since;
            if self.restarted.insert(restart.subject.clone(), at) != Some(at) {
                let draft = Draft::new(
                    kind::UNIT_RESTARTED,
                    Severity::Warning,
                    format!("on {node}, {}", restart.summary),
                );
                drafts.push(draft.at(at).with("unit", restart.subject.as_str()));
            }
        }
    }

    /// Adds an event for each unit that has become healthy again without such a problem. These restarts are ordered by
    /// an operator, follow a change of the configuration, or retry a failed unit.
    fn other_restarts(&mut self, node: &str, agent: &AgentReport, drafts: &mut Vec<Draft>) {
        self.healthy_since
            .retain(|name, _| agent.units.iter().any(|unit| unit.name == *name));
        for unit in agent.units.iter().filter(|unit| unit.state() == UnitState::Healthy) {
            let before = self.healthy_since.insert(unit.name.clone(), unit.since_unix_ms);
            let Some(before) = before.filter(|before| *before != unit.since_unix_ms) else {
                continue;
            };
            // An automatic restart since the unit was last healthy has its event already.
            if self.restarted.get(&unit.name).is_none_or(|at| *at < before) {
                let message = format!("on {node}, unit {} was started again and is healthy", unit.name);
                let draft = Draft::new(kind::UNIT_RESTARTED, Severity::Info, message);
                drafts.push(draft.at(unit.since_unix_ms).with("unit", unit.name.as_str()));
            }
        }
    }

    /// Returns an event if a resync has begun or ended since the previous status.
    fn resync(&mut self, status: &NodeStatus) -> Option<Draft> {
        let node = &status.name;
        match (std::mem::replace(&mut self.resync, status.copy.clone()), &status.copy) {
            (None, Some(_)) => {
                let message = format!("{node} began a resync of its store");
                Some(Draft::new(kind::RESYNC_STARTED, Severity::Info, message))
            }
            (Some(last), None) => {
                let message = match last.source.as_str() {
                    "" => format!("{node} finished its resync"),
                    source => format!("{node} finished its resync from {source}"),
                };
                Some(Draft::new(kind::RESYNC_FINISHED, Severity::Info, message))
            }
            _ => None,
        }
    }
}

/// Describes blocks and metadata keys that were replaced with a peer's.
pub(crate) fn repair(node: &str, count: u64) -> Draft {
    let what = words::count(count, "corrupt or divergent block");
    Draft::new(
        kind::REPAIR,
        Severity::Warning,
        format!("{node} repaired {what} from its peers"),
    )
    .with("blocks", count)
}

#[cfg(test)]
mod tests {
    use holdfast_proto::control::{Notice, UnitStatus};

    use super::*;

    fn status(role: Role, healthy_since: u64, restarted_at: Option<u64>) -> NodeStatus {
        let notice = |since_unix_ms| Notice {
            id: Kind::UnitRestarted.id().into(),
            subject: "db".into(),
            since_unix_ms,
            ..Notice::default()
        };
        let unit = UnitStatus {
            name: "db".into(),
            state: "healthy".into(),
            since_unix_ms: healthy_since,
            ..UnitStatus::default()
        };
        NodeStatus {
            role: role.into(),
            agent: Some(AgentReport {
                units: vec![unit],
                notices: Vec::from_iter(restarted_at.map(notice)),
                ..AgentReport::default()
            }),
            ..NodeStatus::default()
        }
    }

    #[test]
    fn each_restart_is_one_event_and_the_first_start_is_none() {
        let mut own = OwnNode::new(100);
        let mut see = |role, healthy_since, restarted_at| {
            let drafts = own.observe(&status(role, healthy_since, restarted_at));
            drafts.iter().map(|draft| draft.severity).collect::<Vec<_>>()
        };
        assert_eq!(see(Role::Active, 110, Some(50)), []);
        assert_eq!(see(Role::Active, 130, Some(120)), [Severity::Warning]);
        assert_eq!(see(Role::Active, 130, Some(120)), []);
        assert_eq!(see(Role::Active, 140, Some(120)), [Severity::Info]);
        assert_eq!(see(Role::Standby, 140, None), []);
        assert_eq!(see(Role::Active, 150, None), []);
    }
}
