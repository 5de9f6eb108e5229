//! Collects every error and warning about one configuration, for `holdfast config validate` and the commands that share
//! its checks.

use std::fmt;
use std::path::Path;
use std::time::SystemTime;

use holdfast_system::escape;

use crate::document::Document;
use crate::error::ConfigError;
use crate::limits::FINDINGS_MAX;
use crate::monitoring::Monitoring;
use crate::{Config, check, lint, tls_files};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The daemon and vip-agent refuse the file.
    Error,
    /// The file is accepted, but it will probably not work.
    Warning,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub severity: Severity,
    pub line: usize,
    /// The full name of the key, such as `unit[0].start`.
    pub key: String,
    /// One line without control characters.
    pub message: String,
}

/// Writes `LINE: SEVERITY: KEY: MESSAGE`, which the caller prefixes with the file's name and a colon.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
        };
        write!(f, "{}: {severity}: {}: {}", self.line, self.key, self.message)
    }
}

/// The result of checking a file and its certificates. Callers add warnings about the machine with [`Review::warn`].
pub struct Review {
    document: Document,
    draft: Option<Config>,
    monitoring: Monitoring,
    findings: Vec<Finding>,
}

impl Review {
    /// Fails only if the file cannot be read.
    pub fn of_file(path: &Path) -> Result<Self, ConfigError> {
        Document::read(path).map(Self::of)
    }

    /// Checks `text` as if it were the contents of `file`.
    pub fn of_text(file: &Path, text: &str) -> Self {
        Self::of(Document::of(file, text))
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "an edge: the wall clock is read once and passed down"
    )]
    fn of(document: Document) -> Self {
        let (draft, monitoring) = check::draft(&document).unzip();
        if let Some(draft) = &draft {
            tls_files::check(&document, draft, SystemTime::now());
        }
        let warnings = draft.as_ref().map(lint::warnings).unwrap_or_default();
        let mut review = Self {
            findings: document.take_errors().into_iter().map(finding).collect(),
            document,
            draft,
            monitoring: monitoring.unwrap_or_default(),
        };
        for (key, message) in warnings {
            review.warn(&key, &message);
        }
        review
    }

    /// Returns the configuration, if it has no errors.
    pub fn config(&self) -> Option<&Config> {
        self.draft().filter(|_| self.count(Severity::Error) == 0)
    }

    /// Returns the configuration with substitutes for the keys that are not [valid](Self::is_valid), or `None` if the
    /// file is not TOML.
    pub fn draft(&self) -> Option<&Config> {
        self.draft.as_ref()
    }

    /// Returns the sections `[web]` and `[alerts]` of the draft.
    pub fn monitoring(&self) -> &Monitoring {
        &self.monitoring
    }

    /// Returns false if the key, or a key inside it, has an error.
    pub fn is_valid(&self, key: &str) -> bool {
        self.document.is_valid(key)
    }

    /// Adds a warning, unless the key has an error.
    pub fn warn(&mut self, key: &str, message: &str) {
        if self.is_valid(key) && !self.is_truncated() {
            self.findings.push(Finding {
                severity: Severity::Warning,
                line: self.document.line_of(key),
                key: key.to_owned(),
                message: escape::printable(message),
            });
        }
    }

    /// Returns the findings in the order of their lines.
    pub fn findings(&self) -> Vec<Finding> {
        let mut findings = self.findings.clone();
        findings.sort_by_key(|finding| (finding.line, finding.severity));
        findings
    }

    pub fn count(&self, severity: Severity) -> usize {
        self.findings.iter().filter(|found| found.severity == severity).count()
    }

    /// Returns true if the limit on findings was reached, so that there may be more.
    pub fn is_truncated(&self) -> bool {
        self.findings.len() >= FINDINGS_MAX
    }
}

fn finding(error: ConfigError) -> Finding {
    let (line, key, message) = match error {
        ConfigError::Syntax { line, key, message, .. } => (line, key, message),
        ConfigError::Value {
            line,
            key,
            problem,
            right,
            ..
        } => (line, key, format!("{problem}; {right}")),
        ConfigError::Read { .. } => (1, "syntax".to_owned(), error.to_string()),
    };
    Finding {
        severity: Severity::Error,
        line,
        key,
        message,
    }
}
