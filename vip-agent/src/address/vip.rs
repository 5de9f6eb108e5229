//! Carries out the core's duties on one virtual IP address (VIP), and reports the results as `AddressEvent`s.
//!
//! This code runs on the thread that renews the VIP, which nothing may delay. It therefore uses only netlink and
//! non-blocking packet sockets, and leaves the routes to a task on another thread. The *attachment* is the interface on
//! which the VIP belongs, as `Netlink` has last found it.

use std::net::IpAddr;
use std::time::Duration;

use holdfast_config::{Vip, VipAddress};
use tokio::runtime::Handle;
use tracing::warn;
use vip_agent_core::{AddressEvent, BootMs, Duty};

use crate::address::announce::announce;
use crate::address::frames::Mac;
use crate::address::neighbours::{Neighbours, mac_text};
use crate::address::routes::RouteKeeper;
use crate::clock;
use crate::error::{Error, Result};
use crate::netlink::{Links, Netlink, Sibling};

/// How long the VIP's interface is cached. It can be long, because a notification from the kernel clears the cache.
const LIST_INTERFACES_EVERY: Duration = Duration::from_secs(5);

pub(crate) struct VipDriver {
    netlink: Netlink,
    routes: RouteKeeper,
    prefix: u8,
    /// The name of the interface and when it was found, unless the kernel has reported a change since.
    cached_interface: Option<(String, BootMs)>,
    /// The index and the MAC address of the interface at the last read. A change causes `AddressEvent::Moved`.
    identity: Option<(u32, Option<Mac>)>,
    /// The last duty has added or renewed the VIP, and the kernel has reported no change since then.
    is_confirmed: bool,
    /// ARP or neighbour discovery may be used to find another holder of the VIP.
    may_probe: bool,
    /// The socket for those probes. It is `None` without `may_probe`, and until it could be opened on the VIP's
    /// interface.
    neighbours: Option<Neighbours>,
    /// This node's own IPv4 address in the VIP's network. It is looked up together with `cached_interface`.
    own_address: Option<IpAddr>,
    /// The MAC address of the host that has claimed the VIP since the last probe.
    claimant: Option<Mac>,
    /// The last warning, so that one that recurs every few seconds is logged once.
    last_warning: String,
}

impl VipDriver {
    /// Opens the sockets for `address`, which is one of the addresses of `vip`. The routes are maintained on `runtime`,
    /// and their events go to `report`.
    pub(crate) fn open(
        vip: &Vip,
        address: &VipAddress,
        runtime: &Handle,
        report: impl Fn(AddressEvent) + Send + 'static,
    ) -> Result<Self> {
        let single_vip = Vip {
            interface: address.interface.clone(),
            valid: vip.valid,
            ..Vip::new(address.address, address.prefix)
        };
        let netlink = Netlink::open(&single_vip)?;
        Ok(Self {
            routes: RouteKeeper::start(&single_vip, &netlink, runtime, report)?,
            netlink,
            prefix: address.prefix,
            cached_interface: None,
            identity: None,
            is_confirmed: false,
            // The holder of a routed VIP may be on another link, and a router may answer ARP in its place.
            may_probe: vip.probe
                && (address.interface.is_some() || !holdfast_config::is_routed(address.address, address.prefix)),
            neighbours: None,
            own_address: None,
            claimant: None,
            last_warning: String::new(),
        })
    }

    /// Discards what is cached, because the kernel has reported a change of its interfaces, addresses or routes.
    pub(crate) fn changed(&mut self) {
        self.cached_interface = None;
        self.is_confirmed = false;
    }

    /// Lists the node's interfaces, for the gate.
    pub(crate) async fn links(&self) -> Result<Links> {
        self.netlink.classify_links().await
    }

    /// Returns the index of the interface to which the VIP would be added now.
    pub(crate) async fn locate(&mut self) -> Option<u32> {
        if self.netlink.known_attachment().is_none() {
            // The next read reports a missing interface.
            let _ = self.netlink.refresh_attachment().await;
        }
        self.as_sibling().interface
    }

