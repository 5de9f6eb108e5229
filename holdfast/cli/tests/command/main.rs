//! The binary `holdfast`, as an operator calls it.

#![allow(clippy::disallowed_methods, reason = "tests create their files by path")]

mod daemon;
mod doctor;
mod export;
mod init;
mod manual;
mod questions;
mod validate;

use std::path::Path;
use std::process::{Command, Output};

fn holdfast(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast"));
    command.args(arguments).env_remove("HOLDFAST_SOCKET").output().unwrap()
}

fn at(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Returns the exit code, standard output and standard error.
fn outcome(output: &Output) -> (i32, String, String) {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    (
        output.status.code().expect("an exit code"),
        text(&output.stdout),
        text(&output.stderr),
    )
}

#[test]
fn a_usage_error_shows_the_control_characters_of_an_argument_as_text() {
    const PASTED: &str = "a\x1b]0;title\x07\r\nb";
    for (arguments, expected) in [
        (&[PASTED][..], 2),
        (&["config", "timers", PASTED], 2),
        (&["health", PASTED], 3),
    ] {
        let (code, _, complaint) = outcome(&holdfast(arguments));
        assert_eq!(code, expected, "{complaint}");
        assert!(complaint.contains(r"a\x1b]0;title\x07\r\nb"), "{complaint:?}");
    }
}
