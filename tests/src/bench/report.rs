//! The table of a run.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::chart::Bar;
use super::figures::{Better, Figure};
use super::targets::{self, Target};

/// What was measured, by row and place, in the order in which the rows came first.
#[derive(Default)]
pub struct Report {
    rows: Vec<Figure>,
    values: BTreeMap<(&'static str, &'static str), Vec<f64>>,
}

pub const LOCAL: &str = "local disk";
pub const GLUSTER: &str = "GlusterFS";
pub const FLOOR: &str = "floor";
pub const FUSE: &str = "floor + FUSE";
pub const HOLDFAST: &str = "Holdfast";

impl Report {
    pub fn add(&mut self, place: &'static str, figure: Figure) {
        self.values.entry((figure.row, place)).or_default().push(figure.value);
        if self.rows.iter().all(|known| known.row != figure.row) {
            self.rows.push(figure);
        }
    }

    /// Of all rounds.
    pub(super) fn median(&self, row: &'static str, place: &'static str) -> Option<f64> {
        let mut sorted = self.values.get(&(row, place))?.clone();
        sorted.sort_by(f64::total_cmp);
        let (low, high) = ((sorted.len() - 1) / 2, sorted.len() / 2);
        Some(f64::midpoint(sorted[low], sorted[high]))
    }

    /// How many times better Holdfast did.
    fn times_better(&self, figure: &Figure, than: &'static str) -> Option<f64> {
        let (own, theirs) = (self.median(figure.row, HOLDFAST)?, self.median(figure.row, than)?);
        Some(match figure.better {
            Better::More => own / theirs,
            Better::Less => theirs / own,
        })
    }

    /// The row's target. A relative target is followed by the measured ratio, if the other place was measured.
    fn target(&self, figure: &Figure) -> String {
        match targets::of(figure.row) {
            None => "–".to_owned(),
            Some(Target::AtMost(limit)) => format!("at most {limit}"),
            Some(Target::AtLeast(limit)) => format!("at least {limit}"),
            Some(Target::Speedup(wanted, place)) => match self.times_better(figure, place) {
                Some(measured) => format!("{wanted} × {place} (measured {measured:.2} ×)"),
                None => format!("{wanted} × {place}"),
            },
        }
    }

    pub fn table(&self) -> String {
        let mut out = String::new();
        let places = [LOCAL, GLUSTER, FLOOR, FUSE, HOLDFAST];
        let _ = writeln!(out, "| work | {} | against GlusterFS | target |", places.join(" | "));
        let _ = writeln!(out, "|---|---|---|---|---|---|---|---|");
        for figure in &self.rows {
            let cell = |place| self.median(figure.row, place).map_or_else(|| "–".to_owned(), number);
            let times = self.times_better(figure, GLUSTER);
            let times = times.map_or_else(|| "–".to_owned(), |times| format!("{times:.1} ×"));
            let cells = places.map(cell).join(" | ");
            let (row, unit, target) = (figure.row, figure.unit, self.target(figure));
            let _ = writeln!(out, "| {row}, {unit} | {cells} | {times} | {target} |");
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

/// Three digits are as many as anybody can repeat.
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
        report.add(LOCAL, Figure::less("pgbench -i -s 10", "s", 2.0));
        report.add(
            HOLDFAST,
            Figure::less("p99 during a check, relative to p99 without", "×", 2.5),
        );
        let table = report.table();
        assert!(table.contains("| 0.4 × local disk (measured 0.25 ×) |"), "{table}");
        assert!(table.contains("| 2.50 | – | at most 2 |"), "{table}");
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
            table.contains("| append, µs | – | 1,500 | – | – | 200 | 7.5 × |"),
            "{table}"
        );
        assert!(table.contains("| stream, MB/s | 12.3 | – | – | – | – | – |"), "{table}");
    }
}
