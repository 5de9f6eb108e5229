//! The version of the running program. Only its `main` knows the commit, and passes it to [`init`].

use std::env::current_exe;
use std::path::PathBuf;
use std::sync::OnceLock;

const NUMBER: &str = env!("CARGO_PKG_VERSION");

struct Program {
    commit: &'static str,
    full: String,
    file: Option<PathBuf>,
}

static PROGRAM: OnceLock<Program> = OnceLock::new();

pub fn init(commit: &'static str) {
    PROGRAM.get_or_init(|| Program {
        commit,
        full: format!("{NUMBER} ({commit})"),
        file: current_exe().ok(),
    });
}

pub fn commit() -> &'static str {
    PROGRAM.get().map_or("", |program| program.commit)
}

/// Returns the version with the commit, such as `0.2.0 (1a2b3c4)`.
pub fn full() -> &'static str {
    PROGRAM.get().map_or(NUMBER, |program| &program.full)
}

/// Returns true if the program's file was replaced after the start. The kernel then gives the running file another
/// name, so no disk is read.
pub fn is_replaced() -> bool {
    PROGRAM.get().is_some_and(|program| program.file != current_exe().ok())
}
