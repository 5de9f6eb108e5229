//! Reports a test that cannot run on this machine. Several crates' tests include this file.

use std::io::Write as _;

/// Call this once and then return from the test. Rust's harness reports a pass, which the runner in `scripts/suite/` corrects.
#[allow(clippy::explicit_write, reason = "the test harness captures `println!`")]
pub(crate) fn skip(reason: &str) {
    // The test harness would hide what `println!` prints.
    writeln!(std::io::stdout(), "\nskipped: {reason}").unwrap();
}
