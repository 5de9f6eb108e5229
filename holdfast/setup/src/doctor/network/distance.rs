//! Checks that the timers allow for the round-trip time to a peer.

use std::time::Duration;

use holdfast_config::{Timers, Vip, renew_min_lease_limit};

use super::super::finding::{Check, Finding};

const ROUND_TRIP: Check = Check("round-trip");

/// Judges the round trip to the peer `name`. If the election timeout is too short, it advises the smallest that is
/// enough.
pub(super) fn judge(name: &str, round_trip: Duration, timers: &Timers, vip: Option<&Vip>) -> Finding {
    // An election and a switchover take several round trips, so the election timeout must be ten times as long as one.
    // The renewal of the VIP must also succeed if a round trip takes twice as long as measured.
    let is_enough = |election_ticks: &u32| {
        let timers = Timers {
            election_ticks: *election_ticks,
            ..*timers
        };
        let renews = |vip: &Vip| {
            renew_min_lease_limit(&timers, vip.renew_every) + timers.tick >= vip.renew_min_lease + 2 * round_trip
        };
        timers.tick * timers.election_ticks >= 10 * round_trip && vip.is_none_or(renews)
    };
    let measured = format!(
        "The round trip to {name} is {:.1} ms",
        round_trip.as_secs_f64() * 1000.0
    );
    match (timers.election_ticks..=1000).find(is_enough) {
        Some(ticks) if ticks == timers.election_ticks => ROUND_TRIP.ok(format!(
            "{measured}, for which timers.election_ticks = {ticks} is enough."
        )),
        needed => ROUND_TRIP.warning(
            format!("{measured}, so the VIP may lapse while that is the only standby."),
            needed.map_or("Use a nearer machine.".to_owned(), |ticks| {
                format!("Set timers.election_ticks = {ticks}.")
            }),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_timers_are_enough() {
        let vip = Vip::new([10, 0, 0, 9].into(), 24);
        let advice = |ms, election_ticks| {
            judge(
                "n3",
                Duration::from_millis(ms),
                &Timers {
                    election_ticks,
                    ..Timers::default()
                },
                Some(&vip),
            )
            .advice
        };
        assert_eq!(advice(100, 20).unwrap(), "Set timers.election_ticks = 23.");
        assert_eq!((advice(30, 20), advice(100, 23)), (None, None));
    }
}
