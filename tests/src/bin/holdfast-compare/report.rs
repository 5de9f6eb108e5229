//! Turns the results into Markdown tables and a chart.

use std::collections::BTreeSet;

use anyhow::Result;
use clap::ValueEnum as _;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use crate::contender::Contender;
use crate::fault::Fault;
use crate::ledger::Damage;
use crate::play::Outcome;
use crate::results::{Measured, Results};
use crate::site::CALLS;
use crate::speed::WORKLOADS;

const COLOURS: [RGBColor; 3] = [
    RGBColor(0xb0, 0xb0, 0xb0),
    RGBColor(0xe0, 0x8e, 0x2b),
    RGBColor(0x2f, 0x6f, 0xb5),
];

fn seconds(value: Option<f64>, otherwise: &str) -> String {
    value.map_or(otherwise.to_owned(), |it| format!("{it:.1}"))
}

fn damage(damage: Option<Damage>) -> String {
    match damage {
        None => "unreadable".to_owned(),
        Some(Damage { lost, wrong: 0 }) => lost.to_string(),
        Some(Damage { lost: 0, wrong }) => format!("{wrong} wrong"),
        Some(Damage { lost, wrong }) => format!("{lost} and {wrong} wrong"),
    }
}

/// Returns a line of the table. A cell lists every run, unless they are all equal.
pub(crate) fn line(contender: Contender, fault: Fault, runs: &[&Outcome]) -> String {
    let columns: [fn(&Outcome) -> String; 7] = [
        |it| seconds(it.new_call_s, "never"),
        |it| it.calls_survived.to_string(),
        |it| seconds(it.silence_s, "-"),
        |it| damage(it.synced),
        |it| damage(it.unsynced),
        |it| seconds(Some(it.overlap_s).filter(|it| *it > 0.0), "0"),
        |it| it.operator.clone().unwrap_or("-".to_owned()),
    ];
    let cells = columns.map(|column| {
        let mut values = Vec::from_iter(runs.iter().map(|it| column(it)));
        if values.windows(2).all(|pair| pair[0] == pair[1]) {
            values.truncate(1);
        }
        values.join(", ")
    });
    format!(
        "| {} | {} | {} |\n",
        fault.title(),
        contender.title(),
        cells.join(" | ")
    )
}

pub(crate) fn tables(results: &Results) -> String {
    let mut text = format!(
        "| Fault | Contender | New call, s | Calls kept of {CALLS} | Silence, s | Synced writes lost | Unsynced writes lost \
         | Two served, s | Operator needed |\n{}|\n",
        "|---".repeat(9)
    );
    for &fault in Fault::value_variants() {
        for &contender in Contender::value_variants() {
            let runs = results.outcomes(contender, fault);
            if !runs.is_empty() {
                text += &line(contender, fault, &runs);
            }
        }
    }
    text += &speed_table(results);
    let setups = BTreeSet::from_iter(results.rows.iter().map(|it| {
        let factor = it.contender.factor(it.slowdown);
        let (title, setup, commit) = (it.contender.title(), &it.setup, &it.commit);
        format!("{title}: {setup}, timers × {factor}, commit {commit}\n")
    }));
    text + "\n" + &String::from_iter(setups)
}

/// Returns the table of the speeds, in which a cell lists every round. It is empty if none was measured.
fn speed_table(results: &Results) -> String {
    let mut contenders = Contender::value_variants().to_vec();
    contenders.retain(|contender| !results.speeds(*contender).is_empty());
    if contenders.is_empty() {
        return String::new();
    }
    let titles: Vec<_> = contenders.iter().map(|contender| contender.title()).collect();
    let mut text = format!(
        "\n| Workload | {} |\n{}|\n",
        titles.join(" | "),
        "|---".repeat(1 + titles.len())
    );
    for (name, title) in WORKLOADS {
        text += &format!("| {title} |");
        for &contender in &contenders {
            let figures = results
                .speeds(contender)
                .into_iter()
                .filter_map(|speed| speed.get(name));
            let figures: Vec<_> = figures.map(|figure| round(*figure)).collect();
            let cell = if figures.is_empty() {
                "-".to_owned()
            } else {
                figures.join(", ")
            };
            text += &format!(" {cell} |");
        }
        text += "\n";
    }
    text
}

