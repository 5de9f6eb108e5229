//! What the register knows about procedures: which orders they own, and which of them have ended.
//!
//! 1. An order that a procedure has given has the procedure's [`Owner`] in its value. An operator's order has none.
//! 2. A procedure neither replaces nor ends an order that somebody else has given.
//! 3. An operator's order replaces that of a procedure, and so outlasts it.
//! 4. Once `holdfast leave` keeps the other servers out, no stop or drain can be ended while it may still be running.

use std::fmt;

use holdfast_proto::control::{Order, Orders};

use crate::keys::{Key, Pair};
use crate::orders::local_stop_on;

/// A procedure, by its name and its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner<'a> {
    pub name: &'a str,
    pub id: u64,
}

impl fmt::Display for Owner<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.name, self.id)
    }
}

impl<'a> Owner<'a> {
    /// Reads the last two words, because a stop of one node has another word before them.
    pub fn parse(text: &'a str) -> Option<Self> {
        let mut words = text.rsplit(' ');
        let id = words.next()?.parse().ok()?;
        Some(Self {
            name: words.next()?,
            id,
        })
    }

    /// Returns `None` for an operator's order.
    pub fn of(order: &'a Order) -> Option<Self> {
        Self::parse(&order.value)
    }

    /// Returns true if this procedure's wish to give or end an order is to be written.
    pub fn may_set(self, given: &Orders, key: Key<'_>, on: bool) -> bool {
        let in_force = match key {
            Key::LocalStop(node) => local_stop_on(given, node),
            _ => key.in_force(given),
        };
        match in_force {
            Some(order) => Owner::of(order) == Some(self),
            // Ending a stop that is not in force asks for a start, which also works during maintenance.
            None => on || matches!(key, Key::Stop | Key::LocalStop(_)),
        }
    }
}

/// A server that leaves stops its daemon and starts the PBX before it takes its peers out. After this time it counts as
/// lost, and the operator may let the peers serve.
const LEAVES_WITHIN_MS: u64 = 120_000;

/// Returns the node that is leaving the cluster, if that forbids an operator to give or end this order.
pub fn leaving_node<'a>(given: &'a Orders, key: Key<'_>, on: bool, now_unix_ms: u64) -> Option<&'a str> {
    // A stop would come too late, because the PBX is about to start on a server that obeys no orders.
    let interferes = key == Key::Stop || (matches!(key, Key::Drain(_)) && !on);
    let is_of_leave = |(key, order): &(Key<'_>, &Order)| {
        matches!(key, Key::Stop | Key::Drain(_))
            && order.on
            && Owner::of(order).is_some_and(|owner| owner.name == "leave")
            && order.unix_ms.abs_diff(now_unix_ms) < LEAVES_WITHIN_MS
    };
    let found = Key::all(given).find(is_of_leave).filter(|_| interferes);
    found.map(|(_, order)| order.node.as_str())
}

/// The end of a procedure. The ids of those with one name on one node rise, so it also stands for all earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct End {
    pub id: u64,
    /// `holdfast procedure abort --force` has ended it, so no other node may complete it.
    pub is_forgotten: bool,
}

impl fmt::Display for End {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}{}", self.id, if self.is_forgotten { " forgotten" } else { "" })
    }
}

impl End {
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        Some(Self {
            id: words.next()?.parse().ok()?,
            is_forgotten: words.next() == Some("forgotten"),
        })
    }

    /// Returns the last end that the register has for the procedures of this name on this node.
    pub fn recorded(given: &Orders, node: &str, name: &str) -> Option<Self> {
        Self::parse(&Key::Ended(Pair(node, name)).in_force(given)?.value)
    }

    /// Returns true if the procedure with this id has ended. One of release 0.3.0 has the id 0.
    pub fn covers(self, id: u64) -> bool {
        id <= self.id
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_procedure_changes_only_its_own_orders() {
        let own = Owner { name: "leave", id: 7 };
        for (key, value, may_set) in [
            (Key::Stop, "leave 7", true),
            (Key::Stop, "leave 6", false),
            (Key::Drain("n2"), "", false),
            (Key::LocalStop("n1"), "0 leave 7", true),
            (Key::LocalStop("n1"), "0", false),
            // A later `holdfast pbx start` has ended this one.
            (Key::LocalStop("n1"), "4", true),
        ] {
            let order = Order {
                on: true,
                value: value.to_owned(),
                ..Order::default()
            };
            let given = Orders {
                by_key: [(key.to_string(), order)].into(),
                ..Orders::default()
            };
            for on in [true, false] {
                assert_eq!(own.may_set(&given, key, on), may_set, "{key} {value:?}");
            }
        }
    }
}
