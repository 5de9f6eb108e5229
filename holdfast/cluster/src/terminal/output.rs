//! Writes to standard output and standard error. Either may be a pipe whose reader exits at any time.

use std::io::{self, ErrorKind, IsTerminal, Write};

use holdfast_system::escape::printable;

use crate::error::{Error, Result};
use crate::terminal::progress;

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

/// Writes a line to standard error in place of the progress, so that the operator can read it afterwards.
pub fn note(line: &str) {
    progress::clear();
    complain(line);
}

/// Returns true if standard output is a terminal.
pub fn is_terminal() -> bool {
    io::stdout().is_terminal()
}

/// Writes a line to standard output, and ignores a closed pipe.
pub fn say(line: &str) -> Result<()> {
    print(&format!("{line}\n")).map(drop)
}

/// Writes the text of a long operation to standard output, in place of the progress and with its control characters
/// escaped. It is not an error if the terminal has gone.
pub fn tell(text: &str) {
    progress::clear();
    for line in text.split('\n') {
        let _ = say(&printable(line));
    }
}