    /// Describes this VIP for the code that chooses the source of each route among all VIPs.
    pub(crate) fn as_sibling(&self) -> Sibling {
        Sibling {
            address: self.netlink.address(),
            prefix: self.prefix,
            interface: self
                .netlink
                .known_attachment()
                .map(|attachment| attachment.interface.index),
        }
    }

    pub(crate) fn set_siblings(&mut self, siblings: Vec<Sibling>) {
        self.netlink.siblings = siblings;
    }

    /// Carries out one duty, and returns the events that report its result. The result of a duty on the routes arrives
    /// later, through the `report` function of `open`.
    pub(crate) async fn perform(&mut self, duty: Duty) -> Vec<AddressEvent> {
        let was_confirmed = std::mem::take(&mut self.is_confirmed);
        // Do this before the VIP changes, so that a result about the old routes cannot be taken for one about the new.
        if matches!(duty, Duty::AddVip | Duty::DropVip) {
            self.routes.invalidate_results();
        }
        let result = match duty {
            // The kernel has just accepted the VIP, so listing the addresses would show nothing new.
            Duty::ReadVip if was_confirmed => {
                let present = true;
                Ok(self.inspect(present).await)
            }
            Duty::AddVip | Duty::RenewVip => self.put(duty).await,
            Duty::DropVip => match self.netlink.drop_address().await {
                Ok(present) => Ok(self.inspect(present).await),
                Err(error) => Err(error),
            },
            Duty::ReadVip => self.read().await,
            Duty::AskForVip { anew } => Ok(self.probe(anew)),
            Duty::Announce => Ok(self.announce()),
            Duty::SetSource | Duty::ClearSource => {
                self.routes.request(duty, &self.netlink);
                Ok(Vec::new())
            }
            Duty::Unit { .. } | Duty::VipCommand { .. } => Ok(Vec::new()),
        };
        result.unwrap_or_else(|error| vec![failed(&error)])
    }

    /// Returns the claims and probes for the VIP that other hosts have sent since the last call.
    pub(crate) fn listen(&mut self) -> Vec<AddressEvent> {
        let (Some(neighbours), Some(attachment)) = (&self.neighbours, self.netlink.known_attachment()) else {
            return Vec::new();
        };
        let heard = neighbours.listen(&attachment.own_macs);
        self.claimant = heard.claimant.or(self.claimant);
        let claim = heard.claimant.map(|mac| AddressEvent::Claimed {
            mac: mac_text(mac),
            is_answer: heard.answer,
        });
        claim
            .into_iter()
            .chain(heard.probe.then_some(AddressEvent::ProbeHeard))
            .collect()
    }

    /// Adds or renews the VIP. Both are the same request to the kernel.
    async fn put(&mut self, duty: Duty) -> Result<Vec<AddressEvent>> {
        // Read the clock before the request, so that the core never assumes a later expiry than the kernel does.
        let asked = clock::now().boot;
        if self.netlink.known_attachment().is_none() {
            // Only look for the interface. One that has just appeared is not behind the gate yet, so it must not get
            // the VIP.
            return self.read().await;
        }
        self.netlink
            .put_address()
            .await
            .inspect_err(|_| self.cached_interface = None)?;
        self.is_confirmed = true;
        let mut events = vec![AddressEvent::Renewed { asked }];
        if duty == Duty::AddVip {
            events.extend(self.read().await.unwrap_or_else(|error| vec![failed(&error)]));
        }
        Ok(events)
    }

    /// Reads whether the kernel has the VIP. A kernel that is short of time or resources is no failure of the VIP.
    async fn read(&mut self) -> Result<Vec<AddressEvent>> {
        match self.netlink.read_address().await {
            Err(error) if error.is_shortage() => Ok(vec![AddressEvent::ReadUnknown { what: error.sentence() }]),
            present => Ok(self.inspect(present?).await),
        }
    }

