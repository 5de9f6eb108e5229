//! Chooses all faults of a run before it begins. Each fault has a number, a time, and its own seed for choices such as
//! its target, so that a run can skip any fault without changing the plan of the others.

use super::clock::SECOND;
use super::random::Random;
use std::ops::Range;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The daemon is killed. Its unsynced writes survive.
    Kill,
    PowerLoss,
    PowerLossOfAll,
    /// The active node's daemon is killed.
    KillActive,
    PowerLossOfActive,
    Stop,
    Isolate,
    IsolateActive,
    CutOneWay,
    CutPair,
    Flap,
    Weather,
    Heal,
    FreezeDaemon,
    FreezeAgent,
    FreezeNode,
    KillAgent,
    SlowDisk,
    LogRefuses,
    DataRefuses,
    Unreadable,
    Full,
    Corrupt,
    NewDisk,
    Away,
    HandOver,
    /// Another program unmounts the file system on the active node.
    Unmounted,
    ClockJump,
    /// Clients submit hundreds of changes at once, far more than may be in flight.
    Storm,
    /// The active node is cut off. Its agent hangs or is killed around the end of the lease, so the kernel still has
    /// the VIP.
    CutOffThenHung,
    /// One standby is cut off from the active node, while the other standby is restarted repeatedly. The clients change
    /// nothing meanwhile.
    VoterReturns,
    /// A write of file data goes to another file, or to the wrong offset in the same file.
    Misdirect,
    /// The disk confirms a write to the log but never does it.
    LogWriteLost,
    LogCorruption,
    /// The PBX crashes and cannot be started for a while, either on the active node or on all nodes.
    PbxFails,
    /// The disks of both standbys hang for longer than a request may wait.
    StandbysHang,
    /// The active node is cut off until another one serves, and then that node is cut off too.
    RoleComesBack,
    /// The answers to the active node's heartbeats are delayed, and then the node is cut off.
    LateAnswers,
    /// A standby loses entries that it had confirmed, and is then stopped gracefully. The other standby lacks them too.
    StopsAfterCrash,
    /// A block becomes corrupt, and clients overwrite it while it is being repaired.
    CorruptionUnderWrites,
    /// Writes to the store's small files fail, such as the checkpoint and the marker files.
    MarksRefuse,
    /// One sync fails. Its data stays in the page cache and is marked clean, but never reaches the disk.
    SyncFails,
    /// One replica diverges from the others in a way that no checksum reveals.
    Diverge,
    /// An operator runs `holdfast check`, with or without `--repair`.
    Check,
    /// An operator moves a node to another address.
    Move,
    /// A machine is reverted to a snapshot of its disk.
    Revert,
    /// The network switch restarts, so all nodes lose contact, mostly for longer than the grace period.
    SwitchRestarts,
    /// All three disks hang.
    ArrayStalls,
    /// Two machines are destroyed, and the operator lets the third serve alone.
    TwoAreLost,
    /// Two stores are emptied while the third machine is away.
    TwoAreEmptied,
    /// The operator lets a node serve alone although the other stores still exist.
    MistakenRecovery,
    /// A disk hangs permanently. It is replaced once the other two nodes have shown that they serve without it.
    DiskHangs,
    /// An operator gives a dummy order, which the nodes pass on to each other. It must not reach a node with another
    /// history.
    Order,
    /// An operator gives or cancels an order that affects where the PBX runs.
    PlacementOrder,
    /// A node gets an injected finding, or all its injected findings are cleared.
    Finding,
}

impl Kind {
    const SEQUENCES: [Self; 6] = [
        Self::StandbysHang,
        Self::RoleComesBack,
        Self::LateAnswers,
        Self::StopsAfterCrash,
        Self::CorruptionUnderWrites,
        Self::CutOffThenHung,
    ];

    pub const ALL: [Self; 32] = [
        Self::Kill,
        Self::PowerLoss,
        Self::PowerLossOfAll,
        Self::KillActive,
        Self::PowerLossOfActive,
        Self::Stop,
        Self::Isolate,
        Self::IsolateActive,
        Self::CutOneWay,
        Self::CutPair,
        Self::Flap,
        Self::Weather,
        Self::Heal,
        Self::FreezeDaemon,
        Self::FreezeAgent,
        Self::FreezeNode,
        Self::KillAgent,
        Self::SlowDisk,
        Self::LogRefuses,
        Self::DataRefuses,
        Self::Unreadable,
        Self::Full,
        Self::Corrupt,
        Self::NewDisk,
        Self::Away,
        Self::HandOver,
        Self::Unmounted,
        Self::ClockJump,
        Self::Storm,
        Self::CutOffThenHung,
        Self::VoterReturns,
        Self::Misdirect,
    ];

