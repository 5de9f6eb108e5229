//! The far end of one dialog, and the truth about its call.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::wire::sdp;
use crate::wire::sip::{Message, Start, tag};

/// A phone's audio has this port plus its number, by which Asterisk learns whom it has really reached.
pub(super) const AUDIO_PORT: usize = 5000;
pub(super) const ROUTES: [&str; 2] = ["sip:edge;lr", "sip:core;lr"];

#[derive(Default)]
pub(super) struct Phone {
    pub(super) number: usize,
    pub(super) partner: Option<usize>,
    pub(super) is_waiting: bool,
    pub(super) is_recorded: bool,
    pub(super) is_muted: bool,
    pub(super) has_limit: bool,
    pub(super) is_encrypted: bool,
    pub(super) is_holding: bool,
    /// Its audio does not reach a restored channel.
    pub(super) is_unheard: bool,
    /// It answers the next INVITEs with these codes.
    pub(super) refusals: Vec<u16>,
    pub(super) silent_since_ms: Option<u64>,
    pub(super) is_ended: bool,
    /// It repeats a BYE.
    pub(super) is_hanging_up: bool,
    cseq: u32,
    version: u64,
    responses: BTreeMap<(String, String), Message>,
}

pub(super) fn description(port: usize, version: u64, is_encrypted: bool) -> Vec<u8> {
    let profile = if is_encrypted { "SAVP" } else { "AVP" };
    format!("v=0\r\no=- {port} {version} IN IP4 a\r\nc=IN IP4 a\r\nm=audio {port} RTP/{profile} 0\r\n").into_bytes()
}

impl Phone {
    pub(super) fn new(number: usize) -> Self {
        Self {
            number,
            ..Self::default()
        }
    }

    pub(super) fn address(&self) -> SocketAddr {
        ([10, 0, 1, self.number as u8], 5060).into()
    }

    pub(super) fn call_id(&self) -> String {
        format!("call-{}@phone", self.number)
    }

    pub(super) fn own(&self) -> String {
        format!("<sip:{0}@phone>;tag=phone{0}", self.number)
    }

    pub(super) fn pbx(&self) -> String {
        format!("<sip:pbx>;tag=pbx{}", self.number)
    }

    pub(super) fn contact(&self) -> String {
        format!("sip:{}", self.address())
    }

    pub(super) fn request(&self, method: &str, cseq: u32) -> Message {
        let mut request = Message::request(method, "sip:pbx", cseq);
        request.add("Via", format!("SIP/2.0/UDP {};branch=z9hG4bK{cseq}", self.address()));
        request.add("Call-ID", self.call_id());
        request.add("From", self.own());
        request.add("To", self.pbx());
        request.add("Contact", format!("<{}>", self.contact()));
        request
    }

    /// Returns the response, or the promise that the message breaks.
    pub(super) fn receive(&mut self, message: &Message, now_ms: u64) -> Result<Option<Message>, &'static str> {
        let Start::Request { uri } = &message.start else {
            self.is_hanging_up &= message.method != "BYE";
            return Ok(None);
        };
        let tags = [tag(message.header("From")), tag(message.header("To"))];
        if message.call_id() != self.call_id() || tags != [tag(&self.pbx()), tag(&self.own())] {
            return Err("a new call");
        }
        if *uri != self.contact() || message.uris("Route") != ROUTES {
            return Err("a request off the route");
        }
        let transaction = (message.branch().to_owned(), message.method.clone());
        if message.method == "ACK" || self.responses.contains_key(&transaction) {
            return Ok(self.responses.get(&transaction).cloned());
        }
        let code = match &*message.method {
            _ if self.is_ended => 481,
            _ if message.cseq <= self.cseq => 500,
            "INVITE" => self.refusals.pop().unwrap_or(200),
            _ => 200,
        };
        self.cseq = self.cseq.max(message.cseq);
        self.is_ended |= message.method == "BYE" && code == 200;
        let mut response = message.response(code, "Reason");
        if message.method == "INVITE" && code == 200 {
            let origin = sdp::value(&message.body, "o=").unwrap_or_default();
            let version = sdp::version(origin).unwrap_or_default();
            if self.is_encrypted {
                return Err("one-way audio");
            } else if self.silent_since_ms.is_some_and(|since_ms| now_ms > since_ms + 30_500) {
                return Err("too late");
            } else if message.header("Supported") != "timer" {
                return Err("other extensions");
            } else if !origin.starts_with("- 0 ") || version <= self.version {
                return Err("another session");
            }
            self.version = version;
            response.add("Contact", format!("<{}>", self.contact()));
            response.body = description(AUDIO_PORT + self.number, 1, false);
            response
                .body
                .extend(self.is_holding.then_some(b"a=sendonly\r\n").into_iter().flatten());
        }
        self.responses.insert(transaction, response.clone());
        Ok(Some(response))
    }
}
