//! The entry point of the `holdfast` program: parses the command line, runs the command and prints its error.

mod memory;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::FromArgMatches as _;
use holdfast::command::{Arguments, groups};
use holdfast::follow;
use holdfast_cluster::terminal::background::become_worker;
use holdfast_system::escape::{printable, printable_arguments};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

fn main() -> ExitCode {
    holdfast_config::version::init(holdfast_commit::commit!());
    // SAFETY: the process has only just started, so it has no other thread and has closed no descriptor.
    let is_worker = unsafe { become_worker() };
    let Arguments { command } = parse(std::env::args_os())
        .map_err(|error| {
            parse(printable_arguments())
                .err()
                .unwrap_or_else(|| clap::Error::new(error.kind()))
        })
        .unwrap_or_else(|error| {
            // clap exits with 2 on a usage error. From `holdfast health`, a monitor would read that as CRITICAL.
            if error.use_stderr() && std::env::args_os().nth(1).is_some_and(|command| command == "health") {
                let _ = error.print();
                std::process::exit(holdfast_monitoring::commands::health::UNKNOWN.into());
            }
            error.exit()
        });
    raise_open_files_limit();
    let failure = command.failure_code();
    // A command that may run a procedure starts itself again as a worker, which can outlive the terminal. This process
    // then only follows that worker. The library's module `background` explains both.
    let ended = match command.may_run_procedure() && !is_worker {
        true => follow(),
        false => command.run(),
    };
    ended.unwrap_or_else(|error| {
        holdfast_cluster::terminal::progress::clear();
        // An error can quote a peer or an argument, and neither may control the terminal.
        for line in format!("holdfast: {error:#}").lines() {
            holdfast_cluster::terminal::output::complain(&printable(line));
        }
        ExitCode::from(failure)
    })
}

fn parse(words: impl Iterator<Item = impl Into<OsString> + Clone>) -> clap::error::Result<Arguments> {
    Arguments::from_arg_matches(&groups::grouped().try_get_matches_from(words)?)
}

/// Raises the soft limit on open files to the hard limit. A store keeps some thousand files open, and a shell's soft
/// limit is about one thousand.
fn raise_open_files_limit() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let all = Rlimit {
        current: maximum,
        maximum,
    };
    // A failure is ignored here. If a file cannot be opened later, that error is reported.
    let _ = setrlimit(Resource::Nofile, all);
}
