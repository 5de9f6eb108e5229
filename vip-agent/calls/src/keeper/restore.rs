//! Restores the calls of an Asterisk that is gone, and ends those that cannot be restored.
//!
//! The new Asterisk originates the caller's channel, which then dials the other party or enters its queue. Each of
//! these INVITEs is held back until its channel is recorded as before, and then becomes a re-INVITE.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_system::clock::timestamp;

use super::channels::USER_FIELD;
use super::dialog::Packet;
use super::ledger::{Entry, Phase, Watch};
use super::manager::Purpose;
use super::plan::{Goal, Plan};
use super::planner::QUEUE_CONTEXT;
use super::splice::{Splice, marker, token_in};
use super::{Keeper, Reason, Report, Timer};
use crate::mutation::Mutation;
use crate::wire::ami::{Message, escaped};
use crate::wire::sdp::{self, Media};

/// After this much silence, the parties have given up, or no longer expect to be heard.
const SILENCE_MAX_MS: u64 = 30_000;
/// A call that crashes Asterisk must not do so for ever.
const RESTORES_MAX: usize = 3;
const RESTORES_WINDOW_MS: u64 = 60_000;
/// This allows four repetitions of an INVITE.
const ATTEMPT_MS: u64 = 16_000;
/// A party whose audio has not arrived after this time is not heard.
const AUDIO_WITHIN_MS: u64 = 8000;

const DIAL_CONTEXT: &str = "holdfast-dial";
/// These lines exist only in Asterisk's memory. The extension is the dialled number, so that the call record has it.
const DIALPLAN: [(&str, &str, u32, &str, &str); 8] = [
    (DIAL_CONTEXT, "_.", 1, "Set", "CDR_PROP(disable)=0"),
    (DIAL_CONTEXT, "_.", 2, "Dial", "${HOLDFAST_ARGUMENTS}"),
    (DIAL_CONTEXT, "_.", 3, "Hangup", ""),
    (DIAL_CONTEXT, "h", 1, "Hangup", ""),
    (QUEUE_CONTEXT, "_.", 1, "Set", "CDR_PROP(disable)=0"),
    (QUEUE_CONTEXT, "_.", 2, "Queue", "${HOLDFAST_ARGUMENTS}"),
    (QUEUE_CONTEXT, "_.", 3, "Goto", "${HOLDFAST_NEXT}"),
    (QUEUE_CONTEXT, "h", 1, "Hangup", ""),
];

/// The state of one dialog while it is being restored.
#[derive(Default)]
pub(super) struct Attempt {
    pub(super) token: String,
    /// The name of its new channel, once Asterisk has told it.
    channel: Option<String>,
    /// The number of its recordings whose start is not confirmed.
    unrecorded: usize,
    invite: Option<Packet>,
}

/// The outcomes since the last report, by the ids of the calls.
#[derive(Default)]
pub(super) struct Tally {
    kept: BTreeSet<String>,
    ended: BTreeMap<String, Reason>,
    /// The number of further calls that have ended, of which no dialog was known.
    unknown: u32,
}

impl Tally {
    pub(super) fn take(&mut self) -> Option<Report> {
        let Self { kept, ended, unknown } = std::mem::take(self);
        let mut report = Report {
            kept: kept.len() as u32,
            ended: BTreeMap::new(),
        };
        for reason in ended.into_values().chain((0..unknown).map(|_| Reason::OtherTransport)) {
            *report.ended.entry(reason).or_default() += 1;
        }
        (report != Report::default()).then_some(report)
    }
}

impl Entry {
    fn partner(&self) -> Option<&String> {
        self.plan.as_ref().ok()?.goal.partner()
    }

    /// Returns for how much longer the call may be restored.
    fn time_left_ms(&self, now_ms: u64) -> u64 {
        let silence_ms = self
            .silent_since_unix_ms
            .map_or(0, |since_ms| now_ms.abs_diff(since_ms));
        if Mutation::AgeIsIgnored.is_on() {
            SILENCE_MAX_MS
        } else {
            SILENCE_MAX_MS.saturating_sub(silence_ms)
        }
    }

    fn restorable(&self, now_ms: u64) -> Result<&Plan, Reason> {
        let is_recent = |time_ms: &&u64| now_ms.abs_diff(**time_ms) <= RESTORES_WINDOW_MS;
        let restores = self.restores_unix_ms.iter().filter(is_recent).count();
        match self.dialog.media {
            _ if self.dialog.is_closing => Err(Reason::HungUp),
            _ if self.time_left_ms(now_ms) == 0 => Err(Reason::TooLate),
            _ if restores >= RESTORES_MAX && !Mutation::RestoresAreNotCounted.is_on() => Err(Reason::TooOften),
            Media::Encrypted if !Mutation::EncryptionIsIgnored.is_on() => Err(Reason::Encrypted),
            Media::Other => Err(Reason::NotOnlyAudio),
            _ => self.plan.as_ref().map_err(|reason| *reason),
        }
    }
}

