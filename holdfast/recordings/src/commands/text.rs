//! Formats a list of recordings as it arrives, because it may have millions of entries.

use holdfast_health::status::words;
use holdfast_proto::recordings::{Attributes, Interruption, Item, LegalHold, State};
use holdfast_system::clock::Clock;
use holdfast_system::escape;
use serde_json::{Value, json};

/// The state of a list that is being printed: the totals for its summary, and what JSON must hold back.
pub(super) struct Listing {
    is_json: bool,
    is_verified: bool,
    clock: Clock,
    /// The number of items in each `State`, indexed by the state's number.
    counts: [u64; 6],
    needing_repair: u64,
    matching: u64,
    differing: u64,
    /// In JSON, the versions follow the recordings in a list of their own.
    versions: Vec<String>,
}

fn state(state: State) -> &'static str {
    match state {
        State::Open => "open",
        State::Complete => "complete",
        State::Interrupted => "interrupted",
        State::Archived => "archived",
        State::Kept => "kept",
        State::Unspecified => "unknown",
    }
}

/// Formats a duration as `1:02:03.5`, or as `-` if it is not known.
pub(super) fn duration(ms: Option<u64>) -> String {
    let format = |ms: u64| {
        format!(
            "{}:{:02}:{:02}.{}",
            ms / 3_600_000,
            ms / 60_000 % 60,
            ms / 1000 % 60,
            ms / 100 % 10
        )
    };
    ms.map_or_else(|| "-".to_owned(), format)
}

/// Describes the item for use in a sentence, such as "the kept version v12".
pub(super) fn kind(item: &Item) -> String {
    match (item.state(), item.local) {
        (State::Kept, _) => format!("the kept version {}", item.id),
        (_, false) => format!("the archived copy {}", item.id),
        (_, true) => "the file".to_owned(),
    }
}

/// Returns true if the archived copy is missing or corrupt. The result of a verification in this run takes precedence
/// over what the daemon has recorded.
fn is_missing(item: &Item) -> bool {
    match item.archive_matches {
        Some(matches) => !matches,
        None => item.archived.as_ref().is_some_and(|copy| copy.missing),
    }
}

