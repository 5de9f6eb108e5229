//! The operator's standing orders: their keys, and how two nodes' copies are merged.

use holdfast_proto::control::{Order, Orders};

pub const STOP: &str = "stop";
pub const MAINTENANCE: &str = "maintenance";
pub const RESTART: &str = "restart";
pub const CLEAR: &str = "clear";
const LOCAL_STOP_PREFIX: &str = "stop-on/";
pub const DRAIN_PREFIX: &str = "drain/";

/// These keys are no orders. They record when `holdfast snapshot run --once-per-cluster` last succeeded, and where.
pub const SNAPSHOT_PREFIX: &str = "snapshot/";

/// The rest of such a key is a unit, or `UNIT/SERVICE`.
pub const RESTART_PREFIX: &str = "restart/";
/// These keys are no orders. They hold what vip-agent needs to remember across nodes.
pub const RECORD_PREFIX: &str = "record/";

/// The rest of such a record's key is a unit, or `UNIT/SERVICE`, that somebody has stopped through systemd or Docker.
pub const STOPPED_RECORD: &str = "stopped/";
/// The rest of such a record's key is a unit whose data may have either of two versions. The value says why.
pub const UPGRADE_RECORD: &str = "upgrade/";
/// These records have the images and the version that belong to the data of a unit.
pub const IMAGES_RECORD: &str = "images/";
pub const VERSION_RECORD: &str = "version/";
/// This record lists the VIPs that the cluster has held.
pub const VIPS_RECORD: &str = "vips";
/// This order is not stored. It makes `VIPS_RECORD` cover every address.
pub const TAKE_VIP: &str = "take-vip";

/// Returns true for a record that the next active node must know, so that it is sent to the peers at once.
pub fn is_urgent(key: &str) -> bool {
    key.strip_prefix(RECORD_PREFIX).is_some_and(|key| {
        [
            STOPPED_RECORD,
            UPGRADE_RECORD,
            IMAGES_RECORD,
            VERSION_RECORD,
            VIPS_RECORD,
        ]
        .iter()
        .any(|it| key.starts_with(it))
    })
}

/// The value is the term whose active node `holdfast drill` has isolated.
pub const DRILL: &str = "drill/term";

/// The value is a command that waits for an idle PBX. There is one such command at a time.
pub const WAITING: &str = "waiting/idle";

/// The key, below `RECORD_PREFIX`, under which a node's agent keeps its failures and the orders that it has completed.
pub fn agent_record(node: &str) -> String {
    format!("agent/{node}")
}

/// Returns the command that waits for an idle PBX, unless a later order has cancelled it.
pub fn waiting(orders: &Orders) -> Option<&Order> {
    in_force(orders, WAITING).filter(|order| cancelled_by(orders, order.revision).is_none())
}

/// Returns a later order that conflicts with the waiting command of this revision, with its key.
pub fn cancelled_by(orders: &Orders, revision: u64) -> Option<(&str, &Order)> {
    let conflicts = |key: &str| {
        [STOP, MAINTENANCE, RESTART, WAITING].contains(&key)
            || key.starts_with(DRAIN_PREFIX)
            || key.starts_with(RESTART_PREFIX)
    };
    let later = orders.by_key.iter().filter(|(_, order)| order.revision > revision);
    // An order that was taken back has still come in between.
    let conflicting = later.filter(|(key, order)| conflicts(key) || (order.on && key.starts_with(LOCAL_STOP_PREFIX)));
    conflicting
        .max_by_key(|(_, order)| (order.revision, order.on))
        .map(|(key, order)| (key.as_str(), order))
}

/// Lets a node whose software differs take over from, or as, an older release. The value is the term in which the switchover was requested.
pub fn force(node: &str) -> String {
    format!("force/{node}")
}

/// Returns the orders with this prefix, each with the rest of its key.
pub fn below<'a>(orders: &'a Orders, prefix: &'a str) -> impl Iterator<Item = (String, &'a Order)> {
    orders
        .by_key
        .iter()
        .filter_map(move |(key, order)| Some((key.strip_prefix(prefix)?.to_owned(), order)))
}

/// Returns true for an operator's command, as opposed to something that a node has recorded.
pub fn is_command(key: &str) -> bool {
    !key.contains('/')
        || [DRAIN_PREFIX, RESTART_PREFIX, LOCAL_STOP_PREFIX]
            .iter()
            .any(|prefix| key.starts_with(prefix))
}

/// The time of this key is when the PBX last ran healthily on the node, and its value the fingerprint of that software.
pub fn proven(node: &str) -> String {
    format!("proven/{node}")
}

pub fn drain(node: &str) -> String {
    format!("{DRAIN_PREFIX}{node}")
}

/// The key of a stop that only this node obeys, and that ends when another leads. Its value is the revision that `STOP` had then.
pub fn local_stop(node: &str) -> String {
    format!("{LOCAL_STOP_PREFIX}{node}")
}

