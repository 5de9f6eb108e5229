//! Joins a dialog that the new Asterisk has begun to one that the far end knows, by rewriting each message.
//!
//! Asterisk dials a *marker*, which names no party and has the discard port. An INVITE that escapes this program
//! therefore reaches no phone, even through an outbound proxy.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::dialog::{Dialog, OWN_BRANCH, Packet};
use super::plan::Reason;
use crate::mutation::Mutation;
use crate::wire::sdp::{self, Media};
use crate::wire::sip::{Message, tag, uri};
use crate::wire::udp::Direction;

/// The user in each marker begins with this, by which the packet rules recognise Asterisk's side of a splice.
pub(crate) const MARK: &str = "hfkeep-";
pub(crate) const DISCARD_PORT: u16 = 9;
/// The ledger may have missed Asterisk's last requests, so the numbers continue after a gap.
pub(super) const CSEQ_GAP: u32 = 100;
/// The first INVITE must not change whom the far end shows or bills.
const IDENTITY: [&str; 5] = [
    "P-Asserted-Identity",
    "Remote-Party-ID",
    "Privacy",
    "Diversion",
    "History-Info",
];

/// Returns the token of the first marker in a URI or a dial string.
pub(super) fn token_in(text: &str) -> Option<&str> {
    Some(text.split_once(&format!("sip:{MARK}"))?.1.split_once('@')?.0)
}

