//! What the keeper does with each SIP packet.

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::dialog::Packet;
use super::ledger::{Entry, Phase};
use super::splice::{CSEQ_GAP, Inward, token_in};
use super::{DIALOGS_MAX, Keeper, Reason, TRANSACTION_MS, Timer};
use crate::mutation::Mutation;
use crate::wire::sip::{tag, uri};
use crate::wire::udp::{Datagram, Direction};

/// A BYE is sent this often, which takes as long as a transaction.
const BYES_MAX: u32 = 11;

impl Keeper {
    pub(super) fn send(&mut self, packet: &Packet) {
        self.effects.datagrams.push((packet.to_datagram(), packet.direction));
    }

    pub(super) fn take_copy(&mut self, datagram: &Datagram, direction: Direction) {
        let Some(packet) = Packet::parse(datagram, direction) else {
            return;
        };
        // The outward packets of a splice are this program's own.
        let entry = self.entries.get(packet.message.call_id());
        if direction == Direction::Inward
            || entry.is_none_or(|entry| entry.phase == Phase::Live && entry.splice.is_none())
        {
            self.observe(&packet);
        }
    }

    /// Learns from a packet as it is on the network.
    fn observe(&mut self, packet: &Packet) {
        let call_id = packet.message.call_id();
        if let Some(entry) = self.entry(call_id) {
            let is_bye_answered = packet.message.method == "BYE" && packet.message.code() >= Some(200);
            if entry.dialog.has(packet)
                && (entry.dialog.observe(packet) || (entry.phase == Phase::Ending && is_bye_answered))
            {
                self.close(packet);
            }
        } else if self.entries.len() < DIALOGS_MAX
            && let Some(dialog) = self.invites.observe(packet, self.now_ms)
        {
            let entry = Entry {
                dialog,
                phase: Phase::Live,
                channel: String::new(),
                call: String::new(),
                plan: Err(Reason::Changing),
                splice: None,
                restores_unix_ms: Vec::new(),
                silent_since_unix_ms: None,
            };
            self.entries.insert(call_id.to_owned(), entry);
            self.set_timer(call_id, TRANSACTION_MS, Timer::Forget);
            self.channels.changed.insert(call_id.to_owned());
        }
    }

    /// Takes note that a dialog is over, because of this BYE or its response.
    fn close(&mut self, bye: &Packet) {
        let call_id = bye.message.call_id();
        if self.attempts.contains_key(call_id) {
            self.end_call(
                call_id,
                if bye.is_from_here() {
                    Reason::Failed
                } else {
                    Reason::HungUp
                },
            );
        }
        match self.entry(call_id) {
            // The response to the BYE may be lost, and its repetition needs the splice.
            Some(entry) if entry.phase == Phase::Live && entry.splice.is_some() => {
                entry.phase = Phase::Ending;
                self.set_timer(call_id, TRANSACTION_MS, Timer::RepeatBye { sent: BYES_MAX });
            }
            Some(entry) if entry.splice.is_some() => {}
            _ => self.forget(call_id),
        }
    }

    /// Returns true if the packet is to go its way unchanged.
    pub(super) fn take_diverted(&mut self, datagram: &Datagram, direction: Direction) -> bool {
        let Some(packet) = Packet::parse(datagram, direction) else {
            return true;
        };
        match direction {
            Direction::Inward => self.take_inward(packet),
            Direction::Outward => self.take_outward(packet),
        }
    }

    fn take_outward(&mut self, packet: Packet) -> bool {
        let Some(token) = token_in(uri(packet.remote())) else {
            self.observe(&packet);
            return true;
        };
        let call_id = self.tokens.get(token).cloned();
        let splice = call_id
            .as_ref()
            .and_then(|call_id| self.entries.get(call_id)?.splice.as_ref());
        match (call_id, splice) {
            (Some(call_id), Some(splice)) if splice.call_id == packet.message.call_id() => {
                self.forward(&call_id, packet);
            }
            (Some(call_id), None) if packet.message.method == "INVITE" => self.hold_back(&call_id, packet),
            _ if Mutation::UnknownInviteLeaves.is_on() => return true,
            _ if packet.message.code().is_some() || packet.message.method == "ACK" => {}
            _ => self.send(&packet.response(481, "Call/Transaction Does Not Exist")),
        }
        false
    }

