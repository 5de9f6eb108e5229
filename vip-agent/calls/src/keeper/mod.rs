//! The state machine. It takes packets, Asterisk's messages and the time, and returns what to store and to send.
//!
//! While Asterisk lives, each answered dialog has a *plan* in the ledger, or the reason why it has none. When another
//! Asterisk has started, `restore` carries the plans out and ends the other dialogs. `packets` has the rules for SIP.

mod channels;
mod dialog;
mod ledger;
mod manager;
mod packets;
mod plan;
mod planner;
mod restore;
mod splice;

use std::collections::{BTreeMap, BTreeSet};

use self::channels::Channels;
use self::dialog::Invites;
pub(crate) use self::ledger::Ledger;
use self::ledger::{Entry, Phase, Watch};
use self::manager::{Manager, Purpose};
pub(crate) use self::plan::{Reason, Recording};
use self::restore::{Attempt, Tally};
pub(crate) use self::splice::{DISCARD_PORT, MARK};
use crate::mutation::Mutation;
use crate::wire::udp::{Datagram, Direction};
use crate::wire::{ami, sip};

const PING_EVERY_MS: u64 = 1000;
/// Asterisk has no event for a time limit that another program sets during a call, so its channels are listed this often.
const LIST_EVERY_MS: u64 = 5000;
/// A SIP transaction ends after this time.
const TRANSACTION_MS: u64 = 32_000;
/// Further dialogs are not followed.
const DIALOGS_MAX: usize = 20_000;

#[derive(Debug)]
pub(crate) enum Input {
    /// A copy of a packet that has gone its way.
    Copied(Datagram, Direction),
    /// A packet that waits for a verdict under this id.
    Diverted(u32, Datagram, Direction),
    /// The manager interface has accepted the login.
    Connected,
    Manager(ami::Message),
    Disconnected,
    /// Asterisk goes on, and this program cannot follow it.
    Unwatched,
    /// A recording of the dialog with this Call-ID could not be padded.
    Unrecordable(String),
    /// The UDP ports that Asterisk has now.
    Ports(BTreeSet<u16>),
    /// This program is about to stop for good, and a restored call cannot be hung up without it.
    Retired,
}

/// The driver carries these out in the order of the fields.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) store: Option<Ledger>,
    /// The packets of further dialogs must be diverted; see `Keeper::diverted`.
    pub(crate) diverts_more: bool,
    /// Asterisk is about to restore calls, and must not use these ports of its predecessor.
    pub(crate) reserved_ports: Option<BTreeSet<u16>>,
    /// The recordings whose last frame must be completed, each with the Call-ID of its dialog.
    pub(crate) padded: Vec<(String, Recording)>,
    /// True lets a diverted packet go its way, and false drops it.
    pub(crate) verdicts: Vec<(u32, bool)>,
    pub(crate) datagrams: Vec<(Datagram, Direction)>,
    pub(crate) actions: Vec<ami::Message>,
    pub(crate) report: Option<Report>,
}

/// The numbers of calls.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) kept: u32,
    pub(crate) ended: BTreeMap<Reason, u32>,
}

#[derive(Debug, PartialEq, Eq)]
enum Session {
    Away,
    /// Asterisk is booting, or listing its channels. This has its time of start once that is known.
    Starting(String),
    Following,
}

/// What is to happen to a dialog at a time.
#[derive(Debug, Clone, Copy)]
enum Timer {
    /// Its channel is gone or has never appeared, and no BYE has been answered.
    Forget,
    GiveUp,
    RepeatBye {
        sent: u32,
    },
}

pub(crate) struct Keeper {
    node: String,
    now_ms: u64,
    session: Session,
    watch: Watch,
    entries: BTreeMap<String, Entry>,
    stored: Ledger,
    /// Asterisk's ports as they were last seen, and as they are to be stored.
    seen_ports: BTreeSet<u16>,
    confirmed_ports: Option<BTreeSet<u16>>,
    /// The Call-IDs whose entries may differ from the stored ones.
    touched: BTreeSet<String>,
    /// The far end's Call-ID by the token of each marker, and by Asterisk's Call-ID of each splice.
    tokens: BTreeMap<String, String>,
    spliced: BTreeMap<String, String>,
    attempts: BTreeMap<String, Attempt>,
    timers: BTreeMap<String, (u64, Timer)>,
    tally: Tally,
    invites: Invites,
    channels: Channels,
    manager: Manager,
    pinged_ms: u64,
    listed_ms: u64,
    next_token: u64,
    effects: Effects,
}

