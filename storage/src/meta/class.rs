//! Classes. A file's class determines what its changes and `close` wait for, and its priority under load.
//!
//! A class is assigned to a directory. New files and subdirectories inherit it, and each inode stores its own class.

/// The state that a change must reach before its system call returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wait {
    /// The change has a log index, and is in this node's memory.
    Sequenced,
    /// A second node has the change in its log, at least in memory.
    Received,
    /// The change is durable on a quorum.
    Committed,
}

/// What closing a file that was open for writing waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Close {
    Nothing,
    /// `close` waits like `fsync`.
    Durable,
    /// `close` waits like `fsync`. After the last writer has closed the file, its hash is stored in the inode.
    Sealed,
}

/// Limits on the size and the age of changes that are acknowledged but not yet durable. Beyond either limit, a change
/// waits until it is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Behind {
    pub bytes: u64,
    pub ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Profile {
    pub write: Wait,
    pub close: Close,
    /// With `None`, only memory limits the changes that are not yet durable.
    pub behind: Option<Behind>,
    /// True if these changes have the lowest priority when changes must queue.
    pub last: bool,
}

/// The class of an inode. The numbers are stored on disk and must not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Class {
    /// No acknowledged change is lost if one node fails.
    #[default]
    Default = 0,
    /// For programs that call `fsync` when data must be durable, as they would on a local file system.
    Database = 1,
    /// For files that are written once and then kept. They are sealed when they are closed.
    Recordings = 2,
    /// For large amounts of data that is seldom read and must never delay other changes.
    Logs = 3,
    /// For files that are uploaded in one piece.
    Prompts = 4,
    /// For programs that should call `fsync` but do not.
    Durable = 5,
}

impl Class {
    pub const ALL: [Self; 6] = [
        Self::Default,
        Self::Database,
        Self::Recordings,
        Self::Logs,
        Self::Prompts,
        Self::Durable,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Database => "database",
            Self::Recordings => "recordings",
            Self::Logs => "logs",
            Self::Prompts => "prompts",
            Self::Durable => "durable",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|class| class.name() == name)
    }

    pub fn number(self) -> u8 {
        self as u8
    }

    pub fn numbered(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|class| class.number() == number)
    }

    pub const fn profile(self) -> Profile {
        let plain = Profile {
            write: Wait::Received,
            close: Close::Nothing,
            behind: None,
            last: false,
        };
        match self {
            Self::Default => plain,
            Self::Database => Profile {
                write: Wait::Sequenced,
                ..plain
            },
            Self::Recordings => Profile {
                close: Close::Sealed,
                ..plain
            },
            Self::Logs => Profile {
                write: Wait::Sequenced,
                behind: Some(Behind {
                    bytes: 1 << 20,
                    ms: 1000,
                }),
                last: true,
                ..plain
            },
            Self::Prompts => Profile {
                write: Wait::Sequenced,
                close: Close::Durable,
                ..plain
            },
            Self::Durable => Profile {
                write: Wait::Committed,
                ..plain
            },
        }
    }

    /// Returns the class that an inode of this class has once it gets this name. A PBX keeps its call records among its
    /// logs, but they must not be refused or lost like log lines. Asterisk keeps its database among its uploads.
    #[must_use]
    pub fn for_name(self, name: &[u8]) -> Self {
        match self {
            Self::Logs if is_call_record(name) => Self::Default,
            Self::Default if matches!(name, b"astdb.sqlite3" | b"astdb.sqlite3-journal") => Self::Database,
            _ => self,
        }
    }

    /// Returns the class whose changes wait for more. It applies to a change that involves both classes.
    #[must_use]
    pub fn stricter(self, other: Self) -> Self {
        let weight = |class: Self| (class.profile().write, class.profile().behind.is_some());
        if weight(other) > weight(self) { other } else { self }
    }
}

/// Returns true if a file or directory among logs is taken for call records. A log that is mistaken for one only gets
/// more care than it needs, so the rule is wide.
pub fn is_call_record(name: &[u8]) -> bool {
    const WORDS: [&[u8]; 6] = [b"cdr", b"cel", b"csv", b"db", b"queue", b"sqlite"];
    let mut words = name.split(|byte| !byte.is_ascii_alphabetic());
    words.any(|word| WORDS.iter().any(|known| word.eq_ignore_ascii_case(known)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn asterisks_database_leaves_only_the_default_class() {
        assert_eq!(Class::Default.for_name(b"astdb.sqlite3-journal"), Class::Database);
        assert_eq!(Class::Default.for_name(b"astdb.sqlite3.backup"), Class::Default);
        assert_eq!(Class::Durable.for_name(b"astdb.sqlite3"), Class::Durable);
    }

    #[test]
    fn call_records_are_told_from_logs_by_their_names() {
        let records = "queue_log queue_log.1 .queue_log.Xq3 master.db master.db-journal master.db-wal cdr.sqlite3 \
                       cel-custom cdr-csv xml_cdr Master.csv CDR2027";
        for name in records.split_whitespace() {
            assert_eq!(Class::Logs.for_name(name.as_bytes()), Class::Default, "{name}");
            assert_eq!(Class::Durable.for_name(name.as_bytes()), Class::Durable, "{name}");
        }
        for name in [
            "full",
            "full.1",
            "messages.log",
            "debug",
            "dbus.log",
            "cancel.log",
            "security",
        ] {
            assert_eq!(Class::Logs.for_name(name.as_bytes()), Class::Logs, "{name}");
        }
    }

    #[test]
    fn names_and_numbers_lead_back_to_their_class() {
        for class in Class::ALL {
            assert_eq!(Class::named(class.name()), Some(class));
            assert_eq!(Class::numbered(class.number()), Some(class));
        }
        assert_eq!(Class::named("Database"), None);
        assert_eq!(Class::numbered(Class::ALL.len() as u8), None);
    }

    #[test]
    fn the_stricter_of_two_waits_for_as_much_as_each() {
        for one in Class::ALL {
            for other in Class::ALL {
                let both = one.stricter(other).profile();
                assert!(both.write >= one.profile().write && both.write >= other.profile().write);
                let bounded = [one, other]
                    .iter()
                    .any(|class| class.profile().write == both.write && class.profile().behind.is_some());
                assert_eq!(both.behind.is_some(), bounded);
            }
        }
    }
}
