//! Keeps the routes of one VIP on the ordinary runtime, so that their number cannot delay a renewal.
//!
//! The core repeats a duty until it hears the result, so only the latest order is carried out.

use holdfast_config::Vip;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tracing::warn;

use crate::core::{AddressEvent, Duty};
use crate::error::Result;
use crate::netlink::{Attachment, Netlink, Sibling};

#[derive(Clone, Default)]
struct Order {
    /// `SetSource` or `ClearSource`.
    duty: Option<Duty>,
    /// Counts the additions and removals of the VIP. Each makes the result of an earlier order void.
    generation: u64,
    attachment: Option<Attachment>,
    siblings: Vec<Sibling>,
}

pub(super) struct RouteKeeper(watch::Sender<Order>);

impl RouteKeeper {
    /// `renewer` is the connection that renews the VIP. It learns which further instances the routes need.
    pub(super) fn start(
        vip: &Vip,
        renewer: &Netlink,
        runtime: &Handle,
        report: impl Fn(AddressEvent) + Send + 'static,
    ) -> Result<Self> {
        let _context = runtime.enter();
        let (mut netlink, (sender, orders)) = (Netlink::open(vip)?, watch::channel(Order::default()));
        netlink.peers = renewer.peers.clone();
        runtime.spawn(follow(netlink, orders, report));
        Ok(Self(sender))
    }

    pub(super) fn order(&self, duty: Duty, renewer: &Netlink) {
        self.0.send_modify(|order| {
            order.duty = Some(duty);
            order.attachment.clone_from(&renewer.attachment);
            order.siblings.clone_from(&renewer.siblings);
        });
    }

    /// Call this before the VIP is added or removed.
    pub(super) fn void_results(&self) {
        self.0.send_if_modified(|order| {
            order.generation += 1;
            false
        });
    }
}

async fn follow(mut netlink: Netlink, mut orders: watch::Receiver<Order>, report: impl Fn(AddressEvent)) {
    while orders.changed().await.is_ok() {
        let order = orders.borrow_and_update().clone();
        (netlink.attachment, netlink.siblings) = (order.attachment, order.siblings);
        let done = match order.duty {
            Some(Duty::SetSource) => set(&mut netlink).await,
            _ => netlink.clear_source().await.map(|()| vec![AddressEvent::SourceCleared]),
        };
        let events = done.unwrap_or_else(|error| {
            let what = error.sentence();
            vec![match error.is_shortage() {
                true => AddressEvent::SourceUnknown { what },
                false => AddressEvent::SourceFailed { what },
            }]
        });
        let latest = orders.borrow().clone();
        if (latest.duty, latest.generation) == (order.duty, order.generation) {
            events.into_iter().for_each(&report);
        }
    }
}

async fn set(netlink: &mut Netlink) -> Result<Vec<AddressEvent>> {
    if let Err(error) = netlink.drop_duplicates().await {
        warn!("{}", error.sentence());
    }
    netlink.set_source().await?;
    Ok(vec![
        AddressEvent::SourceSet,
        AddressEvent::TablesChecked {
            problem: netlink.table_error.clone(),
        },
        AddressEvent::RoutesChecked {
            problem: netlink.route_problem().await?,
            has_default_route: netlink.has_default_route,
        },
    ])
}