pub(super) fn marker(token: &str, dialog: &Dialog) -> String {
    // The address decides whether Asterisk offers its public or its local one.
    format!("sip:{MARK}{token}@{}", SocketAddr::new(dialog.peer.ip(), DISCARD_PORT))
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Splice {
    pub(super) token: String,
    /// Asterisk's Call-ID and From.
    pub(super) call_id: String,
    local: String,
    /// These lead from Asterisk's numbers to those of the far end, with wrapping.
    cseq_offset: u32,
    version_offset: u64,
    /// The value of `c=` in Asterisk's first offer.
    connection: String,
    /// The far end has accepted that offer.
    pub(super) is_confirmed: bool,
    /// None of the far end's audio has arrived yet, and no hold and no direct media is the reason.
    pub(super) expects_audio: bool,
    /// When both parties of the call had accepted.
    pub(super) restored_unix_ms: u64,
    /// The far end's first answer has been a hold, which Asterisk has not seen yet.
    #[serde(skip)]
    hold: Option<Vec<u8>>,
}

/// What to do with a message from the far end.
pub(super) enum Inward {
    Send(Packet),
    Drop,
    /// The call cannot be restored. The packet acknowledges the response.
    Fail(Packet, Reason),
}

impl Splice {
    /// Begins with Asterisk's first INVITE.
    pub(super) fn new(token: &str, invite: &Message, dialog: &Dialog) -> Self {
        let next_version = sdp::version(&dialog.origin).map(|last| last.wrapping_add(1));
        let versions = next_version.zip(sdp::value(&invite.body, "o=").and_then(sdp::version));
        Self {
            token: token.to_owned(),
            call_id: invite.call_id().to_owned(),
            local: invite.header("From").to_owned(),
            cseq_offset: dialog.cseq.wrapping_add(CSEQ_GAP).wrapping_sub(invite.cseq),
            version_offset: versions.map_or(0, |(next, own)| next.wrapping_sub(own)),
            connection: sdp::value(&invite.body, "c=").unwrap_or_default().to_owned(),
            is_confirmed: false,
            expects_audio: true,
            restored_unix_ms: 0,
            hold: None,
        }
    }

    /// The far end sees this after each of Asterisk's branches. A new offset thus makes a new transaction.
    fn branch_suffix(&self) -> String {
        format!(".{}.{}", self.token, self.cseq_offset)
    }

    /// Returns how the far end appears in a transfer, which names Asterisk's side of the dialog.
    pub(super) fn replaces(&self, dialog: &Dialog) -> String {
        format!(
            "{};to-tag={};from-tag={}",
            self.call_id,
            tag(&self.local),
            tag(&dialog.remote)
        )
    }

    fn enter(&self, packet: &mut Packet, dialog: &Dialog) {
        let marker = marker(&self.token, dialog);
        packet.set_dialog(
            &self.call_id,
            &self.local,
            &format!("<{marker}>;tag={}", tag(&dialog.remote)),
        );
        packet.message.remove("Record-Route");
        packet.message.remove("Route");
        if !packet.message.header("Contact").is_empty() {
            packet.message.set("Contact", format!("<{marker}>"));
        }
    }

    /// Rewrites a message of Asterisk for the far end, or answers it in the far end's place.
    pub(super) fn outward(&mut self, mut packet: Packet, dialog: &Dialog) -> Option<Packet> {
        if packet.message.branch().starts_with(OWN_BRANCH) {
            let code = packet.message.code().filter(|code| *code >= 200)?;
            return Some(self.own_request("ACK", if code < 300 { "ack" } else { "hold" }, dialog));
        }
        let body = &packet.message.body;
        self.expects_audio &= !sdp::is_on_hold(body) && sdp::value(body, "c=").is_none_or(|it| it == self.connection);
        if let Some(version) = sdp::value(body, "o=").and_then(sdp::version)
            && !dialog.origin.is_empty()
        {
            packet.message.body = sdp::with_origin(body, &dialog.origin, version.wrapping_add(self.version_offset));
        }
        packet.here = dialog.here;
        if packet.peer.port() == DISCARD_PORT {
            packet.peer = dialog.next_hop();
        }
        if packet.message.code().is_some() {
            packet.set_dialog(&dialog.call_id, &dialog.local, &dialog.remote);
            return Some(packet);
        }
        dialog.address(&mut packet);
        let message = &mut packet.message;
        message.cseq = message.cseq.wrapping_add(self.cseq_offset);
        message.set_branch(&format!("{}{}", message.branch(), self.branch_suffix()));
        if !self.is_confirmed {
            IDENTITY.iter().for_each(|name| message.remove(name));
            // Asterisk sees no provisional response to this INVITE, and so could not acknowledge a reliable one.
            message.remove_extension("100rel");
        }
        Some(packet)
    }

    /// Rewrites a message of the far end for Asterisk. A request must wait until the splice is confirmed.
    pub(super) fn inward(&mut self, mut packet: Packet, dialog: &Dialog) -> Inward {
        self.expects_audio &= !sdp::is_on_hold(&packet.message.body);
        let message = &mut packet.message;
        if let Some(code) = message.code() {
            let acknowledgement = dialog.acknowledge(message);
            let is_invite = message.method == "INVITE";
            let Some(branch) = message.branch().strip_suffix(&self.branch_suffix()).map(str::to_owned) else {
                // The far end takes no new INVITE until its response to an earlier one is acknowledged.
                return if is_invite && code >= 200 {
                    Inward::Send(acknowledgement)
                } else {
                    Inward::Drop
                };
            };
            if is_invite && !self.is_confirmed {
                match code {
                    // Asterisk then goes on repeating its INVITE.
                    ..200 => return Inward::Drop,
                    200..300 if sdp::media(&message.body) != Some(Media::Audio) => {
                        return Inward::Fail(acknowledgement, Reason::Refused);
                    }
                    200..300 => self.confirm(message),
                    // Asterisk answers a challenge, and raises its session timer.
                    401 | 407 | 422 => {}
                    300..=399 if Mutation::RedirectIsPassedOn.is_on() => {}
                    // The far end has another transaction. Asterisk's next repetition is the retry.
                    491 | 500 => {
                        self.cseq_offset = self.cseq_offset.wrapping_add(1);
                        return Inward::Send(acknowledgement);
                    }
                    _ => return Inward::Fail(acknowledgement, Reason::Refused),
                }
            }
            message.set_branch(&branch);
            message.cseq = message.cseq.wrapping_sub(self.cseq_offset);
        } else if sdp::media(&message.body).is_some() {
            self.hold = None;
        }
        self.enter(&mut packet, dialog);
        Inward::Send(packet)
    }

    fn confirm(&mut self, answer: &mut Message) {
        self.is_confirmed = true;
        // Asterisk plays music only for a hold that begins in a bridge.
        if sdp::is_on_hold(&answer.body) {
            let active = sdp::without_hold(&answer.body);
            self.hold = Some(std::mem::replace(&mut answer.body, active));
        }
    }

    /// Returns the INVITE that tells Asterisk of the hidden hold, once.
    pub(super) fn replay_hold(&mut self, dialog: &Dialog) -> Option<Packet> {
        let body = self.hold.take()?;
        let mut packet = self.own_request("INVITE", "hold", dialog);
        packet.message.add("Content-Type", "application/sdp");
        packet.message.body = body;
        Some(packet)
    }

    /// Returns a request to Asterisk in the name of the far end, whose own numbers are all higher.
    fn own_request(&self, method: &str, transaction: &str, dialog: &Dialog) -> Packet {
        let mut message = Message::request(method, uri(&self.local), 0);
        let branch = format!("{OWN_BRANCH}{}{transaction}", self.token);
        message.add("Via", format!("SIP/2.0/UDP {};rport;branch={branch}", dialog.peer));
        message.add("Contact", "<>");
        let mut packet = Packet {
            message,
            direction: Direction::Inward,
            here: dialog.here,
            peer: dialog.peer,
        };
        self.enter(&mut packet, dialog);
        packet
    }
}
