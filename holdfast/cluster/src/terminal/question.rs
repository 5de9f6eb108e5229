//! Asks the operator questions. The end of the input counts as an empty answer.
//!
//! At a terminal, an invalid answer is explained and the question is asked again. A script is not asked again, because
//! its next line is meant for the next question. Its invalid answer is an error, or "no" in `confirm`.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use anyhow::{Context as _, Result, ensure};
use holdfast_system::escape::printable;

use crate::error::Error;
use crate::terminal::background::detached;
use crate::terminal::output::complain;

/// Returns true if the answers come from a terminal. A detached worker (see `background`) gets them from its follower.
pub fn is_at_terminal() -> bool {
    detached().map_or_else(|| io::stdin().is_terminal(), |follower| follower.reads_terminal)
}

/// Prints the question to standard error, and returns the next line of the input without surrounding white space.
pub fn ask(question: &str) -> Result<String> {
    let _ = write!(io::stderr(), "{question} ");
    let mut line = Vec::new();
    match detached().filter(|follower| follower.reads_terminal) {
        Some(follower) => line = follower.read_line(),
        None => drop((io::stdin().lock().read_until(b'\n', &mut line)).context("reading the answer")?),
    }
    Ok(String::from_utf8_lossy(&line).trim().to_owned())
}

/// Returns what `parse` makes of the answer, or `None` if that is empty.
pub fn ask_for<T>(question: &str, parse: impl Fn(&str) -> Result<T>) -> Result<Option<T>> {
    loop {
        let answer = ask(question)?;
        if answer.is_empty() {
            return Ok(None);
        }
        let why = match parse(&answer) {
            Ok(parsed) => return Ok(Some(parsed)),
            Err(error) => match error.downcast_ref() {
                // Leave out the error's key. It names a command-line option, which the operator has not typed here.
                Some(Error::Plan { problem, right, .. }) => format!("{problem}; {right}"),
                _ => format!("{error:#}"),
            },
        };
        ensure!(is_at_terminal(), "{why}. Nothing was changed");
        complain(&printable(&format!("That does not work: {why}.")));
    }
}

/// Does what `ask_for` does, but fails without an answer. `flag` is the option that replaces the question.
pub fn require<T>(question: &str, flag: &str, parse: impl Fn(&str) -> Result<T>) -> Result<T> {
    ask_for(question, parse)?.with_context(|| format!("expected an answer, or the option {flag}. Nothing was changed"))
}

/// Asks a yes-or-no question. An empty answer means no.
pub fn confirm(question: &str) -> Result<bool> {
    let parse = |answer: &str| {
        let answer = answer.to_lowercase();
        let is_yes = ["y", "yes"].contains(&answer.as_str());
        ensure!(
            is_yes || ["n", "no"].contains(&answer.as_str()) || !is_at_terminal(),
            "expected yes or no"
        );
        Ok(is_yes)
    };
    Ok(ask_for(&format!("{question} [y/N]"), parse)? == Some(true))
}
