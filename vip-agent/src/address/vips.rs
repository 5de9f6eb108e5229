//! Carries out the core's duties on all VIPs of this node, and keeps their common gate attached to the interfaces.
//!
//! The *gate* is the packet filter that silences the VIPs when the lease ends; see `gate`. This code runs on the thread
//! that renews the VIPs.

use std::net::IpAddr;

use holdfast_config::Vip;
use tokio::runtime::Handle;
use tokio::sync::mpsc::UnboundedSender;
use tracing::{info, warn};
use vip_agent_core::{AddressEvent, BootMs, Duty, Event};

use crate::address::gate::{self, Gate};
use crate::address::vip::VipDriver;
use crate::error::Result;
use crate::netlink::{Links, Sibling};

pub(crate) struct Vips {
    /// One driver for each VIP, in the order of `Vip::addresses`. A VIP's *position* is its index here.
    drivers: Vec<VipDriver>,
    /// The gate, or why there can be none.
    gate: std::result::Result<Gate, String>,
    /// Why the gate did not cover the VIPs at the last check.
    problem: Option<String>,
    /// The node's interfaces as they were last listed.
    links: Links,
    /// The kernel has reported a change since the interfaces were listed.
    links_are_stale: bool,
    /// This agent has no gate, and has not yet removed one that an earlier agent may have left.
    may_have_leftover: bool,
}

impl Vips {
    pub(crate) async fn open(vip: &Vip, runtime: &Handle, events: &UnboundedSender<Event>) -> Result<Self> {
        let addresses = vip.addresses();
        let drivers = addresses.iter().enumerate().map(|(position, address)| {
            let events = events.clone();
            // A send fails only when the agent is exiting.
            VipDriver::open(vip, address, runtime, move |event| {
                drop(events.send(event_of(position, event)));
            })
        });
        let drivers: Vec<_> = drivers.collect::<Result<_>>()?;
        let links = drivers[0].links().await.unwrap_or_default();
        let gate = if vip.gate {
            let addresses: Vec<IpAddr> = addresses.iter().map(|vip| vip.address).collect();
            Gate::load(&addresses, &links.all()).map_err(|error| error.sentence())
        } else {
            Err("vip.gate is false".to_owned())
        };
        Ok(Self {
            drivers,
            may_have_leftover: gate.is_err(),
            gate,
            problem: None,
            links,
            links_are_stale: true,
        })
    }

    pub(crate) fn gate_problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// Notes that the kernel has reported a change of its interfaces, addresses or routes.
    pub(crate) fn changed(&mut self) {
        self.links_are_stale = true;
        self.drivers.iter_mut().for_each(VipDriver::changed);
    }

    pub(crate) fn close_gate_at(&self, lease_end: BootMs) {
        if let Ok(gate) = &self.gate {
            gate.close_at(lease_end);
        }
    }

    pub(crate) fn drop_refusals_until(&self, deadline: BootMs) {
        if let Ok(gate) = &self.gate {
            gate.drop_refusals_until(deadline);
        }
    }

    /// Repairs the gate if necessary, and returns the event that tells the core whether it covers the VIPs.
    pub(crate) async fn check_gate(&mut self) -> Event {
        let problem = self.cover().await.err();
        match &problem {
            _ if problem == self.problem => {}
            Some(why) => warn!("the VIP has no gate, so a failover waits for it to expire: {why}"),
            None => info!("the VIP's gate works again"),
        }
        self.problem = problem;
        Event::Gate {
            works: self.problem.is_none(),
        }
    }

    /// Attaches the gate wherever it is missing: first on the VIPs' own interfaces, and then on all others that can
    /// send. Returns why that has failed.
    async fn cover(&mut self) -> std::result::Result<(), String> {
        let gate = self.gate.as_ref().map_err(String::clone)?;
        let mut own = Vec::new();
        for (position, driver) in self.drivers.iter_mut().enumerate() {
            let interface = driver.locate().await;
            gate.cover_vip(position, interface).map_err(|error| error.sentence())?;
            own.extend(interface);
        }
        // A busy kernel may not list the interfaces in time. The known ones stay covered until the next check.
        if self.links_are_stale
            && let Ok(links) = self.drivers[0].links().await
        {
            let is_other = |index: &u32| !own.contains(index);
            // Remove the gate from an interface that has become a port of a bridge or bond. A port carries the frames
            // of other hosts too, and this node's own frames pass the bridge or bond above it.
            let new_ports = links.ports.iter().filter(|port| !self.links.ports.contains(port));
            new_ports.copied().filter(is_other).for_each(gate::remove);
            self.links = links;
            for index in self.links.senders.iter().copied().filter(is_other) {
                gate.cover_other(index).map_err(|error| error.sentence())?;
            }
            self.links_are_stale = false;
        }
        Ok(())
    }

    /// Removes an earlier agent's gate if this agent has none to replace it. Call this only once the core has decided
    /// about the VIPs that the earlier agent has left.
    pub(crate) fn remove_leftover_gate(&mut self) {
        if std::mem::take(&mut self.may_have_leftover) {
            self.remove_gate();
        }
    }

    pub(crate) fn remove_gate(&self) {
        self.links.all().into_iter().for_each(gate::remove);
    }

    /// Carries out a duty on the VIP at this position, and returns the events that report its result.
    pub(crate) async fn perform(&mut self, position: usize, duty: Duty) -> Vec<Event> {
        // Check the gate before each add or renewal, because the lease may allow the VIP only behind a working gate.
        if matches!(duty, Duty::AddVip | Duty::RenewVip) {
            let had_gate = self.problem.is_none();
            let checked = self.check_gate().await;
            if had_gate != self.problem.is_none() {
                // The core has decided without knowing of this change. It repeats the duty if the lease still allows
                // it.
                return vec![checked];
            }
        }
        if matches!(duty, Duty::SetSource | Duty::ClearSource) {
            let siblings: Vec<Sibling> = self.drivers.iter().map(VipDriver::as_sibling).collect();
            self.drivers[position].set_siblings(siblings);
        }
        let events = self.drivers[position].perform(duty).await;
        events.into_iter().map(|event| event_of(position, event)).collect()
    }

    /// Returns the claims and probes for the VIPs that other hosts have sent since the last call.
    pub(crate) fn listen(&mut self) -> Vec<Event> {
        let heard = self.drivers.iter_mut().map(VipDriver::listen).enumerate();
        heard
            .flat_map(|(position, events)| events.into_iter().map(move |event| event_of(position, event)))
            .collect()
    }
}

fn event_of(position: usize, event: AddressEvent) -> Event {
    match position {
        0 => Event::Address(event),
        _ => Event::AdditionalAddress { position, event },
    }
}
