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
