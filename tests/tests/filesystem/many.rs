//! A small version of `make soak STEPS=many`. It opens many files at once, checks the daemons' memory use, and then
//! runs a failover and a check.

use std::process::Command;

use crate::common::{bench_program, seconds};
use holdfast_tests::process::run_ok;

#[test]
fn twenty_thousand_open_files_go_through_a_failover() {
    let mut many = Command::new(bench_program());
    many.args(["many", "--files", "20000", "--open", "20000"]);
    let said = run_ok(&mut many, seconds(400)).unwrap();
    assert!(said.contains("memory with open files, active node"), "{said}");
}
