//! What a standby learns about the VIP from the network.
//!
//! Every node sends ARP or neighbour discovery probes for the VIP, so a standby receives two kinds of frames: the
//! active node's answers, and the other nodes' probes. If probes arrive but no answers, the active node is at fault. If
//! neither arrives, the standby itself is cut off. Some networks never pass these frames between servers, so only
//! frames that used to arrive and have stopped can cause a failover.

/// This many probes in a row must go unanswered before that counts.
const MISSED_PROBES: u32 = 3;
/// After this many answered probes in a row, the VIP evidently works on another node.
const PROVEN_AFTER_ANSWERS: u32 = 15;

#[derive(Default)]
pub(super) struct Witness {
    /// The active node is a peer that holds the VIP and knows of no fault. Missed probes count only then.
    expects_answers: bool,
    /// The VIP has answered a probe of this node at some time.
    ever_answered: bool,
    /// A frame of either kind has arrived at some time.
    ever_received_frame: bool,
    /// How many probes this node has sent since the last answer.
    probes_since_answer: u32,
    /// How many probes this node has sent since the last frame of either kind.
    probes_since_frame: u32,
    /// How many answers have arrived since a probe last went unanswered.
    answers_in_a_row: u32,
}

impl Witness {
    pub(super) fn expect_answers(&mut self, expected: bool) {
        if expected && !self.expects_answers {
            self.probes_since_answer = 0;
        }
        self.expects_answers = expected;
    }

    pub(super) fn probe_sent(&mut self) {
        if self.probes_since_answer > 0 {
            self.answers_in_a_row = 0;
        }
        if self.expects_answers {
            self.probes_since_answer = self.probes_since_answer.saturating_add(1);
            self.probes_since_frame = self.probes_since_frame.saturating_add(1);
        }
    }

    pub(super) fn hear_answer(&mut self) {
        self.hear_probe();
        self.ever_answered = true;
        self.probes_since_answer = 0;
        self.answers_in_a_row = self.answers_in_a_row.saturating_add(1);
    }

    pub(super) fn hear_probe(&mut self) {
        self.ever_received_frame = true;
        self.probes_since_frame = 0;
    }

    /// Discards the counts, which mean nothing while this node has the VIP or no link.
    pub(super) fn suspend(&mut self) {
        self.probes_since_answer = 0;
        self.probes_since_frame = 0;
        self.answers_in_a_row = 0;
    }

    /// Forgets which frames used to arrive, so that the network is accepted as it is.
    pub(super) fn forget(&mut self) {
        self.suspend();
        self.ever_answered = false;
        self.ever_received_frame = false;
    }

    /// Returns true if frames used to arrive, and have stopped.
    pub(super) fn is_cut_off(&self) -> bool {
        self.ever_received_frame && self.probes_since_frame > MISSED_PROBES
    }

    /// Returns true if the other nodes' probes arrive, but the VIP does not answer.
    fn misses_answers(&self) -> bool {
        self.ever_received_frame && self.probes_since_answer > MISSED_PROBES && self.probes_since_frame < MISSED_PROBES
    }

    pub(super) fn answers_have_stopped(&self) -> bool {
        self.misses_answers() && self.ever_answered
    }

    pub(super) fn was_never_answered(&self) -> bool {
        self.misses_answers() && !self.ever_answered && self.expects_answers
    }

    pub(super) fn works_elsewhere(&self) -> bool {
        self.answers_in_a_row >= PROVEN_AFTER_ANSWERS
    }
}