fn hold(item: &Item) -> Option<&LegalHold> {
    item.archived.as_ref()?.hold.as_ref()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn row([state, size, duration, seal]: [&str; 4], path: &str) -> String {
    format!("{state:<11}  {size:>10}  {duration:>9}  {seal:<7}  {path}\n")
}

/// Returns the JSON object for one item.
fn document(item: &Item, path: &str) -> Value {
    let modified_ms = |attributes: Attributes| {
        attributes
            .mtime_s
            .saturating_mul(1000)
            .saturating_add((attributes.mtime_ns / 1_000_000).into())
    };
    let mut document = json!({
        "path": path,
        "state": state(item.state()),
        "id": (!item.id.is_empty()).then_some(&item.id),
        "local": item.local,
        "deleted": item.deleted,
        "size": item.attributes.map(|attributes| attributes.size),
        "modified_unix_ms": item.attributes.map(modified_ms),
        "duration_ms": item.duration_ms,
        "seal": (!item.seal.is_empty()).then(|| hex(&item.seal)),
        "matches_seal": item.matches_seal,
        "needs_repair": item.needs_repair,
        "interrupted_by": item.interrupted_by.as_ref().map(|failover| json!({
            "term": failover.term,
            "began_unix_ms": failover.unix_ms,
            "from": (!failover.from.is_empty()).then_some(&failover.from),
            "to": failover.to,
        })),
        "repaired": item.repair.as_ref().map(|repair| json!({
            "unix_ms": repair.unix_ms,
            "original_header": hex(&repair.original_header),
        })),
        "archive": item.archived.as_ref().map(|copy| json!({
            "url": copy.url,
            "object": copy.object,
            "verified_unix_ms": copy.verified_unix_ms,
            "matches_seal": item.archive_matches,
            "missing": is_missing(item),
        })),
        "hold": hold(item).map(|hold| json!({ "reason": hold.reason, "since_unix_ms": hold.unix_ms })),
        "error": (!item.failure.is_empty()).then_some(&item.failure),
    });
    if item.state() == State::Kept {
        document["reason"] = item.kept_because.as_str().into();
        document["kept_unix_ms"] = item.kept_unix_ms.into();
        document["expires_unix_ms"] = item.expires_unix_ms.into();
    }
    document
}

impl Listing {
    pub(super) fn new(is_json: bool, is_verified: bool) -> Self {
        Self {
            is_json,
            is_verified,
            clock: Clock::read(),
            counts: [0; 6],
            needing_repair: 0,
            matching: 0,
            differing: 0,
            versions: Vec::new(),
        }
    }

    fn recordings(&self) -> u64 {
        self.counts.iter().sum::<u64>() - self.counts[State::Kept as usize]
    }

    /// Returns the text to print for one more item.
    pub(super) fn add(&mut self, item: &Item, path: &str) -> String {
        let is_first = self.counts == [0; 6];
        let is_first_recording = self.recordings() == 0;
        let verdicts = [item.matches_seal, item.archive_matches];
        let differs = verdicts.contains(&Some(false));
        let matches = !differs && verdicts.contains(&Some(true));
        self.counts[item.state() as usize] += 1;
        self.needing_repair += u64::from(item.needs_repair && item.state() != State::Kept);
        self.differing += u64::from(differs || !item.failure.is_empty());
        self.matching += u64::from(matches && item.failure.is_empty());
        if self.is_json {
            let document = document(item, path).to_string();
            if item.state() == State::Kept {
                self.versions.push(document);
                return String::new();
            }
            return format!(
                "{}\n{document}",
                if is_first_recording { "{\"recordings\":[" } else { "," }
            );
        }
        let seal = match () {
            () if differs => "DIFFERS",
            () if matches => "matches",
            () if item.seal.is_empty() => "none",
            () => "sealed",
        };
        let size = item
            .attributes
            .map_or("-".to_owned(), |attributes| words::bytes(attributes.size));
        let mut text = match is_first {
            true => row(["STATE", "SIZE", "DURATION", "SEAL"], "PATH"),
            false => String::new(),
        };
        text += &row([state(item.state()), &size, &duration(item.duration_ms), seal], path);
        let notes = self.notes(item);
        if !notes.is_empty() {
            text += &format!("  {}\n", escape::printable(&notes.join("; ")));
        }
        text
    }

    fn failover(
        &self,
        Interruption {
            term,
            unix_ms,
            from,
            to,
        }: &Interruption,
    ) -> String {
        let what = match from.is_empty() || from == to {
            true => format!("restart on {to}"),
            false => format!("failover from {from} to {to}"),
        };
        format!("interrupted by the {what} at {} (term {term})", self.clock.at(*unix_ms))
    }

    /// Returns the remarks that are printed below the item's row.
    fn notes(&self, item: &Item) -> Vec<String> {
        let at = |unix_ms| self.clock.at(unix_ms);
        let mut notes = Vec::new();
        if item.state() == State::Kept {
            let kept = at(item.kept_unix_ms);
            let until = at(item.expires_unix_ms);
            notes.push(format!(
                "id {}, {} at {kept}, kept until {until}",
                item.id, item.kept_because
            ));
        } else if !item.local {
            notes.push(format!("id {}, only in the archive", item.id));
        }
        if let Some(hold) = hold(item) {
            notes.push(format!("legal hold since {}: {}", at(hold.unix_ms), hold.reason));
        }
        if item.deleted && !item.local {
            notes.push("deleted or replaced on the mount".to_owned());
        }
        if let Some(failover) = &item.interrupted_by {
            notes.push(self.failover(failover));
        }
        if let Some(repair) = &item.repair {
            notes.push(format!("repaired at {}", at(repair.unix_ms)));
        }
        if item.needs_repair {
            notes.push("the header is wrong".to_owned());
        }
        if is_missing(item) {
            notes.push("the archived copy is missing or corrupt".to_owned());
        }
        notes
    }

    /// Returns the text that ends the list.
    pub(super) fn finish(self) -> String {
        if self.is_json {
            let start = if self.recordings() == 0 {
                "{\"recordings\":["
            } else {
                ""
            };
            return format!("{start}\n],\"versions\":[\n{}\n]}}\n", self.versions.join(",\n"));
        }
        if self.counts == [0; 6] {
            return "There are no recordings. `holdfast classes` shows the directories of the class recordings.\n"
                .into();
        }
        let states = [State::Open, State::Complete, State::Interrupted, State::Archived];
        let counts = states
            .map(|each| format!("{} {}", self.counts[each as usize], state(each)))
            .join(", ");
        let versions = words::count(self.counts[State::Kept as usize], "kept version");
        let mut text = format!(
            "\n{}: {counts}. {versions}.\n",
            words::count(self.recordings(), "recording")
        );
        if self.is_verified {
            let unchecked = self.counts.iter().sum::<u64>() - self.matching - self.differing;
            text += &format!(
                "Matching the seal: {}. Different or unreadable: {}. Without a seal or a local file: {unchecked}.\n",
                self.matching, self.differing
            );
        }
        if self.needing_repair > 0 {
            let headers = words::count(self.needing_repair, "header");
            text += &format!("Run `holdfast recordings repair` to correct {headers}.\n");
        }
        text
    }
}
