//! Reads and changes the kernel's addresses, routes and rules through netlink. Nothing here depends on roles or leases:
//! the agent's state machine (`vip_agent_core`) decides when each operation is due.

mod address;
mod dump;
mod interface;
mod listing;
mod lookup;
mod monitor;
mod redirects;
mod route;
mod route_memory;
mod source;
mod survey;

use std::collections::BTreeSet;
use std::future::Future;
use std::net::IpAddr;
use std::time::Duration;

use holdfast_config::Vip;
use holdfast_system::interfaces::whole_dump;
use tokio::sync::watch;

pub(crate) use self::listing::{GatewayRoute, static_gateway_routes};
pub(crate) use dump::{bytes_at, command, dump};
pub use interface::Interface;
pub(crate) use interface::{Attachment, Links};
pub(crate) use lookup::bounds;
pub(crate) use monitor::{Change, monitor};
pub use route::PROTOCOL;
pub(crate) use route_memory::RouteMemory;
pub(crate) use source::{Sibling, realm};
pub(crate) use survey::{Survey, survey};

use crate::error::{Error, Result};

/// The kernel answers in microseconds, unless somebody holds its global lock for the network configuration (RTNL).
const ANSWER_WITHIN: Duration = Duration::from_millis(500);

/// A netlink connection for one VIP, with what is known about that VIP's interface and routes.
pub struct Netlink {
    handle: rtnetlink::Handle,
    vip: IpAddr,
    prefix: u8,
    /// The interface that the configuration names, if any.
    wanted_interface: Option<String>,
    /// The VIP's lifetime in seconds. The kernel removes the VIP unless it is renewed within this time.
    valid_s: u32,
    /// Where the VIP belongs. `refresh_attachment` updates it after each change that the kernel reports.
    pub(crate) attachment: Option<Attachment>,
    /// The VIP was added by this agent and has not been dropped since.
    is_held: bool,
    /// The next hops of the routes outside the main table. The VIP is added once more for each, with the next hop as
    /// its peer. `source.rs` explains why.
    pub(crate) peers: watch::Sender<BTreeSet<IpAddr>>,
    /// The main table had a default route at the last `set_source`.
    pub(crate) has_default_route: bool,
    /// Why some routes have no copy with the VIP as its source. `source.rs` explains these copies.
    pub(crate) table_error: Option<String>,
    /// All VIPs of this node in the order of the configuration. An empty list means that this is the only one.
    pub(crate) siblings: Vec<Sibling>,
}

impl Netlink {
    /// Must be called on the runtime whose thread is to talk to the kernel: it hosts the socket's task.
    pub fn open(vip: &Vip) -> Result<Self> {
        let (connection, handle, _) = rtnetlink::new_connection().map_err(Error::NetlinkSocket)?;
        tokio::spawn(connection);
        Ok(Self {
            handle,
            vip: vip.address,
            prefix: vip.prefix,
            wanted_interface: vip.interface.clone(),
            valid_s: u32::try_from(vip.valid.as_secs()).unwrap_or(1).max(1),
            attachment: None,
            is_held: false,
            peers: watch::Sender::default(),
            has_default_route: false,
            table_error: None,
            siblings: Vec::new(),
        })
    }

    pub fn address(&self) -> IpAddr {
        self.vip
    }

    pub(crate) fn known_attachment(&self) -> Option<&Attachment> {
        self.attachment.as_ref()
    }

    /// Returns the VIP's interface, and looks it up first if it is not known.
    async fn attachment(&mut self) -> Result<Attachment> {
        loop {
            match &self.attachment {
                Some(attachment) => return Ok(attachment.clone()),
                None => self.refresh_attachment().await?,
            };
        }
    }
}

/// Runs one request with a deadline. `doing` describes the request in an error.
async fn with_deadline<T>(
    doing: &'static str,
    request: impl Future<Output = std::result::Result<T, rtnetlink::Error>>,
) -> Result<T> {
    match tokio::time::timeout(ANSWER_WITHIN, request).await {
        Ok(answer) => answer.map_err(|source| Error::Netlink {
            doing: doing.to_owned(),
            source,
        }),
        Err(_) => Err(Error::NetlinkSlow {
            doing,
            after: ANSWER_WITHIN,
        }),
    }
}

/// Runs a dump request like `with_deadline`, and collects all its answers.
async fn list<T, S>(doing: &'static str, request: impl Fn() -> S) -> Result<Vec<T>>
where
    S: futures::Stream<Item = std::result::Result<T, rtnetlink::Error>>,
{
    with_deadline(doing, whole_dump(request)).await
}
