//! The events that this node knows, in memory and bounded in number, size and age.
//!
//! A `Record` is an event with its revision and the alert targets that still need it. Each change of a record gets the
//! next local sequence number, so peers and the file writer can ask for the changes after the last one that they have.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use holdfast_proto::events::{Cursor, Record};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::event::ORDER_KEY;
use super::{Event, kind};

const EVENTS_MAX: usize = 5000;
pub(super) const BYTES_MAX: usize = 4 << 20;
const AGE_MAX_MS: u64 = 90 * 24 * 3600 * 1000;
const RECORD_BYTES_MAX: usize = 64 << 10;

/// A record with the fields of its event that are searched. The event stays JSON, which takes the least memory.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) id: String,
    pub(crate) unix_ms: u64,
    /// The time by which the event is sorted. It is `unix_ms`, unless `Journal::order` has moved the event.
    order_ms: u64,
    pub(crate) kind: String,
    pub(crate) severity: holdfast_health::catalog::Severity,
    /// The ids of the `problem-raised` events that this event ends.
    clears: Vec<String>,
    pub(crate) record: Record,
}

impl Entry {
    fn parse(record: Record) -> Option<Self> {
        if record.event.len() > RECORD_BYTES_MAX {
            return None;
        }
        let mut event: Event = serde_json::from_str(&record.event).ok()?;
        let clears = event.details.remove("clears").unwrap_or_default();
        Some(Self {
            order_ms: event.order_ms(),
            id: event.id,
            unix_ms: event.unix_ms,
            kind: event.kind,
            severity: event.severity,
            clears: serde_json::from_value(clears).unwrap_or_default(),
            record,
        })
    }

    pub(crate) fn event(&self) -> Event {
        serde_json::from_str(&self.record.event).expect("the event was parsed before it was stored")
    }
}

#[derive(Default)]
struct State {
    /// The entries, by the sequence number of their last change.
    entries: BTreeMap<u64, Arc<Entry>>,
    /// The key in `entries` for each event id.
    by_id: HashMap<String, u64>,
    bytes: usize,
    sequence: u64,
}

pub(crate) struct Journal {
    /// A random id of this journal. A cursor includes it, because sequence numbers start again in each process. It is
    /// not 0, so a default cursor does not match it.
    process: u64,
    /// This lock is never held across I/O.
    state: Mutex<State>,
    changes: watch::Sender<u64>,
}

impl Journal {
    pub(crate) fn new() -> Self {
        Self {
            process: rand::random::<u64>().max(1),
            state: Mutex::default(),
            changes: watch::channel(0).0,
        }
    }

    /// Returns a channel whose value is the sequence number of the last change.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns a text that changes with each change of the journal.
    pub(crate) fn version(&self) -> String {
        format!("{:x}-{}", self.process, *self.changes.borrow())
    }

