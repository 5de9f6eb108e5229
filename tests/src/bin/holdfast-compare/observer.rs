//! Watches the guests from outside, in the same way for every contender.
//!
//! A guest *serves* while it acknowledges records of the ledger, or answers SIP at the VIP.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use holdfast_tests::clock::{Deadline, now, pause};
use parking_lot::{Mutex, MutexGuard};

use crate::guests::{Guests, HARNESS, NAMES, VIP, direct_source};
use crate::ledger::REPORT_PORT;

const ASK_EVERY: Duration = Duration::from_millis(200);
/// A guest has served without a break between two signs that are no further apart.
const GAP_MAX: Duration = Duration::from_millis(500);
/// A single sign during the other guest's service counts as this much overlap.
const OVERLAP_MIN: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Seen {
    /// The acknowledged records of each file of the ledger.
    pub records: BTreeMap<String, u64>,
    /// For each of the two servers, when it showed that it serves.
    signs: [Vec<Instant>; 2],
}

impl Seen {
    /// Returns the server that serves now, if it is only one.
    pub(crate) fn server(&self) -> Option<usize> {
        match self
            .signs
            .each_ref()
            .map(|it| it.last().is_some_and(|at| at.elapsed() < GAP_MAX))
        {
            [true, false] => Some(0),
            [false, true] => Some(1),
            _ => None,
        }
    }

    /// Returns for how long both servers have served at once.
    pub(crate) fn overlap(&self) -> Duration {
        let [first, second] = self.signs.each_ref().map(|signs| {
            let runs = signs.chunk_by(|earlier, later| *later - *earlier <= GAP_MAX);
            Vec::from_iter(runs.map(|run| (run[0], run[run.len() - 1])))
        });
        let pairs = first.iter().flat_map(|a| second.iter().map(move |b| (a, b)));
        pairs
            .filter_map(|(a, b)| a.1.min(b.1).checked_duration_since(a.0.max(b.0)))
            .map(|it| it.max(OVERLAP_MIN))
            .sum()
    }

    fn hear_report(&mut self, report: &str) {
        let Some((file, Ok(count))) = report.split_once(' ').map(|(file, count)| (file, count.parse())) else {
            return;
        };
        self.records.insert(file.to_owned(), count);
        if let Some(server) = NAMES[..2].iter().position(|name| file.starts_with(name)) {
            self.signs[server].push(now());
        }
    }
}

/// Its thread ends when it is dropped.
pub(crate) struct Observer(Arc<Mutex<Seen>>);

impl Observer {
    pub(crate) fn start(guests: &Guests) -> Result<Self> {
        let open = |address| {
            let socket = guests.netns().run(|| Ok(UdpSocket::bind(address)?))?;
            socket.set_nonblocking(true)?;
            anyhow::Ok(socket)
        };
        let reports = open((HARNESS, REPORT_PORT))?;
        let askers = [open((direct_source(0), 5060))?, open((direct_source(1), 5060))?];
        let observer = Self(Arc::default());
        let seen = Arc::downgrade(&observer.0);
        std::thread::spawn(move || {
            let (mut buffer, mut next_question) = ([0; 2048], Deadline::after(Duration::ZERO));
            while let Some(observer) = seen.upgrade().map(Self) {
                while let Ok(length) = reports.recv(&mut buffer) {
                    observer.seen().hear_report(&String::from_utf8_lossy(&buffer[..length]));
                }
                for (server, asker) in askers.iter().enumerate() {
                    while asker.recv(&mut buffer).is_ok() {
                        observer.seen().signs[server].push(now());
                    }
                }
                if next_question.passed() {
                    next_question = Deadline::after(ASK_EVERY);
                    for (server, asker) in askers.iter().enumerate() {
                        // A server that cannot be reached does not answer either.
                        let _ = asker.send_to(options(server).as_bytes(), (VIP, 5060));
                    }
                }
                pause(Duration::from_millis(10));
            }
        });
        Ok(observer)
    }

    pub(crate) fn seen(&self) -> MutexGuard<'_, Seen> {
        self.0.lock()
    }

    /// The files that are still being written come back with their next report.
    pub(crate) fn forget(&self) {
        *self.seen() = Seen::default();
    }
}

fn options(server: usize) -> String {
    let (own, id) = (direct_source(server), rand::random::<u64>());
    format!(
        "OPTIONS sip:{VIP} SIP/2.0\r\nVia: SIP/2.0/UDP {own};branch=z9hG4bK{id}\r\nFrom: <sip:observer@{own}>;tag=1\r\n\
         To: <sip:{VIP}>\r\nCall-ID: {id}\r\nCSeq: 1 OPTIONS\r\nContent-Length: 0\r\n\r\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_sign_of_one_server_during_the_service_of_the_other_counts_as_an_overlap() {
        let began = now();
        let overlap_ms = |first: &[u64], second: &[u64]| {
            let times = |all: &[u64]| Vec::from_iter(all.iter().map(|ms| began + Duration::from_millis(*ms)));
            let seen = Seen {
                signs: [times(first), times(second)],
                ..Seen::default()
            };
            seen.overlap().as_millis()
        };
        assert_eq!(overlap_ms(&[0, 100, 200], &[300, 400]), 0);
        assert_eq!(overlap_ms(&[0, 400, 800], &[500, 900]), 300);
        assert_eq!(overlap_ms(&[0, 100, 5000], &[4800, 5200]), 100);
        assert_eq!(overlap_ms(&[0, 100, 5000], &[4000, 6000]), 0);
        assert_eq!(overlap_ms(&[0, 200, 5000, 5100], &[50, 250, 4800, 5200]), 250);
    }
}
