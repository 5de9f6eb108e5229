//! Divides a leader's term into sections, so that a copy of the leader cannot continue the term unnoticed.
//!
//! A virtual machine that is reverted together with its memory creates other entries under indexes that it has used
//! before. It cannot know that, but it has lost its connections to the nodes that have the original entries. The leader
//! therefore begins a new section, with an empty entry, whenever a connection opens or closes or its lease expires. The
//! original log has no such entry at that index. The nodes see this when they compare their ancestries, which record
//! the range of each section (docs/internals/adr/0044-one-history.md).

use super::Core;
use crate::raft::memory_log::OldEntries;
use bytes::Bytes;

/// The state of the section at the end of the leader's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Section {
    /// The log ends with the section's empty entry.
    Empty,
    /// The section has entries after its empty one, and takes more.
    Open,
    /// The next entry must begin another section.
    Ended,
}

impl<O: OldEntries> Core<O> {
    /// Ends the current section. An idle leader adds nothing to its log until its next proposal.
    pub(crate) fn end_section(&mut self) {
        if !self.is_leader() || self.section == Section::Empty {
            return;
        }
        self.section = Section::Ended;
        // Do not wait for the next proposal if entries are uncommitted. A reverted machine may have created them, and
        // this leadership may end before there is another proposal.
        if self.last() > self.committed() && self.transfer.is_none() {
            self.begin_section_if_ended();
        }
    }

    /// Appends an empty entry even if the log admits no more, as an election does.
    pub(crate) fn begin_section_now(&mut self) {
        if self.is_leader() && self.append_without_admission(Bytes::new()).is_some() {
            self.section = Section::Empty;
        }
    }

    /// Begins the next section if the current one has ended. Returns false if the log does not take the empty entry
    /// now.
    pub(super) fn begin_section_if_ended(&mut self) -> bool {
        if self.section == Section::Ended && self.append_entry(Bytes::new()).is_some() {
            self.section = Section::Empty;
        }
        self.section != Section::Ended
    }
}
