//! The keys of the register. docs/formats.md describes their values.

use std::fmt;

use holdfast_proto::control::{Order, Orders};

/// Declares an enum of keys, each with its text. A variant with a field is a prefix, and the field is the rest of the key.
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
            /// Returns `None` for a key of a newer release.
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
    /// The field names a node unless the comment says otherwise.
    Key {
        Stop = "stop",
        Maintenance = "maintenance",
        Restart = "restart",
        Clear = "clear",
        /// This order is not stored. It makes `Record::Vips` cover every address.
        TakeVip = "take-vip",
        /// The value is a command that waits for an idle PBX. There is one such command at a time.
        Waiting = "waiting/idle",
        /// The value is the term whose active node `holdfast drill` has isolated.
        DrillTerm = "drill/term",
        /// The revision of this key is the highest one that a writer has reserved.
        Reserved = "register/reserved",
        BackupsSetUp = "backup/set-up",
        BackupMaxAge = "backup/max-age-s",
        /// The value has the confirmed rules that delete local recordings and kept versions.
        DeletionRules = "recordings/rules",
        /// The value has the TCP ports on which the PBX listens, and those that it has lost in a move.
        Ports = "ports",
        ---
        /// A stop that only this node obeys, and that ends when another leads. Its value is the revision that `Stop` had.
        LocalStop(&'a str) = "stop-on/",
        Drain(&'a str) = "drain/",
        /// The field is a unit, or `UNIT/SERVICE`.
        RestartPart(&'a str) = "restart/",
        /// It is on from the beginning of this node's drill until the drill has failed or the node is a standby.
        Drilled(&'a str) = "drill/node/",
        /// It lets a node whose software differs take over from, or as, an older release. The value is the term in which
        /// the switchover was requested.
        Force(&'a str) = "force/",
        /// The value is the transaction id of the configuration that the node has installed last.
        Configured(&'a str) = "configured/",
        /// Its time is when the PBX last ran healthily on the node, and its value the fingerprint of that software.
        Proven(&'a str) = "proven/",
        /// The value has the node's settings that change what callers get, and the differences that were accepted.
        Server(&'a str) = "server/",
        /// The value is a JSON array with the progress of the node's procedures.
        Procedures(&'a str) = "procedures/",
        /// The field is a node and the name of a procedure. The value is the `End` of the last one that has ended there.
        Ended(Pair<'a>) = "ended/",
        /// The field is a job that runs once per cluster. The key records when it last succeeded, and where.
        JobSuccess(&'a str) = "snapshot/",
        /// The field is a node and a job.
        JobFailure(Pair<'a>) = "snapshot-failed/",
        BackupCannotStart(&'a str) = "backup/cannot-start/",
        /// The field is the name of a `backups::State`.
        BackupState(&'a str) = "backup/state/",
        /// The field is a job and the node that claims it.
        Turn(Pair<'a>) = "turn/",
        /// The value is the fingerprint of the key with which the node has called last.
        CurrentKey(&'a str) = "keys/current/",
        /// The value lists the fingerprints of the keys with which the node has called before, newest first.
        EarlierKeys(&'a str) = "keys/earlier/",
        /// The field is a node and the fingerprint of its former machine's key.
        ReplacedKey(Pair<'a>) = "keys/replaced/",
        /// The field is a node and a fingerprint.
        RetiredKey(Pair<'a>) = "keys/retired/",
        /// The value is the revision of the membership with which the node was replaced last.
        Replacement(&'a str) = "keys/replacement/",
        /// The field is the text of a [`Record`]. The daemon also stores the records of a newer agent.
        Record(&'a str) = "record/",
    }
}

keys! {
    /// What vip-agent needs to remember across nodes. The field names a unit unless the comment says otherwise.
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
        /// The field is a node. Its agent keeps its failures here, and the orders that it has completed.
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

/// What follows the prefix of a key.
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

    pub fn get(self, orders: &Orders) -> Option<&Order> {
        orders.by_key.get(&self.to_string())
    }

    pub fn in_force(self, orders: &Orders) -> Option<&Order> {
        self.get(orders).filter(|order| order.on)
    }

    /// Returns 0 if the key was never written.
    pub fn revision(self, orders: &Orders) -> u64 {
        self.get(orders).map_or(0, |order| order.revision)
    }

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

    /// Returns true if the next active node must know the record, so that it is sent to the peers at once.
    pub fn is_urgent(self) -> bool {
        !matches!(self, Self::Probes(_) | Self::Agent(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Releases have stored these texts.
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