    /// Runs `change` under the lock, and wakes the readers if it has advanced the sequence number.
    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        let sequence = state.sequence;
        self.changes
            .send_if_modified(|known| std::mem::replace(known, sequence) != sequence);
    }

    /// Adds the records and drops what exceeds the bounds. The result does not depend on order or repetition. Returns
    /// the entries that were not known before.
    pub(crate) fn merge(&self, records: Vec<Record>, now_unix_ms: u64) -> Vec<Arc<Entry>> {
        let oldest_ms = now_unix_ms.saturating_sub(AGE_MAX_MS);
        let entries = records.into_iter().filter_map(Entry::parse);
        let entries: Vec<_> = entries.filter(|entry| entry.unix_ms >= oldest_ms).collect();
        let mut added = Vec::new();
        self.change(|state| {
            added.extend(entries.into_iter().filter_map(|entry| state.merge(entry)));
            state.trim(oldest_ms);
        });
        added
    }

    /// Notes that no node needs to send this event to this alert target any more.
    pub(crate) fn settle(&self, id: &str, target: &str) {
        self.change(|state| {
            if let Some(known) = state.get(id) {
                let mut entry = Entry::clone(known);
                entry.record.pending.retain(|pending| pending != target);
                state.merge(entry);
            }
        });
    }

    /// Ends the wait of every reader, although there is no new record. The peers learn of a switchover from the answer
    /// to their waiting read.
    pub(crate) fn wake_readers(&self) {
        self.change(|state| state.sequence += 1);
    }

    /// Returns the cursor's sequence number. Without a cursor, or with one from another process, it returns 0, which is
    /// the beginning.
    pub(crate) fn sequence_of(&self, cursor: Option<Cursor>) -> u64 {
        let own = cursor.filter(|cursor| cursor.process == self.process);
        own.map_or(0, |cursor| cursor.sequence)
    }

    /// Returns about `bytes_max` of the entries that changed after `sequence`, the cursor at which to continue, and
    /// whether there are more.
    pub(crate) fn read(&self, sequence: u64, bytes_max: usize) -> (Vec<Arc<Entry>>, Cursor, bool) {
        let cursor = |sequence| Cursor {
            process: self.process,
            sequence,
        };
        let state = self.state.lock();
        let mut found = Vec::new();
        let mut bytes = 0;
        for (at, entry) in state.entries.range(sequence.saturating_add(1)..) {
            if bytes >= bytes_max {
                return (found, cursor(at - 1), true);
            }
            bytes += entry.record.event.len();
            found.push(entry.clone());
        }
        (found, cursor(state.sequence), false)
    }

    /// Returns the matching entries, oldest first.
    pub(crate) fn select(&self, is_wanted: impl Fn(&Entry) -> bool) -> Vec<Arc<Entry>> {
        let state = self.state.lock();
        let wanted = state.entries.values().filter(|entry| is_wanted(entry));
        let mut found: Vec<_> = wanted.cloned().collect();
        drop(state);
        found.sort_unstable_by(|one, other| (one.order_ms, &one.id).cmp(&(other.order_ms, &other.id)));
        found
    }

    /// Makes a new event sort after the known ones even if the clock is behind them, by adding `ORDER_KEY` to its
    /// details.
    ///
    /// The key is the event's time plus an offset. The offset is at least that of the latest known event, so that the
    /// nodes agree on the order of events that they have not exchanged yet. A revision keeps the place of the event
    /// that it replaces.
    ///
    /// For example, the latest event has the time 1000, and this node's clock shows 900. A new event with the time 900
    /// gets the offset 101, and so the key 1001.
    pub(crate) fn order(&self, event: &mut Event, now_unix_ms: u64) {
        let state = self.state.lock();
        let latest = state.entries.values().max_by_key(|entry| entry.order_ms);
        let order_ms = match state.get(&event.id) {
            // This is a revision. It needs a key only if the known event does not sort by its own time.
            Some(known) => Some(known.order_ms).filter(|ms| *ms != known.unix_ms),
            // This is a new event. It needs a key only if the latest event sorts after the present time.
            None => latest.filter(|latest| latest.order_ms > now_unix_ms).map(|latest| {
                let inherited_ms = latest.order_ms.saturating_sub(latest.unix_ms);
                let offset_ms = inherited_ms.max((latest.order_ms - now_unix_ms).saturating_add(1));
                event.unix_ms.saturating_add(offset_ms)
            }),
        };
        if let Some(order_ms) = order_ms {
            event.details.insert(ORDER_KEY.to_owned(), order_ms.into());
        }
    }

    /// Returns the `problem-raised` events that no event has cleared.
    pub(crate) fn open_problems(&self) -> Vec<Event> {
        let all = self.select(|entry| entry.kind == kind::PROBLEM_RAISED || entry.kind == kind::PROBLEM_CLEARED);
        let cleared: HashSet<&String> = all.iter().flat_map(|entry| &entry.clears).collect();
        let is_open = |entry: &&Arc<Entry>| entry.kind == kind::PROBLEM_RAISED && !cleared.contains(&entry.id);
        all.iter().filter(is_open).map(|entry| entry.event()).collect()
    }

    /// Returns the number of entries and the time of the oldest.
    pub(crate) fn extent(&self) -> (usize, Option<u64>) {
        let state = self.state.lock();
        let oldest = state.entries.values().map(|entry| entry.unix_ms).min();
        (state.entries.len(), oldest)
    }
}

impl State {
    fn get(&self, id: &str) -> Option<&Arc<Entry>> {
        self.entries.get(self.by_id.get(id)?)
    }

    /// Stores the entry, or combines it with the known one that has its id. Returns the entry if its event is new.
    fn merge(&mut self, mut entry: Entry) -> Option<Arc<Entry>> {
        let known = self.get(&entry.id).cloned();
        if let Some(known) = &known {
            // The higher revision wins, and a target stays pending only if both records list it.
            let mut pending = known.record.pending.clone();
            pending.retain(|target| entry.record.pending.contains(target));
            if entry.record.revision <= known.record.revision {
                entry = Entry::clone(known);
            }
            entry.record.pending = pending;
            // An unchanged record keeps its sequence number. Otherwise two nodes would pass it back and forth for ever.
            if entry.record == known.record {
                return None;
            }
            self.remove(&entry.id);
        }
        let entry = Arc::new(entry);
        self.sequence += 1;
        self.bytes += entry.record.event.len();
        self.by_id.insert(entry.id.clone(), self.sequence);
        self.entries.insert(self.sequence, entry.clone());
        known.is_none().then_some(entry)
    }

    fn remove(&mut self, id: &str) {
        if let Some(entry) = self.by_id.remove(id).and_then(|at| self.entries.remove(&at)) {
            self.bytes -= entry.record.event.len();
        }
    }

