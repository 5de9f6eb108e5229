//! Decides whether a node has room for a resync.
//!
//! A node gives up a consistent state only if the resync can then finish:
//!
//! 1. If the source's contents do not fit even in place of this node's own, the node waits.
//! 2. Otherwise it resyncs, and keeps its earlier state meanwhile.
//! 3. If there is no room to keep that state, the node waits for `FULL_PATIENCE_MS`, because the disk may be full only
//!    for a moment. It then gives the state up, provided that the source has reported its size.

use super::ResyncError;
use crate::node::disk_health::FULL_PATIENCE_MS;
use holdfast_proto::copy::Begun;
use holdfast_storage::disk::Space;
use holdfast_storage::store::size::Size;

/// Removing files needs the reserve divided by this number as free space, for the changes to the metadata. As much is
/// allowed for the overhead of the file system.
pub(super) const RESERVE_SHARE_TO_REMOVE: u64 = 8;
/// Keeping a state needs the reserve, to apply the log, and the reserve divided by this number.
const RESERVE_SHARE_TO_KEEP: u64 = 4;

/// What happens to a node's consistent state when it resyncs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OldState {
    Keep,
    GiveUp,
}

/// What is known about the space for a resync.
#[derive(Clone, Copy, Debug, Default)]
pub struct Room {
    pub space: Space,
    /// The bytes that stay free on any node.
    pub reserve: u64,
    /// This node's contents, which the resync replaces. It is zero if they have not been measured yet.
    pub own: Size,
    /// What is set aside for a kept state.
    pub kept: Size,
    pub source: Option<Size>,
}

/// Returns the size of the source's contents, if it has reported that.
pub fn size_of_source(begun: &Begun) -> Option<Size> {
    begun.size.map(|size| Size {
        bytes: size.bytes,
        files: size.files,
    })
}

/// Returns how much must be freed so that `needed` fits and more than `reserve` stays free.
fn missing(space: Space, needed: Size, reserve: u64) -> Size {
    let free_files = space.files_above(reserve);
    Size {
        bytes: (needed.bytes.saturating_add(reserve).saturating_add(1)).saturating_sub(space.free),
        files: needed.files.saturating_add(1).saturating_sub(free_files),
    }
}

impl Room {
    /// Applies the rules. `short_for_ms` is how long there has been no room. The error says how much is missing.
    pub fn decide(&self, short_for_ms: u64) -> Result<OldState, ResyncError> {
        if let Some(source) = self.source {
            let without_kept = self.kept.freed_from(self.space);
            let margin = self.reserve / RESERVE_SHARE_TO_REMOVE;
            self.require(self.own.freed_from(without_kept), source, self.reserve + margin)?;
            self.require(without_kept, Size::default(), margin)?;
        }
        match self.require_room_to_keep() {
            Ok(()) => Ok(OldState::Keep),
            Err(_) if self.source.is_some() && short_for_ms >= FULL_PATIENCE_MS => Ok(OldState::GiveUp),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn require_room_to_keep(&self) -> Result<(), ResyncError> {
        let reserve = self.reserve + self.reserve / RESERVE_SHARE_TO_KEEP;
        self.require(self.space, Size::default(), reserve)
    }

    fn require(&self, space: Space, needed: Size, reserve: u64) -> Result<(), ResyncError> {
        let missing = missing(space, needed, reserve);
        if missing == Size::default() {
            return Ok(());
        }
        let free = self.space.free;
        Err(ResyncError::DiskFull { free, missing })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn room(free_mib: u64, own_mib: u64, source_mib: Option<u64>) -> Room {
        let size = |mib| Size {
            bytes: mib * MIB,
            files: 10,
        };
        Room {
            space: Space {
                free: free_mib * MIB,
                total: 1000 * MIB,
                free_files: 50_000,
                files: 64_000,
            },
            reserve: 64 * MIB,
            own: size(own_mib),
            kept: Size::default(),
            source: source_mib.map(size),
        }
    }

    #[test]
    fn a_node_waits_for_good_if_the_source_does_not_fit_and_reports_what_suffices() {
        let mut room = room(15, 120, Some(300));
        let error = room.decide(u64::MAX).unwrap_err();
        assert!(error.to_string().contains("at least 238 MiB more"), "{error}");
        room.space.free += 238 * MIB;
        assert_eq!(room.decide(0), Ok(OldState::Keep));
    }

    #[test]
    fn inodes_count_too() {
        let mut room = room(500, 10, Some(10));
        room.source = Some(Size {
            bytes: MIB,
            files: 60_000,
        });
        let error = room.decide(u64::MAX).unwrap_err();
        assert!(error.to_string().contains("at least 13991 more inodes"), "{error}");
    }

    #[test]
    fn a_state_is_given_up_only_after_a_wait_and_for_a_source_of_known_size() {
        assert!(room(40, 150, Some(90)).decide(FULL_PATIENCE_MS - 1).is_err());
        assert_eq!(room(40, 150, Some(90)).decide(FULL_PATIENCE_MS), Ok(OldState::GiveUp));
        assert!(room(40, 150, None).decide(u64::MAX).is_err());
        assert_eq!(room(100, 150, None).decide(0), Ok(OldState::Keep));
        // Without any free space, the obsolete files could not be removed.
        assert!(room(0, 500, Some(90)).decide(u64::MAX).is_err());
    }
}
