//! Collects the results of a run and formats them as a table, as chart bars or as JSON.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::chart::Bar;
use super::figures::{Better, Figure};
use super::files::{RECORD_DEFAULT_ROW, RECORD_ROW, WRITE_BEHIND_ROW};
use super::targets::{self, Target};
use super::usage::IDLE_UNIT;

/// The results, by row and by measured system (called `place`). Rows keep the order in which they were first added.
#[derive(Default)]
pub struct Report {
    rows: Vec<Figure>,
    values: BTreeMap<(&'static str, &'static str), Vec<f64>>,
}

pub const LOCAL: &str = "local disk";
pub(super) const JOURNALLED: &str = "ext4, journal";
pub(super) const THREE_COPIES: &str = "three copies";
pub const GLUSTER: &str = "GlusterFS";
pub(super) const POSTGRESQL: &str = "own replication";
pub const FLOOR: &str = "floor";
pub const FUSE: &str = "floor + FUSE";
pub(super) const REPLICATED_FLOOR: &str = "replicated floor";
pub const HOLDFAST: &str = "Holdfast";
pub(super) const OTHER: &str = "other build";

impl Report {
    pub fn add(&mut self, place: &'static str, figure: Figure) {
        self.values.entry((figure.row, place)).or_default().push(figure.value);
        if self.rows.iter().all(|known| known.row != figure.row) {
            self.rows.push(figure);
        }
    }

    /// Returns the median of all rounds.
    pub(super) fn median(&self, row: &'static str, place: &'static str) -> Option<f64> {
        let mut sorted = self.values.get(&(row, place))?.clone();
        sorted.sort_by(f64::total_cmp);
        let (low, high) = ((sorted.len() - 1) / 2, sorted.len() / 2);
        Some(f64::midpoint(sorted[low], sorted[high]))
    }

    /// Returns the median, followed by the range if there were several rounds.
    fn cell(&self, row: &'static str, place: &'static str) -> Option<String> {
        let (median, values) = (number(self.median(row, place)?), self.values.get(&(row, place))?);
        let [least, most] = [f64::min, f64::max].map(|pick| number(values.iter().copied().fold(values[0], pick)));
        Some(if values.len() == 1 {
            median
        } else {
            format!("{median} ({least}–{most})")
        })
    }

    /// Returns how many times better Holdfast's result is than that of the system `than`.
    fn times_better(&self, figure: &Figure, than: &'static str) -> Option<f64> {
        let theirs = match (self.median(figure.row, than), figure.row) {
            // A system without classes or write-behind has only the plain row for recordings, so compare with that.
            (None, RECORD_DEFAULT_ROW | WRITE_BEHIND_ROW) => self.median(RECORD_ROW, than)?,
            (theirs, _) => theirs?,
        };
        let own = self.median(figure.row, HOLDFAST)?;
        let times = match figure.better {
            Better::More => own / theirs,
            Better::Less => theirs / own,
        };
        (times.is_finite() && figure.unit != IDLE_UNIT).then_some(times)
    }

    /// Formats the row's target. A relative target is followed by the measured ratio, if the other system was measured.
    fn target(&self, figure: &Figure) -> Option<String> {
        let own = self.median(figure.row, HOLDFAST)?;
        let (text, is_missed) = match targets::of(figure.row)? {
            Target::AtMost(limit) => (format!("at most {limit}"), own > limit),
            Target::AtLeast(limit) => (format!("at least {limit}"), own < limit),
            Target::Speedup(wanted, place) => match self.times_better(figure, place) {
                Some(measured) => (
                    format!("{wanted} × {place} (measured {measured:.2} ×)"),
                    measured < wanted,
                ),
                None => (format!("{wanted} × {place}"), false),
            },
        };
        Some(if is_missed { text + ", missed" } else { text })
    }