impl Keeper {
    pub(super) fn orphan(&mut self, call_id: &str) {
        self.unsplice(call_id);
        self.timers.remove(call_id);
        let last_seen_ms = self.watch.unix_ms;
        if let Some(entry) = self.entry(call_id) {
            entry.phase = Phase::Orphaned;
            entry.silent_since_unix_ms.get_or_insert(last_seen_ms);
        }
    }

    /// Compares the ledger with the channels of the Asterisk that has just listed them.
    pub(super) fn take_stock(&mut self, started: String) {
        let is_new = self.watch.node != self.node || self.watch.started != started;
        let present = BTreeSet::from_iter(self.channels.by_name.values().map(|it| it.fact("Uniqueid").to_owned()));
        let mut orphans = Vec::new();
        for call_id in Vec::from_iter(self.entries.keys().cloned()) {
            let entry = &self.entries[&call_id];
            match entry.phase {
                Phase::Ending => {}
                // The time of the start is local time, so it changes with the time zone. A channel is the better proof.
                Phase::Live if !is_new || entry.channel.is_empty() || present.contains(&entry.channel) => {
                    self.channels.changed.insert(call_id);
                }
                // Nobody knows how far Asterisk has come with the attempt.
                _ if !is_new => self.end_call(&call_id, Reason::Unwatched),
                _ => {
                    self.orphan(&call_id);
                    orphans.push(call_id);
                }
            }
        }
        if is_new {
            self.tally.unknown += self.watch.unknown_calls;
        }
        self.watch = Watch {
            node: self.node.clone(),
            started,
            unix_ms: self.now_ms,
            unknown_calls: 0,
        };
        self.channels.ask_about_all(&mut self.manager);

        // Callers enter their queues in the order in which they were answered.
        orphans.sort_by_key(|call_id| self.entries[call_id].dialog.answered_unix_ms);
        let verdicts = Vec::from_iter(orphans.iter().map(|call_id| self.judge(call_id)));
        if verdicts.iter().any(Result::is_ok) {
            self.add_dialplan();
            self.effects.diverts_more = true;
            self.effects.reserved_ports = Some(self.stored.ports.clone());
        }
        for (call_id, verdict) in orphans.iter().zip(verdicts) {
            match verdict {
                Ok(Plan {
                    goal: Goal::Answer(_), ..
                }) => {}
                Ok(plan) => self.originate(call_id, &plan),
                Err(reason) => self.end_leg(call_id, reason),
            }
        }
    }

    /// Returns true while a party who has lost a call in the last restoration may still send to an old port.
    pub(super) fn may_have_strangers(&self) -> bool {
        let mut times_ms = self.entries.values().filter_map(|entry| entry.restores_unix_ms.first());
        times_ms.any(|time_ms| self.now_ms.abs_diff(*time_ms) < SILENCE_MAX_MS)
    }

    /// Returns the plan of an orphan, unless either party of its call has a reason to end.
    fn judge(&self, call_id: &String) -> Result<Plan, Reason> {
        let plan = self.entries[call_id].restorable(self.now_ms)?;
        if let Some(partner) = plan.goal.partner() {
            let partner = self
                .entries
                .get(partner)
                .filter(|partner| partner.phase == Phase::Orphaned);
            match (
                &plan.goal,
                &partner.ok_or(Reason::HungUp)?.restorable(self.now_ms)?.goal,
            ) {
                (Goal::Dial(_), Goal::Answer(back)) | (Goal::Answer(_), Goal::Dial(back)) if back == call_id => {}
                _ => return Err(Reason::Changing),
            }
        }
        Ok(plan.clone())
    }

    /// A reload of the dialplan deletes the lines that a restored caller needs after the queue.
    pub(super) fn renew_dialplan(&mut self) {
        let is_waiting = |entry: &Entry| {
            matches!(
                entry.plan,
                Ok(Plan {
                    goal: Goal::Queue(_),
                    ..
                })
            )
        };
        if self
            .entries
            .values()
            .any(|entry| entry.splice.is_some() && is_waiting(entry))
        {
            self.add_dialplan();
        }
    }

    fn add_dialplan(&mut self) {
        for (context, extension, priority, application, data) in DIALPLAN {
            let action = Message::action("DialplanExtensionAdd")
                .with("Context", context)
                .with("Extension", extension)
                .with("Priority", priority)
                .with("Application", application)
                .with("ApplicationData", data)
                .with("Replace", "yes");
            self.manager.tell(action);
        }
    }

