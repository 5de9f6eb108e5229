//! The fuzz targets for `tests/fuzz/`. They parse frames that anybody on the network can send. This module exists only
//! in test and fuzzing builds.

use crate::address::frames::{self, Mac};
use crate::address::neighbours::claimant;
use std::net::{IpAddr, Ipv6Addr};

/// A function that processes one input of the fuzzer.
pub type Target = fn(&[u8]);

/// Every target, with the name that it has in `tests/fuzz/`.
pub const TARGETS: [(&str, Target); 1] = [("neighbour", neighbour)];

const VIP: [u8; 4] = [10, 0, 0, 9];
const VIP6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 9);
const OTHER: Mac = [2, 0, 0, 0, 0, 8];

/// Checks that a frame counts as a claim to the VIP only if it contains the VIP, and that the claimant is its sender.
pub fn neighbour(frame: &[u8]) {
    for address in [IpAddr::from(VIP), VIP6.into()] {
        let Some(mac) = claimant(address, frame) else { continue };
        assert_eq!(frame[6..12], mac);
        let named = match address {
            IpAddr::V4(address) => frame[28..32] == address.octets(),
            IpAddr::V6(address) => frame[22..38] == address.octets() || frame[62..78] == address.octets(),
        };
        assert!(named);
    }
}

/// Returns valid frames from which the fuzzer starts, each with the name of its target.
pub fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let answer = frames::arp(OTHER, 2, (OTHER, VIP), (OTHER, VIP));
    let mut message = vec![frames::ADVERTISEMENT, 0, 0, 0, 0x20, 0, 0, 0];
    message.extend(VIP6.octets());
    let advertisement = frames::icmpv6((OTHER, OTHER), VIP6, VIP6, message);
    vec![("neighbour", answer), ("neighbour", advertisement)]
}

#[cfg(test)]
#[path = "../../tests/fuzz/src/kept.rs"]
mod kept;
