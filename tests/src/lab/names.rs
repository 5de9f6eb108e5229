//! The names and addresses that a lab uses outside its directory. They are derived from the directory's path alone, so
//! the lab's resources can be found and removed even if its state file is gone.

use std::net::Ipv4Addr;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The three nodes of every lab.
pub const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The prefix length of the lab's IPv4 network.
pub const PREFIX: u8 = 24;

/// The name of every machine's network interface. The names do not conflict, since each is in its own namespace.
pub const INTERFACE: &str = "eth0";

/// Short id of a lab: eight hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabId(String);

impl LabId {
    /// Derives the id from the lab's directory. `dir` must be absolute and contain no symbolic links.
    pub fn of(dir: &Path) -> Self {
        let hash = blake3::hash(dir.as_os_str().as_encoded_bytes());
        Self(hash.to_hex().chars().take(8).collect())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    fn byte(&self) -> u8 {
        u8::from_str_radix(self.0.get(..2).unwrap_or("0"), 16).unwrap_or(0)
    }

    /// Returns the name of a machine's network namespace. The machines are `n1` to `n3`, `client`, and `switch` for the
    /// bridge between them. A lab with a router also has `router` and `phones`.
    pub fn namespace(&self, machine: &str) -> String {
        format!("hf-{}-{machine}", self.0)
    }

    pub fn namespaces(&self) -> Vec<String> {
        machines()
            .chain(["switch", "router", "phones"])
            .map(|machine| self.namespace(machine))
            .collect()
    }

    /// Returns a machine's IP address, which exists only inside the lab's namespaces.
    pub fn address(&self, machine: &str) -> Ipv4Addr {
        self.host(match machine {
            "switch" => 1,
            "router" => 2,
            "client" => 100,
            node => 11 + number(node),
        })
    }

    /// Returns an alternative IP address for a node. No machine has it initially.
    pub fn spare(&self, node: &str) -> Ipv4Addr {
        self.host(50 + number(node))
    }

    pub fn vip(&self) -> Ipv4Addr {
        self.host(10)
    }

    fn host(&self, last: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, self.byte(), last)
    }

    /// Returns a machine's MAC address as four bytes and two bytes, the form in which the filter of `cut_between`
    /// compares it.
    pub fn hardware(&self, machine: &str) -> (u32, u16) {
        let last = match machine {
            "client" => 100,
            "router" => 101,
            node => u16::from(number(node)) + 1,
        };
        (u32::from_be_bytes([0x02, 0x48, 0x46, self.byte()]), last)
    }

    pub fn hardware_text(&self, machine: &str) -> String {
        let (high, low) = self.hardware(machine);
        let bytes = [high.to_be_bytes().as_slice(), low.to_be_bytes().as_slice()].concat();
        bytes
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<Vec<_>>()
            .join(":")
    }
}

/// Returns the machines that every lab connects to the bridge.
pub fn machines() -> impl Iterator<Item = &'static str> {
    NODES.into_iter().chain(["client"])
}

/// Name of a machine's port on the bridge.
pub fn port(machine: &str) -> String {
    format!("p-{machine}")
}

fn number(node: &str) -> u8 {
    let at = NODES.iter().position(|name| *name == node).unwrap_or(0);
    u8::try_from(at).unwrap_or(0)
}
