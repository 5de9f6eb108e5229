//! One phone's SIP socket, its transactions and its registration.
//!
//! A phone has no thread. The thread that runs a transaction also reads the socket of the phone at the other end.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::message::Message;
use super::{digest, unique};
use crate::clock::Deadline;

/// The retransmission interval. In RFC 3261, it begins at 500 ms and doubles. With a short, fixed interval,
/// measurements show when the server is back, rather than when the phone happens to retry.
pub(super) const RETRANSMIT_EVERY: Duration = Duration::from_millis(100);
const REGISTER_LIMIT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone)]
pub struct Account {
    pub name: String,
    pub password: String,
}

impl Account {
    /// An account with a random password.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            password: unique(),
        }
    }
}

pub struct Phone {
    account: Account,
    socket: UdpSocket,
    local: SocketAddr,
    server: SocketAddr,
}

/// The phone that a request should reach, and the function that answers each copy of the request that arrives.
pub(super) struct Recipient<'a> {
    pub(super) phone: &'a Phone,
    pub(super) respond: &'a mut dyn FnMut(&Message) -> Result<Message>,
}

impl Phone {
    pub(super) fn new(account: Account, socket: UdpSocket, server: SocketAddr) -> Result<Self> {
        Ok(Self {
            account,
            local: socket.local_addr()?,
            socket,
            server,
        })
    }

    /// The URI under which this phone is called.
    pub(super) fn uri(&self) -> String {
        format!("sip:{}@{}", self.account.name, self.server.ip())
    }

    pub(super) fn contact(&self) -> String {
        format!("<sip:{}@{}>", self.account.name, self.local)
    }

    /// Begins a request in a new transaction. The caller adds From, To and Call-ID.
    pub(super) fn request(&self, method: &str, uri: &str, sequence: u32) -> Message {
        Message::request(method, uri)
            .with(
                "Via",
                format!("SIP/2.0/UDP {};rport;branch=z9hG4bK{}", self.local, unique()),
            )
            .with("Max-Forwards", "70")
            .with("CSeq", format!("{sequence} {method}"))
    }

    pub(super) fn register(&self) -> Result<()> {
        let (registrar, call_id, tag) = (format!("sip:{}", self.server.ip()), unique(), unique());
        let request = |sequence| {
            self.request("REGISTER", &registrar, sequence)
                .with("From", format!("<{}>;tag={tag}", self.uri()))
                .with("To", format!("<{}>", self.uri()))
                .with("Call-ID", &call_id)
                .with("Contact", self.contact())
                .with("Expires", "3600")
        };
        self.authenticate(request, None, Deadline::after(REGISTER_LIMIT))
            .with_context(|| format!("registering {}", self.account.name))
            .map(drop)
    }

    /// Sends `request(1)`, which the server must challenge, and then `request(2)` with credentials. Returns the 200
    /// response.
    pub(super) fn authenticate(
        &self,
        request: impl Fn(u32) -> Message,
        recipient: Option<Recipient<'_>>,
        deadline: Deadline,
    ) -> Result<Message> {
        let (first, second) = (request(1), request(2));
        let response = self.transact(&first, None, deadline)?;
        let (challenge, answer) = match response.status() {
            Some(401) => ("WWW-Authenticate", "Authorization"),
            _ => ("Proxy-Authenticate", "Proxy-Authorization"),
        };
        let challenge = response
            .header(challenge)
            .with_context(|| format!("the server answered {:?}", response.start_line()))?;
        let credentials = digest::credentials(&self.account, challenge, second.method(), second.uri(), &unique())?;
        let response = self.transact(&second.with(answer, credentials), recipient, deadline)?;
        ensure!(
            response.status() == Some(200),
            "the server answered {:?}",
            response.start_line()
        );
        Ok(response)
    }

    /// Sends a request until its final response arrives, and returns that response.
    pub(super) fn transact(
        &self,
        request: &Message,
        mut recipient: Option<Recipient<'_>>,
        deadline: Deadline,
    ) -> Result<Message> {
        let mut retransmit = Deadline::after(Duration::ZERO);
        loop {
            ensure!(!deadline.passed(), "no final response to {:?}", request.start_line());
            if retransmit.passed() {
                self.send(request)?;
                retransmit = Deadline::after(RETRANSMIT_EVERY);
            }
            let phones = [Some(self), recipient.as_ref().map(|recipient| recipient.phone)];
            wait_for_datagram(phones.into_iter().flatten(), retransmit)?;
            if let Some(Recipient { phone, respond }) = &mut recipient {
                while let Some(copy) = phone.receive(request)? {
                    phone.send(&respond(&copy)?)?;
                }
            }
            while let Some(response) = self.receive(request)? {
                match response.status() {
                    Some(300..) if request.method() == "INVITE" => {
                        self.acknowledge_refusal(request, &response)?;
                        return Ok(response);
                    }
                    Some(200..) => return Ok(response),
                    _ => {}
                }
            }
        }
    }

    /// The ACK of a refused INVITE is part of the INVITE's transaction, so it has the same Via header.
    fn acknowledge_refusal(&self, invite: &Message, response: &Message) -> Result<()> {
        let mut ack = Message::request("ACK", invite.uri())
            .with("To", response.header("To")?)
            .with("CSeq", invite.header("CSeq")?.replace("INVITE", "ACK"));
        for name in ["Via", "Max-Forwards", "From", "Call-ID"] {
            ack = ack.with(name, invite.header(name)?);
        }
        self.send(&ack)
    }

    pub(super) fn send(&self, message: &Message) -> Result<()> {
        let sent = self.socket.send_to(message.to_string().as_bytes(), self.server);
        sent.context("sending a SIP message").map(drop)
    }

    /// Returns the next queued message from the server that belongs to `request`. Other messages before it are stale
    /// and are dropped.
    pub(super) fn receive(&self, request: &Message) -> Result<Option<Message>> {
        self.receive_if(|message| message.belongs_to(request))
    }

    /// Like `receive`, but returns the next message that `is_wanted` accepts.
    pub(super) fn receive_if(&self, is_wanted: impl Fn(&Message) -> bool) -> Result<Option<Message>> {
        let mut buffer = [0; 8192];
        loop {
            match self.socket.recv_from(&mut buffer) {
                Ok((length, source)) if source == self.server => {
                    let message = Message::parse(&buffer[..length])?;
                    if is_wanted(&message) {
                        return Ok(Some(message));
                    }
                }
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error).context("receiving a SIP message"),
            }
        }
    }
}

/// Returns when one of the phones has something to read, or at the deadline.
pub(super) fn wait_for_datagram<'a>(phones: impl IntoIterator<Item = &'a Phone>, deadline: Deadline) -> Result<()> {
    let mut sockets: Vec<_> = phones
        .into_iter()
        .map(|phone| PollFd::new(&phone.socket, PollFlags::IN))
        .collect();
    match poll(&mut sockets, Some(&Timespec::try_from(deadline.left())?)) {
        Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
        Err(error) => Err(error).context("waiting for a SIP message"),
    }
}
