//! Handles changes of a file's mode, owner, size and times.

use crate::backend::Backend;
use crate::cache::invalidation::WHOLE_FILE;
use crate::protocol::attr;
use crate::protocol::reply::{Refuse, inode};
use crate::requests::dispatcher::Dispatcher;
use crate::requests::stale_attributes::Stale;
use crate::traffic;
use fuser::ReplyAttr;
use holdfast_replicator::write::request::Wait;
use holdfast_storage::meta::class::Class;
use holdfast_storage::plan::op::{Op, Reply, SetAttr};
use holdfast_storage::types::Ino;
use std::sync::Arc;

impl<B: Backend> Dispatcher<B> {
    pub(crate) fn set_attributes(self: &Arc<Self>, reply: ReplyAttr, ino: Ino, set: SetAttr) {
        let needs_acl = set.mode.is_some();
        if !needs_acl && set.uid.or(set.gid).is_none() {
            let empties = set.size == Some(0);
            return self.change(reply, Op::SetAttr { ino, set }, move |dispatcher, outcome, reply| {
                // The previous audio may have become a part beside the recording.
                if let Reply::Inode(_, inode) = &outcome
                    && empties
                    && inode.class == Class::Recordings
                {
                    dispatcher.note_stale(Stale::Now(inode.parent));
                    dispatcher.invalidator.invalidate_pages(inode.parent, WHOLE_FILE, || {});
                }
                Self::respond_with_attributes(dispatcher, outcome, reply);
            });
        }
        traffic::count_scan();
        // A recursive chmod or chown meets records that are not in memory. The sequencer would fetch them through two
        // other threads, which takes longer than reading them here.
        let load = move |dispatcher: &Arc<Self>| {
            if needs_acl {
                dispatcher.backend.xattrs(ino)?;
            }
            dispatcher.backend.getattr(ino).map(drop)
        };
        let deadline_ms = self.deadline_ms();
        self.query_with_deadline(deadline_ms, reply, load, move |dispatcher, (), reply| {
            dispatcher.change_with_deadline(
                deadline_ms,
                Wait::Sequenced,
                reply,
                Op::SetAttr { ino, set },
                Self::respond_with_attributes,
            );
        });
    }

    fn respond_with_attributes(_: &Self, outcome: Reply, reply: ReplyAttr) {
        let (ino, inode) = inode(outcome);
        match attr::of(ino, &inode) {
            Ok(attr) if attr::may_have_holes(&inode) => reply.attr(&attr::changed_ttl(&attr), &attr),
            Ok(attr) => reply.attr(&attr::queried_ttl(&attr), &attr),
            Err(failure) => reply.refuse(failure),
        }
    }
}
