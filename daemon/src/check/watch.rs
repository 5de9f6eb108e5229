//! While this node is active: do all three still hold the same? Asked every few seconds in which something was changed, and
//! half as often if nothing was: a scrub may have found that a store isn't what was applied.

use super::super::shared::Shared;
use super::ask::Asker;
use super::compare;
use holdfast_replicator::clock::unix_ms;
use std::sync::Arc;
use std::time::Duration;

const EVERY: Duration = Duration::from_secs(3);
const AGAIN: Duration = Duration::from_secs(2);
/// Of those, so many without a change in between are left out.
const IDLE: u32 = 1;

/// Replicas that don't hold the same.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in super::super) struct Divergence {
    /// Nodes that agree, and who alone doesn't; empty: no two agree.
    pub(in super::super) groups: Vec<Vec<String>>,
    pub(in super::super) odd_one_out: Option<String>,
    pub(in super::super) since_unix_ms: u64,
}

/// Those that answered agree. That ends what was known if all are among them who were at odds: who alone differed with one of the others, or
/// everybody if that isn't known.
fn is_settled(answered: &[&String], odd_one_out: Option<String>, known: Option<Divergence>) -> bool {
    let at_odds = match odd_one_out {
        Some(odd) => vec![odd],
        None => known.into_iter().flat_map(|known| known.groups).flatten().collect(),
    };
    answered.len() > 1 && at_odds.iter().all(|node| answered.contains(&node))
}

pub(in super::super) async fn follow(shared: Arc<Shared>) {
    let mut compared = 0;
    // A block that is damaged differs, too, until it is mended a moment later.
    let mut suspected = false;
    let mut idle = 0;
    loop {
        tokio::time::sleep(if suspected { AGAIN } else { EVERY }).await;
        if !shared.is_active() {
            shared.set_divergence(None);
            (compared, suspected) = (0, false);
            continue;
        }
        // The question itself is an entry, too.
        let is_idle = shared.view().committed <= compared && shared.divergence().is_none() && !suspected;
        if is_idle && idle < IDLE {
            idle += 1;
            continue;
        }
        idle = 0;
        let mut asker = Asker::new(shared.clone());
        // Without an answer nothing is known, and nothing that was known is forgotten.
        let Ok(answers) = asker.digests().await else {
            continue;
        };
        compared = asker.at_index;
        let copy = shared.doubted().copy;
        let doubted = compare::Doubted { copy, odd: None };
        let found = compare::digests(&answers).map(|difference| Divergence {
            groups: difference.groups(),
            odd_one_out: difference.odd_one_out(&doubted),
            since_unix_ms: unix_ms(),
        });
        // Who doesn't answer says nothing: what was known of it stays.
        let answered: Vec<&String> = answers
            .iter()
            .filter(|(_, found)| found.is_ok())
            .map(|(node, _)| node)
            .collect();
        if found.is_none() && !is_settled(&answered, shared.odd_one_out(), shared.divergence()) {
            suspected = false;
            continue;
        }
        let is_new = found.is_some() && shared.divergence().is_none();
        if is_new && !std::mem::replace(&mut suspected, true) {
            continue;
        }
        suspected = false;
        // With two that differ it isn't known which: what was found before, with the third, holds on.
        let odd = found.as_ref().map(|found| found.odd_one_out.as_deref());
        if odd != Some(None) {
            shared.set_odd_one_out(odd.flatten());
        }
        if found.is_none() && answered.len() == shared.members().len() {
            shared.set_unheard(None);
        }
        shared.set_divergence(found);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_is_over_when_those_that_differed_agree() {
        let [one, two, three] = ["n1", "n2", "n3"].map(String::from);
        let odd = || Some(one.clone());
        assert!(is_settled(&[&one, &two], odd(), None), "whatever the third holds");
        assert!(!is_settled(&[&two, &three], odd(), None));
        assert!(!is_settled(&[&one], odd(), None), "it agrees with nobody");
        let apart = Divergence {
            groups: vec![vec![one.clone()], vec![two.clone()]],
            odd_one_out: None,
            since_unix_ms: 0,
        };
        assert!(!is_settled(&[&two, &three], None, Some(apart.clone())));
        assert!(is_settled(&[&one, &two], None, Some(apart)));
    }
}
