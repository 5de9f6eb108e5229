//! The simulated network. It delays, loses, duplicates and reorders messages, limits bandwidth, and cuts links in one
//! or both directions. A connection belongs to one daemon process at each end, and does not survive a restart of
//! either.

use super::clock::SECOND;
use super::random::Random;
use holdfast_replicator::raft::wire::PeerMessage;

/// A message that would wait longer than this for a slow link is dropped, as in the product's bounded queue.
const WAITS_AT_MOST_US: u64 = 5 * SECOND;

#[derive(Clone, Copy)]
pub struct Weather {
    pub loss_permille: u64,
    pub double_permille: u64,
    /// The share of messages that take up to `slow_us` instead of a fraction of a millisecond.
    pub slow_permille: u64,
    pub slow_us: u64,
    /// Messages may arrive out of order.
    pub reorders: bool,
    /// The bandwidth of each link, or `None` if it is unlimited.
    pub bytes_per_s: Option<u64>,
    /// If this is set, only the links of this node are affected.
    pub around: Option<u64>,
}

impl Weather {
    pub const FAIR: Self = Self {
        loss_permille: 0,
        double_permille: 0,
        slow_permille: 0,
        slow_us: 1,
        reorders: false,
        bytes_per_s: None,
        around: None,
    };

    pub fn drawn(random: &mut Random) -> Self {
        Self {
            loss_permille: random.one_of(&[0, 10, 100]),
            double_permille: random.one_of(&[0, 20, 100]),
            slow_permille: random.one_of(&[0, 10, 50]),
            slow_us: random.one_of(&[20_000, 300_000, 1_500_000]),
            reorders: random.chance(500),
            bytes_per_s: random.one_of(&[None, None, Some(1_000_000), Some(100_000)]),
            around: random.one_of(&[None, Some(1), Some(2), Some(3)]),
        }
    }
}

pub struct Net {
    weather: Weather,
    random: Random,
    /// The link is cut until the time `cut[from][to]`.
    cut: [[u64; 4]; 4],
    /// `late[from][to]` is the link's extra delay and the time at which that delay ends.
    late: [[(u64, u64); 4]; 4],
    /// When the last message on each link arrives. Lane 0 is for messages that queue, and lane 1 for those that may
    /// bypass the queue.
    busy_us: [[[u64; 2]; 4]; 4],
    /// When each link with limited bandwidth will have sent all its queued messages.
    sends_us: [[u64; 4]; 4],
    /// While the connection is up, `links[from][to]` identifies the receiving and the sending daemon process, each by
    /// the value of its machine's counter `Machine::start`.
    links: [[Option<(u64, u64)>; 4]; 4],
}

impl Net {
    pub fn new(random: Random) -> Self {
        Self {
            weather: Weather::FAIR,
            random,
            cut: Default::default(),
            late: Default::default(),
            busy_us: Default::default(),
            sends_us: Default::default(),
            links: Default::default(),
        }
    }

    pub fn cut(&mut self, from: u64, to: u64, until_us: u64) {
        let cut = &mut self.cut[from as usize][to as usize];
        *cut = (*cut).max(until_us);
    }

    /// Adds `by_us` to the latency in one direction, until `until_us`.
    pub fn delay(&mut self, from: u64, to: u64, by_us: u64, until_us: u64) {
        self.late[from as usize][to as usize] = (by_us, until_us);
    }

    pub fn change(&mut self, weather: Weather) {
        self.weather = weather;
    }

    fn weather(&self, from: u64, to: u64) -> Weather {
        match self.weather.around {
            Some(id) if id != from && id != to => Weather::FAIR,
            _ => self.weather,
        }
    }

    /// Returns the factor by which limited bandwidth slows a resync between these two nodes.
    pub fn slows_copies(&self, from: u64, to: u64) -> u64 {
        match self.weather(from, to).bytes_per_s {
            None => 1,
            Some(rate) => (4_000_000 / rate).max(1),
        }
    }

    pub fn heal(&mut self) {
        (self.cut, self.late) = Default::default();
        self.weather = Weather::FAIR;
    }

    pub fn is_cut(&self, from: u64, to: u64, now_us: u64) -> bool {
        now_us < self.cut[from as usize][to as usize]
    }

    /// Returns true if neither direction between the two nodes is cut.
    pub fn reaches(&self, one: u64, other: u64, now_us: u64) -> bool {
        !self.is_cut(one, other, now_us) && !self.is_cut(other, one, now_us)
    }

    pub fn link(&mut self, from: u64, to: u64) -> &mut Option<(u64, u64)> {
        &mut self.links[from as usize][to as usize]
    }

    /// Returns the arrival times of a message that is sent now: none if it is lost, and two if it is duplicated.
    pub fn arrivals(&mut self, from: u64, to: u64, now_us: u64, message: &PeerMessage) -> Vec<u64> {
        let weather = self.weather(from, to);
        if self.is_cut(from, to, now_us) || self.random.chance(weather.loss_permille) {
            return Vec::new();
        }
        let Some((sent_us, lane)) = self.sent(from, to, now_us, message) else {
            return Vec::new();
        };
        let copies = 1 + usize::from(self.random.chance(weather.double_permille));
        (0..copies).map(|_| self.arrival(from, to, sent_us, lane)).collect()
    }

    /// Returns when the link finishes sending the message, and its lane: 1 if it bypasses the queue, otherwise 0.
    /// Returns `None` if the queue is full.
    fn sent(&mut self, from: u64, to: u64, now_us: u64, message: &PeerMessage) -> Option<(u64, usize)> {
        let Some(rate) = self.weather(from, to).bytes_per_s else {
            return Some((now_us, 0));
        };
        let takes = message.size() as u64 * SECOND / rate;
        if message.may_pass() {
            return Some((now_us + takes, 1));
        }
        let sends = &mut self.sends_us[from as usize][to as usize];
        let begins = now_us.max(*sends);
        if begins - now_us > WAITS_AT_MOST_US {
            return None;
        }
        *sends = begins + takes;
        Some((*sends, 0))
    }

    fn arrival(&mut self, from: u64, to: u64, sent_us: u64, lane: usize) -> u64 {
        let weather = self.weather(from, to);
        let slow = self.random.chance(weather.slow_permille);
        let takes = if slow {
            self.random.between(1000, 1000 + weather.slow_us)
        } else {
            self.random.between(50, 1000)
        };
        let busy = &mut self.busy_us[from as usize][to as usize][lane];
        let (late_us, until_us) = self.late[from as usize][to as usize];
        let at = sent_us + takes + if sent_us < until_us { late_us } else { 0 };
        let at = if weather.reorders { at } else { at.max(*busy + 1) };
        *busy = at.max(*busy);
        at
    }
}
