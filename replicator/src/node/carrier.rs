//! Decides when an active node hands over because the VIP's interface has lost its carrier.

/// The carrier must be gone for this long, which is a little less than a link cut needs to cause a failover.
const LOST_MS: u64 = 700;
/// The ports of a restarted switch return one by one. A standby whose port is first must be ahead for this long.
const STANDBY_AHEAD_MS: u64 = 5000;

#[derive(Default)]
pub(super) struct CarrierLoss {
    due_ms: Option<u64>,
}

impl CarrierLoss {
    /// `confirmed_ms` is the time of the last heartbeat that a standby answered. If it stops advancing, replication has
    /// lost its link too, and stopping the PBX would achieve nothing.
    pub(super) fn is_handover_due(&mut self, now_ms: u64, is_lost: bool, has_standby: bool, confirmed_ms: u64) -> bool {
        self.due_ms = match (is_lost, has_standby) {
            (false, _) => None,
            (true, false) => Some(now_ms + STANDBY_AHEAD_MS),
            (true, true) => self.due_ms.or(Some(now_ms + LOST_MS)),
        };
        self.due_ms.is_some_and(|due_ms| confirmed_ms >= due_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_role_moves_only_to_a_standby_that_is_reachable_and_steadily_better() {
        let due = |lost_until: u64, standby_from: u64, confirmed_until: u64| {
            let mut loss = CarrierLoss::default();
            (0..60_000)
                .find(|&now| loss.is_handover_due(now, now < lost_until, now >= standby_from, now.min(confirmed_until)))
        };
        assert_eq!(due(u64::MAX, 0, u64::MAX), Some(LOST_MS));
        assert_eq!(due(500, 0, u64::MAX), None, "a short flap");
        assert_eq!(due(u64::MAX, 0, 0), None, "replication uses the same link");
        assert_eq!(due(33_000, 30_001, u64::MAX), None, "a switch restarts");
        assert_eq!(due(u64::MAX, 30_001, u64::MAX), Some(35_000));
    }
}
