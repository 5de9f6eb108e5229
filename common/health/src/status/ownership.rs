//! Tracks which orders belong to a procedure, and which procedures have ended.
//!
//! A procedure is a command of several recorded steps, such as `holdfast migrate`. It may give the same orders as an
//! operator, such as a stop or a drain. Orders are entries of the register, the key-value store that the nodes share.
//! The rules are:
//!
//! 1. An order that a procedure has given has the procedure's [`Owner`] in its value. An operator's order has none.
//! 2. A procedure neither replaces nor ends an order that somebody else has given.
//! 3. An operator's order replaces that of a procedure, and so outlasts the procedure.
//! 4. Once `holdfast leave` has stopped or drained the other servers, an operator can neither give nor end a stop, nor
//!    end a drain, while that command may still be running.

use std::fmt;

use holdfast_proto::control::{Order, Orders};

use crate::status::keys::{Key, Pair};
use crate::status::orders::local_stop_on;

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
    /// Parses an order's value. The owner is its last two words, because the value of `Key::LocalStop` has a revision
    /// before them.
    pub fn parse(text: &'a str) -> Option<Self> {
        let mut words = text.rsplit(' ');
        let id = words.next()?.parse().ok()?;
        Some(Self {
            name: words.next()?,
            id,
        })
    }

    /// Returns the procedure that has given the order, or `None` for an operator's order.
    pub fn of(order: &'a Order) -> Option<Self> {
        Self::parse(&order.value)
    }

    /// Returns true if this procedure's request to give (`on`) or end the order should be written to the register.
    pub fn may_set(self, given: &Orders, key: Key<'_>, on: bool) -> bool {
        let in_force = match key {
            Key::LocalStop(node) => local_stop_on(given, node),
            _ => key.in_force(given),
        };
        match in_force {
            Some(order) => Owner::of(order) == Some(self),
            // Ending an order that is not in force is normally skipped. A stop is the exception, because ending it asks
            // for a start, which also works during maintenance.
            None => on || matches!(key, Key::Stop | Key::LocalStop(_)),
        }
    }
}

/// How long rule 4 applies. A server that leaves the cluster stops its daemon and starts the PBX before it takes its
/// peers out of service. After this time it counts as lost, and the operator may let the peers serve.
const LEAVES_WITHIN_MS: u64 = 120_000;

/// Applies rule 4. Returns the node that is leaving the cluster, if that forbids an operator to give or end this order.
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

/// Records that a procedure has ended. Procedures with the same name on the same node have rising ids, so the record
/// covers all earlier ones too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct End {
    pub id: u64,
    /// True if `holdfast procedure abort --force` has ended the procedure, so no other node may complete it.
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

    /// Returns true if the procedure with this id has ended. A procedure that release 0.3.0 has begun has the id 0.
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
            let mut given = Orders::default();
            key.write(&mut given, value);
            for on in [true, false] {
                assert_eq!(own.may_set(&given, key, on), may_set, "{key} {value:?}");
            }
        }
    }
}
