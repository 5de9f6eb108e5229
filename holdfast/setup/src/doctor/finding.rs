//! The result of one of the doctor's checks, and the report of all results as text or JSON.

use holdfast_health::status::words::count;
use holdfast_system::escape::printable;
use serde::Serialize;
use serde_json::{Value, json};

const COLUMNS: usize = 100;
/// The width of the problems that other commands print among their own lines.
const COLUMNS_IN_COMMAND: usize = 80;
/// The warnings of these two checks say nothing about whether the node works, so they do not count in the verdict at
/// the end of the report.
pub(super) const SECURITY: Check = Check("security");
pub(super) const SITE: Check = Check("site");

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Status {
    Ok,
    /// The check could not be made, or does not apply.
    Skipped,
    Warning,
    Failed,
}

#[derive(Debug, Clone, Serialize)]
pub(super) struct Finding {
    /// The stable name of the check.
    pub(super) check: &'static str,
    pub(super) status: Status,
    pub(super) summary: String,
    /// What to change. Every warning and failure has it.
    pub(super) advice: Option<String>,
    /// The configuration key whose value the summary may quote.
    #[serde(skip)]
    pub(super) key: Option<String>,
}

/// A check, identified by its stable name. Its methods create that check's findings.
#[derive(Clone, Copy)]
pub(super) struct Check(pub(super) &'static str);

impl Check {
    pub(super) fn ok(self, summary: impl AsRef<str>) -> Finding {
        self.finding(Status::Ok, summary, "")
    }

    pub(super) fn skipped(self, summary: impl AsRef<str>, advice: impl AsRef<str>) -> Finding {
        self.finding(Status::Skipped, summary, advice)
    }

    pub(super) fn warning(self, summary: impl AsRef<str>, advice: impl AsRef<str>) -> Finding {
        self.finding(Status::Warning, summary, advice)
    }

    pub(super) fn failed(self, summary: impl AsRef<str>, advice: impl AsRef<str>) -> Finding {
        self.finding(Status::Failed, summary, advice)
    }

    pub(super) fn finding(self, status: Status, summary: impl AsRef<str>, advice: impl AsRef<str>) -> Finding {
        Finding {
            check: self.0,
            key: None,
            status,
            summary: printable(summary.as_ref()),
            advice: Some(printable(advice.as_ref())).filter(|advice| !advice.is_empty()),
        }
    }
}

#[derive(Clone)]
pub(crate) struct Report {
    /// This node's name, if there is a configuration.
    pub(super) node: Option<String>,
    pub(super) findings: Vec<Finding>,
}

impl Report {
    /// Returns the findings that count in the verdict.
    fn counted(&self) -> impl Iterator<Item = &Finding> {
        self.findings
            .iter()
            .filter(|finding| ![SECURITY.0, SITE.0].contains(&finding.check))
    }

    pub(crate) fn count(&self, status: Status) -> u64 {
        self.counted().filter(|finding| finding.status == status).count() as u64
    }

    /// Returns the report like `text`, but with only the warnings and the failures. It is empty if there are none.
    pub(crate) fn problems(&self) -> String {
        let mut report = self.clone();
        report.findings.retain(|finding| finding.status >= Status::Warning);
        if report.findings.is_empty() {
            return String::new();
        }
        report.wrapped(COLUMNS_IN_COMMAND).trim_start().to_owned()
    }

    pub(crate) fn text(&self) -> String {
        self.wrapped(COLUMNS)
    }

    fn wrapped(&self, columns: usize) -> String {
        let mut text = String::new();
        for finding in &self.findings {
            let status = match finding.status {
                Status::Ok => "ok",
                Status::Skipped => "skipped",
                Status::Warning => "WARNING",
                Status::Failed => "FAILED",
            };
            let head = format!("{status:<8} {:<13} ", finding.check);
            let indent = " ".repeat(head.len());
            let options = textwrap::Options::new(columns)
                .break_words(false)
                .word_splitter(textwrap::WordSplitter::NoHyphenation)
                .subsequent_indent(&indent);
            text += &(textwrap::fill(&finding.summary, options.clone().initial_indent(&head)) + "\n");
            if let Some(advice) = &finding.advice {
                text += &(textwrap::fill(&format!("-> {advice}"), options.initial_indent(&indent)) + "\n");
            }
        }
        let failed = self.count(Status::Failed);
        let warnings = self.count(Status::Warning);
        let subject = self.node.as_deref().unwrap_or("This machine");
        let verdict = match failed + warnings {
            0 => "no problems".to_owned(),
            _ => format!("{} and {}", count(failed, "failure"), count(warnings, "warning")),
        };
        let mut also = String::new();
        for (check, topic) in [(SECURITY, "security"), (SITE, "what the site lacks")] {
            let more = self.findings.iter().filter(|finding| finding.check == check.0).count();
            if more > 0 {
                also += &format!(" It has {} about {topic}.", count(more as u64, "warning"));
            }
        }
        text + &format!("\n{subject} has {verdict}.{also}\n")
    }

    pub(crate) fn json(&self) -> Value {
        let statuses = self.counted().map(|finding| finding.status);
        let worst = statuses.filter(|status| *status != Status::Skipped).max();
        json!({ "node": self.node, "status": worst.unwrap_or(Status::Ok), "findings": self.findings })
    }
}
