//! The gate's BPF programs. They are assembled here, because the addresses are part of the code.
//!
//! One program filters incoming packets (ingress), and one outgoing packets (egress). Both read `Shared`, and drop the
//! traffic of the VIPs from the end of the lease. Before that they let everything pass, except that the egress program
//! drops refusals of TCP connections until their deadline.

use std::mem::offset_of;
use std::net::IpAddr;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use holdfast_config::VIPS_MAX;

use crate::address::frames::{ADVERTISEMENT, ARP, ICMPV6, IPV4, IPV6};

/// A gate stops filtering this long after the lease, when the addresses have long expired. A gate that a killed agent
/// left behind would otherwise silence the address for whatever manages it next.
pub(super) const CLOSED_FOR: Duration = Duration::from_secs(60);

/// The verdicts `TCX_NEXT` and `TCX_DROP`.
const PASS: i32 = -1;
pub(super) const DROP: i32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Ingress,
    Egress,
}

/// The value that the agent shares with the programs. Its times are CLOCK_BOOTTIME in milliseconds.
#[repr(C)]
pub(super) struct Shared {
    /// The VIPs are silenced from this time, unless it is zero. This field must stay first, because the agents of all
    /// releases read it from their predecessor's gate.
    pub(super) lease_end: AtomicU64,
    /// Refusals of TCP connections are dropped until this time.
    pub(super) refusals_deadline: AtomicU64,
    /// The index of each VIP's interface.
    pub(super) interfaces: [AtomicU32; VIPS_MAX],
}

/// The loopback interface has this index in every network namespace.
pub(super) const LOOPBACK: u32 = 1;
const TCP: u8 = libc::IPPROTO_TCP as u8;
/// The first byte of an IPv4 header without options.
const IPV4_WITHOUT_OPTIONS: u8 = 0x45;
const RST_AND_ACK: u8 = 0x14;

// The operation codes of linux/bpf.h.
const LOAD_WIDE: u8 = 0x18;
const LOAD_U8: u8 = 0x71;
const LOAD_U32: u8 = 0x61;
const LOAD_U64: u8 = 0x79;
const SET: u8 = 0xb7;
const COPY: u8 = 0xbf;
const ADD: u8 = 0x07;
const SUBTRACT_REGISTER: u8 = 0x1f;
const DIVIDE: u8 = 0x37;
const JUMP: u8 = 0x05;
const IF_EQUAL: u8 = 0x15;
const IF_EQUAL_REGISTER: u8 = 0x1d;
const IF_NOT_EQUAL_U32: u8 = 0x56;
const IF_NOT_EQUAL_REGISTER: u8 = 0x5d;
const IF_AT_LEAST: u8 = 0x35;
const IF_AT_LEAST_REGISTER: u8 = 0x3d;
const IF_LESS_REGISTER: u8 = 0xad;
const CALL: u8 = 0x85;
const EXIT: u8 = 0x95;
const PSEUDO_MAP_VALUE: u8 = 2;

// The kernel's helper functions.
const SKB_PULL_DATA: i32 = 39;
const SKB_LOAD_BYTES_RELATIVE: i32 = 68;
const KTIME_GET_BOOT_NS: i32 = 125;
const FROM_NETWORK_HEADER: i32 = 1;

// The offsets in `struct __sk_buff`.
const PROTOCOL: i16 = 16;
const INGRESS_INTERFACE: i16 = 36;
const INTERFACE: i16 = 40;

// The registers with a fixed use. A call preserves these. It takes its arguments in registers 1 to 5, and returns its
// result in register 0.
const PACKET: u8 = 6;
const SHARED: u8 = 7;
const LEASE_END: u8 = 8;
const REFUSALS_DEADLINE: u8 = 9;
const STACK: u8 = 10;

/// The packets of one protocol that have these bytes at these offsets from the network header.
struct Pattern {
    protocol: u16,
    fields: Vec<(i32, Vec<u8>)>,
}

/// Returns the patterns that a closed gate drops. Only what the VIP sends and what is addressed to it on this node
/// matches, so this node can still be a client of another holder.
fn patterns(direction: Direction, address: IpAddr) -> Vec<Pattern> {
    let pattern = |protocol, fields| Pattern { protocol, fields };
    match (direction, address) {
        // The destination address of an IP packet.
        (Direction::Ingress, IpAddr::V4(vip)) => vec![pattern(IPV4, vec![(16, vip.octets().into())])],
        (Direction::Ingress, IpAddr::V6(vip)) => vec![pattern(IPV6, vec![(24, vip.octets().into())])],
        // The source address of an IP packet, and the sender's address of an ARP frame.
        (Direction::Egress, IpAddr::V4(vip)) => vec![
            pattern(IPV4, vec![(12, vip.octets().into())]),
            pattern(ARP, vec![(14, vip.octets().into())]),
        ],
        // The source address of an IP packet, and the target address of a neighbour advertisement.
        (Direction::Egress, IpAddr::V6(vip)) => vec![
            pattern(IPV6, vec![(8, vip.octets().into())]),
            pattern(
                IPV6,
                vec![(6, vec![ICMPV6]), (40, vec![ADVERTISEMENT]), (48, vip.octets().into())],
            ),
        ],
    }
}

