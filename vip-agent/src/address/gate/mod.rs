//! The gate: a packet filter with which the kernel silences the VIPs when the lease ends
//! (docs/internals/adr/0030-vip-gate.md).
//!
//! The filter compares the clock with the end of the lease for each packet. It closes without any action of this
//! process, and stays in place if the process is stopped or killed. Nothing here decides about leases.
//!
//! Until a second deadline, the filter drops the kernel's refusals of TCP connections to the VIPs, so that callers wait
//! for a PBX that is starting.
//!
//! The filter is a pair of BPF programs, for incoming and outgoing packets. `program` assembles them, and `bpf` has the
//! system calls. The agent sets both deadlines in a BPF map that it shares with the programs.

mod bpf;
mod program;
#[cfg(test)]
mod tests;

use std::io;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::address::frames::{self, IPV4, IPV6};
use crate::clock;
use crate::error::{Error, Result};
use bpf::{Hook, Map, Program};
use program::{DROP, Direction, assemble};
use vip_agent_core::BootMs;

/// The interface index of a VIP that has no interface. Zero would match the packets that this node creates.
const NO_INTERFACE: u32 = u32::MAX;
/// The self-test accepts a kernel whose clock is at most this far ahead of the agent's.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(100);

/// The VIPs' gate: the loaded programs and their map. It is unrelated to the gate at which requests to the file system
/// wait. Dropping this does not detach the programs; `remove` does.
pub(crate) struct Gate {
    map: Map,
    ingress: Program,
    egress: Program,
}

impl Gate {
    /// Loads the programs and tests them, but attaches nothing. If an earlier agent has left a gate on one of the
    /// interfaces, this one starts with the same end of the lease, so that it can replace that gate at any time.
    pub(crate) fn load(addresses: &[IpAddr], interfaces: &[u32]) -> Result<Self> {
        let map = Map::create().map_err(Error::io("creating its BPF map"))?;
        let load = |direction| {
            Program::load(&assemble(direction, addresses, map.fd())).map_err(Error::io("loading its BPF program"))
        };
        let ingress = load(Direction::Ingress)?;
        let egress = load(Direction::Egress)?;
        let gate = Self { map, ingress, egress };

        // A new map holds zeros, so mark every VIP as having no interface before the programs first run.
        for position in 0..addresses.len() {
            gate.set_interface(position, None);
        }
        addresses.iter().try_for_each(|address| gate.check_clock(*address))?;

        // `check_clock` has overwritten the end of the lease, so set the real one last. If that of an earlier gate
        // cannot be read, close this gate at once.
        let earlier = interfaces
            .iter()
            .filter_map(|index| egress_of(*index).gate().ok().flatten());
        let ends = earlier.map(|program| program.lease_end().map_or(clock::now().boot, BootMs));
        gate.close_at(ends.max().unwrap_or_default());
        Ok(gate)
    }

    /// Checks that the gate closes by the agent's clock. The two clocks differ in a time namespace with an offset.
    fn check_clock(&self, address: IpAddr) -> Result<()> {
        let is_closed_at_lease_end = self.drops_with_lease_left(address, Duration::ZERO)?;
        if !is_closed_at_lease_end {
            return Err(Error::GateClock);
        }
        // This test is repeated, because this thread may be delayed until the lease has ended.
        let closes_early = self.drops_with_lease_left(address, CLOCK_TOLERANCE)?
            && self.drops_with_lease_left(address, CLOCK_TOLERANCE)?;
        if closes_early {
            return Err(Error::GateClock);
        }
        Ok(())
    }

    /// Lets the lease end after `lease_left`, and returns whether the gate would drop a packet from the address now.
    fn drops_with_lease_left(&self, address: IpAddr, lease_left: Duration) -> Result<bool> {
        self.close_at(clock::now().boot.plus(lease_left));
        let verdict = self.egress.verdict(&frame_from(address));
        Ok(verdict.map_err(Error::io("testing its BPF program"))? == DROP)
    }

    /// Sets the time from which the VIPs are silenced. Zero means that there is nothing to silence.
    pub(crate) fn close_at(&self, lease_end: BootMs) {
        self.map.shared().lease_end.store(lease_end.0, Ordering::SeqCst);
    }

