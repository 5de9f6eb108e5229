//! Phones for the demo and the tests: SIP over UDP with digest authentication, and RTP in both directions.
//!
//! They implement what a basic call through one proxy needs. They do nothing to recover a call: unless told to, they
//! neither register again nor send a re-INVITE. Nothing here knows about nodes or faults.

pub mod audio;
mod call;
mod digest;
mod message;
mod pbx_call;
mod phone;
pub mod rtp;

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use anyhow::{Context, Result};

use crate::lab::netns::Netns;
pub use call::{Call, Side};
pub use pbx_call::PbxCall;
pub use phone::{Account, Phone};

const SIP_PORT: u16 = 5060;

/// The network namespace and the addresses that the phones use.
pub struct Network {
    netns: Netns,
    address: Ipv4Addr,
    server: SocketAddr,
    audio: audio::Pump,
}

impl Network {
    /// `address` is the phones' own address in `netns`, and `server` is the only other address that they know.
    pub fn new(netns: Netns, address: Ipv4Addr, server: Ipv4Addr) -> Self {
        Self {
            netns,
            address,
            server: (server, SIP_PORT).into(),
            audio: audio::Pump::start(),
        }
    }

    /// Creates a phone and registers it with the server.
    pub fn register(&self, account: Account) -> Result<Arc<Phone>> {
        let phone = Phone::new(account, self.socket()?, self.server)?;
        phone.register()?;
        Ok(Arc::new(phone))
    }

    /// A non-blocking socket on a free port.
    fn socket(&self) -> Result<UdpSocket> {
        let socket = self
            .netns
            .run(|| UdpSocket::bind((self.address, 0)).context("opening a phone's socket"))?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    }
}

/// Returns a random string for a tag, a branch or a Call-ID.
fn unique() -> String {
    format!("{:016x}", rand::random::<u64>())
}
