//! Writing to the terminal or into a pipe, whose reader may leave at any time.

use std::io::{self, ErrorKind, IsTerminal, Write};

use crate::error::{Error, Result};

/// Whether somebody still reads what we write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reader {
    There,
    Gone,
}

/// Writes all of it at once. A reader that left (`holdfast status | head -1`) is no error.
pub fn print(text: &str) -> Result<Reader> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(Reader::There),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(Reader::Gone),
        Err(error) => Err(Error::Output(error)),
    }
}

/// A line on stderr; if that is gone too there is nobody left to tell.
pub fn complain(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}

/// Replaces the progress line on standard error, if that is a terminal. An empty line removes it.
pub fn progress(line: &str) {
    match line {
        "" => crate::progress::clear(),
        line => crate::progress::show(0, 0, line.to_owned()),
    }
}

/// Whether `progress` shows anything.
pub fn is_progress_shown() -> bool {
    crate::background::detached().map_or_else(|| io::stderr().is_terminal(), |follower| follower.shows_progress)
}

pub fn is_terminal() -> bool {
    io::stdout().is_terminal()
}

pub(crate) fn say(line: &str) -> Result<()> {
    print(&format!("{line}\n")).map(drop)
}

/// Shows the notes and the progress of a long operation on standard error.
pub(crate) struct Terminal;

impl holdfast_admin::Observer for Terminal {
    fn note(&self, line: &str) {
        self.clear_progress();
        complain(line);
    }

    fn progress(&self, done: u64, total: u64, text: String) {
        crate::progress::show(done, total, text);
    }

    fn clear_progress(&self) {
        crate::progress::clear();
    }

    fn shows_progress(&self) -> bool {
        is_progress_shown()
    }
}