impl Keeper {
    /// `seed` must be random, so that no token is used twice.
    pub(crate) fn new(stored: Ledger, node: &str, seed: u64, now_ms: u64) -> Self {
        let mut keeper = Self {
            node: node.to_owned(),
            now_ms,
            session: Session::Away,
            watch: stored.watch.clone(),
            entries: BTreeMap::new(),
            stored: stored.clone(),
            seen_ports: BTreeSet::new(),
            confirmed_ports: None,
            touched: BTreeSet::new(),
            tokens: BTreeMap::new(),
            spliced: BTreeMap::new(),
            attempts: BTreeMap::new(),
            timers: BTreeMap::new(),
            tally: Tally::default(),
            invites: Invites::default(),
            channels: Channels::default(),
            manager: Manager::default(),
            pinged_ms: 0,
            listed_ms: 0,
            next_token: seed,
            effects: Effects::default(),
        };
        for entry in stored.entries.into_values().flatten() {
            let call_id = entry.dialog.call_id.clone();
            if let Some(splice) = &entry.splice {
                keeper.tokens.insert(splice.token.clone(), call_id.clone());
                keeper.spliced.insert(splice.call_id.clone(), call_id.clone());
            }
            let phase = entry.phase;
            keeper.entries.insert(call_id.clone(), entry);
            if phase == Phase::Ending {
                keeper.set_timer(&call_id, 0, Timer::RepeatBye { sent: 0 });
            } else if keeper.watch.node != node {
                keeper.orphan(&call_id);
            }
        }
        keeper.effects.diverts_more = true;
        keeper
    }

    /// Returns the Call-IDs of the dialogs whose inward packets must pass through this program.
    pub(crate) fn diverted(&self) -> BTreeSet<String> {
        let is_diverted =
            |entry: &Entry| entry.splice.is_some() || matches!(entry.phase, Phase::Orphaned | Phase::Restoring);
        let diverted = self.entries.iter().filter(|(_, entry)| is_diverted(entry));
        diverted.map(|(call_id, _)| call_id.clone()).collect()
    }

    pub(crate) fn has_calls(&self) -> bool {
        !self.entries.is_empty()
    }

    /// Returns a port on which Asterisk has a call.
    pub(crate) fn sip_port(&self) -> Option<u16> {
        let entry = self.entries.values().find(|entry| !entry.channel.is_empty())?;
        Some(entry.dialog.here.port())
    }

    pub(crate) fn ledger(&self) -> &Ledger {
        &self.stored
    }

    pub(crate) fn step(&mut self, now_ms: u64, inputs: impl IntoIterator<Item = Input>) -> Effects {
        self.now_ms = now_ms;
        for input in inputs {
            match input {
                Input::Copied(datagram, direction) => self.take_copy(&datagram, direction),
                Input::Diverted(id, datagram, direction) => {
                    let goes_on = self.take_diverted(&datagram, direction);
                    self.effects.verdicts.push((id, goes_on));
                }
                Input::Connected => self.session = Session::Starting(String::new()),
                Input::Manager(message) => self.take_message(&message),
                Input::Disconnected => {
                    self.update_plans();
                    self.count_unknown_calls();
                    self.session = Session::Away;
                    self.channels = Channels::default();
                    self.manager = Manager::default();
                }
                Input::Unrecordable(call_id) => self.end_call(&call_id, Reason::UnknownRecording),
                Input::Ports(ports) => self.seen_ports = ports,
                Input::Retired => {
                    for call_id in self.diverted() {
                        self.end_call(&call_id, Reason::Unwatched);
                    }
                }
                Input::Unwatched if Mutation::UnwatchedIsTrusted.is_on() => {}
                Input::Unwatched => {
                    self.session = Session::Away;
                    self.watch.unknown_calls = 0;
                    for (call_id, entry) in &mut self.entries {
                        entry.plan = Err(Reason::Unwatched);
                        self.touched.insert(call_id.clone());
                    }
                }
            }
        }
        self.update_plans();
        self.run_timers();
        Effects {
            store: self.change_of_ledger(),
            actions: std::mem::take(&mut self.manager.actions),
            report: self.attempts.is_empty().then(|| self.tally.take()).flatten(),
            ..std::mem::take(&mut self.effects)
        }
    }

