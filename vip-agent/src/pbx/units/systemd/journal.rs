//! Reads what a service has written before it ended.

use std::time::Duration;

use holdfast_system::{Limit, Program};

use crate::pbx::excerpt::excerpt;

/// A check waits for this, and the cause of the end is known without it.
const READ_WITHIN: Duration = Duration::from_secs(2);
/// A program often names its error first and then says that it gives up.
const LINES: usize = 3;
const LINE_BYTES_MAX: usize = 200;

/// Returns the last lines of the run that had this `InvocationID`, as one line.
pub(super) async fn last_output(service: &str, invocation: &str) -> Option<String> {
    if let Some(output) = read(&[format!("_SYSTEMD_INVOCATION_ID={invocation}")]).await {
        return Some(output);
    }
    // journald cannot find out the invocation of a program that has exited before its output is read.
    read(&["--since=-5s".to_owned(), format!("_SYSTEMD_UNIT={service}")]).await
}

async fn read(selection: &[String]) -> Option<String> {
    let mut program = Program::new("journalctl", Limit::Total(READ_WITHIN));
    program
        .args(["--quiet", "--no-pager", "--all", "--output=cat"])
        .arg(format!("--lines={LINES}"))
        .args(selection);
    let output = program.capture_async().await.ok()?.output;
    summarise(&output)
}

fn summarise(output: &[u8]) -> Option<String> {
    let lines: Vec<String> = without_colours(output)
        .split(|byte| *byte == b'\n')
        .map(<[u8]>::trim_ascii)
        .filter(|line| !line.is_empty())
        .map(|line| excerpt(line, LINE_BYTES_MAX))
        .collect();
    // One entry of the journal may have many lines.
    let last = &lines[lines.len().saturating_sub(LINES)..];
    (!last.is_empty()).then(|| last.join(" | "))
}

/// Removes the terminal's colour codes. Asterisk colours its output even when it goes to the journal.
fn without_colours(mut output: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    while let Some((byte, rest)) = output.split_first() {
        if let Some(sequence) = output.strip_prefix(b"\x1b[")
            && let Some(end) = sequence.iter().position(|byte| !matches!(byte, b'0'..=b'9' | b';'))
            && sequence[end] == b'm'
        {
            output = &sequence[end + 1..];
        } else {
            plain.push(*byte);
            output = rest;
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_become_one_line_of_plain_text() {
        let output = b"one\ntwo\n\x1b[1;31mERROR\x1b[0m: three\nfour\x1b[2J\n\x1b[0m\n";
        assert_eq!(summarise(output).unwrap(), r"two | ERROR: three | four\x1b[2J");
        assert_eq!(summarise(b"\x1b[0m\n"), None);
    }
}
