//! Minimizes a failing run by removing faults for as long as the run still breaks the same promise. A promise is an
//! invariant that the simulator checks.

use super::run::{Outcome, run};
use super::world::Options;
use std::collections::BTreeSet;

/// The most runs that one minimization may take.
const PATIENCE: u32 = 300;

/// Returns the smallest failing run that was found, and the numbers of the faults that it skips. `failed` is the
/// outcome of the run with `options`.
pub fn shrink(options: &Options, failed: Outcome) -> (Outcome, BTreeSet<u32>) {
    shrink_with(run, options, failed)
}

/// Does what `shrink` does, for any driver that obeys `Options::skip`.
pub fn shrink_with(run: fn(&Options) -> Outcome, options: &Options, failed: Outcome) -> (Outcome, BTreeSet<u32>) {
    let Some(promise) = failed.broken.as_ref().map(|broken| broken.promise) else {
        return (failed, options.skip.clone());
    };
    let mut best = (failed, options.skip.clone());
    let mut left = PATIENCE;
    let mut size = best.0.planned.len().div_ceil(2);
    while size > 0 {
        let mut smaller = false;
        let rest: Vec<u32> = best
            .0
            .planned
            .iter()
            .copied()
            .filter(|number| !best.1.contains(number))
            .collect();
        for part in rest.chunks(size) {
            if left == 0 {
                return best;
            }
            left -= 1;
            let mut skip = best.1.clone();
            skip.extend(part);
            let outcome = run(&Options {
                skip: skip.clone(),
                ..options.clone()
            });
            if outcome.broken.as_ref().is_some_and(|broken| broken.promise == promise) {
                best = (outcome, skip);
                smaller = true;
            }
        }
        if !smaller || size == 1 {
            if size == 1 && smaller {
                continue;
            }
            size /= 2;
        }
    }
    best
}
