//! Makes one VIP the source address of the node's routes, and undoes that. A task on the agent's main runtime does the
//! work, so that a large routing table cannot delay the thread that renews the VIP.
//!
//! The core repeats a duty until it gets the result, so only the latest request is carried out.

use holdfast_config::Vip;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tracing::warn;
use vip_agent_core::{AddressEvent, Duty};

use crate::error::Result;
use crate::netlink::{Attachment, Netlink, Sibling};

/// The latest request to the task.
#[derive(Clone, Default)]
struct Request {
    /// `SetSource` or `ClearSource`.
    duty: Option<Duty>,
    /// Counts the additions and removals of the VIP. Each invalidates the result of an earlier request.
    generation: u64,
    /// The VIP's interface, as the renewing thread knows it.
    attachment: Option<Attachment>,
    /// All VIPs of the node, among which each route's source is chosen.
    siblings: Vec<Sibling>,
}

pub(super) struct RouteKeeper(watch::Sender<Request>);

impl RouteKeeper {
    /// Starts the task, which sends its results to `report`. `renewer` is the netlink connection that renews the VIP.
    /// It shares `peers` with the task, and so learns which further instances of the VIP the routes need.
    pub(super) fn start(
        vip: &Vip,
        renewer: &Netlink,
        runtime: &Handle,
        report: impl Fn(AddressEvent) + Send + 'static,
    ) -> Result<Self> {
        let _context = runtime.enter();
        let mut netlink = Netlink::open(vip)?;
        let (sender, requests) = watch::channel(Request::default());
        netlink.peers = renewer.peers.clone();
        runtime.spawn(serve_requests(netlink, requests, report));
        Ok(Self(sender))
    }

    /// Requests `Duty::SetSource` or `Duty::ClearSource`, in place of any request that has not begun.
    pub(super) fn request(&self, duty: Duty, renewer: &Netlink) {
        self.0.send_modify(|request| {
            request.duty = Some(duty);
            request.attachment.clone_from(&renewer.attachment);
            request.siblings.clone_from(&renewer.siblings);
        });
    }

    /// Keeps the result of the request under way from being reported. Call this before the VIP is added or removed.
    pub(super) fn invalidate_results(&self) {
        self.0.send_if_modified(|request| {
            request.generation += 1;
            // Do not wake the task, because there is nothing new to do.
            false
        });
    }
}

async fn serve_requests(mut netlink: Netlink, mut requests: watch::Receiver<Request>, report: impl Fn(AddressEvent)) {
    while requests.changed().await.is_ok() {
        let request = requests.borrow_and_update().clone();
        netlink.attachment = request.attachment;
        netlink.siblings = request.siblings;
        let done = match request.duty {
            Some(Duty::SetSource) => set_source_and_check(&mut netlink).await,
            _ => netlink.clear_source().await.map(|()| vec![AddressEvent::SourceCleared]),
        };
        let events = done.unwrap_or_else(|error| {
            let what = error.sentence();
            vec![match error.is_shortage() {
                true => AddressEvent::SourceUnknown { what },
                false => AddressEvent::SourceFailed { what },
            }]
        });
        // Report the result only if neither the duty nor the VIP has changed meanwhile.
        let latest = requests.borrow().clone();
        if (latest.duty, latest.generation) == (request.duty, request.generation) {
            events.into_iter().for_each(&report);
        }
    }
}

/// Carries out `Duty::SetSource`, and checks the routes afterwards.
async fn set_source_and_check(netlink: &mut Netlink) -> Result<Vec<AddressEvent>> {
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
