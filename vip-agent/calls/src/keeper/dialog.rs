//! SIP dialogs as their far ends know them, learned from the packets on the network.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::wire::sdp::{self, Media};
use crate::wire::sip::{Message, Start, socket_address, tag, uri};
use crate::wire::udp::{Datagram, Direction};

/// The branches of this program's own requests begin with this.
pub(super) const OWN_BRANCH: &str = "z9hG4bKholdfast";
/// Asterisk's first request in a dialog has a random number below this.
const FIRST_CSEQ_MAX: u32 = 40_000;
/// At least this many unanswered INVITEs are remembered, and at most twice as many.
const INVITES_MAX: usize = 5000;
/// The limit on the headers that are remembered of one of them.
const INVITE_BYTES_MAX: usize = 1000;

/// A SIP message with its way.
#[derive(Debug, Clone)]
pub(super) struct Packet {
    pub(super) message: Message,
    pub(super) direction: Direction,
    /// Asterisk's address, and that of the next hop.
    pub(super) here: SocketAddr,
    pub(super) peer: SocketAddr,
}

impl Packet {
    pub(super) fn parse(datagram: &Datagram, direction: Direction) -> Option<Self> {
        let (here, peer) = match direction {
            Direction::Inward => (datagram.destination, datagram.source),
            Direction::Outward => (datagram.source, datagram.destination),
        };
        let message = Message::parse(&datagram.payload)?;
        Some(Self {
            message,
            direction,
            here,
            peer,
        })
    }

    pub(super) fn to_datagram(&self) -> Datagram {
        let (source, destination) = match self.direction {
            Direction::Inward => (self.peer, self.here),
            Direction::Outward => (self.here, self.peer),
        };
        let payload = self.message.to_bytes();
        Datagram {
            source,
            destination,
            payload,
        }
    }

    /// Returns a response that goes back where this request came from.
    pub(super) fn response(&self, code: u16, reason: &str) -> Self {
        Self {
            message: self.message.response(code, reason),
            direction: match self.direction {
                Direction::Inward => Direction::Outward,
                Direction::Outward => Direction::Inward,
            },
            ..*self
        }
    }

    /// Returns true if Asterisk has begun the transaction.
    pub(super) fn is_from_here(&self) -> bool {
        (self.direction == Direction::Outward) == self.message.code().is_none()
    }

    /// Returns the names of the headers that have Asterisk's address and that of the far end.
    fn party_headers(&self) -> (&'static str, &'static str) {
        if self.is_from_here() {
            ("From", "To")
        } else {
            ("To", "From")
        }
    }

    pub(super) fn local(&self) -> &str {
        self.message.header(self.party_headers().0)
    }

    pub(super) fn remote(&self) -> &str {
        self.message.header(self.party_headers().1)
    }

