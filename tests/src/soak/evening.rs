//! Simulates a carrier's busy evening, the most important load. A thousand call recordings, PostgreSQL with four
//! clients, NATS JetStream and a log file all use one mount, and the active node crashes halfway through. The run
//! measures how long writes wait, and verifies all acknowledged data.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;

use super::{PASSED, lab_options, verify_all};
use crate::clock::{Deadline, now, pause, wait_for};
use crate::faults::Fault;
use crate::lab::program::{own_program, say, with_lab};
use crate::lab::{Lab, Node, cluster_status, usage};
use crate::workload::client::{Ack, Client, silence};
use crate::workload::ledger::Ledger;
use crate::workload::messages::{self, Publisher};
use crate::workload::sampler::Watcher;
use crate::workload::verify::{self, Finding};
use crate::workload::{CATCH_UP_LIMIT, FAILOVER_LIMIT, prepare_database, service};

const CLIENTS: u64 = 4;
/// The size of each client's range of transaction numbers. No client commits that many.
const NUMBERS_EACH: u64 = 1 << 40;
const MESSAGE_EVERY: Duration = Duration::from_millis(10);
const TARGET: &str = "The target for p99 with 1,000 calls is a fifth of af2807b's, or a twentieth with write-behind.";
/// How long the load runs after each step of the recovery from the crash.
const STEADY: Duration = Duration::from_secs(8);
const SAY_EVERY: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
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

/// Runs the load on a lab in `dir`. Returns true if no acknowledged data is missing.
pub fn run(dir: &Path, length: Duration, calls: u32, options: &Options) -> Result<bool> {
    let began = now();
    let load = format!(
        "{calls} calls are recorded at once, {CLIENTS} clients commit, messages are published, a log is written"
    );
    say(
        began,
        &format!("three nodes in network namespaces of this machine; {load}"),
    );
    let mut lab_options = lab_options(calls)?;
    lab_options.units += messages::UNIT;
    lab_options.binaries = options.binaries.as_ref().map(std::path::absolute).transpose()?;
    if options.write_behind {
        lab_options = lab_options.set("recordings.write_behind", true);
    }
    let crashes = !options.no_crash && !options.write_behind;
    with_lab(dir, lab_options, |lab| {
        let endpoint = prepare_database(lab)?;
        messages::make_stream(&endpoint)?;
        let watcher = Watcher::start(&own_program()?, lab.dir())?;
        let client = |number| Client::numbered(endpoint.clone(), number * NUMBERS_EACH);
        let clients: Vec<_> = (0..CLIENTS).map(client).collect();
        let publisher = Publisher::start(endpoint.clone(), MESSAGE_EVERY);
        let count = || clients.iter().map(|client| client.acks().len()).sum::<usize>();
        let work = |length: Duration| {
            let until = Deadline::after(length);
            while !until.passed() {
                pause(SAY_EVERY.min(until.left()));
                say(
                    began,
                    &format!("{} commits and {} messages acknowledged", count(), publisher.count()),
                );
            }
        };
        let mut ledger = Ledger::default();
        let undisturbed = measure(lab, &mut ledger, || work(if crashes { length / 2 } else { length }))?;
        if crashes {
            crash(lab, &clients[0], began)?;
            work(length / 2);
        }
        let each: Vec<Vec<Ack>> = clients.into_iter().map(Client::stop).collect();
        let published = publisher.stop()?;
        let seen = watcher.finish()?;
        ledger.read(lab, "recorder")?;
        let all = waits(ledger.latencies_us().to_vec());
        say(began, "pausing the recorder and verifying the data");
        let active = lab.wait_active(FAILOVER_LIMIT)?;
        service::hold(&lab.node(&active).dir().join("recorder.pid"))?;
        let mut findings = verify_all(lab, &each.concat(), &seen)?;
        findings.push(Finding::of("messages", messages::verify(&endpoint, published)));
        println!("\n{undisturbed}\n{TARGET}\nOver the whole run, {all}.\n");
        Ok(verify::report(&findings, PASSED))
    })
}

/// Crashes the active node, reports the failover, and lets the node catch up. Commits must go on after each step.
fn crash(lab: &Lab, client: &Client, began: Instant) -> Result<()> {
    let run_steadily = || {
        let since = now();
        pause(STEADY);
        client.wait_commit_after(since, Duration::ZERO)
    };
    let from = lab.node(&lab.wait_active(FAILOVER_LIMIT)?);
    say(began, &Fault::Crash.describe(from.name()));
    let crashed = now();
    Fault::Crash.inject(lab, from)?;
    let to = lab.wait_active_other_than(from.name(), FAILOVER_LIMIT)?;
    client.wait_commit_after(now(), FAILOVER_LIMIT)?;
    // The status reports the last phase a moment after the VIP begins to work.
    let phases = wait_for("the phases of the failover", Duration::from_secs(10), || {
        let phases = cluster_status::entry(&lab.status()?, &to)["last_failover"].clone();
        Ok(phases["units_ms"].as_u64().is_some_and(|ms| ms > 0).then_some(phases))
    });
    say(began, &format!("{to} has taken over: {}", phases.unwrap_or_default()));
    if let Some((first, gap)) = silence(&client.acks(), crashed, now()) {
        say(
            began,
            &format!("commits paused for {gap:.2?}, until {first:.2?} after the crash"),
        );
    }
    run_steadily()?;
    Fault::Crash.undo(lab, from)?;
    lab.wait_all_up_to_date(CATCH_UP_LIMIT)?;
    say(began, "all three nodes are up to date");
    run_steadily().map(drop)
}

/// Describes what each node's daemon uses during `work`, and the latency of the recorder's writes in that time.
fn measure(lab: &Lab, ledger: &mut Ledger, work: impl FnOnce()) -> Result<String> {
    let of_node = |node: &Node| {
        let [received, sent] = usage::network_bytes(node)?.map(|bytes| bytes * 8.0 / 1e6);
        let disk = usage::number(node, "holdfast", "io", "write_bytes:")? / 1e6;
        Ok([usage::processor_seconds(node, "holdfast")?, disk, received, sent])
    };
    let counters = || lab.nodes().iter().map(of_node).collect::<Result<Vec<_>>>();
    let active = lab.wait_active(FAILOVER_LIMIT)?;
    ledger.read(lab, "recorder")?;
    let (before, began, earlier) = (counters()?, now(), ledger.latencies_us().len());
    work();
    let (after, seconds) = (counters()?, began.elapsed().as_secs_f64());
    ledger.read(lab, "recorder")?;
    let micros = ledger.latencies_us()[earlier..].to_vec();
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
