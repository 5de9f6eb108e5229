//! Keeps the previous content of a recording in the same log entry that truncates, replaces or deletes it. A
//! truncation leaves a *part*, which is an ordinary file beside the recording. The others leave a kept version.
//!
//! The kernel holds the inode's lock during each of these requests, so the file cannot change meanwhile. If the content
//! cannot be kept, the request goes ahead and the loss is reported, because the PBX must be able to record.

use super::{Changed, Place, ROOT, Recordings, is_recording};
use crate::protocol::reply::{self, Refuse};
use crate::read_pool::{PendingReply, ReadPool};
use crate::recordings::interrupted::part_name;
use bytes::Bytes;
use fuser::Errno;
use holdfast_replicator::write::request::{Failure, Request, Wait};
use holdfast_storage::meta::record::Inode;
use holdfast_storage::meta::recordings::Reason;
use holdfast_storage::plan::op::{Op, Refusal, Reply, Step};
use holdfast_storage::types::{Ino, MAX_WRITE};
use holdfast_system::clock::unix_ms;
use std::sync::Arc;

/// A file up to this size is copied within the entry of its truncation, and so keeps its inode.
const COPIED_MAX: u64 = 64 << 10;

impl Refuse for Request {
    fn errno(self, _: Errno) {
        self.refuse(Failure::Unreadable);
    }

    fn refuse(self, failure: Failure) {
        (self.done)(Err(failure));
    }
}

/// A recording that would lose its content.
struct Target {
    ino: Ino,
    inode: Inode,
    place: Place,
}

struct Truncation {
    ino: Ino,
    place: Place,
    /// The name of the part, in the directory of `place`.
    part: Bytes,
    how: How,
}

enum How {
    /// The inode becomes the part, and a new one takes over its name.
    Replace,
    /// This content is written to a new inode.
    Inline(Bytes),
    /// This many bytes are copied to a new inode before the truncation. It is used when `Replace` is impossible: the
    /// file has several names, or the table that maps the kernel's inode numbers to new ones (`aliases`) is full.
    Copy(u64),
}

pub(super) fn submit(recordings: &Arc<Recordings>, read_pool: &Arc<ReadPool>, request: Request, reason: Reason) {
    let (op, deadline_ms) = (request.op.clone(), request.deadline_ms);
    let pending = Arc::new(PendingReply::new(request));
    let (recordings, watcher, also) = (Arc::clone(recordings), Arc::clone(read_pool), Arc::clone(&pending));
    read_pool.run(deadline_ms, pending, move || {
        let target = recordings.target(&op);
        if reason == Reason::Truncated {
            let truncation = target.and_then(|target| recordings.plan_truncation(target));
            match (also.take(), truncation) {
                (Some(request), Some(truncation)) => recordings.truncate(request, truncation, watcher),
                (Some(request), None) => recordings.backend.submit(request),
                (None, _) => {}
            }
        } else if let Some(request) = also.take() {
            recordings.remove(request, target, reason);
        }
    });
}

impl Recordings {
    /// Returns the file that would lose its content in this operation, if that content must be kept.
    fn target(&self, op: &Op) -> Option<Target> {
        let unread = |what: &[u8], failure| {
            if !matches!(failure, Failure::Refused(_)) {
                self.report_not_kept(what, failure);
            }
        };
        let (ino, inode, name) = match op {
            Op::SetAttr { ino, .. } => (
                *ino,
                self.backend
                    .getattr(*ino)
                    .map_err(|why| unread(format!("inode {ino}").as_bytes(), why))
                    .ok()?,
                None,
            ),
            Op::Unlink { parent, name, .. }
            | Op::Rename {
                to: parent,
                to_name: name,
                ..
            } => {
                let (ino, inode) = self
                    .backend
                    .lookup(*parent, name)
                    .map_err(|why| unread(name, why))
                    .ok()?;
                (ino, inode, Some((*parent, name)))
            }
            _ => return None,
        };
        if !inode.is_file() || inode.nlink == 0 || inode.size == 0 || (name.is_some() && inode.nlink > 1) {
            return None;
        }
        // A file is a recording if it has a name in a directory for recordings. After `link`, that directory may differ
        // from the inode's recorded parent.
        let linked = self.names.remembered(&*self.backend, ino).map(|(parent, _)| parent);
        let directories = name.map_or([Some(inode.parent), linked], |(parent, _)| [Some(parent), None]);
        let holds = |directory| self.holds_recordings(directory).unwrap_or(is_recording(&inode));
        let directory = directories.into_iter().flatten().find(|directory| holds(*directory))?;
        let backend = &*self.backend;
        let place = match name {
            Some((parent, name)) => self.names.locate_at(backend, parent, name.clone()),
            // The part must be a recording too, so a name in that directory goes before the file's other names.
            None => match self.names.locate_in(backend, directory, ino) {
                Ok(None) => self.names.locate(backend, ino),
                found => found,
            },
        };
        // A file without a path is already a kept version, which a program still has open.
        let place = place.map_err(|why| self.report_not_kept(format!("inode {ino}").as_bytes(), why));
        Some(Target {
            ino,
            inode,
            place: place.ok()??,
        })
    }