    /// Returns the `Read` event for a VIP that is `present` or not. It finds the VIP's interface again, and adds a
    /// `Moved` event if that is another one or has another MAC address.
    async fn inspect(&mut self, present: bool) -> Vec<AddressEvent> {
        let interface = self.interface_name().await;
        let attachment = self.netlink.known_attachment();
        let has_link = attachment.is_some_and(|attachment| attachment.interface.has_link);

        // The socket for the probes belongs to one interface and MAC address, so reopen it when those change.
        self.neighbours
            .take_if(|open| !attachment.is_some_and(|attachment| open.is_on(attachment)));
        if self.may_probe
            && self.neighbours.is_none()
            && let Some(attachment) = attachment
        {
            let opened = Neighbours::open(self.netlink.address(), attachment);
            self.neighbours = self.warn_once(opened);
        }
        let read = AddressEvent::Read {
            present,
            interface,
            has_link,
        };
        let identity = self
            .netlink
            .known_attachment()
            .map(|attachment| (attachment.interface.index, attachment.interface.mac));
        let before = std::mem::replace(&mut self.identity, identity);
        let has_moved = before.is_some() && before != identity;
        let mut events = vec![read];
        if has_moved {
            events.push(AddressEvent::Moved);
        }
        events
    }

    /// Returns the name of the VIP's interface, or why there is none.
    async fn interface_name(&mut self) -> std::result::Result<String, String> {
        let now = clock::now().boot;
        self.cached_interface
            .take_if(|(_, at)| now.since(*at) >= LIST_INTERFACES_EVERY);
        if let Some((name, _)) = &self.cached_interface {
            return Ok(name.clone());
        }
        match (self.netlink.refresh_attachment().await, self.netlink.known_attachment()) {
            (Ok(name), _) => {
                self.cached_interface = Some((name.clone(), now));
                // Only the holder needs the address, so a takeover does not wait for this lookup.
                self.own_address = None;
                if self.may_probe && self.netlink.is_held() && self.netlink.address().is_ipv4() {
                    self.own_address = self.netlink.neighbour_address().await.ok().flatten();
                }
                Ok(name)
            }
            // An error of a busy kernel does not mean that the interface is gone.
            (Err(error), Some(attachment)) if !error.is_missing_interface() => Ok(attachment.interface.name.clone()),
            (Err(error), _) => Err(error.sentence()),
        }
    }

    /// Reports who has claimed the VIP since the previous probe, unless `anew` is set, and sends the next probe.
    ///
    /// If no probe can be sent, nobody answers. Only the lease and the lifetimes keep the VIP unique then.
    fn probe(&mut self, anew: bool) -> Vec<AddressEvent> {
        // Collect the answers to the previous probe before sending the next, because this thread must not wait for one.
        let mut events = self.listen();
        let other = self.claimant.take().filter(|_| !anew).map(mac_text);
        if self.has_link()
            && let Some(neighbours) = &self.neighbours
        {
            // A host with proxy ARP ignores a probe, but answers phones. So the holder also asks as a phone does. No
            // other node does that, because such an answer must neither delay a takeover nor pass for the holder's.
            let as_phone = self.own_address.filter(|_| anew && self.netlink.is_held());
            let sent = neighbours.probe().and_then(|()| match as_phone {
                Some(_) => neighbours.ask_from(as_phone),
                None => Ok(()),
            });
            self.warn_once(sent);
        }
        events.push(AddressEvent::Asked { other });
        events
    }

    fn announce(&mut self) -> Vec<AddressEvent> {
        if let Some(attachment) = self.netlink.known_attachment().filter(|_| self.has_link()) {
            let sent = announce(self.netlink.address(), &attachment.interface);
            self.warn_once(sent);
        }
        Vec::new()
    }

    fn has_link(&self) -> bool {
        self.netlink
            .known_attachment()
            .is_some_and(|attachment| attachment.interface.has_link)
    }

    /// Returns the value of a success. An error is logged, unless it is the same as the last one.
    fn warn_once<T>(&mut self, result: Result<T>) -> Option<T> {
        if let Some(text) = result.as_ref().err().map(Error::sentence)
            && text != self.last_warning
        {
            warn!("{text}");
            self.last_warning = text;
        }
        result.ok()
    }
}

fn failed(error: &Error) -> AddressEvent {
    AddressEvent::Failed { what: error.sentence() }
}
