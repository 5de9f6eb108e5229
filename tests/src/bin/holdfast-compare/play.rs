//! Takes calls through one fault and its end, and measures what the phones and the data have suffered.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_tests::clock::{now, pause, wait_for};
use holdfast_tests::phones::{Call, Side};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::fault::{self, Fault};
use crate::ledger::Damage;
use crate::site::{CALLS, Site, audible};

/// The undisturbed time before a fault, and after the PBX has recovered.
const STEADY: Duration = Duration::from_secs(5);
/// A full disk harms the PBX only when one of its files has to grow.
const FULL_FOR: Duration = Duration::from_secs(30);
/// An operator must act if no call is answered for this long, times the factor of the contender's timers, or if the cluster
/// takes twice this time to be redundant again.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
const DIAL_PAUSE: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// The longest time between two answers to a phone that dials all the time. `None` means that an operator had to act.
    pub new_call_s: Option<f64>,
    pub calls_survived: usize,
    /// The longest silence in a call that survived.
    pub silence_s: Option<f64>,
    /// `None` means that no guest had the data mounted.
    pub synced: Option<Damage>,
    pub unsynced: Option<Damage>,
    pub overlap_s: f64,
    /// What an operator had to repair.
    pub operator: Option<String>,
}

impl Outcome {
    /// Returns true if this breaks none of Holdfast's promises.
    pub(crate) fn is_harmless(&self) -> bool {
        [self.synced, self.unsynced] == [Some(Damage::default()); 2]
            && self.calls_survived == CALLS
            && self.overlap_s == 0.0
            && self.operator.is_none()
    }
}

/// When each new call was answered.
#[derive(Default)]
struct Answers(Mutex<Vec<Instant>>);

impl Answers {
    fn all(&self) -> MutexGuard<'_, Vec<Instant>> {
        self.0.lock()
    }

    fn dial_until(&self, site: &Site, is_over: &AtomicBool) {
        while !is_over.load(Ordering::Relaxed) {
            let answered = site.try_new_call();
            self.all().extend(answered);
            pause(DIAL_PAUSE);
        }
    }

    /// Returns false if no further call is answered.
    fn wait_for_next(&self, site: &Site) -> bool {
        let since = now();
        let is_answered = || Ok(self.all().last().filter(|it| **it > since).map(drop));
        wait_for("a new call", site.factor * PATIENCE, is_answered).is_ok()
    }
}

pub(crate) fn play(site: &Site, fault: Fault) -> Result<Outcome> {
    let server = site.wait_redundant(2 * PATIENCE)?;
    site.contender.step(&site.guests, server, "forget-failures")?;
    site.observer.forget();
    let calls = site.start_calls()?;
    pause(STEADY);
    let (answers, is_over) = (Answers::default(), AtomicBool::new(false));
    let outcome = std::thread::scope(|scope| {
        scope.spawn(|| answers.dial_until(site, &is_over));
        let outcome = measure(site, fault, server, &calls, &answers);
        is_over.store(true, Ordering::Relaxed);
        outcome
    })?;
    for call in &calls {
        // A call that the PBX has lost cannot be ended.
        drop(call.hang_up(Side::Caller, Duration::from_secs(1)));
    }
    Ok(outcome)
}

fn measure(site: &Site, fault: Fault, server: usize, calls: &[Call], answers: &Answers) -> Result<Outcome> {
    ensure!(answers.wait_for_next(site), "no new call is answered before the fault");
    let began = now();
    fault.cause(site, server).context("causing the fault")?;
    let has_recovered = answers.wait_for_next(site) && {
        pause(if fault == Fault::FullDisk { FULL_FOR } else { STEADY });
        answers.wait_for_next(site)
    };
    // A call that is silent until an operator acts has not survived.
    let unaided = (!has_recovered).then(|| audible(calls));
    fault.end(site, server).context("ending the fault")?;
    pause(STEADY);
    let redundant = site.wait_redundant(2 * PATIENCE);
    let is_serving = answers.wait_for_next(site);
    let (survivors, ended) = (unaided.unwrap_or_else(|| audible(calls)), now());
    let longest_wait = answers.all().windows(2).map(|pair| pair[1] - pair[0]).max();
    let overlap = site.observer.seen().overlap();

    let damage = site.holder().map(|it| site.verify_ledger(it)).transpose()?;
    if fault == Fault::CorruptedBlock && damage == Some([Damage::default(); 2]) {
        fault::wait_for_repair(site, server, PATIENCE)?;
    }
    if let Err(error) = &redundant {
        eprintln!("{error:#}");
    }
    let repairs = [
        (!has_recovered || !is_serving, "No calls"),
        (redundant.is_err(), "No standby"),
        (damage.iter().flatten().any(|it| it.wrong > 0), "Wrong data"),
    ];
    Ok(Outcome {
        new_call_s: longest_wait
            .filter(|_| has_recovered && is_serving)
            .map(|it| it.as_secs_f64()),
        calls_survived: survivors.len(),
        silence_s: (survivors.iter().map(|it| it.longest_silence(began, ended)).max()).map(|it| it.as_secs_f64()),
        synced: damage.map(|it| it[0]),
        unsynced: damage.map(|it| it[1]),
        overlap_s: overlap.as_secs_f64(),
        operator: repairs.into_iter().find(|it| it.0).map(|it| it.1.to_owned()),
    })
}
