//! Carries out the core's duties on the VIP and reports what it finds. It runs on the thread that renews the VIP and
//! uses only netlink and non-blocking packet sockets.

use holdfast_config::Vip;
use tracing::warn;

use crate::announce::announce;
use crate::clock;
use crate::core::{AddressEvent, Duty};
use crate::error::{Error, Result};
use crate::link::Mac;
use crate::neighbours::{Neighbours, mac_text};
use crate::netlink::Netlink;

pub(crate) struct VipDriver {
    netlink: Netlink,
    neighbours: Option<Neighbours>,
    /// The host that has claimed the VIP since the last probe.
    claimant: Option<Mac>,
    /// The last warning, so that one that recurs every few seconds is logged once.
    warned: String,
}

impl VipDriver {
    pub(crate) fn open(vip: &Vip) -> Result<Self> {
        Ok(Self {
            netlink: Netlink::open(vip)?,
            neighbours: None,
            claimant: None,
            warned: String::new(),
        })
    }

    pub(crate) async fn perform(&mut self, duty: Duty) -> Vec<AddressEvent> {
        let done = match duty {
            Duty::AddVip | Duty::RenewVip => self.put(duty).await,
            Duty::DropVip => match self.netlink.drop_address().await {
                Ok(present) => Ok(self.inspect(present).await),
                Err(error) => Err(error),
            },
            Duty::ReadVip => self.read().await,
            Duty::AskForVip { anew } => Ok(self.probe(anew)),
            Duty::Announce => Ok(self.announce()),
            Duty::SetSource => Ok(self.set_routes().await),
            Duty::ClearSource => Ok(vec![match self.netlink.clear_source().await {
                Ok(()) => AddressEvent::SourceCleared,
                Err(error) => AddressEvent::SourceFailed { what: error.sentence() },
            }]),
            Duty::Unit { .. } => Ok(Vec::new()),
        };
        done.unwrap_or_else(|error| vec![failed(&error)])
    }

    /// Returns what the other hosts have said about the VIP since the last call.
    pub(crate) fn listen(&mut self) -> Vec<AddressEvent> {
        let (Some(neighbours), Some(place)) = (&self.neighbours, self.netlink.known_place()) else {
            return Vec::new();
        };
        let heard = neighbours.listen(&place.own_macs);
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

    async fn put(&mut self, duty: Duty) -> Result<Vec<AddressEvent>> {
        let asked = clock::now().boot;
        self.netlink.put_address().await?;
        let mut events = vec![AddressEvent::Renewed { asked }];
        if duty == Duty::AddVip {
            events.extend(self.read().await.unwrap_or_else(|error| vec![failed(&error)]));
        }
        Ok(events)
    }

    async fn read(&mut self) -> Result<Vec<AddressEvent>> {
        let present = self.netlink.read_address().await?;
        Ok(self.inspect(present).await)
    }

    /// Finds the VIP's interface again, and follows it if it is another one or has another MAC address.
    async fn inspect(&mut self, present: bool) -> Vec<AddressEvent> {
        let identity = |netlink: &Netlink| netlink.known_place().map(|it| (it.interface.index, it.interface.mac));
        let before = identity(&self.netlink);
        let interface = match (self.netlink.refresh_place().await, self.netlink.known_place()) {
            // A busy kernel says nothing about the interface.
            (Err(error), Some(place)) if !error.is_missing_interface() => Ok(place.interface.name.clone()),
            (found, _) => found.map_err(|error| error.sentence()),
        };
        let place = self.netlink.known_place();
        let has_link = place.is_some_and(|place| place.interface.has_link);
        self.neighbours
            .take_if(|open| !place.is_some_and(|place| open.is_on(place)));
        if let (None, Some(place)) = (&self.neighbours, place) {
            let opened = Neighbours::open(self.netlink.address(), place);
            self.neighbours = self.warn_once(opened);
        }
        let read = AddressEvent::Read {
            present,
            interface,
            has_link,
        };
        let has_moved = before.is_some() && before != identity(&self.netlink);
        [read]
            .into_iter()
            .chain(has_moved.then_some(AddressEvent::Moved))
            .collect()
    }

    /// Where no probe can be sent, nobody answers, and only the lease and the lifetimes keep the VIP unique.
    fn probe(&mut self, anew: bool) -> Vec<AddressEvent> {
        let mut events = self.listen();
        let other = self.claimant.take().filter(|_| !anew).map(mac_text);
        if let Some(sent) = self
            .neighbours
            .as_ref()
            .filter(|_| self.has_link())
            .map(Neighbours::probe)
        {
            self.warn_once(sent);
        }
        events.push(AddressEvent::Asked { other });
        events
    }

    fn announce(&mut self) -> Vec<AddressEvent> {
        if let Some(place) = self.netlink.known_place().filter(|_| self.has_link()) {
            let sent = announce(self.netlink.address(), &place.interface);
            self.warn_once(sent);
        }
        Vec::new()
    }

    async fn set_routes(&mut self) -> Vec<AddressEvent> {
        let removed = self.netlink.drop_duplicates().await;
        self.warn_once(removed);
        if let Err(error) = self.netlink.set_source().await {
            return vec![AddressEvent::SourceFailed { what: error.sentence() }];
        }
        let checked = self.netlink.check_routes().await;
        let checked = self.warn_once(checked).map(|check| AddressEvent::RoutesChecked {
            problem: check.problem,
            has_default_route: check.has_default_route,
        });
        [AddressEvent::SourceSet].into_iter().chain(checked).collect()
    }

    fn has_link(&self) -> bool {
        self.netlink.known_place().is_some_and(|place| place.interface.has_link)
    }

    fn warn_once<T>(&mut self, result: Result<T>) -> Option<T> {
        if let Some(text) = result.as_ref().err().map(Error::sentence)
            && text != self.warned
        {
            warn!("{text}");
            self.warned = text;
        }
        result.ok()
    }
}

fn failed(error: &Error) -> AddressEvent {
    AddressEvent::Failed { what: error.sentence() }
}
