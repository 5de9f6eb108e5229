//! `holdfast`: see `holdfast --help`.

mod memory;

use std::process::ExitCode;

use clap::Parser;
use holdfast::command::Arguments;
use holdfast_daemon::escape::printable;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

fn main() -> ExitCode {
    let Arguments { command } = Arguments::parse();
    allow_open_files();
    let failure = command.failure_code();
    command.run().unwrap_or_else(|error| {
        holdfast::output::progress("");
        // An error can quote a peer or an argument, and neither may control the terminal.
        for line in format!("holdfast: {error:#}").lines() {
            holdfast::output::complain(&printable(line));
        }
        ExitCode::from(failure)
    })
}

/// As many as this user may: a store keeps some thousand open, and a shell's own limit is about one thousand.
fn allow_open_files() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let all = Rlimit {
        current: maximum,
        maximum,
    };
    // What can't be opened later is said then.
    let _ = setrlimit(Resource::Nofile, all);
}