/// Returns the order that keeps the PBX stopped on this node, if there is one.
pub fn stop_on<'a>(orders: &'a Orders, node: &str) -> Option<&'a Order> {
    let is_current = |local: &&Order| local.value == revision(orders, STOP).to_string();
    in_force(orders, STOP).or_else(|| in_force(orders, &local_stop(node)).filter(is_current))
}

/// The order with this key, if it is switched on.
pub fn in_force<'a>(orders: &'a Orders, key: &str) -> Option<&'a Order> {
    orders.by_key.get(key).filter(|order| order.on)
}

/// Returns 0 if the order was never given.
pub fn revision(orders: &Orders, key: &str) -> u64 {
    orders.by_key.get(key).map_or(0, |order| order.revision)
}

/// Returns true if the last `holdfast clear`, of which this node learned at `heard_unix_ms`, covers an event. The clock
/// of the node that gave the command may have been ahead, so nothing counts that happened after this node learned of it.
pub fn is_cleared(orders: &Orders, heard_unix_ms: u64, event_unix_ms: u64) -> bool {
    in_force(orders, CLEAR).is_some_and(|clear| event_unix_ms <= clear.unix_ms.min(heard_unix_ms))
}

/// Marks a failure that is about to be stored with the revision of the last `holdfast clear`.
pub fn until_cleared(orders: &Orders, text: &str) -> String {
    format!("{} {text}", revision(orders, CLEAR))
}

/// Returns the text that was given to `until_cleared`, unless there has been a `holdfast clear` since.
pub fn unless_cleared<'a>(orders: &Orders, value: &'a str) -> Option<&'a str> {
    value.strip_prefix(&until_cleared(orders, ""))
}

/// Takes over each of their orders that is newer, and returns whether there was one.
pub fn merge(own: &mut Orders, theirs: &Orders) -> bool {
    // An older release passes an order on without its value. The complete copy wins.
    let rank = |order: &Order| {
        (
            order.revision,
            order.node.clone(),
            order.unix_ms,
            order.on,
            order.value.clone(),
        )
    };
    let mut is_changed = false;
    for (key, order) in &theirs.by_key {
        if own.by_key.get(key).is_none_or(|known| rank(known) < rank(order)) {
            own.by_key.insert(key.clone(), order.clone());
            is_changed = true;
        }
    }
    if own.configuration.as_ref().map(rank) < theirs.configuration.as_ref().map(rank) {
        own.configuration.clone_from(&theirs.configuration);
        is_changed = true;
    }
    is_changed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn orders(rows: &[(&str, u64, &str, bool)]) -> Orders {
        let row = |&(key, revision, node, on): &(&str, u64, &str, bool)| {
            let order = Order {
                value: String::new(),
                revision,
                node: node.to_owned(),
                on,
                unix_ms: 0,
            };
            (key.to_owned(), order)
        };
        Orders {
            by_key: rows.iter().map(row).collect(),
            ..Orders::default()
        }
    }

    #[test]
    fn a_clear_from_a_clock_that_is_ahead_hides_nothing_later() {
        let (now, earlier) = (5000, until_cleared(&Orders::default(), "earlier"));
        let mut given = orders(&[(CLEAR, 1, "n1", true)]);
        given.by_key.get_mut(CLEAR).unwrap().unix_ms = now + 8 * 3_600_000;
        assert!(is_cleared(&given, now, now - 1000) && !is_cleared(&given, now, now + 3_600_000));
        assert_eq!(unless_cleared(&given, &earlier), None);
        assert_eq!(unless_cleared(&given, &until_cleared(&given, "later")), Some("later"));
    }

    #[test]
    fn only_a_later_order_cancels_a_waiting_command() {
        let waits =
            |key, revision| waiting(&orders(&[(WAITING, 4, "n1", true), (key, revision, "n2", true)])).is_some();
        for key in [STOP, MAINTENANCE, RESTART, "drain/n2", "restart/pbx", "stop-on/n2"] {
            assert!(waits(key, 2) && !waits(key, 6), "{key}");
        }
        assert!(waits(CLEAR, 6) && waits("record/probes/pbx", 9));
    }

    #[test]
    fn two_nodes_agree_after_merging_in_either_direction() {
        let one = orders(&[(STOP, 2, "n1", false), (MAINTENANCE, 1, "n1", false)]);
        let two = orders(&[
            (STOP, 1, "n3", true),
            (MAINTENANCE, 1, "n2", true),
            (CLEAR, 4, "n2", true),
        ]);
        let (mut first, mut second) = (one.clone(), two.clone());
        assert!(merge(&mut first, &two) && merge(&mut second, &one));
        assert_eq!(first, second);
        assert!(in_force(&first, STOP).is_none() && in_force(&first, MAINTENANCE).is_some());
        assert_eq!(revision(&first, CLEAR), 4);
        assert!(!merge(&mut first, &one));
    }
}
