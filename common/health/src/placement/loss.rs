//! Predicts the facts after the loss of a node, so that `place` can answer "what if this node died now?".

use crate::catalog::{Finding, Findings, Rule};

use crate::placement::facts::{Facts, Node, Role, Vetoes};

impl Facts {
    /// Returns the facts as the remaining nodes would see them if this node died now.
    #[must_use]
    pub fn without(&self, lost: Node) -> Self {
        let mut facts = self.clone();
        let survivors = lost.others();
        facts.nodes[lost.index()]
            .findings
            .entry(Finding::Unreachable)
            .or_insert(0);
        facts.cut_links.extend(survivors.map(|other| [lost, other]));
        // The loss of a standby causes no election, so nothing else changes.
        if self.leader() != Some(lost) {
            return facts;
        }
        // The vetoes, the drain and the switchover concern the lost leader, so they end with it.
        facts.role = Role::NoLeader;
        facts.vetoes = Vetoes::default();
        facts.is_alone = false;
        facts.orders.drain = None;
        facts.orders.switchover = None;
        // Survivors that cannot reach each other elect no leader, so their findings stay.
        if !facts.are_linked(survivors[0], survivors[1]) {
            return facts;
        }
        // A standby that had no contact with the old leader will have contact with the new one, but must catch up
        // first. An unreachable standby counts only if the third node has relayed its findings; otherwise it may be
        // dead.
        for node in survivors {
            let node = &mut facts.nodes[node.index()];
            let is_known = node.relayed.is_some() || !node.findings.contains_key(&Finding::Unreachable);
            if is_known && node.findings.keys().any(|finding| finding.has(Rule::OfLeader)) {
                node.findings.retain(|finding, _| !finding.has(Rule::OfLeader));
                let own_findings = node.relayed.take().unwrap_or(Findings::NONE).with(Finding::CatchingUp);
                node.findings.extend(own_findings.iter().map(|finding| (finding, 0)));
            }
        }
        facts
    }
}
