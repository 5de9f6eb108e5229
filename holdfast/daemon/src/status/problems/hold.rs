//! The problems of an active node whose role is suspended: why it waits, and for how long.

use holdfast_health::catalog::Kind;
use holdfast_health::status::words;
use holdfast_proto::control::NodeStatus;
use holdfast_replicator::node::view::View;

use super::Problems;

impl Problems<'_> {
    pub(super) fn suspension(&mut self, until_ms: u64) {
        let left_ms = until_ms.saturating_sub(self.now_ms);
        let left = format!("{} s", left_ms.div_ceil(1000));
        let end = format!("{left} from now");
        if self.view.stalled {
            let (what, advice) = match awaited_catch_up(self.view) {
                Some(id) => {
                    let name = self.sources.local.name_of(id);
                    let state = self.sources.peers.state();
                    let theirs = state.peers.get(&name).map(|heard| &heard.status);
                    let advice = "Start the other standby if you can, which ends the wait at once. The PBX keeps running \
                                  and the VIP stays. At the end of the hold the PBX is killed.";
                    (catch_up(&name, theirs, left_ms, &end), advice)
                }
                None => (
                    format!("writes are held because the disks do not respond or cannot be reached, until {end}"),
                    "Check the storage of all nodes and the network between them, and start any node that is down. The \
                     PBX keeps running and the VIP stays. At the end of the hold the PBX is killed.",
                ),
            };
            self.advise(Kind::PbxHeld, what, advice);
            return;
        }
        if left_ms < self.view.hold_ms {
            let what = format!("the PBX is held because there is no quorum, until {end}");
            let advice = "Start a standby or fix the network. The same PBX then continues, unless another node has taken \
                          over. At the end of the hold it is killed.";
            self.advise(Kind::PbxHeld, what, advice);
        }
        let what =
            format!("there is no quorum: requests wait, the VIP is released, and the PBX is kept for {left} more");
        self.raise(Kind::LeaseExpired, what);
    }
}

/// Returns the standby whose catch-up would end the stall: entries arrive there, but it still lacks committed ones.
fn awaited_catch_up(view: &View) -> Option<u64> {
    let catching_up = view
        .peers
        .iter()
        .filter(|(_, peer)| peer.up && !peer.strange && peer.stall.is_none() && peer.last_index < view.committed);
    let nearest = catching_up.max_by_key(|(_, peer)| peer.last_index);
    let is_own_disk_healthy = view.disk.is_none();
    nearest.filter(|_| is_own_disk_healthy).map(|(id, _)| *id)
}

/// Says whether the catch-up of a standby with this status finishes within `hold_left_ms`.
fn catch_up(name: &str, theirs: Option<&NodeStatus>, hold_left_ms: u64, end: &str) -> String {
    let held = format!("writes are held until {name} has caught up");
    let Some(theirs) = theirs.filter(|status| status.lag_left_ms > 0 && status.lag_still_ms == 0) else {
        return format!("{held}; it is not known yet whether that will be before the hold ends {end}");
    };
    let verdict = match theirs.lag_left_ms <= hold_left_ms {
        true => "so it will finish",
        false => "so it will NOT finish",
    };
    format!(
        "{held}; it lacks {} and needs about {}, {verdict} before the hold ends {end}",
        words::bytes(theirs.lag_bytes),
        words::duration(theirs.lag_left_ms.div_ceil(1000))
    )
}

#[cfg(test)]
mod tests {
    use holdfast_replicator::node::view::PeerView;

    use super::*;

    #[test]
    fn only_a_connected_standby_that_lacks_committed_entries_is_awaited() {
        let awaited = |up, last_index| {
            let peer = PeerView {
                up,
                last_index,
                ..PeerView::default()
            };
            awaited_catch_up(&View {
                committed: 9,
                peers: [(2, PeerView::default()), (3, peer)].into(),
                ..View::default()
            })
        };
        assert_eq!(
            [awaited(true, 5), awaited(true, 9), awaited(false, 5)],
            [Some(3), None, None]
        );
    }

    #[test]
    fn the_catch_up_is_compared_with_the_hold() {
        let message = |lag_left_ms| {
            let theirs = NodeStatus {
                lag_bytes: 30 << 20,
                lag_left_ms,
                ..NodeStatus::default()
            };
            catch_up("n3", Some(&theirs), 60_000, "60 s from now")
        };
        assert!(
            message(50_000)
                .ends_with("lacks 30.0 MiB and needs about 50 s, so it will finish before the hold ends 60 s from now")
        );
        assert!(message(70_000).contains("will NOT finish"));
        assert!(message(0).contains("not known yet"));
    }
}
