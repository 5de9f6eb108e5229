//! Writes to standard output and standard error. Either may be a pipe whose reader exits at any time.

use std::io::{self, ErrorKind, IsTerminal, Write};

use crate::error::{Error, Result};

/// Whether standard output still has a reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reader {
    There,
    Gone,
}

/// Writes the text to standard output and flushes it. A closed pipe, as in `holdfast status | head -1`, is not an
/// error.
pub fn print(text: &str) -> Result<Reader> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(Reader::There),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(Reader::Gone),
        Err(error) => Err(Error::Output(error)),
    }
}

/// Writes a line to standard error. A failure is ignored, because there is nowhere left to report it.
pub fn complain(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}

/// Replaces the progress line on standard error, if that is a terminal. An empty line removes it.
pub fn progress(line: &str) {
    match line {
        "" => crate::terminal::progress::clear(),
        line => crate::terminal::progress::show(0, 0, line.to_owned()),
    }
}

/// Returns true if `progress` shows anything, which it does if the operator's standard error is a terminal.
pub(crate) fn is_progress_shown() -> bool {
    crate::terminal::background::detached()
        .map_or_else(|| io::stderr().is_terminal(), |follower| follower.shows_progress)
}

/// Returns true if standard output is a terminal.
pub fn is_terminal() -> bool {
    io::stdout().is_terminal()
}

/// Writes a line to standard output, and ignores a closed pipe.
pub fn say(line: &str) -> Result<()> {
    print(&format!("{line}\n")).map(drop)
}

/// Shows the notes and the progress of a long operation on standard error.
pub struct Terminal;

impl crate::Observer for Terminal {
    fn note(&self, line: &str) {
        self.clear_progress();
        complain(line);
    }

    fn progress(&self, done: u64, total: u64, text: String) {
        crate::terminal::progress::show(done, total, text);
    }

    fn clear_progress(&self) {
        crate::terminal::progress::clear();
    }

    fn shows_progress(&self) -> bool {
        is_progress_shown()
    }
}
