//! Runs `holdfast check` on the active node. It compares all metadata and data of the replicas, and repairs them on
//! request.
//!
//! The state is compared in *parts*: a range of metadata keys, or a range of one file. A log entry names a part, and
//! each replica hashes its own copy when it applies that entry, so all hashes describe the same log index. A quick
//! check compares only each replica's *digest*, which summarizes its metadata and checksums.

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

/// The number of metadata keys in one part.
const KEYS_PER_PART: u32 = 4096;
/// The number of files that are listed at once. A store can have millions.
const FILES_PER_LISTING: usize = 4096;

/// What the operator has asked the check to do.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scope {
    /// True if only the digests are compared.
    pub quick: bool,
    pub repair: bool,
    /// The check stops after this many ranges of data. 0 means no limit.
    pub ranges_max: u64,
}

/// The client that has asked for the check, and receives its progress and its results.
pub trait Observer: Sync {
    /// Returns true if the client no longer waits, which cancels the check.
    fn is_gone(&self) -> bool;
    /// Runs `holdfast_storage::integrity::check::files` on the local store.
    fn list_files(&self, from: Bytes, most: usize) -> impl Future<Output = Result<Listed, IntegrityError>> + Send;
    fn progress(&self, progress: Progress) -> impl Future<Output = ()> + Send;
    fn difference(&self, report: Report) -> impl Future<Output = ()> + Send;
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// The bytes of the files that have been compared. This and `bytes_total` include holes.
    pub bytes: u64,
    pub bytes_total: u64,
    pub keys: u64,
}

/// One difference and what was done about it.
pub struct Report {
    pub subject: Subject,
    /// The sets of nodes that agree with each other.
    pub groups: Vec<Vec<NodeId>>,
    /// The node that the other two outvote, if there is one.
    pub divergent: Option<NodeId>,
    pub outcome: Outcome,
}

/// The place in which the replicas differ.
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
    /// The nodes in the first list were repaired from those in the second.
    Repaired(Vec<NodeId>, Vec<NodeId>),
    /// The repair failed for these reasons. If the list is empty, the data changed during the repair or a node did not
    /// answer again.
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

/// Runs a whole check. Each difference goes to the observer as soon as it is found.
pub async fn run(env: &impl Environment, observer: &impl Observer, scope: Scope) -> Result<Summary, IntegrityError> {
    let mut check = Check {
        env,
        observer,
        scope,
        poll: Poll::patient(env),
        summary: Summary::default(),
        progress: Progress::default(),
        repaired_at_recompute: 0,
    };
    let done = if scope.quick {
        check.compare_digests().await
    } else {
        check.compare_everything().await
    };
    if scope.repair {
        check.finish_repair(done.is_ok()).await;
    }
    check.summary.missing = check.poll.missing;
    done.map(|()| check.summary)
}

/// The state of a running check.
struct Check<'a, E, O> {
    env: &'a E,
    observer: &'a O,
    scope: Scope,
    poll: Poll<'a, E>,
    summary: Summary,
    progress: Progress,
    /// The value of `summary.repaired` when the digests were last recomputed.
    repaired_at_recompute: u64,
}

