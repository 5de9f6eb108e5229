//! `holdfast check`, on the active node: compares all metadata and data part by part, and repairs on request.
//!
//! A log entry names a part, and each replica hashes its own when it applies that entry.

use super::compare::{self, Answers, Difference};
use super::order::{Repairable, deliver, order_repairs};
use super::poll::{Poll, Question};
use super::walk::{Range, Walk};
use super::window::Window;
use super::{BlockId, Environment, IntegrityError, RepairOrder};
use crate::NodeId;
use bytes::Bytes;
use futures::future::join_all;
use holdfast_storage::integrity::check::{Found, LISTED, Listed};
use holdfast_storage::log::effects::CheckPart;
use holdfast_storage::types::{BLOCK, Ino, LogIndex, Term};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Metadata keys in one part.
const KEYS: u32 = 4096;
/// Files that are listed at once. There can be millions.
const FILES: usize = 4096;

#[derive(Clone, Copy, Debug, Default)]
pub struct Scope {
    /// Only the digests are compared.
    pub quick: bool,
    pub repair: bool,
    /// The check stops after so many ranges of data; 0 means no limit.
    pub ranges_max: u64,
}

/// Whoever has asked for the check.
pub trait Observer: Sync {
    fn is_gone(&self) -> bool;
    /// Runs `holdfast_storage::integrity::check::files` on the local store.
    fn list_files(&self, from: Bytes, most: usize) -> impl Future<Output = Result<Listed, IntegrityError>> + Send;
    fn progress(&self, progress: Progress) -> impl Future<Output = ()> + Send;
    fn difference(&self, report: Report) -> impl Future<Output = ()> + Send;
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// Bytes of files that are done and in all. Both include holes.
    pub bytes: u64,
    pub bytes_total: u64,
    pub keys: u64,
}

/// One difference and what was done about it.
pub struct Report {
    pub subject: Subject,
    pub groups: Vec<Vec<NodeId>>,
    pub divergent: Option<NodeId>,
    pub outcome: Outcome,
}

pub enum Subject {
    Digest,
    Key(Bytes),
    /// Consecutive blocks, and the nodes on which they fail their checksums.
    Blocks {
        first: BlockId,
        count: u64,
        corrupt: Vec<NodeId>,
    },
    /// Some replicas cannot read the metadata from this key on.
    UnreadableKeys(Bytes, Vec<IntegrityError>),
    /// A replica cannot read the file at this offset.
    UnreadableData(Ino, u64, IntegrityError),
}

pub enum Outcome {
    NotAttempted,
    /// The first nodes now have what the second ones have.
    Repaired(Vec<NodeId>, Vec<NodeId>),
    /// Without obstacles, the data changed during the repair or a node did not answer again.
    NotRepaired(Vec<IntegrityError>),
    /// The digests still differ after everything that a check compares was repaired.
    NeedsResync,
}

#[derive(Debug, Default)]
pub struct Summary {
    pub differences: u64,
    pub repaired: u64,
    pub keys: u64,
    /// Bytes of data that were compared, without holes.
    pub bytes: u64,
    pub at_index: LogIndex,
    /// The nodes that were not compared to the end, with the reason.
    pub missing: BTreeMap<NodeId, IntegrityError>,
    /// The number of ranges after which `Scope::ranges_max` stopped the check.
    pub stopped_after: Option<u64>,
}

pub async fn run(env: &impl Environment, observer: &impl Observer, scope: Scope) -> Result<Summary, IntegrityError> {
    let mut check = Check {
        env,
        observer,
        scope,
        poll: Poll::patient(env),
        summary: Summary::default(),
        progress: Progress::default(),
        verified: 0,
    };
    let done = if scope.quick {
        check.digests().await
    } else {
        check.everything().await
    };
    if scope.repair {
        check.finish_repair(done.is_ok()).await;
    }
    check.summary.missing = check.poll.missing;
    done.map(|()| check.summary)
}

struct Check<'a, E, O> {
    env: &'a E,
    observer: &'a O,
    scope: Scope,
    poll: Poll<'a, E>,
    summary: Summary,
    progress: Progress,
    /// The value of `summary.repaired` when the digests were last recomputed.
    verified: u64,
}