    fn change_of_ledger(&mut self) -> Option<Ledger> {
        let ports = self.confirmed_ports.take();
        let mut change = Ledger {
            watch: self.watch.clone(),
            entries: BTreeMap::new(),
            ports: ports.map(|ports| &ports ^ &self.stored.ports).unwrap_or_default(),
        };
        for call_id in std::mem::take(&mut self.touched) {
            let entry = self.entries.get(&call_id).filter(|entry| !entry.channel.is_empty());
            if entry != self.stored.entries.get(&call_id).and_then(Option::as_ref) {
                change.entries.insert(call_id, entry.cloned());
            }
        }
        // An idle PBX causes no writes.
        let is_idle = self.stored.entries.is_empty() && self.stored.watch.unknown_calls == self.watch.unknown_calls;
        if change.entries.is_empty() && (is_idle || self.stored.watch == self.watch) {
            return None;
        }
        self.stored.apply(change.clone());
        Some(change)
    }

    fn entry(&mut self, call_id: &str) -> Option<&mut Entry> {
        let entry = self.entries.get_mut(call_id)?;
        self.touched.insert(call_id.to_owned());
        Some(entry)
    }

    fn forget(&mut self, call_id: &str) {
        self.unsplice(call_id);
        self.entries.remove(call_id);
        self.timers.remove(call_id);
    }

    /// Ends a dialog's splice and its attempt. Asterisk's further requests for it are refused.
    fn unsplice(&mut self, call_id: &str) {
        if let Some(attempt) = self.attempts.remove(call_id) {
            self.tokens.remove(&attempt.token);
        }
        if let Some(splice) = self.entry(call_id).and_then(|entry| entry.splice.take()) {
            self.tokens.remove(&splice.token);
            self.spliced.remove(&splice.call_id);
        }
    }

    fn set_timer(&mut self, call_id: &str, after_ms: u64, timer: Timer) {
        self.timers.insert(call_id.to_owned(), (self.now_ms + after_ms, timer));
    }

    fn run_timers(&mut self) {
        // No timer is longer than two transactions, unless the clock was set back.
        let now_ms = self.now_ms;
        let is_due = |due_ms: u64| due_ms <= now_ms || due_ms > now_ms + 2 * TRANSACTION_MS;
        let due = Vec::from_iter(self.timers.extract_if(.., |_, (due_ms, _)| is_due(*due_ms)));
        for (call_id, (_, timer)) in due {
            let Some(entry) = self.entries.get(&call_id) else {
                continue;
            };
            match timer {
                // Asterisk has sent the BYE of any other dialog itself.
                Timer::Forget if entry.phase == Phase::Live && entry.splice.is_some() => self.send_bye(&call_id),
                Timer::Forget if entry.phase == Phase::Live => self.forget(&call_id),
                Timer::GiveUp if entry.phase == Phase::Restoring => self.end_call(&call_id, Reason::NoAnswer),
                Timer::RepeatBye { sent } => self.repeat_bye(&call_id, sent),
                Timer::Forget | Timer::GiveUp => {}
            }
        }
        if self.session != Session::Following {
            return;
        }
        if now_ms.abs_diff(self.pinged_ms) >= PING_EVERY_MS {
            self.pinged_ms = now_ms;
            let purpose = Purpose::Ping(self.seen_ports.clone());
            self.manager.ask(ami::Message::action("Ping"), purpose);
            self.count_unknown_calls();
            self.ask_about_audio();
        }
        if now_ms.abs_diff(self.listed_ms) >= LIST_EVERY_MS && self.has_calls() {
            self.listed_ms = now_ms;
            self.manager.tell(channels::status_action());
            self.renew_dialplan();
        }
    }

