//! What a standby learns about the VIP from the network.
//!
//! Every node probes for the VIP, so a standby receives the active node's answers and the other nodes' probes. Probes
//! without answers mean that the active node is at fault. Neither means that the standby itself is cut off. Some networks
//! never pass these frames between servers, so only frames that used to arrive and have stopped can move the PBX.

/// This many probes in a row must go unanswered.
const MISSED_PROBES: u32 = 3;
/// After this many answered probes in a row, the VIP evidently works on another node.
const PROVEN_AFTER_ANSWERS: u32 = 15;

#[derive(Default)]
pub(super) struct Witness {
    /// The active node is a peer that holds the VIP and knows of no fault. Missed probes count only then.
    expects_answers: bool,
    ever_answered: bool,
    ever_heard: bool,
    /// The probes that were sent since the last answer, and since the last frame of either kind.
    since_answer: u32,
    since_frame: u32,
    answers: u32,
}

impl Witness {
    pub(super) fn expect_answers(&mut self, expected: bool) {
        if expected && !self.expects_answers {
            self.since_answer = 0;
        }
        self.expects_answers = expected;
    }

    pub(super) fn probe_sent(&mut self) {
        if self.since_answer > 0 {
            self.answers = 0;
        }
        if self.expects_answers {
            self.since_answer = self.since_answer.saturating_add(1);
            self.since_frame = self.since_frame.saturating_add(1);
        }
    }

    pub(super) fn hear_answer(&mut self) {
        self.hear_probe();
        (self.ever_answered, self.since_answer) = (true, 0);
        self.answers = self.answers.saturating_add(1);
    }

    pub(super) fn hear_probe(&mut self) {
        (self.ever_heard, self.since_frame) = (true, 0);
    }

    /// Discards the counts. They say nothing while this node has the role or no link.
    pub(super) fn suspend(&mut self) {
        (self.since_answer, self.since_frame, self.answers) = (0, 0, 0);
    }

    /// Accepts the network as it is now.
    pub(super) fn forget(&mut self) {
        self.suspend();
        (self.ever_answered, self.ever_heard) = (false, false);
    }

    /// The other nodes' probes used to arrive, and now nothing does.
    pub(super) fn is_cut_off(&self) -> bool {
        self.ever_heard && self.since_frame > MISSED_PROBES
    }

    /// The other nodes' probes arrive, but the VIP does not answer.
    fn misses_answers(&self) -> bool {
        self.ever_heard && self.since_answer > MISSED_PROBES && self.since_frame < MISSED_PROBES
    }

    pub(super) fn answers_have_stopped(&self) -> bool {
        self.misses_answers() && self.ever_answered
    }

    pub(super) fn was_never_answered(&self) -> bool {
        self.misses_answers() && !self.ever_answered && self.expects_answers
    }

    pub(super) fn works_elsewhere(&self) -> bool {
        self.answers >= PROVEN_AFTER_ANSWERS
    }
}