    /// Moves the message into another dialog.
    pub(super) fn set_dialog(&mut self, call_id: &str, local: &str, remote: &str) {
        let (local_header, remote_header) = self.party_headers();
        self.message.set("Call-ID", call_id);
        self.message.set(local_header, local);
        self.message.set(remote_header, remote);
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Dialog {
    pub(super) call_id: String,
    /// The values of From and To in Asterisk's requests.
    pub(super) local: String,
    pub(super) remote: String,
    pub(super) routes: Vec<String>,
    /// The far end's Contact.
    pub(super) target: String,
    pub(super) here: SocketAddr,
    /// Where Asterisk has last sent a message.
    pub(super) peer: SocketAddr,
    /// Asterisk sends its requests to the Contact, and has not replaced that with the far end's source address.
    pub(super) follows_contact: bool,
    /// No request of Asterisk has had a higher number.
    pub(super) cseq: u32,
    /// The value of `o=` in Asterisk's last session description.
    pub(super) origin: String,
    pub(super) media: Media,
    /// One side has sent BYE.
    pub(super) is_closing: bool,
    pub(super) answered_unix_ms: u64,
}

impl Dialog {
    pub(super) fn has(&self, packet: &Packet) -> bool {
        tag(packet.local()) == tag(&self.local) && tag(packet.remote()) == tag(&self.remote)
    }

    /// Learns from a message of this dialog. Returns true if the dialog is over.
    pub(super) fn observe(&mut self, packet: &Packet) -> bool {
        let message = &packet.message;
        let is_accepted = message.code().is_none_or(|code| code < 300);
        if packet.direction == Direction::Outward {
            self.peer = packet.peer;
            if packet.is_from_here() {
                self.cseq = self.cseq.max(message.cseq);
            }
            if let Some(origin) = sdp::value(&message.body, "o=") {
                self.origin = origin.to_owned();
            }
        } else if is_accepted
            && ["INVITE", "UPDATE"].contains(&&*message.method)
            && !message.header("Contact").is_empty()
        {
            self.target = uri(message.header("Contact")).to_owned();
        }
        // An offer may be refused, so only a successful response or an ACK tells what the session is.
        if is_accepted && (message.code().is_some() || message.method == "ACK") && message.method != "OPTIONS" {
            self.media = sdp::media(&message.body).unwrap_or(self.media);
        }
        self.is_closing |= message.method == "BYE";
        message.method == "BYE" && matches!(message.code(), Some(200..300 | 481))
    }

    /// Returns where requests go. A gateway may take them on another port than the one from which it sends.
    pub(super) fn next_hop(&self) -> SocketAddr {
        let contact = socket_address(&self.target).filter(|_| self.follows_contact && self.routes.is_empty());
        contact.filter(|it| it.ip() == self.peer.ip()).unwrap_or(self.peer)
    }

    /// Addresses a request to the far end.
    pub(super) fn address(&self, request: &mut Packet) {
        request.set_dialog(&self.call_id, &self.local, &self.remote);
        request.message.start = Start::Request {
            uri: self.target.clone(),
        };
        request.message.remove("Route");
        for route in &self.routes {
            request.message.add("Route", format!("<{route}>"));
        }
    }

    /// Returns a request of this program in the name of Asterisk. It is the same each time.
    pub(super) fn request(&self, method: &str, cseq: u32) -> Packet {
        let mut packet = Packet {
            message: Message::request(method, "", cseq),
            direction: Direction::Outward,
            here: self.here,
            peer: self.next_hop(),
        };
        let branch = format!("{OWN_BRANCH}{}{method}{cseq}", tag(&self.local));
        packet
            .message
            .add("Via", format!("SIP/2.0/UDP {};rport;branch={branch}", self.here));
        self.address(&mut packet);
        packet
    }

    /// Returns the ACK for a final response to an INVITE.
    pub(super) fn acknowledge(&self, response: &Message) -> Packet {
        let mut packet = self.request("ACK", response.cseq);
        if response.code() >= Some(300) {
            packet.message.set("Via", response.header("Via"));
        }
        packet
    }
}

/// An INVITE by its Call-ID, the tag in its From, and whether Asterisk has sent it.
type InviteKey = (String, String, bool);

/// What the final response to an INVITE may not repeat.
struct Invite {
    contact: String,
    /// These are as in `Dialog`. Provisional responses, PRACK and UPDATE can change them before the answer.
    origin: String,
    media: Media,
}

/// The INVITEs that have no final response yet.
#[derive(Default)]
pub(super) struct Invites {
    recent: BTreeMap<InviteKey, Invite>,
    older: BTreeMap<InviteKey, Invite>,
}

impl Invites {
    fn observe_session(&mut self, packet: &Packet) {
        let message = &packet.message;
        let Some(origin) = sdp::value(&message.body, "o=").filter(|origin| origin.len() <= INVITE_BYTES_MAX) else {
            return;
        };
        for (sender, is_from_here) in [(packet.local(), true), (packet.remote(), false)] {
            let key = (message.call_id().to_owned(), tag(sender).to_owned(), is_from_here);
            let Some(invite) = self.recent.get_mut(&key).or(self.older.get_mut(&key)) else {
                continue;
            };
            if packet.direction == Direction::Outward {
                invite.origin = origin.to_owned();
            }
            if matches!(message.code(), Some(..300)) {
                invite.media = sdp::media(&message.body).unwrap_or(invite.media);
            }
        }
    }

    /// Learns from a message that belongs to no known dialog. Returns the dialog that it establishes, if any.
    pub(super) fn observe(&mut self, packet: &Packet, now_ms: u64) -> Option<Dialog> {
        let message = &packet.message;
        let is_from_here = packet.is_from_here();
        let key = (
            message.call_id().to_owned(),
            tag(message.header("From")).to_owned(),
            is_from_here,
        );
        let contact = uri(message.header("Contact"));
        let is_first = message.method == "INVITE" && message.code().is_none() && tag(message.header("To")).is_empty();
        if is_first && key.0.len() + key.1.len() + contact.len() <= INVITE_BYTES_MAX {
            if self.recent.len() >= INVITES_MAX {
                self.older = std::mem::take(&mut self.recent);
            }
            // A repetition must not undo what has followed the INVITE.
            let invite = self.recent.entry(key.clone()).or_insert(Invite {
                contact: String::new(),
                origin: String::new(),
                media: Media::Audio,
            });
            invite.contact = contact.to_owned();
        }
        self.observe_session(packet);
        let code = message.code().filter(|_| message.method == "INVITE")?;
        // A challenge may be repeated after the next INVITE, which must stay known.
        if code < 200 || code == 401 || code == 407 {
            return None;
        }
        let invite = self
            .recent
            .remove(&key)
            .or(self.older.remove(&key))
            .filter(|_| code < 300)?;
        let mut dialog = Dialog {
            call_id: key.0,
            local: packet.local().to_owned(),
            remote: packet.remote().to_owned(),
            routes: message.uris("Record-Route"),
            target: String::new(),
            here: packet.here,
            peer: packet.peer,
            follows_contact: false,
            cseq: FIRST_CSEQ_MAX,
            origin: invite.origin,
            media: invite.media,
            is_closing: false,
            answered_unix_ms: now_ms,
        };
        if is_from_here {
            dialog.routes.reverse();
            dialog.cseq = message.cseq;
        } else {
            dialog.target = invite.contact;
        }
        dialog.observe(packet);
        Some(dialog)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the dialog of an INVITE from `a` to `b`. Each step has a direction, a code or 0, a method and a session.
    fn dialog_after(steps: &[(Direction, u16, &str, &str)]) -> Dialog {
        let mut invites = Invites::default();
        let mut dialog = None;
        for (number, &(direction, code, method, session)) in steps.iter().enumerate() {
            let mut message = Message::request(method, "sip:b", 1);
            let mut parties = ["<sip:a>;tag=a", if number == 0 { "<sip:b>" } else { "<sip:b>;tag=b" }];
            if (direction == steps[0].0) != (code == 0) {
                parties.reverse();
            }
            message.add("Call-ID", "1");
            message.add("From", parties[0]);
            message.add("To", parties[1]);
            if code > 0 {
                message = message.response(code, "Reason");
            }
            if let Some((origin, profile)) = session.split_once(' ') {
                message.body = format!("v=0\r\no={origin}\r\nm=audio 4 RTP/{profile} 0\r\n").into_bytes();
            }
            let [here, peer] = [SocketAddr::from(([10, 0, 0, 7], 5060)); 2];
            dialog = invites.observe(
                &Packet {
                    message,
                    direction,
                    here,
                    peer,
                },
                0,
            );
        }
        dialog.unwrap()
    }

    #[test]
    fn a_session_that_is_settled_before_the_answer_is_known() {
        use Direction::{Inward, Outward};
        let reliable = dialog_after(&[
            (Inward, 0, "INVITE", "theirs SAVP"),
            (Outward, 183, "INVITE", "ours SAVP"),
            (Inward, 0, "INVITE", "theirs SAVP"),
            (Outward, 200, "INVITE", ""),
        ]);
        assert_eq!((&*reliable.origin, reliable.media), ("ours", Media::Encrypted));
        let updated = dialog_after(&[
            (Outward, 0, "INVITE", "first AVP"),
            (Inward, 0, "UPDATE", "theirs AVP"),
            (Outward, 200, "UPDATE", "second AVP"),
            (Inward, 200, "INVITE", "theirs AVP"),
        ]);
        assert_eq!((&*updated.origin, updated.media), ("second", Media::Audio));
    }

    #[test]
    fn a_request_goes_to_the_port_of_the_contact_only_where_that_of_asterisk_would() {
        let ledger = include_str!("../../../../tests/fixtures/records/calls-1")
            .lines()
            .nth(1);
        let ledger: crate::keeper::Ledger = serde_json::from_str(ledger.unwrap()).unwrap();
        let mut dialog = ledger.entries.into_values().flatten().next().unwrap().dialog;
        dialog.peer = ([10, 0, 0, 7], 5060).into();
        for (target, follows_contact, routes, port) in [
            ("sip:a@10.0.0.7:5080", true, 0, 5080),
            ("sip:a@10.0.0.7:5080", false, 0, 5060),
            ("sip:a@10.0.0.7:5080", true, 1, 5060),
            ("sip:a@192.168.1.7:5080", true, 0, 5060),
        ] {
            dialog.target = target.to_owned();
            dialog.follows_contact = follows_contact;
            dialog.routes = vec!["sip:edge;lr".to_owned(); routes];
            assert_eq!(
                dialog.request("BYE", 1).peer,
                ([10, 0, 0, 7], port).into(),
                "{dialog:?}"
            );
        }
    }
}
