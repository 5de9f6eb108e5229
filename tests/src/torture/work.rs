//! Runs one worker. Each worker is a separate process.

use std::io::Read as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Result, bail};
use clap::ValueEnum;
use rustix::process::Signal;

use super::data::Data;
use super::names::Names;
use super::place::Place;
use super::shared::Shared;
use super::story::Story;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// Tests the contents of one private file.
    Data,
    /// Tests a small private directory tree.
    Names,
    /// Tests files and a directory that are shared with other workers.
    Shared,
}

pub(super) trait Work {
    /// Performs and checks one random operation.
    fn step(&mut self) -> Result<(), String>;
    /// Verifies the whole state once more at the end of the run.
    fn finish(&mut self) -> Result<(), String>;
    fn story(self) -> Story;
}

fn drive(mut work: impl Work, go_on: impl Fn() -> bool) -> (Result<(), String>, Story) {
    let mut outcome = Ok(());
    while outcome.is_ok() && go_on() {
        outcome = work.step();
    }
    (outcome.and_then(|()| work.finish()), work.story())
}

/// Runs a worker until its standard input ends. Then prints two numbers: all operations, and those whose outcome is
/// unknown because of a fault.
///
/// # Errors
/// Fails if the file system does not match the model. The error lists the last operations.
pub fn run(kind: Kind, seed: u64, place: &Place) -> Result<()> {
    // Die with the parent. A worker that waits for a mount would otherwise take long to notice that the parent was
    // killed.
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    let stop = Arc::new(AtomicBool::new(false));
    let ended = Arc::clone(&stop);
    thread::spawn(move || {
        // The input ends when the parent has exited or wants this worker to stop.
        drop(std::io::stdin().read_to_end(&mut Vec::new()));
        ended.store(true, Ordering::Relaxed);
    });
    let go_on = || !stop.load(Ordering::Relaxed);
    let (outcome, story) = match kind {
        Kind::Data => drive(Data::new(place, seed)?, go_on),
        Kind::Names => drive(Names::new(place, seed)?, go_on),
        Kind::Shared => drive(Shared::new(place, seed)?, go_on),
    };
    match outcome {
        Ok(()) => println!("{} {}", story.operations, story.open),
        Err(what) => bail!("{:?} in {}, seed {seed}: {what}\n{story}", kind, place.directory),
    }
    Ok(())
}