impl<E: Environment, O: Observer> Check<'_, E, O> {
    async fn digests(&mut self) -> Result<(), IntegrityError> {
        let answers = self.poll.digests().await?;
        self.summary.at_index = self.poll.at_index;
        if let Some(difference) = compare::digests(&answers) {
            self.report(Subject::Digest, &difference, Outcome::NotAttempted).await;
        }
        self.report_unreadable_keys(&Bytes::new(), &answers).await;
        Ok(())
    }

    async fn everything(&mut self) -> Result<(), IntegrityError> {
        self.metadata().await?;
        // The data takes long, and the stale digests would report a difference all that time.
        if self.summary.repaired > 0 {
            self.recompute_digests().await;
        }
        self.data().await
    }

    async fn finish_repair(&mut self, is_done: bool) {
        // The digests may also differ because an earlier repair was interrupted.
        if self.summary.repaired == self.verified && self.digest_difference().await.is_none() {
            return;
        }
        let is_complete = self.recompute_digests().await && is_done && self.summary.stopped_after.is_none();
        if is_complete
            && self.summary.differences == self.summary.repaired
            && let Some(difference) = self.digest_difference().await
        {
            self.report(Subject::Digest, &difference, Outcome::NeedsResync).await;
        }
    }

    async fn digest_difference(&mut self) -> Option<Difference<()>> {
        compare::digests(&self.poll.digests().await.ok()?)
    }

    /// A store that was changed outside the log has a stale digest. Returns whether all members recomputed theirs.
    async fn recompute_digests(&mut self) -> bool {
        self.verified = self.summary.repaired;
        let order = RepairOrder {
            term: Term(self.env.view().term),
            verify: true,
            ..RepairOrder::default()
        };
        let mut is_done = true;
        for node in self.env.members() {
            if let Err(why) = deliver(self.env, node, order.clone()).await {
                tracing::warn!(node = self.env.name(node), %why, "could not verify a digest after the repair");
                is_done = false;
            }
        }
        is_done
    }

    async fn metadata(&mut self) -> Result<(), IntegrityError> {
        let mut from = Bytes::new();
        loop {
            let answers = self.part(keys_from(&from, KEYS)).await?;
            let own = match answers.get(&self.env.id()).ok_or(IntegrityError::RoleLost)? {
                Ok(own) => own,
                Err(error) => return Err(error.clone().on(self.env.name(self.env.id()))),
            };
            self.summary.keys += own.count;
            // The sizes of sparse files can add up to more than any integer.
            self.progress.bytes_total = self.progress.bytes_total.saturating_add(own.sizes);
            self.report_unreadable_keys(&from, &answers).await;
            let seen: BTreeSet<_> = compare::found(&answers).map(|(_, found)| of_keys(found)).collect();
            if seen.len() > 1 {
                self.key_by_key(from, &own.next).await?;
            }
            self.report_progress().await;
            if own.next.is_empty() {
                return Ok(());
            }
            from = own.next.clone();
        }
    }

    /// Compares the keys of a part that differs. An empty `end` stands for the end of all keys.
    async fn key_by_key(&mut self, mut from: Bytes, end: &Bytes) -> Result<(), IntegrityError> {
        loop {
            let part = keys_from(&from, LISTED);
            let (differences, next) = compare::keys(&self.part(part.clone()).await?);
            let (obstacles, again) = self.repair(&differences, part).await?;
            let (still, seen_to) = compare::keys(&again);
            for difference in &differences {
                // Names that were created meanwhile may have pushed the key out of the part.
                let is_seen = seen_to.as_ref().is_none_or(|end| difference.place < *end);
                let is_repaired = is_seen && compare::is_repaired(difference, &again, &still);
                let outcome = self.outcome(difference, is_repaired, &obstacles);
                self.report(Subject::Key(difference.place.clone()), difference, outcome)
                    .await;
            }
            match next {
                Some(next) if next > from && (end.is_empty() || next < *end) => from = next,
                _ => return Ok(()),
            }
        }
    }

    /// Several ranges are in flight, so that no disk waits for an answer.
    async fn data(&mut self) -> Result<(), IntegrityError> {
        let (mut walk, mut unlisted) = (Walk::default(), Some(Bytes::new()));
        let (mut in_flight, mut window) = (VecDeque::new(), Window::default());
        let (mut count, most) = (0, self.scope.ranges_max);
        loop {
            let mut ranges = Vec::new();
            while ranges.len() < window.room(in_flight.len())
                && (most == 0 || count < most)
                && let Some(range) = self.next_range(&mut walk, &mut unlisted).await?
            {
                count += 1;
                ranges.push(range);
            }
            let questions = join_all(ranges.iter().map(|range| self.ask(range.part()))).await;
            for (range, question) in ranges.into_iter().zip(questions) {
                let question = question?;
                window.asked(question.index.0);
                in_flight.push_back((range, question, self.env.now_ms()));
            }
            let Some((range, question, asked_ms)) = in_flight.pop_front() else {
                self.summary.stopped_after = (most > 0 && count >= most).then_some(count);
                return Ok(());
            };
            let answers = self.answers(question).await?;
            window.answered(self.env.now_ms() - asked_ms);
            self.blocks(&range, &answers).await?;
            let found = || compare::found(&answers).map(|(_, found)| found);
            self.summary.bytes += found().map(|found| found.count).max().unwrap_or(0);
            walk.skip(range.ino, found().map(|found| found.next_data).min().unwrap_or(0));
            self.progress.bytes = self.progress.bytes.max(range.before.saturating_add(range.len));
            // Files are created and grow during the check.
            self.progress.bytes_total = self.progress.bytes_total.max(self.progress.bytes);
            self.report_progress().await;
        }
    }

    async fn next_range(&self, walk: &mut Walk, unlisted: &mut Option<Bytes>) -> Result<Option<Range>, IntegrityError> {
        loop {
            if let Some(range) = walk.next() {
                return Ok(Some(range));
            }
            let Some(from) = unlisted.take() else {
                return Ok(None);
            };
            let listed = self.observer.list_files(from, FILES).await?;
            walk.add(listed.files);
            *unlisted = listed.next;
        }
    }

    async fn blocks(&mut self, range: &Range, answers: &Answers) -> Result<(), IntegrityError> {
        for error in self.errors(answers) {
            let split = compare::faults(answers, |found| found.sums.clone());
            let subject = Subject::UnreadableData(range.ino, range.offset, error);
            self.emit(subject, split, Outcome::NotAttempted).await;
        }
        let first = (range.ino, range.offset / BLOCK);
        let differences = compare::blocks(answers, first);
        let (obstacles, again) = self.repair(&differences, range.part()).await?;
        let still = compare::blocks(&again, first);
        for run in compare::runs(&differences) {
            let is_repaired = run.iter().all(|block| compare::is_repaired(block, &again, &still));
            let outcome = self.outcome(&run[0], is_repaired, &obstacles);
            let subject = Subject::Blocks {
                first: run[0].place,
                count: run.len() as u64,
                corrupt: run[0].corrupt(),
            };
            self.report(subject, &run[0], outcome).await;
        }
        Ok(())
    }

    /// Orders the repair if one is wanted, and asks for the same part again. Returns the obstacles and the new answers.
    async fn repair<P: Repairable>(
        &mut self,
        differences: &[Difference<P>],
        part: CheckPart,
    ) -> Result<(Vec<IntegrityError>, Answers), IntegrityError> {
        if !self.scope.repair || differences.is_empty() {
            return Ok(Default::default());
        }
        let obstacles = order_repairs(self.env, self.poll.at_index, differences).await;
        Ok((obstacles, self.part(part).await?))
    }

    fn outcome<P>(&mut self, was: &Difference<P>, is_repaired: bool, obstacles: &[IntegrityError]) -> Outcome {
        if !self.scope.repair {
            return Outcome::NotAttempted;
        }
        if !is_repaired {
            return Outcome::NotRepaired(obstacles.to_vec());
        }
        self.summary.repaired += 1;
        match was.verdict(self.env.distrust()) {
            Some(verdict) => Outcome::Repaired(was.wrong(&verdict), verdict.holders),
            // A write has replaced the data everywhere.
            None => Outcome::Repaired(Vec::new(), Vec::new()),
        }
    }

    async fn part(&mut self, part: CheckPart) -> Result<Answers, IntegrityError> {
        let question = self.ask(part).await?;
        self.answers(question).await
    }

    async fn ask(&self, part: CheckPart) -> Result<Question<E::Answers>, IntegrityError> {
        if self.observer.is_gone() {
            return Err(IntegrityError::Cancelled);
        }
        self.poll.ask(part).await
    }

    async fn answers(&mut self, question: Question<E::Answers>) -> Result<Answers, IntegrityError> {
        let answers = self.poll.answers(question).await?;
        self.summary.at_index = self.poll.at_index;
        Ok(answers)
    }

    fn errors(&self, answers: &Answers) -> Vec<IntegrityError> {
        let all = answers.iter();
        all.filter_map(|(node, found)| Some(found.as_ref().err()?.clone().on(self.env.name(*node))))
            .collect()
    }

    /// A replica that cannot read its metadata is a difference of its own.
    async fn report_unreadable_keys(&mut self, from: &Bytes, answers: &Answers) {
        let errors = self.errors(answers);
        if !errors.is_empty() {
            let subject = Subject::UnreadableKeys(from.clone(), errors);
            self.emit(subject, compare::faults(answers, of_keys), Outcome::NotAttempted)
                .await;
        }
    }

    async fn report_progress(&mut self) {
        self.progress.keys = self.summary.keys;
        self.observer.progress(self.progress).await;
    }

    async fn report<P>(&mut self, subject: Subject, difference: &Difference<P>, outcome: Outcome) {
        let split = (difference.groups(), difference.divergent(self.env.distrust()));
        self.emit(subject, split, outcome).await;
    }

    async fn emit(&mut self, subject: Subject, split: (Vec<Vec<NodeId>>, Option<NodeId>), outcome: Outcome) {
        self.summary.differences += 1;
        let (groups, divergent) = split;
        let report = Report {
            subject,
            groups,
            divergent,
            outcome,
        };
        self.observer.difference(report).await;
    }
}

fn keys_from(from: &Bytes, limit: u32) -> CheckPart {
    let from = from.clone();
    CheckPart::Meta { from, limit }
}

/// What must be equal in the answers about a part of the metadata.
fn of_keys(found: &Found) -> (u64, Vec<u8>, Bytes) {
    (found.count, found.hash.clone(), found.next.clone())
}
