//! Keeps the quorum while all three machines are shut down together, as by a UPS.
//!
//! A PBX needs its files to stop gracefully, and so needs two daemons. A standby's daemon would exit much sooner than
//! that. It therefore stays while it may be the last partner of a node that can run the PBX.
//!
//! systemd stops a node's vip-agent before its daemon, so a peer without an agent is taken to be shutting down too. Of
//! two daemons that ask at the same time, each sees that the other's agent has gone, and both stay.

use std::time::Duration;

use holdfast_cluster::node::peers::Peers;
use holdfast_health::status::view::is_up;
use holdfast_proto::control::NodeStatus;
use tokio::time::{Instant, sleep};

use crate::notify;

/// How long the daemon waits for the last agent to begin its stop. If it does not, that machine stays up.
const STOP_BEGINS_WITHIN: Duration = Duration::from_secs(30);
const ASK_EVERY: Duration = Duration::from_millis(250);
/// Each look at the peers asks systemd for this much more time. It covers the rest of the daemon's own stop.
const EXTENSION_US: u32 = 90_000_000;

/// What a peer's status means for this node's exit. The default is a peer that is down or has no agent.
#[derive(Clone, Copy, Default)]
struct Peer {
    /// It counts for the quorum, and shows no sign of a shutdown.
    stays: bool,
    /// It runs the PBX or may start it.
    has_units: bool,
    /// How long its agent may take to stop the PBX. This is zero unless the agent is exiting.
    stop_timeout: Duration,
}

impl Peer {
    fn of(status: &NodeStatus) -> Option<Self> {
        let agent = status.agent.as_ref()?;
        let units = agent.units_config.as_ref().filter(|_| agent.stopping);
        Some(Self {
            stays: is_up(status) && !agent.stopping,
            has_units: !agent.units.is_empty(),
            stop_timeout: Duration::from_millis(units.map_or(0, |units| units.stop_timeout_ms)),
        })
    }
}

/// Returns true if the daemon must stay, after it has `waited` this long already.
fn must_stay(peers: &[Peer], waited: Duration) -> bool {
    let is_quorum_without_this = peers.iter().filter(|peer| peer.stays).count() >= 2;
    let needs_quorum = |peer: &Peer| peer.has_units && waited < STOP_BEGINS_WITHIN + peer.stop_timeout;
    !is_quorum_without_this && peers.iter().any(needs_quorum)
}

/// Returns when no peer's PBX depends on this node any more, or when it has had its time to stop.
pub(crate) async fn keep_quorum(peers: &Peers) {
    let began = Instant::now();
    let mut has_logged = false;
    loop {
        notify::send(notify::State::ExtendTimeoutUsec(EXTENSION_US));
        let mut states = Vec::new();
        for name in peers.client.names() {
            let status = peers.fresh_status(&name).await;
            states.push(status.as_ref().and_then(Peer::of).unwrap_or_default());
        }
        if !must_stay(&states, began.elapsed()) {
            return;
        }
        if !std::mem::replace(&mut has_logged, true) {
            tracing::info!("another node's PBX needs this node for the quorum; waiting in case it is shut down too");
        }
        sleep(ASK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STOP_TAKES_S: u64 = 50;
    const STOP_TIMEOUT: Duration = Duration::from_secs(60);

    /// Shuts each machine down at its second in `begins_s`. The first runs the PBX, and the last may be a witness.
    /// Returns the second at which each daemon exits.
    fn shut_down(begins_s: [u64; 3], has_witness: bool) -> [u64; 3] {
        let agent_exits_s = [begins_s[0] + STOP_TAKES_S, begins_s[1], begins_s[2]];
        let state = |node: usize, now_s: u64| {
            if now_s >= agent_exits_s[node] {
                return Peer::default();
            }
            let stays = now_s < begins_s[node];
            Peer {
                stays,
                has_units: !(has_witness && node == 2),
                stop_timeout: if stays { Duration::ZERO } else { STOP_TIMEOUT },
            }
        };
        [0, 1, 2].map(|node| {
            let may_exit = |now_s: &u64| {
                let peers = [1, 2].map(|step| state((node + step) % 3, *now_s));
                !must_stay(&peers, Duration::from_secs(now_s - agent_exits_s[node]))
            };
            (agent_exits_s[node]..10_000).find(may_exit).unwrap()
        })
    }

    #[test]
    fn the_pbx_has_a_quorum_until_it_has_stopped_in_whichever_order_the_machines_go() {
        let seconds = [0, 1, 5, 29];
        for first in seconds {
            for second in seconds {
                for third in seconds {
                    for has_witness in [false, true] {
                        let exits_s = shut_down([first, second, third], has_witness);
                        let pbx_stops_s = first + STOP_TAKES_S;
                        assert_eq!(exits_s[1].max(exits_s[2]), pbx_stops_s, "{first} {second} {third}");
                        assert_eq!(exits_s[0], pbx_stops_s);
                    }
                }
            }
        }
    }

    #[test]
    fn only_the_last_standby_delays_its_reboot_and_not_for_long() {
        let exits_s = shut_down([5000, 0, 1000], false);
        assert_eq!(exits_s[1..], [0, 1000 + STOP_BEGINS_WITHIN.as_secs()]);
    }
}