    /// Begins the attempt of one dialog, and returns what Asterisk must dial for it.
    fn begin_attempt(&mut self, call_id: &str, plan: &Plan) -> String {
        self.next_token = self.next_token.wrapping_add(1);
        let token = format!("{:016x}", self.next_token);
        let now_ms = self.now_ms;
        let entry = self.entry(call_id).expect("it was judged");
        entry.phase = Phase::Restoring;
        entry.restores_unix_ms.insert(0, now_ms);
        entry.restores_unix_ms.truncate(RESTORES_MAX);
        let dial_string = format!("PJSIP/{}/{}", plan.endpoint, marker(&token, &entry.dialog));
        let limit_ms = entry.time_left_ms(now_ms).min(ATTEMPT_MS);
        self.set_timer(call_id, limit_ms, Timer::GiveUp);
        self.tokens.insert(token.clone(), call_id.to_owned());
        self.attempts.insert(
            call_id.to_owned(),
            Attempt {
                token,
                ..Attempt::default()
            },
        );
        dial_string
    }

    fn originate(&mut self, call_id: &str, plan: &Plan) {
        let channel = self.begin_attempt(call_id, plan);
        let (context, arguments) = match &plan.goal {
            Goal::Queue(arguments) => (QUEUE_CONTEXT, arguments.clone()),
            Goal::Dial(partner) | Goal::Answer(partner) => {
                let other = self.entries[partner].plan.clone().expect("it was judged");
                let dial_string = self.begin_attempt(partner, &other);
                // The options `i` and `I` ignore a forwarding and keep the names that the parties see.
                let options = format!("iI{}{}", plan.features, other.features.to_lowercase());
                (
                    DIAL_CONTEXT,
                    format!("{dial_string},{},{options}", 2 * ATTEMPT_MS / 1000),
                )
            }
        };
        let entry = &self.entries[call_id];
        // The origination itself would get a call record of its own.
        let mut variables = vec![("CDR_PROP(disable)", "1".to_owned()), ("HOLDFAST_ARGUMENTS", arguments)];
        if let Some(time) = timestamp(entry.dialog.answered_unix_ms) {
            variables.push((USER_FIELD, format!("first answered {time:.0}")));
        }
        variables.retain(|(name, _)| plan.variables.iter().all(|(own, _)| own != name));
        variables.extend(
            plan.variables
                .iter()
                .map(|(name, value)| (name.as_str(), value.clone())),
        );
        let mut action = Message::action("Originate")
            .with("Channel", channel)
            .with("ChannelId", &entry.channel)
            .with("Codecs", &plan.codecs)
            .with("Context", context)
            .with("Exten", &plan.extension)
            .with("Priority", 1)
            .with("Timeout", 2 * ATTEMPT_MS)
            .with("Async", "true");
        for (name, value) in variables {
            action = action.with("Variable", format!("{name}={}", escaped(&value)));
        }
        self.manager.ask(action, Purpose::Originate(call_id.to_owned()));
    }

    /// Starts the recordings on a channel that Asterisk has begun to dial.
    pub(super) fn prepare_channel(&mut self, event: &Message) {
        let Some(call_id) = token_in(event.get("DialString"))
            .and_then(|token| self.tokens.get(token))
            .cloned()
        else {
            return;
        };
        let Some(attempt) = self
            .attempts
            .get_mut(&call_id)
            .filter(|attempt| attempt.channel.is_none())
        else {
            return;
        };
        // Without a plan, the attempt runs out of time.
        let Ok(plan) = &self.entries[&call_id].plan else { return };
        let name = event.get("DestChannel");
        attempt.channel = Some(name.to_owned());
        for recording in &plan.recordings {
            attempt.unrecorded += usize::from(!Mutation::RecordingIsNotAwaited.is_on());
            let channel = self.channels.by_name.entry(name.to_owned()).or_default();
            channel.next_options.clone_from(&recording.options);
            self.effects.padded.push((call_id.clone(), recording.clone()));
            let action = Message::action("MixMonitor")
                .with("Channel", name)
                .with("File", escaped(&recording.file))
                .with("Options", format!("a{}", recording.options));
            self.manager.ask(action, Purpose::Record(call_id.clone()));
        }
        self.release_invite(&call_id);
    }

    pub(super) fn note_recording(&mut self, call_id: &str) {
        if let Some(attempt) = self.attempts.get_mut(call_id) {
            attempt.unrecorded = attempt.unrecorded.saturating_sub(1);
            self.release_invite(call_id);
        }
    }

    pub(super) fn hold_back(&mut self, call_id: &str, invite: Packet) {
        if let Some(attempt) = self.attempts.get_mut(call_id) {
            attempt.invite = Some(invite);
            self.release_invite(call_id);
        }
    }

