//! Observes the site from outside: it simulates phones behind NAT, records their calls and polls `holdfast health`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::UdpSocket;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use holdfast_tests::clock::{Deadline, pause};
use holdfast_tests::machines::Machine;
use holdfast_tests::phones::{Account, Network, PbxCall, Phone};
use parking_lot::{Mutex, MutexGuard};

use super::super::{VIP, certificates};
use super::site::Site;
use super::timeline::Timeline;
use crate::common::seconds;

/// Half of the lifetime of a phone's registration.
const REGISTER_EVERY: Duration = Duration::from_secs(1800);

pub(super) struct Observer<'a> {
    site: &'a Site,
    network: Network,
    timeline: Mutex<Timeline>,
    /// The phone that is called after each round (one administration task or fault, or two overlapping ones), and the
    /// time at which it must register again.
    callee: Mutex<(Arc<Phone>, Deadline)>,
}

fn register(network: &Network, name: &str) -> Result<Arc<Phone>> {
    network.register(Account {
        name: name.into(),
        password: "secret".into(),
    })
}

fn register_callee(network: &Network) -> Result<(Arc<Phone>, Deadline)> {
    let phone = register(network, "102")?;
    // Asterisk stores a registration a second later.
    pause(seconds(3));
    Ok((phone, Deadline::after(REGISTER_EVERY)))
}

impl<'a> Observer<'a> {
    /// Observes the site while `work` runs.
    pub(super) fn watch(site: &'a Site, work: impl FnOnce(&Self)) {
        let network = Network::new(
            site.machines.switch_netns(),
            [192, 168, 7, 2].into(),
            VIP.parse().unwrap(),
        );
        let (caller, callee) = (
            register(&network, "101").unwrap(),
            Mutex::new(register_callee(&network).unwrap()),
        );
        let (this, is_over) = (
            Self {
                site,
                network,
                timeline: Mutex::default(),
                callee,
            },
            AtomicBool::new(false),
        );
        let repeat = |interval_ms, step: &dyn Fn(u32)| {
            for number in (7_000_000..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                let next = Deadline::after(Duration::from_millis(interval_ms));
                step(number);
                pause(next.left());
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(|| repeat(1000, &|number| this.call(&caller, number)));
            scope.spawn(|| repeat(2000, &|_| this.ask_health()));
            scope.spawn(|| repeat(200, &|number| this.count_answers(number).unwrap()));
            let outcome = catch_unwind(AssertUnwindSafe(|| {
                pause(seconds(2));
                work(&this);
            }));
            is_over.store(true, Ordering::Relaxed);
            outcome.unwrap_or_else(|panic| resume_unwind(panic));
        });
    }

