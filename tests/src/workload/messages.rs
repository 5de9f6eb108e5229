//! Publishes numbered messages to a NATS JetStream stream that is stored on the mount, and verifies the stored
//! messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::client::Endpoint;
use super::nats::Nats;
use crate::clock::{Deadline, pause, wait_for};

const RECONNECT_EVERY: Duration = Duration::from_millis(50);
const START_LIMIT: Duration = Duration::from_secs(60);

/// The unit for the NATS server. Like a PBX service, it keeps its data on the mount and runs on the node with the VIP.
pub const UNIT: &str = r#"
[[unit]]
name = "nats"
start = ["/usr/sbin/nats-server", "-js", "-sd", "{mnt}/pbx/nats", "-a", "0.0.0.0", "-p", "4222", "-P", "{dir}/nats.pid"]
stop = ["/bin/sh", "-c", "kill -INT $(cat {dir}/nats.pid)"]
status = ["/bin/sh", "-c", "kill -0 $(cat {dir}/nats.pid)"]
"#;

const STREAM: &str =
    r#"{"name":"numbers","subjects":["numbers"],"storage":"file","allow_direct":true,"duplicate_window":120000000000}"#;

/// Publishes messages one at a time. A message with an unknown outcome is sent again with the same id.
pub struct Publisher {
    acknowledged: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Result<()>>,
}

impl Publisher {
    /// Starts publishing. `every` is the minimum time between two messages.
    pub fn start(endpoint: Endpoint, every: Duration) -> Self {
        let (acknowledged, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (count, until) = (Arc::clone(&acknowledged), Arc::clone(&stop));
        let thread = thread::spawn(move || {
            endpoint.netns.enter_thread()?;
            let mut client = None;
            while !until.load(Ordering::SeqCst) {
                let next = Deadline::after(every);
                let Some(open) = client.as_mut() else {
                    client = Nats::connect(endpoint.vip).ok();
                    pause(RECONNECT_EVERY);
                    continue;
                };
                let number = count.load(Ordering::SeqCst) + 1;
                let sent = open.request("numbers", Some(&number.to_string()), &number.to_string());
                match sent {
                    Ok(answer) if answer.payload.contains(r#""seq":"#) => count.store(number, Ordering::SeqCst),
                    Ok(_) | Err(_) => client = None,
                }
                pause(next.left());
            }
            Ok(())
        });
        Self {
            acknowledged,
            stop,
            thread,
        }
    }

    /// Returns the number up to which all messages have been acknowledged.
    pub fn count(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    /// Stops publishing, waits for the last request to end and returns the final `count`.
    pub fn stop(self) -> Result<u64> {
        self.stop.store(true, Ordering::SeqCst);
        match self.thread.join() {
            Ok(ended) => ended.map(|()| self.acknowledged.load(Ordering::SeqCst)),
            Err(_) => bail!("the publisher panicked"),
        }
    }
}

/// Runs `work` with a NATS connection from the client's network namespace. It uses a new thread, because entering a
/// namespace affects the calling thread.
fn ask<T: Send>(endpoint: &Endpoint, work: impl FnOnce(&mut Nats) -> Result<T> + Send) -> Result<T> {
    thread::scope(|scope| {
        let asked = scope.spawn(|| {
            endpoint.netns.enter_thread()?;
            let mut client = wait_for("NATS to answer", START_LIMIT, || Nats::connect(endpoint.vip).map(Some))?;
            work(&mut client)
        });
        asked.join().expect("nothing here panics")
    })
}

pub fn make_stream(endpoint: &Endpoint) -> Result<()> {
    ask(endpoint, |client| {
        wait_for("the stream to be created", START_LIMIT, || {
            let answer = client.request("$JS.API.STREAM.CREATE.numbers", None, STREAM)?;
            Ok((!answer.payload.contains("error") && answer.payload.contains("created")).then_some(()))
        })
    })
}

/// Returns how many times each message number occurs in the stream.
fn stored(client: &mut Nats) -> Result<BTreeMap<u64, u64>> {
    let state = client.request("$JS.API.STREAM.INFO.numbers", None, "")?;
    let state: serde_json::Value = serde_json::from_str(&state.payload)?;
    let last = state["state"]["last_seq"].as_u64().context("the stream's state")?;
    let mut numbers = BTreeMap::new();
    for sequence in 1..=last {
        let asked = format!(r#"{{"seq":{sequence}}}"#);
        let found = client.request("$JS.API.DIRECT.GET.numbers", None, &asked)?;
        ensure!(
            found.headers.contains("Nats-Sequence"),
            "message {sequence}: {}",
            found.headers
        );
        *numbers.entry(found.payload.parse()?).or_default() += 1;
    }
    Ok(numbers)
}

/// Checks that each acknowledged message is stored exactly once. The only other message allowed is the one that was in
/// flight at the end.
pub fn verify(endpoint: &Endpoint, acknowledged: u64) -> Result<String> {
    ensure!(acknowledged > 0, "no message was ever acknowledged");
    let numbers = ask(endpoint, stored)?;
    for number in 1..=acknowledged {
        let times = numbers.get(&number).copied().unwrap_or(0);
        ensure!(
            times == 1,
            "message {number} of {acknowledged} acknowledged ones is stored {times} times"
        );
    }
    ensure!(
        numbers.len() as u64 <= acknowledged + 1,
        "{} messages are stored, but {acknowledged} were acknowledged",
        numbers.len()
    );
    Ok(format!("all {acknowledged} acknowledged messages are there once"))
}