    /// Submits a deletion or a rename, and keeps the file that loses its last name as a version.
    fn remove(&self, mut request: Request, target: Option<Target>, reason: Reason) {
        let keep_bytes = self.rules.lock().keep_bytes;
        match target {
            Some(target) if target.inode.size > keep_bytes => {
                self.report_not_kept(&target.place.path, "it is larger than recordings.keep_mib");
            }
            // Keeping the file has no conditions of its own. These steps are therefore refused only if the request alone
            // would be, and no fallback is needed.
            Some(Target { ino, place, .. }) => {
                let path = place.path;
                request.op = Op::Steps(vec![Step::Keep { ino, reason, path }, Step::Op(request.op)]);
            }
            None => {}
        }
        self.backend.submit(request);
    }

    fn plan_truncation(&self, Target { ino, inode, place }: Target) -> Option<Truncation> {
        let how = self.how_to_truncate(ino, &inode);
        let how = how.map_err(|why| self.report_not_kept(&place.path, why)).ok()?;
        let mut names = (unix_ms()..u64::MAX).map(|until_ms| part_name(&place.name, until_ms));
        let part = names
            .find(|name| self.backend.lookup(place.parent, name).is_err())?
            .into();
        Some(Truncation { ino, place, part, how })
    }

    fn how_to_truncate(&self, ino: Ino, inode: &Inode) -> Result<How, Failure> {
        let can_replace = inode.nlink == 1 && !self.aliases.is_full();
        if inode.size <= COPIED_MAX {
            match self.backend.read(ino, 0, inode.size as usize) {
                Ok(content) => return Ok(How::Inline(content)),
                // Use `Replace` or `Copy` instead, which allow the corrupt block to be repaired.
                Err(Failure::Corrupt) => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(if can_replace {
            How::Replace
        } else {
            How::Copy(inode.size)
        })
    }

    /// Creates the new inode for a truncation. The remaining steps run in the callback of that creation.
    fn truncate(self: Arc<Self>, request: Request, target: Truncation, read_pool: Arc<ReadPool>) {
        let (backend, deadline_ms) = (Arc::clone(&self.backend), request.deadline_ms);
        // A part is a new recording, so the floor of its directory's class applies.
        let parent = target.place.parent;
        // This keeps the new inode from being reaped as an orphan.
        let making = self.orphans.begin_creation();
        let created = move |outcome: Result<Reply, Failure>| {
            let new = match outcome {
                Ok(reply) => reply::inode(reply).0,
                // Without room for the part, the file keeps its audio.
                Err(failure @ Failure::Refused(Refusal::NoSpace)) => return request.refuse(failure),
                Err(failure @ Failure::Refused(_)) => return self.give_up(request, &target.place.path, None, failure),
                Err(failure) => {
                    self.orphans.request_scans();
                    return request.refuse(failure);
                }
            };
            let done = request.done;
            let request = Request {
                done: Box::new(move |outcome| {
                    drop(making);
                    done(outcome);
                }),
                ..request
            };
            match target.how {
                How::Copy(size) => self.copy_in_thread(request, target, (new, size), &read_pool),
                _ => self.finish(request, target, new),
            }
        };
        backend.submit(Request {
            op: Op::CreateUnnamed {
                parent,
                mode: 0o600,
                caller: ROOT,
            },
            wait: Wait::Sequenced,
            deadline_ms,
            done: Box::new(created),
        });
    }

    fn copy_in_thread(
        self: Arc<Self>,
        request: Request,
        target: Truncation,
        (new, size): (Ino, u64),
        read_pool: &ReadPool,
    ) {
        // Leave the last quarter of the request's time for the truncation itself.
        let until_ms = request.deadline_ms.saturating_sub(self.deadline_ms / 4);
        let (deadline_ms, path) = (request.deadline_ms, target.place.path.clone());
        let pending = Arc::new(PendingReply::new(request));
        let watched = Arc::clone(&pending);
        read_pool.watch(deadline_ms, watched);
        let (this, also) = (Arc::clone(&self), Arc::clone(&pending));
        let copy = move || {
            let copied = this.copy(target.ino, new, size, until_ms);
            match (also.take(), copied) {
                (Some(request), Ok(())) => this.finish(request, target, new),
                (Some(request), Err(why)) => this.give_up(request, &target.place.path, Some(new), why),
                (None, _) => this.reap_when_closed(new),
            }
        };
        if let Err(error) = std::thread::Builder::new().name("fuse-keep".into()).spawn(copy)
            && let Some(request) = pending.take()
        {
            self.give_up(request, &path, Some(new), error);
        }
    }

    fn copy(&self, from: Ino, to: Ino, size: u64, until_ms: u64) -> Result<(), String> {
        for offset in (0..size).step_by(MAX_WRITE) {
            if self.backend.now_ms() >= until_ms {
                return Err("copying it would have exceeded mount.request_deadline_ms".to_owned());
            }
            let write = |data| self.submit_and_wait(write(to, offset, data), Wait::Received, until_ms);
            let written = self.read(from, offset, MAX_WRITE).and_then(write);
            written.map_err(|failure| failure.to_string())?;
        }
        Ok(())
    }

    /// Submits the truncation together with the steps that keep the content.
    fn finish(self: Arc<Self>, request: Request, target: Truncation, new: Ino) {
        let Truncation { ino, place, part, how } = target;
        let Place { parent, name, path } = place;
        let is_swap = matches!(how, How::Replace);
        let part_ino = if is_swap { ino } else { new };
        self.names.remember(part_ino, parent, &part);
        let mut truncation = request.op.clone();
        let mut steps = vec![Step::Named {
            parent,
            name: name.clone(),
            ino,
        }];
        if let How::Inline(content) = how {
            steps.push(Step::Op(write(new, 0, content)));
        }
        if is_swap && let Op::SetAttr { ino: truncated, .. } = &mut truncation {
            self.aliases.announce(ino, new, part.clone());
            self.names.remember(new, parent, &name);
            *truncated = new;
            steps.push(Step::MoveAside {
                parent,
                name,
                successor: new,
                part,
            });
        } else {
            steps.push(Step::CopyAside {
                of: ino,
                copy: new,
                parent,
                part,
            });
        }
        steps.push(Step::Op(truncation));
        let (backend, wait, deadline_ms) = (Arc::clone(&self.backend), request.wait, request.deadline_ms);
        let done = move |outcome: Result<Reply, Failure>| {
            // After a timeout the entry is either sequenced already or never will be, and the store shows which.
            let is_kept = outcome.is_ok() || self.backend.getattr(new).is_ok_and(|inode| inode.nlink > 0);
            if is_swap {
                self.aliases.conclude(ino, is_kept);
            }
            if is_kept {
                self.report(Changed::Part(part_ino));
            }
            if is_kept && is_swap {
                self.report(Changed::File(new));
            }
            if let Err(failure @ Failure::Refused(_)) = outcome {
                return self.give_up(request, &path, Some(new), failure);
            }
            if !is_kept {
                self.reap_when_closed(new);
            }
            (request.done)(outcome);
        };
        backend.submit(Request {
            op: Op::Steps(steps),
            wait,
            deadline_ms,
            done: Box::new(done),
        });
    }

    /// Carries out the request without keeping the content.
    fn give_up(&self, request: Request, path: &[u8], new: Option<Ino>, why: impl std::fmt::Display) {
        self.report_not_kept(path, why);
        if let Some(new) = new {
            self.reap_when_closed(new);
        }
        self.backend.submit(request);
    }
}

fn write(ino: Ino, offset: u64, data: Bytes) -> Op {
    Op::Write {
        ino,
        offset,
        data,
        clear_setid: false,
    }
}