/// Matches the reset with which a closed port of the VIP answers a SYN (RFC 9293, section 3.10.7.1).
///
/// It has the flag ACK and the sequence number 0. The reset that answers a segment of an old connection lacks that
/// flag, the one that aborts a connection has that connection's sequence number, and a tickle ACK is no reset.
fn refusal(address: IpAddr) -> Pattern {
    // The fields are the protocol, the source address, and after the IP header the TCP flags and the sequence number.
    match address {
        IpAddr::V4(vip) => Pattern {
            protocol: IPV4,
            fields: vec![
                (0, vec![IPV4_WITHOUT_OPTIONS]),
                (9, vec![TCP]),
                (12, vip.octets().into()),
                (20 + 13, vec![RST_AND_ACK]),
                (20 + 4, vec![0; 4]),
            ],
        },
        IpAddr::V6(vip) => Pattern {
            protocol: IPV6,
            fields: vec![
                (6, vec![TCP]),
                (8, vip.octets().into()),
                (40 + 13, vec![RST_AND_ACK]),
                (40 + 4, vec![0; 4]),
            ],
        },
    }
}

/// Builds a BPF program. All jumps go forward: `jump` leaves its target open, and `resolve_jumps` fills it in.
#[derive(Default)]
struct Assembler {
    code: Vec<[u8; 8]>,
    /// The jumps whose target is the next call of `resolve_jumps`.
    jumps: Vec<usize>,
}

impl Assembler {
    /// Appends one `struct bpf_insn`. `target` and `source` are registers, and `value` is the immediate operand.
    fn emit(&mut self, operation: u8, target: u8, source: u8, offset: i16, value: i32) {
        let registers = if cfg!(target_endian = "little") {
            source << 4 | target
        } else {
            target << 4 | source
        };
        let [a, b] = offset.to_ne_bytes();
        let [c, d, e, f] = value.to_ne_bytes();
        self.code.push([operation, registers, a, b, c, d, e, f]);
    }

    fn set(&mut self, register: u8, value: i32) {
        self.emit(SET, register, 0, 0, value);
    }

    fn call(&mut self, helper: i32) {
        self.emit(CALL, 0, 0, 0, helper);
    }

    /// Appends a conditional jump to the next `resolve_jumps`. Depending on `condition`, it compares the register
    /// `left` with the register `right` or with `value`.
    fn jump(&mut self, condition: u8, left: u8, right: u8, value: i32) {
        self.jumps.push(self.code.len());
        self.emit(condition, left, right, 0, value);
    }

    /// Makes the next instruction the target of all open jumps.
    fn resolve_jumps(&mut self) {
        for jump in std::mem::take(&mut self.jumps) {
            let distance = (self.code.len() - jump - 1) as i16;
            self.code[jump][2..4].copy_from_slice(&distance.to_ne_bytes());
        }
    }

    fn exit(&mut self, verdict: i32) {
        self.set(0, verdict);
        self.emit(EXIT, 0, 0, 0, 0);
    }

    /// Fills the registers `PACKET` and `SHARED`.
    fn begin(&mut self, map: RawFd) {
        self.emit(COPY, PACKET, 1, 0, 0);
        // A wide load takes two instruction slots. The second holds the offset into the map's value.
        self.emit(LOAD_WIDE, SHARED, PSEUDO_MAP_VALUE, 0, map);
        self.emit(0, 0, 0, 0, 0);
    }

    /// Puts CLOCK_BOOTTIME in milliseconds into register 0.
    fn read_clock(&mut self) {
        self.call(KTIME_GET_BOOT_NS);
        self.emit(DIVIDE, 0, 0, 0, 1_000_000);
    }

    /// Drops the packet if it refuses a connection to a VIP before the deadline. Otherwise the program continues.
    fn drop_refusals(&mut self, addresses: &[IpAddr]) {
        let deadline_at = offset_of!(Shared, refusals_deadline) as i16;
        self.emit(LOAD_U64, REFUSALS_DEADLINE, SHARED, deadline_at, 0);
        self.jump(IF_EQUAL, REFUSALS_DEADLINE, 0, 0);
        self.read_clock();
        self.jump(IF_AT_LEAST_REGISTER, 0, REFUSALS_DEADLINE, 0);
        // The node's own probes must fail at once. They pass the loopback interface, which has a gate if it has a VIP.
        self.emit(LOAD_U32, 1, PACKET, INTERFACE, 0);
        self.jump(IF_EQUAL, 1, 0, LOOPBACK as i32);
        // Each pattern resolves its own jumps, but these must skip all patterns.
        let past_patterns = std::mem::take(&mut self.jumps);
        for (position, address) in addresses.iter().enumerate() {
            self.drop_matching(Direction::Egress, position, &refusal(*address));
        }
        self.jumps = past_patterns;
        self.resolve_jumps();
    }

