//! The kinds of problems. Monitors and alert rules match on their ids, so an id is never renamed or reused.

use holdfast_proto::control::Notice;
use serde::{Deserialize, Serialize};

macro_rules! kinds {
    ($($kind:ident, $name:ident = $id:literal, $topic:ident, $level:ident { text: $text:literal, advice: $advice:literal, })*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Kind {
            $(#[doc = concat!("`", $id, "`")] $kind,)*
        }

        impl Kind {
            pub(super) const ALL: &[Self] = &[$(Self::$kind),*];

            pub(super) fn description(self) -> &'static Description {
                match self {
                    $(Self::$kind => &Description { id: $id, topic: Topic::$topic, level: Level::$level, text: $text, advice: $advice },)*
                }
            }
        }

        $(#[doc = concat!("`", $id, "`")] pub const $name: &str = $id;)*

        /// Every problem id.
        pub const ALL: &[&str] = &[$($name),*];
    };
}

mod kinds;
mod manual;

pub use kinds::*;
pub use manual::with_problem_list;

/// How much one problem affects the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The problem is worth knowing and leaves the cluster healthy.
    Info,
    /// The problem makes the cluster degraded.
    Warning,
    /// The problem interrupts the service.
    Critical,
}

impl Severity {
    /// Returns the value of `severity` in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// The part of the cluster that a problem concerns. Each has a section in the manual.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Topic {
    Roles,
    Network,
    Data,
    Vip,
    Pbx,
    Host,
}

/// The usual weight of a problem. The assessment adjusts it: what stops the active node only degrades a standby.
#[derive(Clone, Copy)]
enum Level {
    /// There is no service, and an operator should act.
    Outage,
    /// There is no service, on purpose or for a moment.
    Pause,
    /// The cluster is degraded, and an operator should act.
    Alarm,
    /// The cluster is degraded, on purpose or until it has recovered automatically.
    Passing,
    Info,
}

struct Description {
    id: &'static str,
    topic: Topic,
    level: Level,
    text: &'static str,
    advice: &'static str,
}

impl Kind {
    /// Returns `None` for an id of a newer release.
    pub fn from_id(id: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.id() == id)
    }

    pub fn id(self) -> &'static str {
        self.description().id
    }

    pub fn topic(self) -> Topic {
        self.description().topic
    }

    pub(crate) fn severity(self) -> Severity {
        match self.description().level {
            Level::Outage | Level::Pause => Severity::Critical,
            Level::Alarm | Level::Passing => Severity::Warning,
            Level::Info => Severity::Info,
        }
    }

    pub fn needs_action(self) -> bool {
        matches!(self.description().level, Level::Outage | Level::Alarm)
    }

    /// Returns the advice as plain text. Whoever raises the problem replaces it only to name more specific steps.
    pub fn advice(self) -> String {
        manual::without_links(self.description().advice)
    }

    /// Returns the form in which a daemon or an agent reports this problem. `what` describes the instance.
    pub fn notice(self, what: impl Into<String>) -> Notice {
        Notice {
            id: self.id().to_owned(),
            what: what.into(),
            advice: self.advice(),
            serious: self.needs_action(),
            ..Notice::default()
        }
    }
}

impl PartialEq<Kind> for String {
    fn eq(&self, kind: &Kind) -> bool {
        self == kind.id()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::ALL;

    #[test]
    fn ids_are_unique_and_kebab_case() {
        assert_eq!(ALL.iter().collect::<BTreeSet<_>>().len(), ALL.len());
        let is_word = |word: &str| !word.is_empty() && word.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9'));
        for id in ALL {
            assert!(id.split('-').all(is_word), "{id}");
        }
    }
}
