//! The rows of a comparison. Each is appended to a file as a line of JSON, so that a run can resume.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use crate::contender::Contender;
use crate::fault::Fault;
use crate::play::Outcome;
use crate::speed::Speed;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Measured {
    Fault(Fault, Outcome),
    Speed(Speed),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Row {
    pub contender: Contender,
    /// The commit of the harness and of Holdfast.
    pub commit: String,
    /// The versions of the contender and the kernel.
    pub setup: String,
    /// The run's factor for the timers of Holdfast and the tuned rival.
    pub slowdown: u32,
    pub measured: Measured,
}

pub(crate) struct Results {
    file: PathBuf,
    pub rows: Vec<Row>,
}

impl Results {
    pub(crate) fn open(file: &Path) -> Result<Self> {
        let text = match fs::read_to_string(file) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            text => text.with_context(|| format!("reading {}", file.display()))?,
        };
        let parse = |(number, line)| {
            serde_json::from_str(line)
                .with_context(|| format!("{}:{number} is no row; delete that line", file.display()))
        };
        Ok(Self {
            rows: (1..).zip(text.lines()).map(parse).collect::<Result<_>>()?,
            file: file.to_owned(),
        })
    }

    /// Fails if a saved row does not fit the run that would be added to it. `differs` describes the row in that case.
    pub(crate) fn refuse(&self, differs: impl Fn(&Row) -> Option<String>) -> Result<()> {
        if let Some(other) = self.rows.iter().find_map(differs) {
            bail!(
                "{} has rows that were measured with {other}; use that again, or delete the file",
                self.file.display()
            );
        }
        Ok(())
    }

    pub(crate) fn add(&mut self, row: Row) -> Result<()> {
        let line = serde_json::to_string(&row)? + "\n";
        let file = File::options().create(true).append(true).open(&self.file);
        file.and_then(|mut it| it.write_all(line.as_bytes()))
            .with_context(|| format!("writing {}", self.file.display()))?;
        self.rows.push(row);
        Ok(())
    }

    fn of(&self, contender: Contender) -> impl Iterator<Item = &Measured> {
        let rows = self.rows.iter().filter(move |row| row.contender == contender);
        rows.map(|row| &row.measured)
    }

    pub(crate) fn outcomes(&self, contender: Contender, fault: Fault) -> Vec<&Outcome> {
        Vec::from_iter(self.of(contender).filter_map(|it| match it {
            Measured::Fault(found, outcome) if *found == fault => Some(outcome),
            _ => None,
        }))
    }

    /// Returns the contender's figures from each round.
    pub(crate) fn speeds(&self, contender: Contender) -> Vec<&Speed> {
        let speeds = self.of(contender).filter_map(|measured| match measured {
            Measured::Speed(speed) => Some(speed),
            Measured::Fault(..) => None,
        });
        speeds.collect()
    }
}