    fn weight(self) -> u64 {
        match self {
            Self::Kill | Self::PowerLoss | Self::KillActive | Self::PowerLossOfActive => 6,
            Self::PowerLossOfAll
            | Self::Isolate
            | Self::IsolateActive
            | Self::HandOver
            | Self::NewDisk
            | Self::Corrupt => 4,
            Self::Heal | Self::CutOneWay | Self::CutPair | Self::Weather | Self::FreezeDaemon | Self::FreezeAgent => 3,
            _ => 2,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Fault {
    pub number: u32,
    pub at_us: u64,
    pub kind: Kind,
    pub seed: u64,
}

pub struct Plan {
    pub faults: Vec<Fault>,
    pub ends_us: u64,
}

impl Plan {
    /// Returns the random plan for a seed. Some plans have faults in quick succession. Others have long pauses, in
    /// which resyncs finish and logs wrap around.
    pub fn drawn(seed: u64) -> Self {
        let mut random = Random::of(seed, 1);
        let pause_us = random.one_of(&[300_000, SECOND, 3 * SECOND]);
        // Each run leaves out about half of the kinds of fault, so that the mix differs between runs.
        let kinds: Vec<Kind> = Kind::ALL.into_iter().filter(|_| random.chance(550)).collect();
        let kinds = if kinds.is_empty() { Kind::ALL.to_vec() } else { kinds };
        let total: u64 = kinds.iter().map(|kind| kind.weight()).sum();
        let ends_us = random.between(20, 50) * SECOND;
        let mut at_us = random.between(SECOND, 4 * SECOND);
        let mut faults = Vec::new();
        while at_us < ends_us {
            let mut drawn = random.between(0, total);
            let kind = kinds.iter().find(|kind| match drawn.checked_sub(kind.weight()) {
                Some(rest) => {
                    drawn = rest;
                    false
                }
                None => true,
            });
            faults.push(Fault {
                number: faults.len() as u32,
                at_us,
                kind: kind.copied().unwrap_or(Kind::Heal),
                seed: random.next(),
            });
            at_us += random.between(pause_us / 20, 2 * pause_us);
        }
        harm_logs(seed, ends_us, &mut faults);
        break_pbx(seed, ends_us, &mut faults);
        add_sequences(seed, ends_us, &mut faults);
        fail_syncs(seed, ends_us, &mut faults);
        diverge_and_check(seed, ends_us, &mut faults);
        move_nodes(seed, ends_us, &mut faults);
        revert_machines(seed, ends_us, &mut faults);
        interrupt_all(seed, ends_us, &mut faults);
        lose_two(seed, ends_us, &mut faults);
        split_histories(seed, ends_us, &mut faults);
        hang_a_disk(seed, ends_us, &mut faults);
        give_orders(seed, ends_us, &mut faults);
        influence_placement(seed, ends_us, &mut faults);
        Self { faults, ends_us }
    }

    pub(super) fn has_orders(&self) -> bool {
        self.faults
            .iter()
            .any(|fault| matches!(fault.kind, Kind::Order | Kind::PlacementOrder))
    }
}

/// Adds damage to logs in some runs. It uses its own random stream, so that the other faults of a seed do not change.
fn harm_logs(seed: u64, ends_us: u64, faults: &mut Vec<Fault>) {
    let mut random = Random::of(seed, 2);
    if random.chance(400) {
        let kind = |random: &mut Random| random.one_of(&[Kind::LogWriteLost, Kind::LogCorruption]);
        add(&mut random, 6, SECOND..ends_us, kind, faults);
    }
}

/// Adds failures of the PBX in some runs, from a separate random stream.
fn break_pbx(seed: u64, ends_us: u64, faults: &mut Vec<Fault>) {
    let mut random = Random::of(seed, 3);
    if random.chance(300) {
        add(&mut random, 5, SECOND..ends_us, |_| Kind::PbxFails, faults);
    }
    // Also fail the PBX shortly before the faults stop. A later fault is then less likely to force a failover, so the
    // cluster must recover from the state that this failure leaves.
    if random.chance(200) {
        add(
            &mut random,
            2,
            ends_us - 12 * SECOND..ends_us,
            |_| Kind::PbxFails,
            faults,
        );
    }
}

fn add_sequences(seed: u64, ends_us: u64, faults: &mut Vec<Fault>) {
    let mut random = Random::of(seed, 5);
    if random.chance(500) {
        let kind = |random: &mut Random| random.one_of(&Kind::SEQUENCES);
        add(&mut random, 4, 2 * SECOND..ends_us, kind, faults);
    }
}

fn fail_syncs(seed: u64, ends_us: u64, faults: &mut Vec<Fault>) {
    let mut random = Random::of(seed, 6);
    if random.chance(300) {
        let kind = |random: &mut Random| random.one_of(&[Kind::MarksRefuse, Kind::SyncFails, Kind::SyncFails]);
        add(&mut random, 4, SECOND..ends_us, kind, faults);
    }
}

fn diverge_and_check(seed: u64, ends_us: u64, faults: &mut Vec<Fault>) {
    let mut random = Random::of(seed, 7);
    if random.chance(250) {
        add(&mut random, 4, 3 * SECOND..ends_us, |_| Kind::Diverge, faults);
    }
    if random.chance(300) {
        add(&mut random, 3, 3 * SECOND..ends_us, |_| Kind::Check, faults);
    }
}

fn move_nodes(seed: u64, ends_us: u64, faults: &mut Vec<Fault>) {
    let mut random = Random::of(seed, 8);
    if random.chance(250) {
        add(&mut random, 8, 3 * SECOND..ends_us, |_| Kind::Move, faults);
    }
}

fn revert_machines(seed: u64, ends_us: u64, faults: &mut Vec<Fault>) {
    let mut random = Random::of(seed, 20);
    if random.chance(300) {
        add(&mut random, 4, 3 * SECOND..ends_us, |_| Kind::Revert, faults);
    }
}

fn interrupt_all(seed: u64, ends_us: u64, faults: &mut Vec<Fault>) {
    let mut random = Random::of(seed, 21);
    if random.chance(300) {
        let kind = |random: &mut Random| random.one_of(&[Kind::SwitchRestarts, Kind::ArrayStalls]);
        add(&mut random, 3, 3 * SECOND..ends_us, kind, faults);
    }
}

fn lose_two(seed: u64, ends_us: u64, faults: &mut Vec<Fault>) {
    let mut random = Random::of(seed, 25);
    if random.chance(250) {
        add(
            &mut random,
            4,
            3 * SECOND..ends_us * 2 / 3,
            |_| Kind::TwoAreLost,
            faults,
        );
    }
}

fn split_histories(seed: u64, ends_us: u64, faults: &mut Vec<Fault>) {
    let mut random = Random::of(seed, 26);
    if random.chance(250) {
        let kinds = [Kind::MistakenRecovery, Kind::MistakenRecovery, Kind::TwoAreEmptied];
        add(
            &mut random,
            3,
            3 * SECOND..ends_us,
            |random| random.one_of(&kinds),
            faults,
        );
    }
}

fn hang_a_disk(seed: u64, ends_us: u64, faults: &mut Vec<Fault>) {
    let mut random = Random::of(seed, 27);
    if random.chance(150) {
        add(&mut random, 3, ends_us / 2..ends_us, |_| Kind::DiskHangs, faults);
    }
}

fn give_orders(seed: u64, ends_us: u64, faults: &mut Vec<Fault>) {
    let mut random = Random::of(seed, 28);
    if random.chance(250) {
        add(&mut random, 12, 3 * SECOND..ends_us, |_| Kind::Order, faults);
    }
}

fn influence_placement(seed: u64, ends_us: u64, faults: &mut Vec<Fault>) {
    let mut random = Random::of(seed, 29);
    if random.chance(300) {
        let kind = |random: &mut Random| random.one_of(&[Kind::PlacementOrder, Kind::Finding]);
        add(&mut random, 20, 3 * SECOND..ends_us, kind, faults);
    }
}

fn add(
    random: &mut Random,
    below: u64,
    when_us: Range<u64>,
    kind: impl Fn(&mut Random) -> Kind,
    faults: &mut Vec<Fault>,
) {
    for _ in 0..random.between(1, below) {
        faults.push(Fault {
            number: faults.len() as u32,
            at_us: random.between(when_us.start, when_us.end),
            kind: kind(random),
            seed: random.next(),
        });
    }
    faults.sort_by_key(|fault| fault.at_us);
}
