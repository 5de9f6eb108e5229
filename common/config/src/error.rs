//! The errors in a configuration. Each error names the file, the line and the key, and says what is expected.

use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read the configuration {}{}", file.display(), advice(source))]
    Read {
        file: PathBuf,
        #[source]
        source: io::Error,
    },
    /// Invalid TOML, an unknown key, or a value of the wrong type.
    #[error("{}:{line}: {key}: {message}", file.display())]
    Syntax {
        file: PathBuf,
        line: usize,
        key: String,
        message: String,
    },
    /// A value that has the right type but cannot be used.
    #[error("{}:{line}: {key}: {problem}; {right}", file.display())]
    Value {
        file: PathBuf,
        line: usize,
        key: String,
        problem: String,
        right: String,
    },
}

impl ConfigError {
    /// Returns the error for readers of status and alerts, who may not be allowed to read the file. A message that
    /// could quote a password keeps only the line and the key.
    #[must_use]
    pub fn without_secrets(self) -> Self {
        let may_be_secret = |key: &str| {
            ["unit", "alerts", "archive", "vip"]
                .iter()
                .any(|it| key.starts_with(it))
        };
        match self {
            Self::Read { .. } => self,
            Self::Value { ref key, .. } if !may_be_secret(key) => self,
            Self::Syntax { file, line, key, .. } | Self::Value { file, line, key, .. } => Self::Value {
                file,
                line,
                key,
                problem: "this is invalid".to_owned(),
                right: "`holdfast config validate` says why".to_owned(),
            },
        }
    }

    pub(crate) fn key(&self) -> Option<&str> {
        match self {
            Self::Read { .. } => None,
            Self::Syntax { key, .. } | Self::Value { key, .. } => Some(key),
        }
    }
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::NotFound => " (name another file with --config, or create a cluster with `holdfast init`)",
        io::ErrorKind::PermissionDenied => " (run the command as root)",
        io::ErrorKind::IsADirectory => " (name the file holdfast.toml, not its directory)",
        _ => "",
    }
}
