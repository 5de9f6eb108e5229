//! Finds the changes that alter nothing but a ctime. They can be acknowledged as soon as they are sequenced, without
//! waiting for a standby.
//!
//! A `chmod` or `chown` to the values that a file already has is such a change. However, its success also tells the
//! caller that those values are set. They may come from a change that no standby has yet, such as an attempt that has
//! timed out. In that case the new change must wait for a standby too.

use holdfast_storage::log::effects::Effect;
use holdfast_storage::meta::key;
use holdfast_storage::meta::record::Inode;
use holdfast_storage::plan::op::{Op, Reply};
use holdfast_storage::plan::view::{Seen, View};
use holdfast_storage::types::{Ino, LogIndex};

/// The set-user-ID and set-group-ID bits, which a write by a user other than root clears.
const SET_ID_BITS: u32 = 0o6000;

/// Returns the inode, or `None` if it is absent, not in memory or undecodable.
fn inode_of(view: &impl View, ino: Ino) -> Option<Inode> {
    let Seen::Value(value) = view.get(&key::inode(ino)) else {
        return None;
    };
    Inode::decode(&value).ok()
}

/// Returns the inode as it is before the planned change, if that change would alter nothing but its ctime.
pub(super) fn unchanged_inode(
    before: &impl View,
    op: &Op,
    (effects, reply): (&[Effect], &Reply),
) -> Option<(Ino, Inode)> {
    let (Op::SetAttr { set, .. }, Reply::Inode(ino, new)) = (op, reply) else {
        return None;
    };
    let old = inode_of(before, *ino)?;
    if set.atime.is_some() || set.mtime.is_some() {
        return None;
    }
    let is_unchanged = |effect: &Effect| match effect {
        Effect::Put { key, .. } if *key == key::inode(*ino) => {
            Inode {
                ctime: new.ctime,
                ..old.clone()
            } == *new
        }
        // A chmod writes the ACL again.
        Effect::Put { key, value } => before.get(key) == Seen::Value(value.clone()),
        _ => false,
    };
    effects.iter().all(is_unchanged).then_some((*ino, old))
}

/// Tracks whether a standby has received every change of a mode or an owner.
#[derive(Default)]
pub(super) struct CtimeChanges {
    /// The last entry that may have changed a mode or an owner. It is cleared when a standby has received it.
    pub(super) unreceived: Option<LogIndex>,
}

impl CtimeChanges {
    /// Records a new entry, and returns true if it need not wait for a standby. `before` must not show the entry yet.
    pub(super) fn admit(
        &mut self,
        before: &impl View,
        index: LogIndex,
        op: &Op,
        (effects, reply): (&[Effect], &Reply),
    ) -> bool {
        if unchanged_inode(before, op, (effects, reply)).is_some() {
            return self.unreceived.is_none();
        }
        match op {
            // A write changes the mode only if it clears a set-id bit.
            Op::Write { clear_setid: false, .. } => {}
            Op::Write { ino, .. } if inode_of(before, *ino).is_some_and(|inode| inode.mode & SET_ID_BITS == 0) => {}
            // Any other operation may have changed a mode or an owner.
            _ => self.unreceived = Some(index),
        }
        false
    }

    /// Records that a standby has received all entries up to `index`.
    pub(super) fn received(&mut self, index: LogIndex) {
        self.unreceived.take_if(|last| *last <= index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_storage::plan::op::SetAttr;
    use holdfast_storage::plan::{Planned, plan, root};
    use holdfast_storage::types::Time;

    struct Log(Vec<Effect>);

    impl View for Log {
        fn get(&self, wanted: &key::Key) -> Seen {
            let value = |effect: &Effect| match effect {
                Effect::Put { key, value } if key == wanted => Some(value.clone()),
                _ => None,
            };
            self.0.iter().rev().find_map(value).map_or(Seen::Absent, Seen::Value)
        }
    }

    #[test]
    fn a_write_delays_a_chmod_only_if_it_may_clear_a_bit() {
        for (mode, delays) in [(0o644, false), (0o2755, true)] {
            let (mut log, mut changes, ino) = (Log(root(Time::default())), CtimeChanges::default(), Ino::ROOT);
            let set = SetAttr {
                mode: Some(mode),
                ..SetAttr::default()
            };
            let Planned::Do { effects, .. } = plan(&log, Time::default(), &Op::SetAttr { ino, set }) else {
                panic!()
            };
            log.0.extend(effects);
            let write = Op::Write {
                ino,
                offset: 0,
                data: "x".into(),
                clear_setid: true,
            };
            assert!(!changes.admit(&log, LogIndex(1), &write, (&[], &Reply::Written(1))));
            assert_eq!(changes.unreceived.is_some(), delays);
        }
    }

    #[test]
    fn only_values_that_a_standby_has_are_confirmed_at_once() {
        let (mut log, mut changes) = (Log(root(Time::default())), CtimeChanges::default());
        for (index, received, mode, uid, is_early) in [
            (1, 0, Some(0o755), None, true),
            (2, 0, None, Some(0), true),
            (3, 0, Some(0o700), None, false),
            (4, 2, Some(0o700), None, false),
            (5, 3, Some(0o700), None, true),
            (6, 5, None, Some(7), false),
        ] {
            let op = Op::SetAttr {
                ino: Ino::ROOT,
                set: SetAttr {
                    mode,
                    uid,
                    ..SetAttr::default()
                },
            };
            let Planned::Do { effects, reply, .. } = plan(&log, Time { secs: 1, nanos: index }, &op) else {
                panic!()
            };
            changes.received(LogIndex(received));
            assert_eq!(
                changes.admit(&log, LogIndex(index.into()), &op, (&effects, &reply)),
                is_early,
                "{index}"
            );
            log.0.extend(effects);
        }
    }
}
