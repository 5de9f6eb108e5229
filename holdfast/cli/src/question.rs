//! Asks the operator. The end of the input counts as an empty answer.

use std::io::{self, BufRead as _, Write as _};

use anyhow::{Context as _, Result, ensure};

pub(crate) fn ask(question: &str) -> Result<String> {
    let _ = write!(io::stderr(), "{question} ");
    let mut line = Vec::new();
    io::stdin()
        .lock()
        .read_until(b'\n', &mut line)
        .context("reading the answer")?;
    Ok(String::from_utf8_lossy(&line).trim().to_owned())
}

pub(crate) fn require(question: &str, flag: &str) -> Result<String> {
    let answer = ask(question)?;
    ensure!(
        !answer.is_empty(),
        "expected an answer, or the option {flag}. Nothing was changed"
    );
    Ok(answer)
}

pub(crate) fn confirm(question: &str) -> Result<bool> {
    Ok(matches!(
        ask(&format!("{question} [y/N]"))?.to_lowercase().as_str(),
        "y" | "yes"
    ))
}
