//! One phone's call with a PBX that is itself the other end of each dialog (a back-to-back user agent), such as
//! Asterisk.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::audio::Stream;
use super::message::Message;
use super::phone::{Phone, wait_for_datagram};
use super::{Network, unique};
use crate::clock::Deadline;

const LIMIT: Duration = Duration::from_secs(30);

/// A call between a phone and the PBX. The phone sends audio until this value is dropped.
pub struct PbxCall<'a> {
    phone: &'a Phone,
    bye: Message,
    limit: Duration,
    stream: Arc<Stream>,
}

impl<'a> PbxCall<'a> {
    /// Calls a number, and returns when the PBX has answered.
    pub fn dial(network: &Network, phone: &'a Phone, number: &str) -> Result<Self> {
        Self::dial_within(network, phone, number, LIMIT)
    }

    /// Like `dial`, with a time limit that also applies to hanging up.
    pub fn dial_within(network: &Network, phone: &'a Phone, number: &str, limit: Duration) -> Result<Self> {
        let (socket, uri) = (network.socket()?, format!("sip:{number}@{}", network.server.ip()));
        let (audio, call_id, from) = (
            socket.local_addr()?,
            unique(),
            format!("<{}>;tag={}", phone.uri(), unique()),
        );
        let request = |method, uri: &str, to: &str, sequence| {
            phone
                .request(method, uri, sequence)
                .with("From", &from)
                .with("To", to)
                .with("Call-ID", &call_id)
        };
        let invite = |sequence| {
            request("INVITE", &uri, &format!("<{uri}>"), sequence)
                .with("Contact", phone.contact())
                .with_audio(audio)
        };
        let answer = phone.authenticate(invite, None, Deadline::after(limit))?;
        ensure_names_server(network, &answer)?;
        let (target, to) = (answer.contact()?, answer.header("To")?);
        phone.send(&request("ACK", target, to, 2))?;
        Ok(Self {
            phone,
            bye: request("BYE", target, to, 3),
            limit,
            stream: network.audio.add(socket, answer.audio()?).allow_new_headers(),
        })
    }

    /// Waits until the phone is called, and answers.
    pub fn answer(network: &Network, phone: &'a Phone) -> Result<Self> {
        let (socket, deadline) = (network.socket()?, Deadline::after(LIMIT));
        let begins_dialog =
            |it: &Message| it.method() == "INVITE" && it.header("To").is_ok_and(|to| !to.contains(";tag="));
        let invite = loop {
            if let Some(invite) = phone.receive_if(begins_dialog)? {
                break invite;
            }
            ensure!(!deadline.passed(), "{} was not called", phone.uri());
            wait_for_datagram([phone], deadline)?;
        };
        ensure_names_server(network, &invite)?;
        let answer = invite
            .ok(&unique())?
            .with("Contact", phone.contact())
            .with_audio(socket.local_addr()?);
        phone.send(&answer)?;
        let bye = phone
            .request("BYE", invite.contact()?, 1)
            .with("From", answer.header("To")?)
            .with("To", invite.header("From")?)
            .with("Call-ID", invite.header("Call-ID")?);
        Ok(Self {
            phone,
            bye,
            limit: LIMIT,
            stream: network.audio.add(socket, invite.audio()?).allow_new_headers(),
        })
    }

    /// Answers the requests that have arrived within this call, such as the re-INVITE of a PBX that restores it. Fails if
    /// the PBX has hung up.
    pub fn serve(&self) -> Result<()> {
        let call_id = self.bye.header("Call-ID")?;
        let needs_answer = |it: &Message| {
            it.status().is_none() && it.method() != "ACK" && it.header("Call-ID").is_ok_and(|id| id == call_id)
        };
        while let Some(request) = self.phone.receive_if(needs_answer)? {
            let tag = self.bye.header("From")?.rsplit(";tag=").next().unwrap_or_default();
            let mut answer = request.ok(tag)?.with("Contact", self.phone.contact());
            if request.method() == "INVITE" {
                ensure!(
                    answer.header("To")?.contains(tag),
                    "the PBX has changed the dialog: {request}"
                );
                self.stream.redirect(request.audio()?);
                answer = answer.with_audio(self.stream.local()?);
            }
            self.phone.send(&answer)?;
            ensure!(request.method() != "BYE", "the PBX has hung up: {request}");
        }
        Ok(())
    }

    pub fn has_heard_since(&self, other: &Self, moment: Instant) -> bool {
        self.stream.has_heard_since(other.stream.ssrc(), moment)
    }

    pub fn longest_silence(&self, from: Instant, to: Instant) -> Duration {
        self.stream.longest_silence(from, to)
    }

    pub fn stream(&self) -> &Stream {
        &self.stream
    }

    pub fn hang_up(self) -> Result<()> {
        let response = self.phone.transact(&self.bye, None, Deadline::after(self.limit))?;
        ensure!(
            response.status() == Some(200),
            "the PBX answered {:?}",
            response.start_line()
        );
        Ok(())
    }
}

/// Checks that the Contact header and the SDP contain the server address that the phones know. A node's own address
/// would work too, but only until a failover.
fn ensure_names_server(network: &Network, message: &Message) -> Result<()> {
    let server = network.server.ip();
    ensure!(
        message.contact()?.contains(&server.to_string()) && message.audio()?.ip() == server,
        "expected {server} in Contact and SDP; got {message}"
    );
    Ok(())
}

impl Drop for PbxCall<'_> {
    fn drop(&mut self) {
        self.stream.stop();
    }
}
