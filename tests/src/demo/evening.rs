//! Simulates a carrier's busy evening, the most important load. A thousand call recordings, PostgreSQL with four
//! clients, NATS JetStream and a log file all use one mount, and the active node crashes halfway through. The run
//! measures how long writes wait, and verifies all acknowledged data.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;

use super::client::{Ack, Client, Endpoint};
use super::messages::{self, Publisher};
use super::report::{table, verdict};
use super::run::{Demo, FAILOVER_LIMIT, own_program, prepare_database, reckoning, say, with_lab};
use super::sampler::Watcher;
use super::service;
use super::unit::Noted;
use super::verify::{self, Finding};
use crate::clock::{Deadline, now, pause};
use crate::lab::{Lab, LabOptions, Node, usage};

/// The log is large enough for the crashed node to catch up from it under this load, without a resync.
const LOG_MIB: u64 = 1024;
const CLIENTS: u64 = 4;
/// The size of each client's range of transaction numbers. No client commits that many.
const NUMBERS_EACH: u64 = 1 << 40;
const MESSAGE_EVERY: Duration = Duration::from_millis(10);
const TARGET: &str = "The target for p99 with 1,000 calls is a fifth of af2807b's, or a twentieth with write-behind.";
const SAY_EVERY: Duration = Duration::from_secs(30);

#[derive(Debug, Default, Args)]
pub struct Options {
    /// Measure for the whole duration, and crash no node.
    #[arg(long)]
    no_crash: bool,
    /// Record with `write_behind = true`. This implies --no-crash; `holdfast-bench --only loss` measures crashes.
    #[arg(long)]
    write_behind: bool,
    /// Run the build whose `holdfast` and `vip-agent` are in this directory.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
}

/// Runs the load on a lab in `dir`. Returns true if no acknowledged data is missing. Once `interrupted` is set, the
/// signal handler takes the lab down.
pub fn run(dir: &Path, length: Duration, calls: u32, interrupted: &AtomicBool) -> Result<bool> {
    run_with(dir, length, calls, &Options::default(), interrupted)
}

/// Like `run`, with options.
pub fn run_with(dir: &Path, length: Duration, calls: u32, options: &Options, interrupted: &AtomicBool) -> Result<bool> {
    let began = now();
    let load = format!(
        "{calls} calls are recorded at once, {CLIENTS} clients commit, messages are published, a log is written"
    );
    say(
        began,
        &format!("three nodes in network namespaces of this machine; {load}"),
    );
    let units = service::units(&own_program()?, calls)? + messages::UNIT;
    let mut lab_options = LabOptions {
        dir: Some(dir.to_owned()),
        log_mib: LOG_MIB,
        units,
        binaries: options.binaries.as_ref().map(std::path::absolute).transpose()?,
        ..LabOptions::default()
    };
    if options.write_behind {
        lab_options = lab_options.set("recordings.write_behind", true);
    }
    let crashes = !options.no_crash && !options.write_behind;
    with_lab(lab_options, interrupted, |lab| {
        let endpoint = Endpoint {
            netns: lab.client_netns(),
            vip: lab.vip(),
        };
        prepare_database(lab, &endpoint)?;
        messages::make_stream(&endpoint)?;
        let watcher = Watcher::start(&own_program()?, lab.dir())?;
        let client = |number| Client::numbered(endpoint.clone(), number * NUMBERS_EACH);
        let clients: Vec<_> = (0..CLIENTS).map(client).collect();
        let publisher = Publisher::start(endpoint.clone(), MESSAGE_EVERY);
        let demo = Demo {
            lab,
            endpoint: endpoint.clone(),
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
        let undisturbed = measure(lab, || work(if crashes { length / 2 } else { length }))?;
        let fault = crashes.then(|| demo.crash(&clients[0])).transpose()?;
        if crashes {
            work(length / 2);
        }
        let each: Vec<Vec<Ack>> = clients.into_iter().map(Client::stop).collect();
        let published = publisher.stop()?;
        let (seen, all) = (watcher.finish()?, waits(verify::noted(lab, "recorder")?.micros));
        demo.say("pausing the recorder and verifying the data");
        let active = lab.wait_active(FAILOVER_LIMIT)?;
        service::hold(&lab.node(&active).dir().join("recorder.pid"))?;
        let mut findings = reckoning(lab, &demo.endpoint, &each.concat(), &seen)?;
        findings.push(Finding::of("messages", messages::verify(&demo.endpoint, published)));
        let (sentences, good) = verdict(
            &findings,
            if crashes {
                "a crash of the active node"
            } else {
                "this run"
            },
        );
        if let Some(fault) = fault {
            print!("\n{}", table(&[fault], &each[0]));
        }
        println!("\n{undisturbed}\n{TARGET}\nOver the whole run, {all}.\n\n{sentences}");
        Ok(good)
    })
}

/// Describes what each node's daemon uses during `work`, and the latency of the recorder's writes in that time.
fn measure(lab: &Lab, work: impl FnOnce()) -> Result<String> {
    let of_node = |node: &Node| {
        let [received, sent] = usage::network_bytes(node)?.map(|bytes| bytes * 8.0 / 1e6);
        let disk = usage::number(node, "holdfast", "io", "write_bytes:")? / 1e6;
        Ok([usage::processor_seconds(node, "holdfast")?, disk, received, sent])
    };
    let counters = || lab.nodes().iter().map(of_node).collect::<Result<Vec<_>>>();
    let active = lab.wait_active(FAILOVER_LIMIT)?;
    let writes = || {
        let mut noted = Noted::default();
        noted
            .read(&lab.node(&active).dir().join("recorder.acks"))
            .map(|()| noted.micros)
    };
    let (before, began, earlier) = (counters()?, now(), writes()?.len());
    work();
    let (after, seconds) = (counters()?, began.elapsed().as_secs_f64());
    let micros = writes()?.split_off(earlier);
    ensure!(!micros.is_empty(), "no write to a recording was acknowledged");
    let rate = micros.len() as f64 / seconds;
    let mut out =
        "| daemon | cores | processor time per write, µs | disk writes, MB/s | received, Mbit/s | sent, Mbit/s |\n"
            .to_owned();
    out += "|---|---|---|---|---|---|\n";
    for ((node, before), after) in lab.nodes().iter().zip(before).zip(after) {
        let [cores, disk, received, sent] = std::array::from_fn(|at| (after[at] - before[at]) / seconds);
        let role = if node.name() == active { "active" } else { "standby" };
        let per_write = cores * 1e6 / rate;
        out += &format!("| {role} | {cores:.2} | {per_write:.0} | {disk:.1} | {received:.1} | {sent:.1} |\n");
    }
    out += &format!("\nThe recorder made {rate:.0} writes per second. The table includes the other units' writes.\n");
    Ok(format!("{out}Without faults, {}.", waits(micros)))
}

/// Summarizes the latencies of the recorder's writes, which are given in microseconds.
fn waits(mut micros: Vec<u32>) -> String {
    micros.sort_unstable();
    let longest = |of: usize| {
        micros
            .len()
            .checked_sub(1 + micros.len() / of)
            .map_or(0, |at| micros[at])
    };
    let ms = |micros: u32| f64::from(micros) / 1000.0;
    format!(
        "the latency of the recorder's {} writes was: median {:.2} ms, p99 {:.2} ms, p99.9 {:.1} ms, maximum {:.1} ms",
        micros.len(),
        ms(longest(2)),
        ms(longest(100)),
        ms(longest(1000)),
        ms(micros.last().copied().unwrap_or(0))
    )
}