impl<E: Environment, O: Observer> Check<'_, E, O> {
    async fn compare_digests(&mut self) -> Result<(), IntegrityError> {
        let answers = self.poll.digests().await?;
        self.summary.at_index = self.poll.at_index;
        if let Some(difference) = compare::digests(&answers) {
            self.report(Subject::Digest, &difference, Outcome::NotAttempted).await;
        }
        self.report_unreadable_keys(&Bytes::new(), &answers).await;
        Ok(())
    }

    async fn compare_everything(&mut self) -> Result<(), IntegrityError> {
        self.compare_metadata().await?;
        // Recompute the digests before comparing the data. That takes long, and stale digests would report a difference
        // all that time.
        if self.summary.repaired > 0 {
            self.recompute_digests().await;
        }
        self.compare_data().await
    }

    /// Brings the digests up to date after a check with repair. If they still differ although every difference was
    /// repaired, reports that a resync is needed. `is_done` is true if the check ended without an error.
    async fn finish_repair(&mut self, is_done: bool) {
        // Compare the digests even if nothing new was repaired, because an earlier repair may have been interrupted.
        if self.summary.repaired == self.repaired_at_recompute && self.digest_difference().await.is_none() {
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

    /// Makes all members recompute their digests, and returns true if all did. A store that was changed outside the log
    /// has a stale digest.
    async fn recompute_digests(&mut self) -> bool {
        self.repaired_at_recompute = self.summary.repaired;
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

    /// Compares all metadata keys, part by part. This node's answer decides where each part ends.
    async fn compare_metadata(&mut self) -> Result<(), IntegrityError> {
        let mut from = Bytes::new();
        loop {
            let answers = self.ask_and_wait(keys_from(&from, KEYS_PER_PART)).await?;
            let own = match answers.get(&self.env.id()).ok_or(IntegrityError::RoleLost)? {
                Ok(own) => own,
                Err(error) => return Err(error.clone().on(self.env.name(self.env.id()))),
            };
            self.summary.keys += own.count;
            // The sizes of sparse files can add up to more than any integer.
            self.progress.bytes_total = self.progress.bytes_total.saturating_add(own.sizes);
            self.report_unreadable_keys(&from, &answers).await;
            let seen: BTreeSet<_> = compare::found(&answers)
                .map(|(_, found)| compared_fields(found))
                .collect();
            if seen.len() > 1 {
                self.compare_key_by_key(from, &own.next).await?;
            }
            self.report_progress().await;
            if own.next.is_empty() {
                return Ok(());
            }
            from = own.next.clone();
        }
    }

    /// Compares the single keys of a part whose hashes differ. An empty `end` stands for the end of all keys.
    async fn compare_key_by_key(&mut self, mut from: Bytes, end: &Bytes) -> Result<(), IntegrityError> {
        loop {
            let part = keys_from(&from, LISTED);
            let (differences, next) = compare::keys(&self.ask_and_wait(part.clone()).await?);
            let (obstacles, after_repair) = self.repair(&differences, part).await?;
            let (remaining, seen_to) = compare::keys(&after_repair);
            for difference in &differences {
                // Names that were created meanwhile may have pushed the key out of the part.
                let is_seen = seen_to.as_ref().is_none_or(|end| difference.place < *end);
                let is_repaired = is_seen && compare::is_repaired(difference, &after_repair, &remaining);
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

    /// Compares the data of all files. Several ranges are in flight, so that no disk waits for another node's answer.
    async fn compare_data(&mut self) -> Result<(), IntegrityError> {
        let mut walk = Walk::default();
        let mut unlisted = Some(Bytes::new());
        let mut in_flight = VecDeque::new();
        let mut window = Window::default();
        let mut count = 0;
        let ranges_max = self.scope.ranges_max;
        loop {
            // Ask for as many further ranges as the window allows.
            let mut ranges = Vec::new();
            while ranges.len() < window.room(in_flight.len())
                && (ranges_max == 0 || count < ranges_max)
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
            // Then wait for the oldest question. If none is in flight, no range is left to compare.
            let Some((range, question, asked_ms)) = in_flight.pop_front() else {
                self.summary.stopped_after = (ranges_max > 0 && count >= ranges_max).then_some(count);
                return Ok(());
            };
            let answers = self.answers(question).await?;
            window.answered(self.env.now_ms() - asked_ms);
            self.compare_blocks(&range, &answers).await?;
            let found = || compare::found(&answers).map(|(_, found)| found);
            self.summary.bytes += found().map(|found| found.count).max().unwrap_or(0);
            walk.skip(range.ino, found().map(|found| found.next_data).min().unwrap_or(0));
            self.progress.bytes = self.progress.bytes.max(range.before.saturating_add(range.len));
            // Files are created and grow during the check.
            self.progress.bytes_total = self.progress.bytes_total.max(self.progress.bytes);
            self.report_progress().await;
        }
    }

    /// Returns the next range, and lists more files when needed. `unlisted` is the key at which the listing continues,
    /// or `None` after the last file.
    async fn next_range(&self, walk: &mut Walk, unlisted: &mut Option<Bytes>) -> Result<Option<Range>, IntegrityError> {
        loop {
            if let Some(range) = walk.next() {
                return Ok(Some(range));
            }
            let Some(from) = unlisted.take() else {
                return Ok(None);
            };
            let listed = self.observer.list_files(from, FILES_PER_LISTING).await?;
            walk.add(listed.files);
            *unlisted = listed.next;
        }
    }

    /// Reports the differences in one range of a file, after repairing them if that is wanted.
    async fn compare_blocks(&mut self, range: &Range, answers: &Answers) -> Result<(), IntegrityError> {
        for error in self.errors(answers) {
            let split = compare::faults(answers, |found| found.sums.clone());
            let subject = Subject::UnreadableData(range.ino, range.offset, error);
            self.emit(subject, split, Outcome::NotAttempted).await;
        }
        let first = (range.ino, range.offset / BLOCK);
        let differences = compare::blocks(answers, first);
        let (obstacles, after_repair) = self.repair(&differences, range.part()).await?;
        let remaining = compare::blocks(&after_repair, first);
        for run in compare::runs(&differences) {
            let is_repaired = run
                .iter()
                .all(|block| compare::is_repaired(block, &after_repair, &remaining));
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
        Ok((obstacles, self.ask_and_wait(part).await?))
    }

    /// Returns the outcome to report for a difference, and counts it if it was repaired.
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

    /// Asks all replicas about one part, and waits for their answers.
    async fn ask_and_wait(&mut self, part: CheckPart) -> Result<Answers, IntegrityError> {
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

    /// Returns the errors among the answers, each with the name of its node.
    fn errors(&self, answers: &Answers) -> Vec<IntegrityError> {
        let all = answers.iter();
        all.filter_map(|(node, found)| Some(found.as_ref().err()?.clone().on(self.env.name(*node))))
            .collect()
    }

    /// Reports the replicas that cannot read this part of their metadata. That counts as a difference.
    async fn report_unreadable_keys(&mut self, from: &Bytes, answers: &Answers) {
        let errors = self.errors(answers);
        if !errors.is_empty() {
            let subject = Subject::UnreadableKeys(from.clone(), errors);
            let split = compare::faults(answers, compared_fields);
            self.emit(subject, split, Outcome::NotAttempted).await;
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

    /// Counts a difference and passes it to the observer. `split` has the sets of nodes that agree, and the divergent
    /// node.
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

/// Returns the fields that must be equal in all answers about a part of the metadata.
fn compared_fields(found: &Found) -> (u64, Vec<u8>, Bytes) {
    (found.count, found.hash.clone(), found.next.clone())
}
