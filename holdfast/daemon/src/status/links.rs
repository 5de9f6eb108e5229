//! This node's connections to its peers, as it reports them to the others.

use holdfast_proto::control::{Connection, Link};
use holdfast_replicator::node::view::View;

use crate::status::Sources;

/// A peer that has been silent on both ports for this long counts as no longer heard.
const HEARD_MS: u64 = 3_000;

pub(crate) fn of(sources: &Sources, view: &View, now_ms: u64) -> Vec<Link> {
    let current = sources.local.live.current();
    let (remote, is_leader) = (&sources.local.live.remote, view.leader == Some(sources.local.id().0));
    let state = sources.peers.state();
    let link = |(id, peer): (u64, &holdfast_config::Node)| {
        let stream = view.peers.get(&id);
        let (error, since_ms) = stream
            .and_then(|stream| stream.down.clone())
            .unwrap_or((String::new(), now_ms));
        let answered_ms = state.peers.get(&peer.name).map(|heard| heard.at_ms);
        let heard_ms = stream
            .map(|stream| stream.heard_ms)
            .filter(|at| *at > 0)
            .max(answered_ms);
        let stall = stream.and_then(|stream| stream.stall);
        // A peer that has never reported its log has the index 0.
        let known = stream.filter(|stream| is_leader && stream.last_index > 0 && !stream.other_history);
        let last_index = known.map(|stream| stream.last_index);
        let round_trip = remote.round_trips.lock().get(&id).copied().unwrap_or_default();
        Link {
            behind_ms: last_index.map_or(0, |index| remote.timeline.lock().age_after(index, now_ms)),
            is_further_behind: last_index.is_some_and(|index| remote.timeline.lock().begins_after(index)),
            round_trip_us: round_trip.as_micros() as u64,
            peer: peer.name.clone(),
            replication: Some(Connection {
                port: peer.replication_port.into(),
                error,
                for_ms: now_ms.saturating_sub(since_ms),
            }),
            control: Some(Connection {
                port: peer.control_port.into(),
                error: state.silent.get(&peer.name).cloned().unwrap_or_default(),
                for_ms: 0,
            }),
            silent_ms: heard_ms.map(|at| now_ms.saturating_sub(at)),
            heard_for_ms: 0,
            stalled_ms: stall.map_or(0, |stall| now_ms.saturating_sub(stall.since_ms)),
            lag_bytes: stall.and_then(|stall| stall.bytes).unwrap_or(0),
        }
    };
    let mut links: Vec<Link> = current.peers().map(link).collect();
    drop(state);
    add_durations(sources, &mut links, now_ms);
    links
}

fn add_durations(sources: &Sources, links: &mut [Link], now_ms: u64) {
    let heard = |link: &Link| {
        link.silent_ms
            .filter(|ms| *ms < HEARD_MS)
            .map(|_| format!("heard {}", link.peer))
    };
    let failing = |link: &Link| {
        let control = link.control.as_ref().filter(|control| !control.error.is_empty());
        control.map(|_| format!("failing {}", link.peer))
    };
    let conditions = links.iter().flat_map(|link| [heard(link), failing(link)]).flatten();
    let onsets = sources.memory.links.observe(now_ms, conditions.map(|key| (key, 0)));
    let age_ms = |key: Option<String>| key.map_or(0, |key| onsets[&key].age_ms);
    for link in links {
        link.heard_for_ms = age_ms(heard(link));
        let for_ms = age_ms(failing(link));
        link.control.get_or_insert_default().for_ms = for_ms;
    }
}