    /// Sends one of Asterisk's messages on through the dialog's splice.
    pub(super) fn forward(&mut self, call_id: &str, packet: Packet) {
        let rewritten = self
            .entry(call_id)
            .and_then(|entry| entry.splice.as_mut()?.outward(packet, &entry.dialog));
        if let Some(packet) = rewritten {
            self.send(&packet);
            self.observe(&packet);
        }
    }

    fn take_inward(&mut self, mut packet: Packet) -> bool {
        let call_id = packet.message.call_id().to_owned();
        let names_splice = self.translate_replaces(&mut packet);
        let entry = self.entries.get(&call_id).filter(|entry| entry.dialog.has(&packet));
        let Some(entry) = entry.filter(|entry| entry.phase != Phase::Live || entry.splice.is_some()) else {
            self.observe(&packet);
            if names_splice {
                self.send(&packet);
            }
            return !names_splice;
        };
        let is_request = packet.message.code().is_none();
        let is_joined = entry
            .splice
            .as_ref()
            .is_some_and(|splice| splice.is_confirmed || !is_request);
        if !is_joined {
            match (packet.message.code(), &*packet.message.method) {
                (None, "BYE") => {
                    self.send(&packet.response(200, "OK"));
                    self.close(&packet);
                }
                // The far end tries again, as it does with each request that gets no answer.
                (None, "INVITE") => self.send(&packet.response(491, "Request Pending")),
                (Some(200..), "INVITE") => self.send(&entry.dialog.acknowledge(&packet.message)),
                _ => {}
            }
            self.observe(&packet);
            return false;
        }
        let inward = self
            .entry(&call_id)
            .and_then(|entry| Some(entry.splice.as_mut()?.inward(packet.clone(), &entry.dialog)));
        match inward {
            Some(Inward::Send(rewritten)) => self.send(&rewritten),
            Some(Inward::Fail(acknowledgement, reason)) => {
                self.send(&acknowledgement);
                self.end_call(&call_id, reason);
            }
            Some(Inward::Drop) | None => {}
        }
        self.observe(&packet);
        self.finish_if_confirmed(&call_id);
        false
    }

    /// An attended transfer names a second dialog. If that has a splice, this names Asterisk's side of it instead, and
    /// returns true.
    fn translate_replaces(&self, packet: &mut Packet) -> bool {
        let translated = || {
            let target = packet.message.header("Refer-To");
            let start = target.to_ascii_lowercase().find("replaces=")? + "replaces=".len();
            let end = target[start..]
                .find(['>', '&'])
                .map_or(target.len(), |length| start + length);
            let named = percent_decode_str(&target[start..end]).decode_utf8_lossy();
            let entry = self.entries.get(named.split(';').next()?)?;
            let replaces = entry.splice.as_ref()?.replaces(&entry.dialog);
            // The tags are the proof that the sender is a party of that dialog.
            let has_tags = [&entry.dialog.local, &entry.dialog.remote].map(|party| named.contains(tag(party)));
            let encoded = utf8_percent_encode(&replaces, NON_ALPHANUMERIC);
            (has_tags == [true; 2]).then(|| format!("{}{encoded}{}", &target[..start], &target[end..]))
        };
        translated()
            .map(|target| packet.message.set("Refer-To", target))
            .is_some()
    }

    /// Ends a dialog in Asterisk's place.
    pub(super) fn send_bye(&mut self, call_id: &str) {
        self.unsplice(call_id);
        if let Some(entry) = self.entry(call_id).filter(|entry| entry.phase != Phase::Ending) {
            entry.phase = Phase::Ending;
            entry.dialog.cseq = entry.dialog.cseq.wrapping_add(CSEQ_GAP);
            self.repeat_bye(call_id, 0);
        }
    }

    pub(super) fn repeat_bye(&mut self, call_id: &str, sent: u32) {
        let Some(Entry { dialog, .. }) = self.entries.get(call_id).filter(|_| sent < BYES_MAX) else {
            return self.forget(call_id);
        };
        self.send(&dialog.request("BYE", dialog.cseq));
        self.set_timer(call_id, 500 << sent.min(3), Timer::RepeatBye { sent: sent + 1 });
    }
}
