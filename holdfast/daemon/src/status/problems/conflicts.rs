//! Problems with stores that disagree.

use holdfast_health::catalog::Kind;
use holdfast_proto::relation::Summary;
use holdfast_replicator::node::{Period, Relation};
use holdfast_replicator::{Conflict, NodeId};
use holdfast_system::clock::Clock;

use super::Problems;

impl Problems<'_> {
    pub(super) fn conflicts(&mut self) {
        let (local, peers) = (&self.sources.local, &self.sources.peers);
        let name = |id: NodeId| local.name_of(id.0);
        let (own, has_leader) = (name(local.id()), self.view.leader.is_some());
        let answers = |peer| peers.last_status(&name(peer)).is_some();
        if let Some(peer) = local.handle.lineage().replaced_according_to(self.now_ms) {
            let what = format!("{peer} refuses this machine, because {own} was replaced or removed");
            self.raise(Kind::NodeReplaced, what);
        }
        let conflicts = local.for_exchange(self.view).conflicts(self.now_ms, answers);
        let lineage = local.handle.lineage();
        let relations = [1, 2, 3].map(|peer| lineage.relation(peer));
        if let Some(period) = unshared_without_peer(&conflicts, &relations, || lineage.introduction().summary) {
            self.unshared(own.clone(), "the other side", period);
        }
        for conflict in conflicts {
            match conflict {
                Conflict::Obsolete(by) => {
                    let what = format!("its store is obsolete, because {by} has continued without that data");
                    self.raise(Kind::StoreObsolete, what);
                }
                Conflict::Undecided => {
                    let what = "another running node has different data, from a recovery or a new cluster of its own";
                    self.raise(Kind::RecoveryConflict, what);
                }
                Conflict::Forked(peer) => {
                    let peer = name(peer);
                    let what = format!("it and {peer} each have changes that the other lacks, so it ignores {peer}");
                    self.raise(Kind::HistoryConflict, what).subject = peer;
                }
                Conflict::Unrelated(peer) => {
                    let peer = name(peer);
                    let what = format!("{peer} has a different file system, so {own} ignores it");
                    let advice = "Nothing is overwritten. Save the data of the side that does not serve with `holdfast \
                                  export` before you empty its store. See \"Two sides have different data\" in \
                                  docs/troubleshooting.md.";
                    let problem = self.advise(Kind::StoreChanged, what, advice);
                    problem.subject = peer;
                    problem.needs_action = !has_leader;
                }
                Conflict::StoreChanged(peer) => {
                    let peer = name(peer);
                    let what = format!("{peer} returned with a different store, so {own} ignores it");
                    let advice = format!(
                        "An empty or new disk is resynced automatically from an active node. If `store.path` is wrong on \
                         {peer} or its volume is not mounted, stop holdfast there and fix that. Never restore an old store. \
                         If {peer} is the active node, see \"Two sides have different data\" in docs/troubleshooting.md."
                    );
                    let problem = self.advise(Kind::StoreChanged, what, advice);
                    problem.subject = peer;
                    problem.needs_action = !has_leader;
                }
                Conflict::Unshared { holder, winner, period } => self.unshared(name(holder), &name(winner), period),
                Conflict::UnsharedOnFormer(node, period) => {
                    self.unshared(format!("the former machine of {}", name(node)), &own, period);
                }
            }
        }
    }

    fn unshared(&mut self, holder: String, winner: &str, period: Period) {
        let when = when(period, &Clock::read());
        let what = format!("{holder} has acknowledged writes{when} that {winner} lacks");
        let advice = format!(
            "Emptying or replacing the store of {holder} destroys them. Save them first: on {holder}, run \
             `systemctl stop holdfast` and `holdfast export --out DIR`. If they are the data that you need, \
             see \"Two sides have different data\" in docs/troubleshooting.md."
        );
        self.advise(Kind::StrandedWrites, what, advice).subject = holder;
    }
}

/// A recovered side that has replaced both nodes of the winner has no peer with which to compare its log. Returns the
/// period in which such a side has served.
fn unshared_without_peer(
    conflicts: &[Conflict],
    relations: &[Relation],
    summary: impl FnOnce() -> Option<Summary>,
) -> Option<Period> {
    if !matches!(conflicts, [Conflict::Obsolete(_)]) || relations.iter().any(|relation| relation.is_conflict()) {
        return None;
    }
    let summary = summary()?;
    let periods = summary.service.filter(|_| summary.recovered)?.periods;
    Some(Period {
        from_ms: periods.first()?.from_ms,
        until_ms: periods.last()?.until_ms,
    })
}

fn when(period: Period, clock: &Clock) -> String {
    let known = |unix_ms: u64| (unix_ms != 0).then(|| clock.at(unix_ms));
    match (known(period.from_ms), known(period.until_ms)) {
        (Some(from), Some(until)) => format!(" from {from} until {until}"),
        (Some(from), None) => format!(" since {from}"),
        (None, Some(until)) => format!(" until {until}"),
        (None, None) => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::relation;

    use super::*;

    fn summary(recovered: bool, periods: &[(u64, u64)]) -> Option<Summary> {
        let mut service = relation::Service::default();
        for &(from_ms, until_ms) in periods {
            service.periods.push(relation::Period { from_ms, until_ms });
        }
        Some(Summary {
            recovered,
            service: Some(service),
            ..Summary::default()
        })
    }

    #[test]
    fn a_recovered_side_that_has_lost_without_a_peer_reports_its_whole_service_as_unshared() {
        const SERVED: &[(u64, u64)] = &[(10, 20), (30, 40)];
        let lost = [Conflict::Obsolete("n2".to_owned())];
        let unknown = [Relation::default(); 3];
        assert_eq!(
            unshared_without_peer(&lost, &unknown, || summary(true, SERVED)),
            Some(Period {
                from_ms: 10,
                until_ms: 40
            })
        );

        // The side has not lost, was not recovered, has never served, or can compare its log with a peer's.
        assert_eq!(unshared_without_peer(&[], &unknown, || summary(true, SERVED)), None);
        assert_eq!(unshared_without_peer(&lost, &unknown, || summary(false, SERVED)), None);
        assert_eq!(unshared_without_peer(&lost, &unknown, || summary(true, &[])), None);
        assert_eq!(
            unshared_without_peer(&lost, &[Relation::Forked], || summary(true, SERVED)),
            None
        );
    }
}
