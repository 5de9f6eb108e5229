//! Decides which of the operator's orders count, and merges two nodes' copies of them.
//!
//! An order, such as `holdfast pbx stop`, stays in force until it is ended. Orders are entries of the register, the
//! key-value store that the nodes share outside the log. A later write has a higher revision.

use holdfast_proto::control::{Order, Orders};

use crate::status::keys::Key;

/// Returns the command that waits for an idle PBX, unless a later order has cancelled it.
pub fn waiting(orders: &Orders) -> Option<&Order> {
    Key::Waiting
        .in_force(orders)
        .filter(|order| cancelled_by(orders, order.revision).is_none())
}

/// Returns a later order that conflicts with the waiting command of this revision, with its key.
pub fn cancelled_by(orders: &Orders, revision: u64) -> Option<(&str, &Order)> {
    let conflicts = |(key, order): &(&String, &Order)| match Key::parse(key) {
        // These conflict even if they are off, because ending an order is a later command too.
        Some(Key::Stop | Key::Maintenance | Key::Restart | Key::Waiting | Key::Drain(_) | Key::RestartPart(_)) => true,
        Some(Key::LocalStop(_)) => order.on,
        _ => false,
    };
    let later = orders.by_key.iter().filter(|(_, order)| order.revision > revision);
    let conflicting = later.filter(conflicts);
    conflicting
        .max_by_key(|(_, order)| (order.revision, order.on))
        .map(|(key, order)| (key.as_str(), order))
}

/// Returns the order that keeps the PBX stopped on this node, if there is one.
pub fn stop_on<'a>(orders: &'a Orders, node: &str) -> Option<&'a Order> {
    Key::Stop.in_force(orders).or_else(|| local_stop_on(orders, node))
}

/// Returns the stop that only this node obeys, because it has reached no quorum.
///
/// Such a stop counts only until the next `holdfast pbx stop` or `start`. Its value begins with the revision that
/// `Key::Stop` had when it was given, and either command raises that revision.
pub(crate) fn local_stop_on<'a>(orders: &'a Orders, node: &str) -> Option<&'a Order> {
    let revision = Key::Stop.revision(orders).to_string();
    (Key::LocalStop(node).in_force(orders)).filter(|local| local.value.split(' ').next() == Some(&revision))
}

/// Returns true if the last `holdfast clear` has acknowledged an event that happened at `event_unix_ms`.
///
/// `heard_unix_ms` is when this node learned of the command. The clock of the node that gave the command may have been
/// ahead, so an event after that time never counts as cleared.
pub fn is_cleared(orders: &Orders, heard_unix_ms: u64, event_unix_ms: u64) -> bool {
    Key::Clear
        .in_force(orders)
        .is_some_and(|clear| event_unix_ms <= clear.unix_ms.min(heard_unix_ms))
}

/// Prefixes the text of a failure that is about to be stored with the revision of the last `holdfast clear`.
/// `unless_cleared` reads it back.
pub fn until_cleared(orders: &Orders, text: &str) -> String {
    format!("{} {text}", Key::Clear.revision(orders))
}

/// Returns the text that was given to `until_cleared`, unless there has been a `holdfast clear` since.
pub fn unless_cleared<'a>(orders: &Orders, value: &'a str) -> Option<&'a str> {
    value.strip_prefix(&until_cleared(orders, ""))
}

/// Copies each entry of `theirs` into `own` if it is newer. Returns true if `own` has changed.
pub fn merge(own: &mut Orders, theirs: &Orders) -> bool {
    // The revision decides. The other fields break a tie, so that all nodes choose the same entry.
    fn rank(order: &Order) -> (u64, &String, u64, bool, &String) {
        (order.revision, &order.node, order.unix_ms, order.on, &order.value)
    }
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
        let mut given = orders(&[("clear", 1, "n1", true)]);
        given.by_key.get_mut("clear").unwrap().unix_ms = now + 8 * 3_600_000;
        assert!(is_cleared(&given, now, now - 1000) && !is_cleared(&given, now, now + 3_600_000));
        assert_eq!(unless_cleared(&given, &earlier), None);
        assert_eq!(unless_cleared(&given, &until_cleared(&given, "later")), Some("later"));
    }

    #[test]
    fn only_a_later_order_cancels_a_waiting_command() {
        let waits =
            |key, revision| waiting(&orders(&[("waiting/idle", 4, "n1", true), (key, revision, "n2", true)])).is_some();
        for key in [
            "stop",
            "maintenance",
            "restart",
            "drain/n2",
            "restart/pbx",
            "stop-on/n2",
        ] {
            assert!(waits(key, 2) && !waits(key, 6), "{key}");
        }
        assert!(waits("clear", 6) && waits("record/probes/pbx", 9));
    }

    #[test]
    fn two_nodes_agree_after_merging_in_either_direction() {
        let one = orders(&[("stop", 2, "n1", false), ("maintenance", 1, "n1", false)]);
        let two = orders(&[
            ("stop", 1, "n3", true),
            ("maintenance", 1, "n2", true),
            ("clear", 4, "n2", true),
        ]);
        let (mut first, mut second) = (one.clone(), two.clone());
        assert!(merge(&mut first, &two) && merge(&mut second, &one));
        assert_eq!(first, second);
        assert!(Key::Stop.in_force(&first).is_none() && Key::Maintenance.in_force(&first).is_some());
        assert_eq!(Key::Clear.revision(&first), 4);
        assert!(!merge(&mut first, &one));
    }
}
