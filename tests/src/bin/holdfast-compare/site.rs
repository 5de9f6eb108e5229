//! One contender's running cluster, with its PBX and its phones.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_tests::clock::{Deadline, now, pause, wait_for};
use holdfast_tests::phones::{Account, Call, Network, Phone, Side};

use crate::contender::Contender;
use crate::guests::{MOUNT, NAMES, PHONES, Running, VIP};
use crate::ledger::{self, Damage};
use crate::observer::Observer;

/// More calls would saturate the one processor of a guest.
pub(crate) const CALLS: usize = 5;
const START_LIMIT: Duration = Duration::from_secs(600);
/// A phone repeats its request every 100 ms for this long, and then dials again.
const DIAL_LIMIT: Duration = Duration::from_secs(3);
const AUDIO_LIMIT: Duration = Duration::from_secs(1);

pub(crate) struct Site {
    pub contender: Contender,
    /// The factor of the contender's timers.
    pub factor: u32,
    pub observer: Observer,
    network: Network,
    /// The callers and their callees. The last pair makes the new calls.
    lines: Vec<[Arc<Phone>; 2]>,
    pub guests: Running,
}

impl Site {
    pub(crate) fn set_up(guests: Running, contender: Contender, slowdown: u32) -> Result<Self> {
        let mut site = Self {
            contender,
            factor: contender.factor(slowdown),
            observer: Observer::start(&guests)?,
            network: Network::new(guests.netns().clone(), PHONES, VIP),
            lines: Vec::new(),
            guests,
        };
        contender.set_up(&site.guests, slowdown)?;
        let server = site.wait_redundant(START_LIMIT)?;
        let accounts = Vec::from_iter((0..2 * (CALLS + 1)).map(|it| Account::new(format!("phone{it}"))));
        let rows = String::from_iter(accounts.iter().map(|it| format!("{},{}\n", it.name, it.password)));
        let add = format!("HOLDFAST_MOUNT={MOUNT} /etc/holdfast/kamailio/add-subscribers.sh <<END\n{rows}END");
        wait_for("the database", START_LIMIT, || {
            pause(Duration::from_secs(1));
            site.guests.run(server, &add).map(Some)
        })?;
        for pair in accounts.as_chunks::<2>().0 {
            let register = |side: usize| {
                wait_for("a registration", START_LIMIT, || {
                    site.network.register(pair[side].clone()).map(Some)
                })
            };
            site.lines.push([register(0)?, register(1)?]);
        }
        // A power failure must not lose the set-up.
        (0..NAMES.len()).try_for_each(|guest| site.guests.run(guest, "sync").map(drop))?;
        Ok(site)
    }

    /// Waits until one server serves and the other could take over. Returns the first.
    pub(crate) fn wait_redundant(&self, limit: Duration) -> Result<usize> {
        wait_for("a redundant cluster", limit, || {
            // The question costs the guest about as much processor time.
            pause(Duration::from_secs(2));
            let server = self.observer.seen().server().context("not exactly one guest serves")?;
            self.contender.step(&self.guests, server, "is-redundant")?;
            Ok(Some(server))
        })
        .with_context(|| self.contender.describe(&self.guests))
    }

    pub(crate) fn start_calls(&self) -> Result<Vec<Call>> {
        let dial = |[caller, callee]: &[Arc<Phone>; 2]| Call::dial(&self.network, caller, callee, 5 * DIAL_LIMIT);
        let calls: Vec<_> = self.lines[..CALLS].iter().map(dial).collect::<Result<_>>()?;
        let audible = audible(&calls).len();
        ensure!(audible == CALLS, "only {audible} calls have audio before the fault");
        Ok(calls)
    }

    /// Makes one short call. Returns when it was answered, if it then had audio.
    pub(crate) fn try_new_call(&self) -> Option<Instant> {
        let [caller, callee] = &self.lines[CALLS];
        let call = Call::dial(&self.network, caller, callee, DIAL_LIMIT).ok()?;
        let answered = now();
        let audio = wait_for("audio", AUDIO_LIMIT, || {
            Ok(call.has_audio_since(answered).then_some(()))
        });
        // The next call shows whether the PBX has failed meanwhile.
        drop(call.hang_up(Side::Caller, AUDIO_LIMIT));
        audio.ok().map(|()| answered)
    }

    /// Returns the server whose data counts: the one that serves, or else one that has the ledger mounted.
    pub(crate) fn holder(&self) -> Option<usize> {
        let server = self.observer.seen().server();
        server.or_else(|| (0..2).find(|it| self.guests.run(*it, &format!("test -d {MOUNT}/ledger")).is_ok()))
    }

    /// Reads the ledger on this server, past its caches. Returns the damage to the synced and to the unsynced records.
    pub(crate) fn verify_ledger(&self, server: usize) -> Result<[Damage; 2]> {
        let records = self.observer.seen().records.clone();
        ensure!(!records.is_empty(), "no record of the ledger was acknowledged");
        self.guests.run(server, "echo 1 >/proc/sys/vm/drop_caches")?;
        let mut sums = [Damage::default(); 2];
        for (file, count) in records {
            let command = format!("/opt/compare/holdfast-compare verify-ledger {file} {count}");
            let found: Damage = serde_json::from_str(&self.guests.run(server, &command)?)?;
            let sum = &mut sums[usize::from(!ledger::is_synced(&file))];
            (sum.lost, sum.wrong) = (sum.lost + found.lost, sum.wrong + found.wrong);
        }
        Ok(sums)
    }
}

/// Returns the calls that have audio in both directions within five seconds.
pub(crate) fn audible(calls: &[Call]) -> Vec<&Call> {
    let (since, deadline) = (now(), Deadline::after(Duration::from_secs(5)));
    loop {
        let found = Vec::from_iter(calls.iter().filter(|it| it.has_audio_since(since)));
        if found.len() == calls.len() || deadline.passed() {
            return found;
        }
        pause(Duration::from_millis(50));
    }
}
