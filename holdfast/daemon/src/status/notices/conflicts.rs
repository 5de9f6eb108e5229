//! Notices about stores that disagree.

use holdfast_proto::internal::relation::Summary;
use holdfast_replicator::NodeId;
use holdfast_replicator::internal::{Conflict, Period};

use super::Notices;
use crate::clock::Clock;
use crate::report::Kind;

impl Notices<'_> {
    pub(super) fn conflicts(&mut self) {
        let (local, peers) = (&self.sources.local, &self.sources.peers);
        let name = |id: NodeId| local.name_of(id.0);
        let (own, has_leader) = (name(local.id()), self.view.leader.is_some());
        let answers = |peer| peers.heard(&name(peer)).is_some();
        if let Some(peer) = local.handle.lineage().replaced_according_to(self.now_ms) {
            let what = format!("{peer} refuses this machine, because {own} was replaced or removed");
            self.raise(Kind::NodeReplaced, what);
        }
        let conflicts = local.for_exchange(self.view).conflicts(self.now_ms, answers);
        // A recovered side that has replaced both nodes of the winner has no peer with which to compare its log.
        let lineage = local.handle.lineage();
        if matches!(conflicts[..], [Conflict::Obsolete(_)])
            && (1..=3).all(|peer| !lineage.relation(peer).is_conflict())
            && let Some(period) = lineage.introduction().summary.and_then(service_since_recovery)
        {
            self.stranded(own.clone(), "the other side", period);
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
                    let notice = self.advise(Kind::StoreChanged, what, advice);
                    (notice.subject, notice.serious) = (peer, !has_leader);
                }
                Conflict::StoreChanged(peer) => {
                    let peer = name(peer);
                    let what = format!("{peer} returned with a different store, so {own} ignores it");
                    let advice = format!(
                        "An empty or new disk is resynced automatically from an active node. If `store.path` is wrong on \
                         {peer} or its volume is not mounted, stop holdfast there and fix that. Never restore an old store."
                    );
                    let notice = self.advise(Kind::StoreChanged, what, advice);
                    (notice.subject, notice.serious) = (peer, !has_leader);
                }
                Conflict::Stranded { holder, winner, period } => self.stranded(name(holder), &name(winner), period),
                Conflict::StrandedOnFormer(node, period) => {
                    self.stranded(format!("the former machine of {}", name(node)), &own, period);
                }
            }
        }
    }

    fn stranded(&mut self, holder: String, winner: &str, period: Period) {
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

/// Returns the period in which a recovered history has served.
fn service_since_recovery(summary: Summary) -> Option<Period> {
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
