//! An external client that reaches PostgreSQL through the VIP. It commits numbered transactions one at a time and
//! records the time of each acknowledgement.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;

use super::postgresql::{PORT, programs};
use crate::clock::{now, pause, wait_for};
use crate::lab::Lab;
use crate::lab::netns::Netns;

/// The minimum time between the starts of two commits.
const COMMIT_EVERY: Duration = Duration::from_millis(10);
/// A commit that takes longer than this counts as unanswered, and the client closes the connection.
const COMMIT_LIMIT: Duration = Duration::from_secs(3);
const RECONNECT_EVERY: Duration = Duration::from_millis(30);

/// A transaction that the server has acknowledged as committed.
#[derive(Debug, Clone, Copy)]
pub struct Ack {
    pub number: u64,
    pub at: Instant,
}

/// The client. Its thread commits transactions until it is stopped.
pub struct Client {
    acks: Arc<Mutex<Vec<Ack>>>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

/// The client's network namespace, and the VIP at which it reaches the server.
#[derive(Debug, Clone)]
pub struct Endpoint {
    pub netns: Netns,
    pub vip: Ipv4Addr,
}

impl Endpoint {
    pub fn of(lab: &Lab) -> Self {
        Self {
            netns: lab.client_netns(),
            vip: lab.vip(),
        }
    }
}

impl Client {
    pub fn start(endpoint: Endpoint) -> Self {
        Self::numbered(endpoint, 0)
    }

    /// Starts a client whose transaction numbers begin after `before`. Concurrent clients need separate ranges.
    pub fn numbered(endpoint: Endpoint, before: u64) -> Self {
        let (acks, stop) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(false)));
        let (into, until) = (Arc::clone(&acks), Arc::clone(&stop));
        let thread = thread::spawn(move || {
            if let Err(error) = work(&endpoint, before, &into, &until) {
                eprintln!("the client ended: {error:#}");
            }
        });
        Self { acks, stop, thread }
    }

    pub fn acks(&self) -> Vec<Ack> {
        self.acks.lock().clone()
    }

    pub fn last(&self) -> Option<Ack> {
        self.acks.lock().last().copied()
    }

    /// Waits until a commit has been acknowledged after `moment`, and returns the time from then to the first one.
    pub fn wait_commit_after(&self, moment: Instant, limit: Duration) -> Result<Duration> {
        wait_for("a commit after the fault", limit, || {
            let acks = self.acks.lock();
            let first = acks.get(acks.partition_point(|ack| ack.at <= moment));
            Ok(first.map(|ack| ack.at - moment))
        })
    }

    /// Stops the client and returns all acknowledgements, in order.
    pub fn stop(self) -> Vec<Ack> {
        self.stop.store(true, Ordering::Relaxed);
        drop(self.thread.join());
        std::mem::take(&mut *self.acks.lock())
    }
}

/// Finds the client's longest gap between acknowledgements from `fault` to `until`. Returns the time from the fault to
/// the end of that gap, and the gap's length.
pub fn silence(acks: &[Ack], fault: Instant, until: Instant) -> Option<(Duration, Duration)> {
    let from = acks.partition_point(|ack| ack.at < fault).saturating_sub(1);
    let window = acks.get(from..)?;
    let pairs = window.windows(2).take_while(|pair| pair[1].at < until);
    let longest = pairs.max_by_key(|pair| pair[1].at - pair[0].at)?;
    Some((
        longest[1].at.saturating_duration_since(fault),
        longest[1].at - longest[0].at,
    ))
}

fn work(endpoint: &Endpoint, before: u64, acks: &Mutex<Vec<Ack>>, stop: &AtomicBool) -> Result<()> {
    endpoint.netns.enter_thread()?;
    // Each number is used only once. A transaction with an unknown outcome is not retried.
    let mut number = before;
    let mut session = None;
    while !stop.load(Ordering::Relaxed) {
        let Some(open) = session.as_mut() else {
            session = reachable(endpoint).then(|| Session::open(endpoint)).transpose()?;
            pause(if session.is_some() {
                Duration::ZERO
            } else {
                RECONNECT_EVERY
            });
            continue;
        };
        number += 1;
        let began = now();
        match Session::commit(open, number) {
            Ok(()) => acks.lock().push(Ack { number, at: now() }),
            Err(_unknown_outcome) => session = None,
        }
        pause(COMMIT_EVERY.saturating_sub(began.elapsed()));
    }
    Ok(())
}

/// Probes the server with a short TCP connect. `psql` would wait two seconds for a VIP that no node holds yet.
fn reachable(endpoint: &Endpoint) -> bool {
    TcpStream::connect_timeout(&SocketAddr::new(endpoint.vip.into(), PORT), Duration::from_millis(250)).is_ok()
}

/// A `psql` that is fed statements one by one.
struct Session {
    child: Child,
    input: ChildStdin,
    lines: Receiver<String>,
}

impl Session {
    fn open(endpoint: &Endpoint) -> Result<Self> {
        let mut child = psql(endpoint)?
            .args(["-v", "ON_ERROR_STOP=1"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .context("starting psql")?;
        let input = child.stdin.take().context("psql has no input")?;
        let output = child.stdout.take().context("psql has no output")?;
        let (sender, lines) = channel();
        thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    break;
                }
            }
        });
        Ok(Self { child, input, lines })
    }

    /// Returns once the server has acknowledged the commit. After an error, psql exits without running the echo.
    fn commit(&mut self, number: u64) -> Result<()> {
        writeln!(
            self.input,
            "INSERT INTO demo (number) VALUES ({number});\n\\echo committed {number}"
        )?;
        self.input.flush()?;
        let line = self.lines.recv_timeout(COMMIT_LIMIT).context("no answer")?;
        if line != format!("committed {number}") {
            bail!("psql said {line}");
        }
        Ok(())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // psql is killed, since it may be waiting for a server that is gone.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Returns a `psql` command for the client's network namespace. It reads no start-up file and prints unformatted
/// values.
pub fn psql(endpoint: &Endpoint) -> Result<Command> {
    let mut command = Command::new(programs()?.join("psql"));
    let connection = format!(
        "host={} port={PORT} user=postgres dbname=postgres connect_timeout=2 tcp_user_timeout=2000 keepalives_idle=1 keepalives_interval=1 keepalives_count=2",
        endpoint.vip
    );
    command.args(["-X", "-q", "-A", "-t", "-d", &connection]);
    endpoint.netns.enter(&mut command)?;
    Ok(command)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Ack, silence};
    use crate::clock::now;

    #[test]
    fn silence_is_the_longest_pause_after_the_fault() {
        let start = now();
        let at = |ms| start + Duration::from_millis(ms);
        let acks: Vec<_> = [0, 10, 20, 30, 1530, 1540]
            .into_iter()
            .map(|ms| Ack { number: ms, at: at(ms) })
            .collect();
        let found = silence(&acks, at(35), at(5000));
        assert_eq!(found, Some((Duration::from_millis(1495), Duration::from_millis(1500))));
    }
}
