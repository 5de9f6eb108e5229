//! Tells the active roles of one node apart.

/// Counts the active roles that this node has had since the daemon started. The term cannot do that: one term may hold
/// two roles, and a role may outlast its term.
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