    pub(super) fn timeline(&self) -> MutexGuard<'_, Timeline> {
        self.timeline.lock()
    }

    /// Makes one call and records it if it is answered. The dialplan answers only after it has written a recording and
    /// committed a database row.
    fn call(&self, phone: &Phone, number: u32) {
        if let Ok(call) = PbxCall::dial_within(&self.network, phone, &number.to_string(), seconds(3)) {
            self.timeline().calls.push((self.site.time(), number));
            // The error is ignored, because the next call detects an outage that begins now.
            let _ = call.hang_up();
        }
    }

    /// Records whether any node reports service. An isolated node correctly reports a critical state while the others
    /// serve, so the best verdict counts.
    fn ask_health(&self) {
        let mut verdict = None;
        for machine in self.site.machines.all() {
            match machine.try_run("holdfast health >/dev/null; echo $?").as_deref() {
                Ok("0" | "1") => {
                    verdict = Some(true);
                    break;
                }
                Ok("2") => verdict = Some(false),
                _ => {}
            }
        }
        self.timeline()
            .verdicts
            .extend(verdict.map(|it| (self.site.time(), it)));
    }

    /// Sends one SIP request to the VIP and counts the answers. The switch floods the packets from 10.0.0.253 to all
    /// machines, so every PBX that has the VIP answers.
    fn count_answers(&self, number: u32) -> Result<()> {
        let socket = self
            .site
            .machines
            .switch_netns()
            .run(|| Ok(UdpSocket::bind("10.0.0.253:0")?))?;
        let (own, id) = (socket.local_addr()?, format!("Call-ID: {number}"));
        let request = format!(
            "CANCEL sip:{VIP} SIP/2.0\r\nVia: SIP/2.0/UDP {own};branch=z9hG4bK{number}\r\nFrom: <sip:101@{own}>;tag=1\r\n\
             To: <sip:{VIP}>\r\n{id}\r\nCSeq: 1 CANCEL\r\nContent-Length: 0\r\n\r\n"
        );
        socket.set_read_timeout(Some(Duration::from_millis(200)))?;
        socket.send_to(request.as_bytes(), (VIP, 5060))?;
        let (mut answers, mut buffer) = (0, [0; 4096]);
        while let Ok(length) = socket.recv(&mut buffer) {
            answers += usize::from(String::from_utf8_lossy(&buffer[..length]).contains(&id));
        }
        let mut timeline = self.timeline();
        timeline.most_answers = timeline.most_answers.max(answers);
        Ok(())
    }

    /// Returns the number of the last call if it was answered just now.
    pub(super) fn recent_call(&self) -> Option<u32> {
        self.timeline()
            .calls
            .last()
            .filter(|it| self.site.time() - it.0 < 2.5)
            .map(|it| it.1)
    }

    /// Returns the node that answers calls now.
    pub(super) fn server(&self) -> Result<Option<String>> {
        let Some(number) = self.recent_call() else {
            return Ok(None);
        };
        let query = format!("timeout 3 mysql -Ne 'SELECT node FROM pbx.ledger WHERE number = {number} LIMIT 1'");
        let mut answers = self.site.machines.all().iter().filter_map(|it| it.try_run(&query).ok());
        answers
            .find(|it| !it.is_empty())
            .map(Some)
            .context("no database has the last call")
    }

    /// Calls a phone that has registered before the round.
    pub(super) fn call_in(&self) -> Result<()> {
        let (caller, mut callee) = (register(&self.network, "101")?, self.callee.lock());
        let phone = &*callee.0;
        std::thread::scope(|scope| {
            let answered = scope.spawn(|| PbxCall::answer(&self.network, phone));
            let call = PbxCall::dial(&self.network, &caller, "102");
            answered.join().unwrap().and(call)?.hang_up()
        })?;
        if callee.1.passed() {
            *callee = register_callee(&self.network)?;
        }
        Ok(())
    }

    /// Registers a phone over TLS, which must get the certificate that certbot has obtained last.
    pub(super) fn register_over_tls(&self) -> Result<()> {
        let served = self.site.authority.register_phone(&self.site.machines)?;
        let latest = self.site.active()?.try_run(certificates::SERIAL)?;
        ensure!(
            served == latest,
            "a phone gets the certificate with {served} instead of {latest}"
        );
        Ok(())
    }

    /// Verifies that every answered call has its database row and its recording. Returns how many different runs of
    /// Asterisk have answered calls since the time `since`.
    pub(super) fn verify_ledger(&self, active: &Machine, since: f64) -> Result<usize> {
        let calls = self.timeline().calls.clone();
        let rows = active.try_run("mysql -Ne 'SELECT number, run, recorded FROM pbx.ledger'")?;
        let rows = BTreeMap::from_iter(rows.lines().filter_map(|line| line.split_once('\t')));
        let (mut runs, mut is_recorded, root) = (BTreeSet::new(), false, active.root()?);
        for (time, number) in calls {
            let number = number.to_string();
            let row = rows.get(number.as_str()).and_then(|it| it.split_once('\t'));
            let (run, recorded) = row.with_context(|| format!("the row of call {number} at {time:.0} s is lost"))?;
            runs.extend((time >= since).then_some(run));
            // A full disk may refuse the recording, and the row says so.
            is_recorded = recorded == "1";
            if is_recorded {
                let found =
                    std::fs::read_to_string(format!("{root}/srv/holdfast/var/spool/asterisk/monitor/{number}.ulaw"));
                ensure!(
                    found.as_ref().is_ok_and(|it| *it == number),
                    "the recording of call {number} is {found:?}"
                );
            }
        }
        ensure!(
            is_recorded && !runs.contains(""),
            "the last call has no recording, or the dialplan names no run"
        );
        Ok(runs.len())
    }
}
