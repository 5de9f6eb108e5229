//! Helpers for a program that creates its own lab and removes it afterwards, also after an error or an interrupt.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::take_down::take_down;
use super::{Lab, LabOptions, state, temporary_directory};
use crate::clock::pause;
use crate::signals;

/// Runs `work` with a new directory for its labs. A signal takes the lab in that directory down and ends the program.
/// Call this before starting any other thread.
pub fn in_temporary_directory<T>(work: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    let dir = temporary_directory()?;
    let lab = dir.clone();
    signals::clean_up_at_signals(move || {
        eprintln!("interrupted; taking the lab down");
        if lab.join(state::FILE).exists()
            && let Err(error) = take_down(&lab, false)
        {
            eprintln!("taking down {}: {error:#}", lab.display());
        }
        remove_directory(&lab);
    })?;
    let outcome = work(&dir);
    if !signals::are_cleaning_up() {
        remove_directory(&dir);
    }
    outcome
}

/// Removes the lab's directory. It stays if it is not empty, for example because a user has put files there.
fn remove_directory(dir: &Path) {
    drop(std::fs::remove_dir(dir));
}

/// Runs `scenario` on a new lab in `dir` and takes the lab down. Unless the scenario returns true, the last lines of
/// the nodes' logs are printed.
pub fn with_lab(dir: &Path, mut options: LabOptions, scenario: impl FnOnce(&Lab) -> Result<bool>) -> Result<bool> {
    options.dir = Some(dir.to_owned());
    let lab = Lab::up(options)?;
    let outcome = scenario(&lab);
    // After a signal, the thread that received it takes the lab down.
    let _no_cleanup = signals::before_cleaning_up()?;
    if !matches!(outcome, Ok(true)) {
        eprintln!("{}", lab.log_tails(60));
    }
    let down = lab.down(false);
    let has_passed = outcome?;
    down.context("taking the lab down")?;
    Ok(has_passed)
}

/// Prints the error of `program`, unless an interrupt has caused it. `Ok(false)` is a failure that is already reported.
pub fn exit_code(program: &str, outcome: Result<bool>) -> ExitCode {
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            if signals::are_cleaning_up() {
                // The thread that received the signal is cleaning up and will end this process.
                pause(Duration::from_secs(60));
            }
            eprintln!("{program}: {error:#}");
            ExitCode::FAILURE
        }
    }
}

pub fn own_program() -> Result<PathBuf> {
    std::env::current_exe().context("locating this executable")
}

/// Prints a line of progress, with the time since `began`.
pub fn say(began: Instant, what: &str) {
    println!("[{:6.1} s] {what}", began.elapsed().as_secs_f64());
}
