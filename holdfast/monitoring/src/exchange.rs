//! Both ends of the exchange of events between nodes. `read` answers a peer or `holdfast events`, and `hear` processes
//! a peer's answer. The answer also carries the node's alert targets, traffic counters, last handover and last service.

use std::time::Duration;

use holdfast_proto::events::{ReadRequest, ReadResponse};
use holdfast_system::clock::boottime_ms;

use crate::monitor::Monitor;
use crate::{targets, traffic};

const WAIT_MS_MAX: u32 = 10_000;
const PAGE_BYTES: usize = 256 << 10;

impl Monitor {
    /// Returns the events after a cursor, and waits for one if there is none.
    pub async fn read(&self, ReadRequest { after, wait_ms }: ReadRequest) -> ReadResponse {
        let after = self.journal.sequence_of(after);
        let mut changes = self.journal.changes();
        let changed = async { drop(changes.wait_for(|sequence| *sequence > after).await) };
        let _ = tokio::time::timeout(Duration::from_millis(wait_ms.min(WAIT_MS_MAX).into()), changed).await;
        let (entries, next, more) = self.journal.read(after, PAGE_BYTES);
        ReadResponse {
            records: entries.iter().map(|entry| entry.record.clone()).collect(),
            next: Some(next),
            more,
            subscriptions: targets::subscriptions(&self.settings().alerts),
            traffic: Some(traffic::own()),
            handover: self.roles.own_handover(),
            unserved_ms: self.service.lock().unserved_ms(boottime_ms()),
        }
    }

    /// Merges what the peer `name` has returned from `read` into this node's state.
    pub fn hear(&self, name: &str, response: ReadResponse) {
        if let Some(traffic) = response.traffic {
            if let Some(handover) = response.handover {
                self.roles.record_peer_handover(handover, traffic.at_ms, boottime_ms());
            }
            self.traffic.update(name, traffic);
        }
        self.service.lock().hear(response.unserved_ms, boottime_ms());
        self.peer_subscriptions
            .lock()
            .insert(name.to_owned(), response.subscriptions);
        if !response.records.is_empty() {
            self.merge(response.records);
        }
    }
}
