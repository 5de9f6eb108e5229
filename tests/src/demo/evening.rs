//! A carrier's evening, the load that matters most: a thousand calls recorded at once, PostgreSQL with four clients, NATS
//! JetStream and a log, all on one mount, and the active node crashes in the middle. What counts is that nobody waits for
//! the disk, and the demo's reckoning.

use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::Result;

use super::client::{Ack, Client};
use super::messages::{self, Publisher};
use super::report::{table, verdict};
use super::run::{Demo, FAILOVER_LIMIT, in_lab, own_program, prepare_database, reckoning, say};
use super::sampler::Watcher;
use super::service;
use super::verify::{self, Finding};
use crate::clock::{Deadline, now, pause};
use crate::lab::Lab;

/// The crashed node comes back to what it missed of this load, not to a whole copy.
const LOG_MIB: u64 = 1024;
const CLIENTS: u64 = 4;
/// None of them commits so often.
const NUMBERS_EACH: u64 = 1 << 40;
const MESSAGE_EVERY: Duration = Duration::from_millis(10);
const P99_TARGET_MS: u32 = 10;
const SAY_EVERY: Duration = Duration::from_secs(30);

/// Runs it in `dir`; true if nothing that was acknowledged is missing. Once `interrupted` is set, someone else takes the
/// lab down.
pub fn run(dir: &Path, length: Duration, calls: u32, interrupted: &AtomicBool) -> Result<bool> {
    let began = now();
    let load = format!(
        "{calls} calls are recorded at once, {CLIENTS} clients commit, messages are published, a log is written"
    );
    say(
        began,
        &format!("three nodes in network namespaces of this machine; {load}"),
    );
    let units = service::units(&own_program()?, calls)? + messages::UNIT;
    in_lab(dir, LOG_MIB, units, interrupted, |lab, place| {
        prepare_database(lab, &place)?;
        messages::make_stream(&place)?;
        let watcher = Watcher::start(&own_program()?, lab.dir())?;
        let client = |number| Client::numbered(place.clone(), number * NUMBERS_EACH);
        let clients: Vec<_> = (0..CLIENTS).map(client).collect();
        let publisher = Publisher::start(place.clone(), MESSAGE_EVERY);
        let demo = Demo {
            lab,
            place: place.clone(),
            began,
        };
        let count = || clients.iter().map(|client| client.acks().len()).sum::<usize>();
        let work = |length: Duration| {
            let until = Deadline::after(length);
            while !until.passed() {
                pause(SAY_EVERY.min(until.left()));
                demo.say(&format!(
                    "{} commits and {} messages acknowledged",
                    count(),
                    publisher.count()
                ));
            }
        };
        work(length / 2);
        let undisturbed = waits(lab)?;
        let fault = demo.crash(&clients[0])?;
        work(length / 2);
        let each: Vec<Vec<Ack>> = clients.into_iter().map(Client::stop).collect();
        let published = publisher.stop()?;
        let (seen, all) = (watcher.finish()?, waits(lab)?);
        demo.say("pausing the recorder and verifying the data");
        let active = lab.wait_active(FAILOVER_LIMIT)?;
        service::hold(&lab.node(&active).dir().join("recorder.pid"))?;
        let mut findings = reckoning(lab, &demo.place, &each.concat(), &seen)?;
        findings.push(Finding::of("messages", messages::verify(&demo.place, published)));
        let (sentences, good) = verdict(&findings, "a crash of the active node");
        println!(
            "\n{}\nBefore the crash, {undisturbed}.\nThe target for p99 before the crash is {P99_TARGET_MS} \
             ms.\nOver the whole run, {all}.\n\n{sentences}",
            table(&[fault], &each[0])
        );
        Ok(good)
    })
}

/// How long the recorder waited for its writes.
fn waits(lab: &Lab) -> Result<String> {
    let mut micros = verify::noted(lab, "recorder")?.micros;
    micros.sort_unstable();
    let longest = |of: usize| {
        micros
            .len()
            .checked_sub(1 + micros.len() / of)
            .map_or(0, |at| micros[at])
    };
    let ms = |micros: u32| f64::from(micros) / 1000.0;
    Ok(format!(
        "the latency of the recorder's {} writes was: median {:.1} ms, p99 {:.1} ms, p99.9 {:.1} ms, maximum {:.1} ms",
        micros.len(),
        ms(longest(2)),
        ms(longest(100)),
        ms(longest(1000)),
        ms(micros.last().copied().unwrap_or(0)),
    ))
}
