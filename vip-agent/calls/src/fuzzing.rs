//! The fuzz target for `tests/fuzz/`. It takes what anybody on the network can send. This module exists only in test
//! and fuzzing builds.

use crate::host::netfilter;
use crate::keeper::{Input, Keeper, Ledger};
use crate::wire::udp::{Datagram, Direction};
use crate::wire::{ami, sip};

/// A function that processes one input of the fuzzer.
pub type Target = fn(&[u8]);

/// Every target, with the name that it has in `tests/fuzz/`.
pub const TARGETS: [(&str, Target); 1] = [("sip", sip)];

/// A ledger with restored calls, whose splices the packets can reach.
const LEDGER: &str = include_str!("../../../tests/fixtures/records/calls-1");

fn ledger() -> Ledger {
    serde_json::from_str(LEDGER.lines().nth(1).unwrap()).unwrap()
}

/// Takes packets that are separated by null bytes. The first byte of each says how it arrives.
pub fn sip(bytes: &[u8]) {
    netfilter::parse(bytes);
    Datagram::from_packet(bytes);
    let ledger = ledger();
    let mut keeper = Keeper::new(ledger, "n2", 0, 0);
    for (kind, payload) in bytes.split(|byte| *byte == 0).take(8).filter_map(<[u8]>::split_first) {
        if let Some(message) = sip::Message::parse(payload).filter(|_| payload.len() < 8000) {
            let again = sip::Message::parse(&message.to_bytes()).expect("a message stays valid");
            assert_eq!(
                (again.call_id(), again.cseq, &again.body),
                (message.call_id(), message.cseq, &message.body)
            );
        }
        let address = ([10, 0, 0, 1], 5060).into();
        let datagram = Datagram {
            source: address,
            destination: address,
            payload: payload.to_vec(),
        };
        let direction = if kind & 1 == 0 {
            Direction::Inward
        } else {
            Direction::Outward
        };
        let mut inputs = Vec::from_iter(
            ami::Message::take_all(&mut payload.to_vec())
                .into_iter()
                .map(Input::Manager),
        );
        inputs.push(if kind & 2 == 0 {
            Input::Copied(datagram, direction)
        } else {
            Input::Diverted(1, datagram, direction)
        });
        let effects = keeper.step(1, inputs);
        assert_eq!(effects.verdicts.len(), usize::from(kind & 2 != 0));
    }
}

/// Returns valid packets from which the fuzzer starts, each with the name of its target.
pub fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let sdp = "v=0\r\no=- 1 1 IN IP4 a\r\nc=IN IP4 a\r\nm=audio 1 RTP/AVP 0\r\na=sendonly\r\n";
    let packet = |kind: u8, start: &str, method: &str, [call_id, from, to]: [&str; 3]| {
        format!(
            "{kind}{start}\r\nv: SIP/2.0/UDP a;branch=b\r\ni: {call_id}\r\nf: {from}\r\nt: {to}\r\nm: <sip:a>\r\n\
             Record-Route: <sip:r;lr>\r\nr: <sip:a?Replaces={call_id}%3B{from}{to}>\r\nCSeq: 1 {method}\r\n\r\n{sdp}\0"
        )
    };
    let mut seeds = vec![
        packet(0, "INVITE sip:b SIP/2.0", "INVITE", ["new", "<sip:a>;tag=1", "<sip:b>"])
            + &packet(1, "SIP/2.0 200 OK", "INVITE", ["new", "<sip:a>;tag=1", "<sip:b>;tag=2"]),
    ];
    let ledger = serde_json::to_value(ledger()).unwrap();
    for entry in ledger["entries"]
        .as_object()
        .unwrap()
        .values()
        .filter(|entry| entry["splice"].is_object())
        .take(1)
    {
        let [call_id, local, remote] = ["call_id", "local", "remote"].map(|key| entry["dialog"][key].as_str().unwrap());
        let [own_id, token] = ["call_id", "token"].map(|key| entry["splice"][key].as_str().unwrap());
        let marker = format!("<sip:{}{token}@a>", crate::keeper::MARK);
        for method in ["INVITE", "BYE", "REFER"] {
            for (start, is_request) in [
                (format!("{method} sip:b SIP/2.0"), true),
                ("SIP/2.0 200 OK".into(), false),
            ] {
                let (inward, outward) = match is_request {
                    true => ([call_id, remote, local], [own_id, local, &marker]),
                    false => ([call_id, local, remote], [own_id, &marker, local]),
                };
                seeds.push(packet(2, &start, method, inward) + &packet(3, &start, method, outward));
            }
        }
    }
    seeds.into_iter().map(|text| ("sip", text.into_bytes())).collect()
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "it writes only the corpus")]
#[path = "../../../tests/fuzz/src/kept.rs"]
mod kept;