fn round(figure: f64) -> String {
    let decimals = usize::from(figure < 20.0);
    format!("{figure:.decimals$}")
}

/// Returns the longest wait for a new call. `None` means that a run had no answer.
fn longest_wait(runs: &[&Outcome]) -> Option<f64> {
    runs.iter()
        .try_fold(0.0, |longest, it| Some(it.new_call_s?.max(longest)))
}

pub(crate) fn chart(results: &Results) -> Result<String> {
    let (faults, mut svg) = (Fault::value_variants(), String::new());
    let root = SVGBackend::with_string(&mut svg, (820, 780)).into_drawing_area();
    root.fill(&WHITE)?;
    let waits = results.rows.iter().filter_map(|row| match &row.measured {
        Measured::Fault(_, outcome) => outcome.new_call_s,
        Measured::Speed(_) => None,
    });
    // A bar of this length stands for no answer.
    let (rows, longest) = (faults.len() as f64, 1.15 * waits.fold(1.0, f64::max));
    let mut chart = ChartBuilder::on(&root)
        .caption(
            "Seconds until a new call is answered in user-mode Linux, worst run",
            ("sans-serif", 20),
        )
        .margin(10)
        .x_label_area_size(30)
        .y_label_area_size(170)
        .build_cartesian_2d(0.0..longest * 1.5, 0.0..rows)?;
    let label = |it: &f64| format!("{it}");
    (chart.configure_mesh().disable_mesh().y_labels(0))
        .x_label_formatter(&label)
        .label_style(("sans-serif", 15))
        .draw()?;
    let font = |horizontal| TextStyle::from(("sans-serif", 15)).pos(Pos::new(horizontal, VPos::Center));
    for (&fault, row) in faults.iter().zip(0..) {
        let middle = rows - 0.5 - f64::from(row);
        let (x, y) = chart.backend_coord(&(0.0, middle));
        root.draw(&Text::new(fault.title(), (x - 8, y), font(HPos::Right)))?;
        for ((&contender, colour), offset) in (Contender::value_variants().iter().zip(COLOURS)).zip([0.27, 0.0, -0.27])
        {
            let runs = results.outcomes(contender, fault);
            if runs.is_empty() {
                continue;
            }
            let (wait, y) = (longest_wait(&runs), middle + offset);
            let (end, area) = (wait.unwrap_or(longest), chart.plotting_area());
            area.draw(&Rectangle::new([(0.0, y - 0.12), (end, y + 0.12)], colour.filled()))?;
            let text = format!("{}: {}", contender.title(), seconds(wait, "never"));
            area.draw(&Text::new(text, (end + 0.01 * longest, y), font(HPos::Left)))?;
        }
    }
    root.present()?;
    drop(chart);
    drop(root);
    Ok(svg)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::Row;

    #[test]
    fn saved_rows_come_back_and_every_run_is_shown() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("rows");
        for (new_call_s, lost) in [(Some(4.0), 0), (None, 7), (Some(2.0), 0)] {
            let outcome = Outcome {
                new_call_s,
                calls_survived: CALLS,
                silence_s: Some(1.0),
                synced: Some(Damage::default()),
                unsynced: Some(Damage { lost, wrong: 0 }),
                overlap_s: 0.0,
                operator: None,
            };
            assert_eq!(outcome.is_harmless(), lost == 0);
            let row = Row {
                contender: Contender::Tuned,
                commit: String::new(),
                setup: String::new(),
                slowdown: 1,
                measured: Measured::Fault(Fault::CutLink, outcome),
            };
            let speed = Row {
                measured: Measured::Speed([("commits-1".to_owned(), 15.0 + lost as f64)].into()),
                ..row.clone()
            };
            Results::open(&file).unwrap().add(row).unwrap();
            Results::open(&file).unwrap().add(speed).unwrap();
        }
        let results = Results::open(&file).unwrap();
        let expected = "| Cut link | DRBD, tuned | 4.0, never, 2.0 | 5 | 1.0 | 0 | 0, 7, 0 | 0 | - |";
        assert!(tables(&results).contains(expected), "{}", tables(&results));
        assert!(
            tables(&results).contains("1 client | 15.0, 22, 15.0 |\n| PostgreSQL's commits per s, 8 clients | - |")
        );
        assert!(chart(&results).unwrap().contains("DRBD, tuned: never"));
    }
}