    pub fn table(&self) -> String {
        let is_measured = |place: &&str| self.values.keys().any(|(_, known)| known == place);
        let places = [
            LOCAL,
            JOURNALLED,
            THREE_COPIES,
            GLUSTER,
            POSTGRESQL,
            FLOOR,
            FUSE,
            REPLICATED_FLOOR,
            OTHER,
            HOLDFAST,
        ]
        .into_iter()
        .filter(is_measured);
        let rivals = [GLUSTER, OTHER].into_iter().filter(is_measured);
        let mut heads: Vec<String> = places.clone().map(str::to_owned).collect();
        heads.extend(rivals.clone().map(|place| format!("against {place}")));
        let mut out = format!(
            "| work | {} | target |\n|{}\n",
            heads.join(" | "),
            "---|".repeat(heads.len() + 2)
        );
        for figure in &self.rows {
            let times = |place| Some(format!("{:.2} ×", self.times_better(figure, place)?));
            let cells = places.clone().map(|place| self.cell(figure.row, place));
            let cells = cells.chain(rivals.clone().map(times)).chain([self.target(figure)]);
            let cells: Vec<String> = cells.map(|cell| cell.unwrap_or_else(|| "–".to_owned())).collect();
            let _ = writeln!(out, "| {}, {} | {} |", figure.row, figure.unit, cells.join(" | "));
        }
        out
    }

    /// Returns the rows in which GlusterFS was measured too.
    pub fn bars(&self) -> Vec<Bar> {
        let bar = |figure: &Figure| {
            let target = match targets::of(figure.row) {
                Some(Target::Speedup(wanted, GLUSTER)) => Some(wanted),
                _ => None,
            };
            let (name, speedup) = (figure.row, self.times_better(figure, GLUSTER)?);
            Some(Bar { name, speedup, target })
        };
        self.rows.iter().filter_map(bar).collect()
    }

    pub fn json(&self) -> serde_json::Value {
        let line = |((row, place), values): (&(&str, &str), &Vec<f64>)| {
            let unit = self
                .rows
                .iter()
                .find(|figure| figure.row == *row)
                .map(|figure| figure.unit);
            serde_json::json!({ "work": row, "unit": unit, "place": place, "rounds": values })
        };
        self.values.iter().map(line).collect()
    }
}

/// Formats a value with few decimals, because measurements are reproducible to about three digits at best.
fn number(value: f64) -> String {
    match value {
        v if v >= 1000.0 => format!("{},{:03}", v as u64 / 1000, v as u64 % 1000),
        v if v >= 100.0 => format!("{v:.0}"),
        v if v >= 10.0 => format!("{v:.1}"),
        v => format!("{v:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_is_printed_beside_its_target() {
        let mut report = Report::default();
        report.add(HOLDFAST, Figure::less("pgbench -i -s 10", "s", 8.0));
        report.add(POSTGRESQL, Figure::less("pgbench -i -s 10", "s", 2.0));
        report.add(OTHER, Figure::more(RECORD_ROW, "MB/s", 20.0));
        report.add(HOLDFAST, Figure::more(WRITE_BEHIND_ROW, "MB/s", 90.0));
        report.add(
            HOLDFAST,
            Figure::less("p99 during a check, relative to p99 without", "×", 2.5),
        );
        let table = report.table();
        assert!(
            table.contains("| 0.4 × own replication (measured 0.25 ×), missed |"),
            "{table}"
        );
        assert!(table.contains("| 1 × other build (measured 4.50 ×) |"), "{table}");
        assert!(table.contains("| 2.50 | – | at most 2, missed |"), "{table}");
    }

    #[test]
    fn the_table_has_medians_and_says_how_many_times_better() {
        let mut report = Report::default();
        for value in [300.0, 100.0, 200.0] {
            report.add(HOLDFAST, Figure::less("append", "µs", value));
        }
        report.add(GLUSTER, Figure::less("append", "µs", 1500.0));
        report.add(LOCAL, Figure::more("stream", "MB/s", 12.34));
        let table = report.table();
        assert!(
            table.contains("| append, µs | – | 1,500 | 200 (100–300) | 7.50 × |"),
            "{table}"
        );
        assert!(table.contains("| stream, MB/s | 12.3 | – | – | – | – |"), "{table}");
    }
}