    /// Lets the packet pass unless the lease has ended. An end of zero means that there is nothing to silence.
    fn pass_while_open(&mut self) {
        self.emit(LOAD_U64, LEASE_END, SHARED, offset_of!(Shared, lease_end) as i16, 0);
        self.jump(IF_EQUAL, LEASE_END, 0, 0);
        self.read_clock();
        self.jump(IF_LESS_REGISTER, 0, LEASE_END, 0);
        // The lease has ended. The packet still passes if that was `CLOSED_FOR` ago or longer.
        self.emit(SUBTRACT_REGISTER, 0, LEASE_END, 0, 0);
        self.jump(IF_AT_LEAST, 0, 0, CLOSED_FOR.as_millis() as i32);
        // The gate is closed, so the two instructions of the verdict are skipped.
        self.emit(JUMP, 0, 0, 2, 0);
        self.resolve_jumps();
        self.exit(PASS);
    }

    /// Makes the IP header readable. A driver may leave it outside the part of the packet that `jump_unless_equal` can
    /// read.
    fn pull_headers(&mut self) {
        for ethernet_and_ip_bytes in [14 + 20, 14 + 40] {
            self.emit(COPY, 1, PACKET, 0, 0);
            self.set(2, ethernet_and_ip_bytes);
            self.call(SKB_PULL_DATA);
        }
    }

    /// Drops the packet if it matches a pattern of the VIP at this position. Otherwise the program continues.
    fn drop_matching(&mut self, direction: Direction, position: usize, pattern: &Pattern) {
        self.jump_if_forwarded(direction, position);
        self.emit(LOAD_U32, 1, PACKET, PROTOCOL, 0);
        self.jump(IF_NOT_EQUAL_U32, 1, 0, pattern.protocol.to_be().into());
        for (offset, bytes) in &pattern.fields {
            self.jump_unless_equal(*offset, bytes);
        }
        self.exit(DROP);
        self.resolve_jumps();
    }

    /// Jumps if the packet belongs to another holder of the VIP, and this node only forwards it for a client such as a
    /// container.
    fn jump_if_forwarded(&mut self, direction: Direction, position: usize) {
        let interface_at = offset_of!(Shared, interfaces) + size_of::<AtomicU32>() * position;
        // Register 1 gets the VIP's interface, and register 2 the one that the packet is passing.
        self.emit(LOAD_U32, 1, SHARED, interface_at as i16, 0);
        self.emit(LOAD_U32, 2, PACKET, INTERFACE, 0);
        match direction {
            Direction::Ingress => self.jump(IF_NOT_EQUAL_REGISTER, 1, 2, 0),
            Direction::Egress => {
                // The packet is forwarded if it came in through the VIP's interface and leaves through another one.
                self.emit(IF_EQUAL_REGISTER, 1, 2, 2, 0);
                self.emit(LOAD_U32, 2, PACKET, INGRESS_INTERFACE, 0);
                self.jump(IF_EQUAL_REGISTER, 1, 2, 0);
            }
        }
    }

    /// Jumps unless the packet has these bytes at this offset from its network header. They must be one byte, or up to
    /// four 32-bit words.
    fn jump_unless_equal(&mut self, offset: i32, bytes: &[u8]) {
        // Copy the packet's bytes to the stack. The helper fails if the packet is too short.
        self.emit(COPY, 1, PACKET, 0, 0);
        self.set(2, offset);
        self.emit(COPY, 3, STACK, 0, 0);
        self.emit(ADD, 3, 0, 0, -16);
        self.set(4, bytes.len() as i32);
        self.set(5, FROM_NETWORK_HEADER);
        self.call(SKB_LOAD_BYTES_RELATIVE);
        self.jump(IF_NOT_EQUAL_U32, 0, 0, 0);

        // Compare the copy word by word.
        for (at, part) in (-16..).step_by(4).zip(bytes.chunks(4)) {
            let (load, value) = match part.try_into() {
                Ok(word) => (LOAD_U32, i32::from_ne_bytes(word)),
                Err(_) => (LOAD_U8, part[0].into()),
            };
            self.emit(load, 1, STACK, at, 0);
            self.jump(IF_NOT_EQUAL_U32, 1, 0, value);
        }
    }
}

/// Returns the instructions of the program for one direction. `map` is the BPF map that holds `Shared`.
pub(super) fn assemble(direction: Direction, addresses: &[IpAddr], map: RawFd) -> Vec<[u8; 8]> {
    let mut program = Assembler::default();
    program.begin(map);
    // Refusals are dropped while the gate is open too, so this comes before the exit for an open gate.
    if direction == Direction::Egress {
        program.drop_refusals(addresses);
    }
    // Nearly all packets leave the program here. Only a closed gate compares them with the VIPs.
    program.pass_while_open();
    if direction == Direction::Ingress {
        program.pull_headers();
    }
    for (position, address) in addresses.iter().enumerate() {
        for pattern in patterns(direction, *address) {
            program.drop_matching(direction, position, &pattern);
        }
    }
    program.exit(PASS);
    program.code
}
