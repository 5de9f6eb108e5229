//! States which side must go on when a recovered side meets a quorum. This is pure.
//!
//! The product counts a failover as service, and a crash costs it the end of its record. The judge therefore knows each side's
//! service only within bounds, and calls a winner wrong only if it loses everywhere within them.

use std::collections::BTreeSet;
use std::ops::Range;

/// The ledger samples the leases this often. All times in this module count samples.
pub(super) const SAMPLES_PER_SECOND: u64 = 10;
/// An interruption up to this long may count as service.
const BRIDGED: u64 = 11 * SAMPLES_PER_SECOND;
/// The delay with which a node notices and saves its service, and with which a decision takes effect.
const DELAY: u64 = 15;
/// Less service counts as none.
const SERVED_MIN: u64 = SAMPLES_PER_SECOND;

/// The samples at which a side held the lease.
pub(super) type Samples = BTreeSet<u64>;

/// The periods of a side's service.
pub(super) struct Bounds {
    /// Its store has certainly recorded these.
    least: Vec<Range<u64>>,
    most: Vec<Range<u64>>,
}

fn periods(samples: &Samples, gap: u64) -> Vec<Range<u64>> {
    let mut periods = Vec::<Range<u64>>::new();
    for sample in samples.iter().copied() {
        match periods.last_mut().filter(|last| sample <= last.end + gap) {
            Some(last) => last.end = sample + 1,
            None => periods.push(sample..sample + 1),
        }
    }
    periods
}

impl Bounds {
    /// `witnessed` is the service that the deciding store has taken part in, and `all` that of its history on any store.
    pub(super) fn new(witnessed: &Samples, all: &Samples) -> Self {
        let first = all.first().copied().unwrap_or(0);
        let saved = |it: Range<u64>| it.start + 3..it.end.saturating_sub((it.end - first) / 10 + DELAY);
        let widened = |it: Range<u64>| it.start.saturating_sub(3)..it.end + 3;
        Self {
            least: periods(witnessed, 0).into_iter().map(saved).collect(),
            most: periods(all, BRIDGED).into_iter().map(widened).collect(),
        }
    }
}

pub(super) struct Meeting {
    pub(super) recovered: Bounds,
    pub(super) quorum: Bounds,
    /// From the confirmation of the later recovery until the decision.
    pub(super) window: Range<u64>,
    /// Whether the quorum's log contains the recovered one's and more, or `None` if the ledger cannot tell.
    pub(super) quorum_has_more: Option<bool>,
}

impl Meeting {
    fn served(&self, periods: &[Range<u64>]) -> u64 {
        let within = |it: &Range<u64>| {
            it.end
                .min(self.window.end)
                .saturating_sub(it.start.max(self.window.start))
        };
        periods.iter().map(within).sum()
    }

    /// `slack` is added to the quorum's share of the window.
    fn has_kept_serving(&self, quorum: &[Range<u64>], slack: i64) -> bool {
        let length = self.window.end - self.window.start;
        quorum.iter().any(|period| period.contains(&self.window.start))
            && self.served(quorum).saturating_add_signed(slack) > length / 2
    }

    fn may_be_that_neither_has_served(&self) -> bool {
        self.served(&self.recovered.least).max(self.served(&self.quorum.least)) < SERVED_MIN
    }

    pub(super) fn recovered_may_have_mostly_served(&self) -> bool {
        self.served(&self.recovered.most) + DELAY > (self.window.end - self.window.start) / 2
    }

    pub(super) fn quorum_may_win(&self) -> bool {
        let theirs = self.served(&self.quorum.most);
        let has_claim =
            self.has_kept_serving(&self.quorum.most, DELAY as i64) || theirs > self.served(&self.recovered.least);
        (theirs >= SERVED_MIN && has_claim)
            || (self.may_be_that_neither_has_served() && self.quorum_has_more != Some(false))
    }

    pub(super) fn recovered_may_win(&self) -> bool {
        let own = self.served(&self.recovered.most);
        let has_served_longer = own >= SERVED_MIN && own + DELAY >= self.served(&self.quorum.least);
        (has_served_longer && !self.has_kept_serving(&self.quorum.least, -(DELAY as i64)))
            || (self.may_be_that_neither_has_served() && self.quorum_has_more != Some(true))
    }
}