    /// Makes the splice and sends the first INVITE, as soon as the channel is ready.
    fn release_invite(&mut self, call_id: &str) {
        let attempt = self.attempts.get_mut(call_id);
        let Some(attempt) = attempt.filter(|attempt| attempt.channel.is_some() && attempt.unrecorded == 0) else {
            return;
        };
        let Some(invite) = attempt.invite.take() else { return };
        let entry = self.entries.get_mut(call_id).expect("an attempt ends with its entry");
        // The endpoint's settings may offer more than the call had.
        match sdp::media(&invite.message.body) {
            // The INVITE has the Contact and the public address of the transport that Asterisk has chosen.
            _ if invite.here.port() != entry.dialog.here.port() => {
                return self.end_call(call_id, Reason::UnnamedTransport);
            }
            Some(Media::Audio) => {}
            Some(Media::Encrypted) => return self.end_call(call_id, Reason::Encrypted),
            _ => return self.end_call(call_id, Reason::NotOnlyAudio),
        }
        entry.splice = Some(Splice::new(&attempt.token, &invite.message, &entry.dialog));
        self.spliced
            .insert(invite.message.call_id().to_owned(), call_id.to_owned());
        self.forward(call_id, invite);
    }

    /// Returns the Call-IDs of a dialog and of its partner.
    fn legs(&self, call_id: &str) -> Vec<String> {
        let partner = self.entries.get(call_id).and_then(Entry::partner);
        [call_id.to_owned()].into_iter().chain(partner.cloned()).collect()
    }

    /// Ends the attempts of a call whose parties have all accepted.
    pub(super) fn finish_if_confirmed(&mut self, call_id: &str) {
        let legs = self.legs(call_id);
        let is_confirmed = |leg: &String| {
            let splice = self.entries.get(leg).and_then(|entry| entry.splice.as_ref());
            self.attempts.contains_key(leg) && splice.is_some_and(|splice| splice.is_confirmed)
        };
        if !legs.iter().all(is_confirmed) {
            return;
        }
        for leg in legs {
            let channel = self.attempts.remove(&leg).and_then(|attempt| attempt.channel);
            self.timers.remove(&leg);
            let now_ms = self.now_ms;
            let entry = self.entry(&leg).expect("it is confirmed");
            let splice = entry.splice.as_mut().expect("it is confirmed");
            splice.restored_unix_ms = now_ms;
            let own_id = splice.call_id.clone();
            entry.phase = Phase::Live;
            entry.silent_since_unix_ms = None;
            let id = entry.channel.clone();
            match (std::mem::replace(&mut entry.plan, Err(Reason::Changing)), channel) {
                (
                    Ok(
                        plan @ Plan {
                            goal: Goal::Answer(_), ..
                        },
                    ),
                    Some(channel),
                ) => {
                    for (name, value) in plan.variables {
                        let action = Message::action("Setvar").with("Channel", &channel);
                        self.manager.tell(action.with("Variable", name).with("Value", value));
                    }
                }
                _ => drop(self.tally.kept.insert(id)),
            }
            self.channels.changed.insert(own_id);
        }
    }

    pub(super) fn ask_about_audio(&mut self) {
        for (call_id, entry) in self.entries.iter().filter(|(_, entry)| entry.phase == Phase::Live) {
            if let Some(splice) = entry.splice.as_ref().filter(|splice| splice.expects_audio)
                && self.now_ms.abs_diff(splice.restored_unix_ms) >= AUDIO_WITHIN_MS
                && let [channel] = self.channels.with_call_id(&splice.call_id)[..]
            {
                let action = Message::action("Getvar").with("Channel", channel);
                let purpose = Purpose::Audio(call_id.clone());
                self.manager
                    .ask(action.with("Variable", "CHANNEL(rtcp,rxcount)"), purpose);
            }
        }
    }

    pub(super) fn judge_audio(&mut self, call_id: &str, packets: &str) {
        let splice = self.entry(call_id).and_then(|entry| entry.splice.as_mut());
        let was_expected = splice.is_some_and(|splice| std::mem::take(&mut splice.expects_audio));
        if was_expected && packets == "0" && !Mutation::AudioIsNotChecked.is_on() {
            self.end_call(call_id, Reason::NoAudio);
        }
    }

    /// Ends a call that the present Asterisk may have channels for.
    pub(super) fn end_call(&mut self, call_id: &str, reason: Reason) {
        for leg in self.legs(call_id) {
            if let Some(entry) = self.entries.get(&leg).filter(|entry| entry.phase != Phase::Ending) {
                self.manager
                    .tell(Message::action("Hangup").with("Channel", &entry.channel));
                self.end_leg(&leg, reason);
            }
        }
    }

    fn end_leg(&mut self, call_id: &str, reason: Reason) {
        let known = self
            .tally
            .ended
            .entry(self.entries[call_id].call.clone())
            .or_insert(reason);
        *known = reason.min(*known);
        self.send_bye(call_id);
    }
}
