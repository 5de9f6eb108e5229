//! The keys of the register, the small key-value store that the nodes share outside the replicated log.
//!
//! The register holds the operator's orders, and values that the nodes record for each other. `Orders` is a copy of the
//! whole register. Every entry is an `Order`, which has a revision, an on/off flag and a value as text. When two copies
//! are merged, the higher revision wins. docs/internals/formats.md describes the values.

use std::fmt;

use holdfast_proto::control::{Order, Orders};
use serde::de::DeserializeOwned;

/// Declares an enum of keys, with `parse` and `Display`. The variants above `---` stand for a whole key. Each variant
/// below it stands for a prefix, and its field is the rest of the key.
macro_rules! keys {
    (
        $(#[$about:meta])* $name:ident {
            $($(#[$whole_about:meta])* $whole:ident = $text:literal,)*
            ---
            $($(#[$prefixed_about:meta])* $prefixed:ident($rest:ty) = $prefix:literal,)*
        }
    ) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name<'a> {
            $($(#[$whole_about])* $whole,)*
            $($(#[$prefixed_about])* $prefixed($rest),)*
        }

        impl<'a> $name<'a> {
            /// Returns `None` for a key that only another release uses. The register keeps such a key.
            pub fn parse(text: &'a str) -> Option<Self> {
                $(if text == $text {
                    return Some(Self::$whole);
                })*
                $(if let Some(rest) = text.strip_prefix($prefix) {
                    return Rest::parse(rest).map(Self::$prefixed);
                })*
                None
            }
        }

        impl fmt::Display for $name<'_> {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$whole => out.write_str($text),)*
                    $(Self::$prefixed(rest) => write!(out, "{}{rest}", $prefix),)*
                }
            }
        }
    };
}

keys! {
    /// A key of the register. A variant's field names a node unless its comment says otherwise.
    Key {
        Stop = "stop",
        Maintenance = "maintenance",
        Restart = "restart",
        Clear = "clear",
        /// This order is not stored under its own key. Giving it makes `Record::Vips` cover every address.
        TakeVip = "take-vip",
        /// The value is a command that waits for an idle PBX. There is one such command at a time.
        Waiting = "waiting/idle",
        /// The value is the term whose active node `holdfast drill` has isolated.
        DrillTerm = "drill/term",
        /// A writer reserves a revision before it writes. The revision of this key is the highest one that was
        /// reserved.
        Reserved = "register/reserved",
        /// The entry's time is when an active node first had units.
        HasPbx = "site/has-pbx",
        /// The operator wants no alerts.
        NoAlerts = "site/no-alerts",
        BackupsSetUp = "backup/set-up",
        BackupMaxAge = "backup/max-age-s",
        /// The value has the confirmed rules that delete local recordings and kept versions.
        DeletionRules = "recordings/rules",
        /// The value has the TCP ports on which the PBX listens, and those that it has lost in a move.
        Ports = "ports",
        ---
        /// A stop that has reached no quorum. Only this node obeys it, and it ends when another node leads. The value
        /// is the revision that `Stop` had at the time.
        LocalStop(&'a str) = "stop-on/",
        Drain(&'a str) = "drain/",
        /// An order to restart a part of the PBX. The field is a unit, or `UNIT/SERVICE`.
        RestartPart(&'a str) = "restart/",
        /// The key is on from the beginning of a drill on this node until the drill has failed or the node is a
        /// standby.
        Drilled(&'a str) = "drill/node/",
        /// The value is the transaction id of the configuration that the node has installed last.
        Configured(&'a str) = "configured/",
        /// The entry's time is when the PBX last ran healthily on the node. The value is the fingerprint of that
        /// software.
        Proven(&'a str) = "proven/",
        /// The value has the node's settings that change what callers get, and the differences that were accepted.
        Server(&'a str) = "server/",
        /// The value is a JSON array with the progress of the node's procedures.
        Procedures(&'a str) = "procedures/",
        /// The field is a node and the name of a procedure. The value is the `End` of the last such procedure that has
        /// ended on that node.
        Ended(Pair<'a>) = "ended/",
        /// The field is a job that runs once per cluster. The key records when it last succeeded, and where.
        JobSuccess(&'a str) = "snapshot/",
        /// The last failure of a job on a node. The field is the node and the job.
        JobFailure(Pair<'a>) = "snapshot-failed/",
        BackupCannotStart(&'a str) = "backup/cannot-start/",
        /// The field is the name of a `backups::State`.
        BackupState(&'a str) = "backup/state/",
        /// A node's claim to run a job that runs once per cluster. The field is the job and the node.
        Turn(Pair<'a>) = "turn/",
        /// The value is the fingerprint of the TLS key with which the node has last connected to a peer.
        CurrentKey(&'a str) = "keys/current/",
        /// The value lists the fingerprints of the TLS keys that the node has used before, newest first.
        EarlierKeys(&'a str) = "keys/earlier/",
        /// The field is a node and the fingerprint of its former machine's key.
        ReplacedKey(Pair<'a>) = "keys/replaced/",
        /// A TLS key that no node accepts any more. The field is a node and the key's fingerprint.
        RetiredKey(Pair<'a>) = "keys/retired/",
        /// The value is the revision of the membership with which the node was replaced last.
        Replacement(&'a str) = "keys/replacement/",
        /// The field is the text of a [`Record`]. The daemon also stores the records of a newer agent.
        Record(&'a str) = "record/",
    }
}

keys! {
    /// A value that vip-agent needs to remember across nodes. A variant's field names a unit unless its comment says
    /// otherwise.
    Record {
        /// The VIPs that the cluster has held.
        Vips = "vips",
        ---
        /// A unit, or `UNIT/SERVICE`, that somebody has stopped through systemd or Docker.
        Stopped(&'a str) = "stopped/",
        /// The unit's data may have either of two versions. The value says why.
        Upgrade(&'a str) = "upgrade/",
        /// The images that belong to the unit's data.
        Images(&'a str) = "images/",
        /// The version of the unit's data.
        Version(&'a str) = "version/",
        /// The history of the unit's probes.
        Probes(&'a str) = "probes/",
        /// The field is a node. That node's agent records its past failures here, and the orders that it has completed.
        Agent(&'a str) = "agent/",
    }
}

/// Two names with a slash between them. The first has no slash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pair<'a>(pub &'a str, pub &'a str);

impl fmt::Display for Pair<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.0, self.1)
    }
}

/// The part of a key that follows its prefix.
trait Rest<'a>: Sized {
    fn parse(text: &'a str) -> Option<Self>;
}

impl<'a> Rest<'a> for &'a str {
    fn parse(text: &'a str) -> Option<Self> {
        Some(text)
    }
}

impl<'a> Rest<'a> for Pair<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        text.split_once('/').map(|(first, second)| Self(first, second))
    }
}

impl<'a> Key<'a> {
    /// Returns each key that this release knows, with its order, whether that is on or off.
    pub fn all(orders: &'a Orders) -> impl Iterator<Item = (Self, &'a Order)> {
        (orders.by_key.iter()).filter_map(|(key, order)| Some((Self::parse(key)?, order)))
    }

    /// Returns the key's entry, whether that is on or off.
    pub fn get(self, orders: &Orders) -> Option<&Order> {
        orders.by_key.get(&self.to_string())
    }

    /// Returns the key's entry if it is switched on.
    pub fn in_force(self, orders: &Orders) -> Option<&Order> {
        self.get(orders).filter(|order| order.on)
    }

    /// Parses the key's value as JSON. Returns `None` if the key is not in force, or if its value is not understood.
    pub(crate) fn parsed<T: DeserializeOwned>(self, orders: &Orders) -> Option<T> {
        serde_json::from_str(&self.in_force(orders)?.value).ok()
    }

    /// Returns the revision of the key's entry, or 0 if the key was never written.
    pub fn revision(self, orders: &Orders) -> u64 {
        self.get(orders).map_or(0, |order| order.revision)
    }

    /// Writes the key as the register does.
    #[cfg(test)]
    pub(crate) fn write(self, orders: &mut Orders, value: &str) {
        let order = orders.by_key.entry(self.to_string()).or_default();
        order.revision += 1;
        order.on = true;
        value.clone_into(&mut order.value);
    }

    /// Returns the agent's record that this key stands for, if it is one that this release knows.
    pub fn record(self) -> Option<Record<'a>> {
        match self {
            Self::Record(text) => Record::parse(text),
            _ => None,
        }
    }

    /// Returns true for an operator's command, as opposed to something that a node has recorded.
    pub fn is_command(self) -> bool {
        use Key::*;
        matches!(
            self,
            Stop | Maintenance | Restart | Clear | TakeVip | LocalStop(_) | Drain(_) | RestartPart(_)
        )
    }
}

impl Record<'_> {
    /// Returns the record's whole key in the register.
    pub fn key(self) -> String {
        Key::Record(&self.to_string()).to_string()
    }

    /// Returns true if the next active node must know the record. Such a record is sent to the peers at once.
    pub fn is_urgent(self) -> bool {
        !matches!(self, Self::Probes(_) | Self::Agent(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Earlier releases have stored keys with these texts, so the texts must not change.
    #[test]
    fn keys_keep_their_text() {
        for (key, text) in [
            (Key::Stop, "stop"),
            (Key::Restart, "restart"),
            (Key::RestartPart("pbx/media"), "restart/pbx/media"),
            (Key::LocalStop("n1"), "stop-on/n1"),
            (Key::JobSuccess("backup"), "snapshot/backup"),
            (Key::JobFailure(Pair("n1", "backup")), "snapshot-failed/n1/backup"),
            (Key::Turn(Pair("backup", "n1")), "turn/backup/n1"),
            (Key::ReplacedKey(Pair("n1", "ab")), "keys/replaced/n1/ab"),
            (Key::Replacement("n1"), "keys/replacement/n1"),
            (Key::Record("stopped/pbx"), &Record::Stopped("pbx").key()),
        ] {
            assert_eq!((key.to_string().as_str(), Key::parse(text)), (text, Some(key)));
        }
        assert_eq!(Key::parse("of-a-newer-release/n1"), None);
    }
}
