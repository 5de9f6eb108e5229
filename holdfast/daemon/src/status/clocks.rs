//! Detects wall clocks that differ between nodes. Files get their times from the active node's clock, so a failover
//! would make those times jump.

use holdfast_cluster::node::peers::Heard;
use holdfast_health::status::words;

/// The smallest difference that is reported. The answer that carries a peer's time may be delayed by half of this.
/// Synchronized clocks differ by milliseconds.
const SKEW_MS_MIN: u64 = 3_000;

/// Returns a message if this node's clock differs from the clocks of all peers. If only a peer's clock is wrong, that
/// peer reports it.
pub(crate) fn describe_skew<'a>(peers: impl Iterator<Item = (&'a String, &'a Heard)>) -> Option<String> {
    let skew_ms = |heard: &Heard| heard.unix_ms.abs_diff(heard.status.unix_ms);
    let (peer, heard) = peers.min_by_key(|(_, heard)| skew_ms(heard))?;
    let side = if heard.unix_ms < heard.status.unix_ms {
        "behind"
    } else {
        "ahead of"
    };
    (skew_ms(heard) >= SKEW_MS_MIN).then(|| {
        format!(
            "its clock is {} {side} {peer}'s",
            words::duration(skew_ms(heard) / 1000)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::control::NodeStatus;

    fn message(own: u64, theirs: [u64; 2]) -> Option<String> {
        let heard = theirs.map(|unix_ms| Heard {
            status: NodeStatus {
                unix_ms,
                ..NodeStatus::default()
            },
            unix_ms: own,
            at_ms: 0,
        });
        let names = ["n2", "n3"].map(str::to_owned);
        describe_skew(names.iter().zip(&heard))
    }

    #[test]
    fn a_wrong_clock_is_reported_by_its_own_node() {
        const HOUR: u64 = 3_600_000;
        let now = 1000 * HOUR;
        assert_eq!(message(now, [now - 1_400, now]), None);
        assert_eq!(message(now, [now + HOUR, now]), None);
        let behind = message(now, [now + 2 * HOUR, now + HOUR]);
        assert_eq!(behind.as_deref(), Some("its clock is 1 h 0 min behind n3's"));
        let ahead = message(now, [now - 5_000, now - HOUR]);
        assert_eq!(ahead.as_deref(), Some("its clock is 5 s ahead of n2's"));
    }
}
