//! Statistics of one run, or the totals of many runs.

use super::plan::Kind;
use std::collections::BTreeMap;
use std::fmt;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    pub runs: u64,
    pub simulated_us: u64,
    pub events: u64,
    pub faults: BTreeMap<Kind, u64>,
    pub received: u64,
    pub durable: u64,
    pub sequenced: u64,
    pub reads: u64,
    /// How often a replica's whole tree was compared with the model. `checks` counts the comparisons between replicas.
    pub looks: u64,
    pub checks: u64,
    pub roles: u64,
    pub copies: u64,
    /// How often a node was recovered from the state that its unfinished resync had kept.
    pub kept_states: u64,
    /// Corrupt blocks that were repaired with data from a peer.
    pub repaired: u64,
    /// How often the periodic comparison of the replicas' digests has reported a new or changed difference.
    pub alarms: u64,
    /// Divergent replicas that `holdfast check --repair` has repaired at the end of a run.
    pub divergences_repaired: u64,
    /// Changes of a node's address that were accepted.
    pub moves: u64,
    /// Starts during which the daemon crashed again before it had recovered.
    pub broken_starts: u64,
    /// Entries that were acknowledged as received, and then lost in a way that the promise `received_stays` allows.
    pub lost: u64,
    /// The longest time that any run took from the end of its faults to a full recovery.
    pub well_after_us: u64,
}

impl Figures {
    pub fn add(&mut self, other: &Self) {
        self.runs += other.runs;
        self.simulated_us += other.simulated_us;
        self.events += other.events;
        for (kind, count) in &other.faults {
            *self.faults.entry(*kind).or_default() += count;
        }
        self.received += other.received;
        self.durable += other.durable;
        self.sequenced += other.sequenced;
        self.reads += other.reads;
        self.looks += other.looks;
        self.checks += other.checks;
        self.roles += other.roles;
        self.copies += other.copies;
        self.kept_states += other.kept_states;
        self.repaired += other.repaired;
        self.alarms += other.alarms;
        self.divergences_repaired += other.divergences_repaired;
        self.moves += other.moves;
        self.broken_starts += other.broken_starts;
        self.lost += other.lost;
        self.well_after_us = self.well_after_us.max(other.well_after_us);
    }

    pub fn acknowledged(&self) -> u64 {
        self.received + self.durable + self.sequenced
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults: u64 = self.faults.values().sum();
        let kinds: Vec<String> = self
            .faults
            .iter()
            .map(|(kind, count)| format!("{kind:?} {count}"))
            .collect();
        write!(
            out,
            "acknowledged {} (durable {}, received {}, sequenced {}), reads {}, trees compared {}, parts compared {}, roles {}, copies {}, kept states recovered {}, blocks mended at once {}, divergence alarms {}, divergent replicas repaired {}, nodes moved {}, starts cut short {}, received and lost with all who had it {}, well again after at most {} s, faults {faults} ({})",
            self.acknowledged(),
            self.durable,
            self.received,
            self.sequenced,
            self.reads,
            self.looks,
            self.checks,
            self.roles,
            self.copies,
            self.kept_states,
            self.repaired,
            self.alarms,
            self.divergences_repaired,
            self.moves,
            self.broken_starts,
            self.lost,
            self.well_after_us / 1_000_000,
            kinds.join(", ")
        )
    }
}