    /// Removes entries in their sort order, until their number and size are within the bounds and the first remaining
    /// one has not expired. After the clock was set back, an expired entry may therefore stay behind a younger one.
    fn trim(&mut self, oldest_ms: u64) {
        let is_full = |state: &Self| state.entries.len() > EVENTS_MAX || state.bytes > BYTES_MAX;
        if !is_full(self) && self.entries.values().all(|entry| entry.unix_ms >= oldest_ms) {
            return;
        }
        let mut by_age: Vec<_> = self.entries.values().cloned().collect();
        by_age.sort_unstable_by(|one, other| (one.order_ms, &one.id).cmp(&(other.order_ms, &other.id)));
        for entry in by_age {
            if !is_full(self) && entry.unix_ms >= oldest_ms {
                break;
            }
            self.remove(&entry.id);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::events::Draft;
    use holdfast_health::catalog::Severity;

    pub(crate) fn record_of(event: &Event) -> Record {
        Record {
            event: serde_json::to_string(event).unwrap(),
            ..Record::default()
        }
    }

    pub(crate) fn record(id: &str, unix_ms: u64, message: &str) -> Record {
        let mut draft = Draft::new(kind::COMMAND, Severity::Info, message.to_owned());
        id.clone_into(&mut draft.id);
        Record {
            pending: vec!["command".into(), "webhook".into()],
            ..record_of(&Event::new(draft, "pbx", "n1", unix_ms))
        }
    }

    pub(crate) fn records(journal: &Journal) -> Vec<Record> {
        let all = journal.select(|_| true);
        all.iter().map(|entry| entry.record.clone()).collect()
    }

    #[test]
    fn two_nodes_agree_on_the_newest_revision_and_on_what_was_delivered() {
        let (one, two) = (Journal::new(), Journal::new());
        one.merge(vec![record("a", 5, "first")], 5);
        assert_eq!(two.merge(records(&one), 5).len(), 1);
        two.settle("a", "webhook");
        let revised = Record {
            revision: 1,
            ..record("a", 5, "second")
        };
        assert!(one.merge(vec![revised], 5).is_empty());
        two.merge(records(&one), 5);
        one.merge(records(&two), 5);
        assert_eq!(records(&one), records(&two));
        let [entry] = &one.select(|_| true)[..] else { panic!() };
        assert_eq!(entry.event().message, "second");
        assert_eq!(entry.record.pending, ["command"]);

        // An echo changes nothing, or two nodes would pass it back and forth for ever.
        let before = *one.changes().borrow();
        one.merge(records(&two), 5);
        assert_eq!(*one.changes().borrow(), before);
    }

    #[test]
    fn the_oldest_events_are_dropped_by_number_size_and_age() {
        let journal = Journal::new();
        let many = |text: &str| (0..6000).map(|at| record(&at.to_string(), at, text)).collect();
        journal.merge(many("short"), 6000);
        assert_eq!(journal.extent(), (EVENTS_MAX, Some(1000)));
        journal.merge(Vec::new(), AGE_MAX_MS + 5990);
        assert_eq!(journal.extent(), (10, Some(5990)));

        let journal = Journal::new();
        journal.merge(many(&"é".repeat(5000)), 6000);
        let bytes: usize = records(&journal).iter().map(|record| record.event.len()).sum();
        assert!((BYTES_MAX - 3000..=BYTES_MAX).contains(&bytes), "{bytes}");
    }

    #[test]
    fn pages_return_each_record_once_and_invalid_records_are_ignored() {
        let journal = Journal::new();
        let mut given: Vec<_> = (0..10).map(|at| record(&at.to_string(), at, "text")).collect();
        given.push(Record::default());
        journal.merge(given, 10);
        let (mut cursor, mut times, mut more) = (Some(Journal::new().read(7, 1).1), Vec::new(), true);
        while more {
            let (entries, next, has_more) = journal.read(journal.sequence_of(cursor), 400);
            times.extend(entries.iter().map(|entry| entry.unix_ms));
            (cursor, more) = (Some(next), has_more);
        }
        assert_eq!(times, Vec::from_iter(0..10));
    }

    #[test]
    fn events_keep_their_order_when_the_clock_is_set_back() {
        let journal = Journal::new();
        let times = [5000, 9000, 2000, 3000, 4000, 4500, 9001, 20_000];
        let record = |now_ms: u64| {
            let draft = Draft::new(kind::PAUSE, Severity::Info, String::new());
            let mut event = Event::new(draft, "pbx", "n1", now_ms);
            journal.order(&mut event, now_ms);
            record_of(&event)
        };
        // Two nodes record the events of a pair without knowing of each other's.
        for batch in [
            &times[..1],
            &times[1..2],
            &times[2..3],
            &times[3..4],
            &times[4..6],
            &times[6..7],
            &times[7..],
        ] {
            journal.merge(batch.iter().copied().map(record).collect(), batch[0]);
        }
        let order = Vec::from_iter(journal.select(|_| true).iter().map(|entry| entry.order_ms));
        assert!(order.is_sorted_by(|one, next| one < next), "{order:?}");
        assert_eq!(
            Vec::from_iter(journal.select(|_| true).iter().map(|entry| entry.unix_ms)),
            times
        );
    }
}
