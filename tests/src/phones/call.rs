//! A call between two phones: its dialog from INVITE to BYE, and its two audio streams.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::audio::Stream;
use super::message::Message;
use super::phone::{Phone, RETRANSMIT_EVERY, Recipient, wait_for_datagram};
use super::{Network, unique};
use crate::clock::Deadline;

/// The caller's first INVITE is challenged, so the second one begins the dialog.
const INVITE_SEQUENCE: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Caller,
    Callee,
}

pub struct Call {
    caller: Leg,
    callee: Leg,
    /// The next CSeq number. Both phones draw from it, since each only needs its own numbers to increase.
    sequence: AtomicU32,
}

/// One phone's view of the dialog.
struct Leg {
    phone: Arc<Phone>,
    call_id: String,
    from: String,
    to: String,
    target: String,
    routes: Vec<String>,
    stream: Arc<Stream>,
}

impl Leg {
    fn request(&self, method: &str, sequence: u32) -> Message {
        self.phone
            .request(method, &self.target, sequence)
            .with_each("Route", self.routes.iter().map(String::as_str))
            .with("From", &self.from)
            .with("To", &self.to)
            .with("Call-ID", &self.call_id)
    }

    /// Adds this phone's contact and session description.
    fn with_session(&self, message: Message) -> Result<Message> {
        Ok(message
            .with("Contact", self.phone.contact())
            .with_audio(self.stream.local()?))
    }

    /// Retransmits the ACK of an answered INVITE until the other phone has received it.
    fn acknowledge(&self, other: &Self, sequence: u32, deadline: Deadline) -> Result<()> {
        let ack = self.request("ACK", sequence);
        while other.phone.receive(&ack)?.is_none() {
            ensure!(!deadline.passed(), "the ACK did not reach the other phone");
            self.phone.send(&ack)?;
            wait_for_datagram([&*other.phone], Deadline::after(RETRANSMIT_EVERY))?;
        }
        Ok(())
    }
}

impl Call {
    /// Sets up a call and returns once the callee has received the ACK. Both phones then send audio until the call
    /// ends.
    pub fn dial(network: &Network, caller: &Arc<Phone>, callee: &Arc<Phone>, limit: Duration) -> Result<Self> {
        let deadline = Deadline::after(limit);
        let (caller_socket, callee_socket) = (network.socket()?, network.socket()?);
        let (caller_audio, callee_audio) = (caller_socket.local_addr()?, callee_socket.local_addr()?);
        let (call_id, from, callee_tag) = (unique(), format!("<{}>;tag={}", caller.uri(), unique()), unique());
        let invite = |sequence| {
            caller
                .request("INVITE", &callee.uri(), sequence)
                .with("From", &from)
                .with("To", format!("<{}>", callee.uri()))
                .with("Call-ID", &call_id)
                .with("Contact", caller.contact())
                .with_audio(caller_audio)
        };
        let mut offer = None;
        let respond = &mut |invite: &Message| {
            offer = Some(invite.clone());
            Ok(invite
                .ok(&callee_tag)?
                .with("Contact", callee.contact())
                .with_audio(callee_audio))
        };
        let answer = caller.authenticate(invite, Some(Recipient { phone: callee, respond }), deadline)?;
        let offer = offer.context("the call was answered, but not by the callee")?;
        let to = answer.header("To")?.to_owned();
        let call = Self {
            caller: Leg {
                phone: Arc::clone(caller),
                call_id: call_id.clone(),
                from: from.clone(),
                to: to.clone(),
                target: answer.contact()?.to_owned(),
                routes: answer.all("Record-Route").rev().map(str::to_owned).collect(),
                stream: network.audio.add(caller_socket, answer.audio()?),
            },
            callee: Leg {
                phone: Arc::clone(callee),
                call_id,
                from: to,
                to: from,
                target: offer.contact()?.to_owned(),
                routes: offer.all("Record-Route").map(str::to_owned).collect(),
                stream: network.audio.add(callee_socket, offer.audio()?),
            },
            sequence: AtomicU32::new(INVITE_SEQUENCE + 1),
        };
        call.caller.acknowledge(&call.callee, INVITE_SEQUENCE, deadline)?;
        Ok(call)
    }

    /// Returns the leg of `side`, followed by the other leg.
    fn legs(&self, side: Side) -> (&Leg, &Leg) {
        match side {
            Side::Caller => (&self.caller, &self.callee),
            Side::Callee => (&self.callee, &self.caller),
        }
    }

    fn next_sequence(&self) -> u32 {
        self.sequence.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends a re-INVITE from one side, as a session timer does. Fails if either phone is given a new audio address.
    pub fn refresh(&self, side: Side, limit: Duration) -> Result<()> {
        let ((near, far), sequence, deadline) = (self.legs(side), self.next_sequence(), Deadline::after(limit));
        let respond = &mut |offer: &Message| {
            ensure!(
                offer.audio()? == far.stream.remote(),
                "the offer names another audio address"
            );
            far.with_session(offer.ok(&unique())?)
        };
        let invite = near.with_session(near.request("INVITE", sequence))?;
        let answer = near.phone.transact(
            &invite,
            Some(Recipient {
                phone: &far.phone,
                respond,
            }),
            deadline,
        )?;
        ensure!(
            answer.status() == Some(200),
            "the server answered {:?}",
            answer.start_line()
        );
        ensure!(
            answer.audio()? == near.stream.remote(),
            "the answer names another audio address"
        );
        near.acknowledge(far, sequence, deadline)
    }

    /// Ends the audio, sends a BYE from one side and returns the status code of its final response.
    pub fn hang_up(&self, side: Side, limit: Duration) -> Result<u16> {
        self.streams().into_iter().for_each(Stream::stop);
        let (near, far) = self.legs(side);
        let mut arrived = false;
        let respond = &mut |bye: &Message| {
            arrived = true;
            bye.ok(&unique())
        };
        let (bye, recipient) = (
            near.request("BYE", self.next_sequence()),
            Recipient {
                phone: &far.phone,
                respond,
            },
        );
        let response = near.phone.transact(&bye, Some(recipient), Deadline::after(limit))?;
        let status = response.status().context("a response has no status code")?;
        ensure!(
            arrived || status >= 300,
            "the BYE was accepted, but the other phone did not get it"
        );
        Ok(status)
    }

    /// Returns the caller's stream and the callee's stream.
    pub fn streams(&self) -> [&Stream; 2] {
        [&self.caller.stream, &self.callee.stream]
    }

    /// Whether each phone has heard the other since that moment.
    pub fn has_audio_since(&self, moment: Instant) -> bool {
        let [caller, callee] = self.streams();
        caller.has_heard_since(callee.ssrc(), moment) && callee.has_heard_since(caller.ssrc(), moment)
    }

    /// The longest time between `from` and `to` in which one of the phones heard nothing.
    pub fn longest_silence(&self, from: Instant, to: Instant) -> Duration {
        let [caller, callee] = self.streams();
        caller.longest_silence(from, to).max(callee.longest_silence(from, to))
    }
}