    fn take_message(&mut self, message: &ami::Message) {
        let is_starting = matches!(self.session, Session::Starting(_));
        match message.get("Event") {
            "FullyBooted" if is_starting => {
                self.manager.ask(ami::Message::action("CoreStatus"), Purpose::Instance);
                self.manager.ask(channels::status_action(), Purpose::Stock);
            }
            "DialBegin" => self.prepare_channel(message),
            _ => self.channels.take_event(message, is_starting, &mut self.manager),
        }
        let Some(purpose) = self.manager.completed_by(message) else {
            return;
        };
        match purpose {
            Purpose::Instance if is_starting => {
                let started = [message.get("CoreStartupDate"), message.get("CoreStartupTime")];
                self.session = Session::Starting(started.join(" "));
            }
            Purpose::Stock if message.get("Event") == "StatusComplete" => {
                if let Session::Starting(started) = std::mem::replace(&mut self.session, Session::Following) {
                    self.take_stock(started);
                }
            }
            Purpose::Instance | Purpose::Stock => {}
            Purpose::Ping(mut ports) => {
                self.watch.unix_ms = self.now_ms;
                if self.may_have_strangers() {
                    ports.extend(&self.stored.ports);
                }
                self.confirmed_ports = (!Mutation::PortsAreForgotten.is_on()).then_some(ports);
            }
            Purpose::Status { channel } => self.channels.take_answer(&channel, None, message, &mut self.manager),
            Purpose::Fact { channel, function } => {
                self.channels
                    .take_answer(&channel, Some(function), message, &mut self.manager);
            }
            Purpose::Originate(call_id) | Purpose::Record(call_id) if !message.is_success() => {
                if self.attempts.contains_key(&call_id) {
                    self.end_call(&call_id, Reason::Failed);
                }
            }
            Purpose::Originate(_) => {}
            Purpose::Record(call_id) => self.note_recording(&call_id),
            Purpose::Audio(call_id) => self.judge_audio(&call_id, message.get("Value")),
        }
    }

    /// Counts the calls that would end without a BYE, so that the report has them too.
    fn count_unknown_calls(&mut self) {
        if self.session == Session::Following {
            let answered = self.channels.by_name.values().filter(|it| it.call_id().is_some());
            let mut calls = BTreeSet::from_iter(answered.map(|channel| channel.fact("Linkedid")));
            for entry in self.entries.values() {
                calls.remove(&*entry.call);
            }
            self.watch.unknown_calls = calls.len() as u32;
        }
    }

    /// Returns the far end's Call-ID of the live dialog that Asterisk knows under this one.
    fn live_dialog(&self, call_id: &str) -> Option<String> {
        let call_id = self.spliced.get(call_id).map_or(call_id, String::as_str);
        let entry = self.entries.get(call_id)?;
        (entry.phase == Phase::Live).then(|| call_id.to_owned())
    }

    /// Brings the plans up to date with Asterisk's channels.
    fn update_plans(&mut self) {
        if self.session != Session::Following {
            return;
        }
        let mut changed = Vec::from_iter(std::mem::take(&mut self.channels.changed));
        let mut done = BTreeSet::new();
        while let Some(own_id) = changed.pop() {
            let Some(call_id) = self.live_dialog(&own_id).filter(|call_id| done.insert(call_id.clone())) else {
                continue;
            };
            let splice = self.entries[&call_id].splice.as_ref();
            let names = self
                .channels
                .with_call_id(splice.map_or(&call_id, |splice| &splice.call_id));
            let plan = match names[..] {
                [] => Err(Reason::HungUp),
                [name] => planner::plan(&self.channels, name, |other| self.live_dialog(other)),
                _ => Err(Reason::NotTwoParties),
            };
            // The partner's plan depends on whether this dialog is known.
            changed.extend(plan.iter().filter_map(|plan| plan.goal.partner().cloned()));
            let channel = names.first().map(|name| &self.channels.by_name[*name]);
            let ids = channel.map(|channel| (channel.fact("Uniqueid").to_owned(), channel.fact("Linkedid").to_owned()));
            let target = channel.and_then(|channel| sip::socket_address(channel.fact(channels::TARGET)));
            match (&ids, self.timers.get(&call_id)) {
                (None, Some((_, Timer::Forget))) => {}
                (None, _) => self.set_timer(&call_id, TRANSACTION_MS + 8000, Timer::Forget),
                (Some(_), Some((_, Timer::Forget))) => drop(self.timers.remove(&call_id)),
                (Some(_), _) => {}
            }
            let Some(entry) = self.entry(&call_id) else { continue };
            if let Some((channel, call)) = ids.filter(|(channel, _)| !channel.is_empty()) {
                entry.channel = channel;
                entry.call = call;
            }
            if entry.splice.is_none() && target.is_some() {
                entry.dialog.follows_contact = target == sip::socket_address(&entry.dialog.target);
            }
            entry.plan = plan;
            if entry.plan.is_ok()
                && let Some(hold) = entry
                    .splice
                    .as_mut()
                    .and_then(|splice| splice.replay_hold(&entry.dialog))
            {
                self.send(&hold);
            }
        }
    }
}
