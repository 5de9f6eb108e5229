//! Checks gateways by asking for their MAC address, with ARP or neighbour discovery. Even a gateway that ignores pings
//! answers that.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select_ok;
use parking_lot::Mutex;
use tokio::time::sleep;
use vip_agent_core::reach::Gateway;

use super::ping::REPEAT_EVERY;
use crate::address::neighbours::Neighbours;
use crate::error::{Error, Result};
use crate::netlink::Survey;
use crate::pbx::probes::with_timeout;

/// The packet socket for one gateway.
struct Link {
    /// Counts the answers. Two routes may share a gateway, and a count keeps their checks from taking each other's
    /// answer.
    answers: Mutex<u64>,
    neighbours: Neighbours,
    /// The address of this node from which the requests are sent.
    source: Option<IpAddr>,
}

/// The sockets of all gateways. They stay open between checks, because closing a packet socket blocks for milliseconds.
#[derive(Default)]
pub(super) struct Gateways(Mutex<BTreeMap<Gateway, Arc<Link>>>);

impl Gateways {
    /// Opens a socket for each new gateway in the survey, and closes those that are out of date.
    pub(super) fn follow(&self, survey: &Survey) {
        let mut links = self.0.lock();
        let known = std::mem::take(&mut *links);
        for (gateway, (attachment, source)) in &survey.gateways {
            let open = || {
                // `ask` reports a gateway without a socket, such as one behind a tunnel.
                let neighbours = Neighbours::open(gateway.address, attachment).ok()?;
                Some(Arc::new(Link {
                    answers: Mutex::new(0),
                    neighbours,
                    source: *source,
                }))
            };
            let link = known
                .get(gateway)
                .filter(|link| link.neighbours.is_on(attachment) && link.source == *source);
            links.extend(link.cloned().or_else(open).map(|link| (*gateway, link)));
        }
    }

    /// Succeeds if one of the gateways answers.
    pub(super) async fn ask(&self, gateways: &[Gateway], within: Duration) -> Result<()> {
        let addresses: Vec<String> = gateways.iter().map(|gateway| gateway.address.to_string()).collect();
        let doing = format!("asking {} for its MAC address", addresses.join(" and "));
        let link = |gateway| self.0.lock().get(gateway).cloned();
        let asked: Vec<_> = gateways
            .iter()
            .filter_map(link)
            .map(|link| Box::pin(link.ask()))
            .collect();
        if asked.is_empty() {
            return Err(Error::unhealthy(format!(
                "{doing}: cannot open a packet socket on its interface"
            )));
        }
        with_timeout(within, &doing, async { select_ok(asked).await.map(drop) }).await
    }
}

impl Link {
    /// Repeats the request until an answer arrives. The caller sets the deadline.
    async fn ask(self: Arc<Self>) -> Result<()> {
        let before = self.count_answers();
        while self.count_answers() == before {
            self.neighbours.ask_from(self.source)?;
            if self.count_answers() == before {
                sleep(REPEAT_EVERY).await;
            }
        }
        Ok(())
    }

    /// Reads what has arrived, and returns the updated count.
    fn count_answers(&self) -> u64 {
        let mut answers = self.answers.lock();
        *answers += u64::from(self.neighbours.listen(&[]).answer);
        *answers
    }
}
