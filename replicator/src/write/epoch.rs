//! The role epoch, which identifies one period in which this node is active, and the mount of that period.

/// Counts the periods in which this node has been active since the daemon started. Raft's term cannot identify such a
/// period: a node may become active twice in one term, and may stay active into the next term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoleEpoch(u64);

impl RoleEpoch {
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }

    pub(crate) fn number(self) -> u64 {
        self.0
    }
}
