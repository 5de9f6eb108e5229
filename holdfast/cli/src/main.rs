//! `holdfast`: see `holdfast --help`.

mod memory;

use std::process::ExitCode;

use clap::FromArgMatches as _;
use holdfast::command::{Arguments, groups};
use holdfast::internal::{become_worker, follow};
use holdfast_daemon::escape::printable;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

fn main() -> ExitCode {
    holdfast_config::version::init(holdfast_commit::commit!());
    // SAFETY: the process has only just started.
    let is_worker = unsafe { become_worker() };
    let matches = groups::grouped().try_get_matches();
    let Arguments { command } = matches
        .and_then(|it| Arguments::from_arg_matches(&it))
        .unwrap_or_else(|error| {
            // A monitor would take clap's exit code for a usage error, 2, for an outage.
            if error.use_stderr() && std::env::args_os().nth(1).is_some_and(|command| command == "health") {
                let _ = error.print();
                std::process::exit(holdfast::health::UNKNOWN.into());
            }
            error.exit()
        });
    allow_open_files();
    let failure = command.failure_code();
    let ended = match command.may_run_procedure() && !is_worker {
        true => follow(),
        false => command.run(),
    };
    ended.unwrap_or_else(|error| {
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