    /// Makes TCP callers wait until `deadline` for a port of the VIPs to listen. Zero lets the kernel refuse them.
    pub(crate) fn drop_refusals_until(&self, deadline: BootMs) {
        self.map.shared().refusals_deadline.store(deadline.0, Ordering::SeqCst);
    }

    fn set_interface(&self, position: usize, interface: Option<u32>) {
        self.map.shared().interfaces[position].store(interface.unwrap_or(NO_INTERFACE), Ordering::SeqCst);
    }

    /// Makes sure that both directions of a VIP's own interface are filtered. `position` is the VIP's index in the
    /// `addresses` of `load`.
    pub(crate) fn cover_vip(&self, position: usize, interface: Option<u32>) -> Result<()> {
        self.set_interface(position, interface);
        if let Some(interface) = interface {
            for hook in hooks_of(interface) {
                self.attach(hook)?;
            }
        }
        Ok(())
    }

    /// Makes sure that no VIP can send through an interface that is not its own. Linux answers ARP for an address on
    /// every interface.
    pub(crate) fn cover_other(&self, interface: u32) -> Result<()> {
        // Incoming packets are filtered only on a VIP's own interface, which this one may have been before.
        let _ = remove_from(Hook {
            interface,
            direction: Direction::Ingress,
        });
        self.attach(egress_of(interface))
    }

    /// Attaches the program unless it is attached already, and checks that it runs first on the hook.
    fn attach(&self, hook: Hook) -> Result<()> {
        let program = match hook.direction {
            Direction::Ingress => &self.ingress,
            Direction::Egress => &self.egress,
        };
        match attach_if_missing(hook, program) {
            Ok(true) => Ok(()),
            // Another program runs first, and could accept a packet before the gate sees it.
            Ok(false) => Err(Error::GateNotFirst { index: hook.interface }),
            // The interface has just been deleted, together with its addresses.
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(()),
            Err(error) => Err(Error::io("attaching its BPF program, which needs Linux 6.6")(error)),
        }
    }
}

/// Attaches the program unless the hook has it. Returns true if it is the first program on the hook.
fn attach_if_missing(hook: Hook, program: &Program) -> io::Result<bool> {
    let mut attached = hook.attached()?;
    if !attached.contains(&program.id) {
        // An earlier agent's gate is replaced atomically, so that no packet passes unfiltered.
        hook.attach(program, hook.gate()?.as_ref())?;
        attached = hook.attached()?;
    }
    Ok(attached.first() == Some(&program.id))
}

/// Removes the gate of this or an earlier agent from an interface.
pub(crate) fn remove(interface: u32) {
    for hook in hooks_of(interface) {
        // An error is ignored. A kernel without these hooks has no gate, and a gate that is left behind stops filtering
        // within a minute.
        let _ = remove_from(hook);
    }
}

fn remove_from(hook: Hook) -> io::Result<()> {
    hook.gate()?.map_or(Ok(()), |program| hook.detach(&program))
}

/// Asks the gate on an interface of this thread's network namespace whether it would drop a packet from the address
/// now. A node whose agent hangs can still list an address that is silenced in this way.
pub fn silences(interface: u32, address: IpAddr) -> io::Result<bool> {
    let Some(program) = egress_of(interface).gate()? else {
        return Ok(false);
    };
    Ok(program.verdict(&frame_from(address))? == DROP)
}

fn egress_of(interface: u32) -> Hook {
    Hook {
        interface,
        direction: Direction::Egress,
    }
}

fn hooks_of(interface: u32) -> [Hook; 2] {
    [Direction::Egress, Direction::Ingress].map(|direction| Hook { interface, direction })
}

/// Returns an Ethernet frame whose IP header is empty except for this source address.
fn frame_from(address: IpAddr) -> Vec<u8> {
    let (protocol, source_at, source) = match address {
        IpAddr::V4(address) => (IPV4, 12, address.octets().to_vec()),
        IpAddr::V6(address) => (IPV6, 8, address.octets().to_vec()),
    };
    let mut packet = [0; 48];
    packet[source_at..source_at + source.len()].copy_from_slice(&source);
    [frames::ethernet([0; 6], [0; 6], protocol), packet.into()].concat()
}
