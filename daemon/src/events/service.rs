//! The `Events` service, which `holdfast events` and the peers read.

use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::events::events_server::{Events, EventsServer};
use holdfast_proto::events::{ReadRequest, ReadResponse};
use tonic::{Request, Response, Status};

use crate::monitor::{Monitor, traffic};

const WAIT_MS_MAX: u32 = 10_000;
const PAGE_BYTES: usize = 256 << 10;

#[derive(Clone)]
pub(crate) struct EventsService(Arc<Monitor>);

pub(crate) fn server(monitor: &Arc<Monitor>) -> EventsServer<EventsService> {
    EventsServer::new(EventsService(monitor.clone()))
}

#[tonic::async_trait]
impl Events for EventsService {
    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<ReadResponse>, Status> {
        let monitor = &self.0;
        crate::peers::admit(&monitor.live, &request)?;
        let ReadRequest { after, wait_ms } = request.into_inner();
        let after = monitor.journal.sequence_of(after);
        let mut changes = monitor.journal.changes();
        let changed = async { drop(changes.wait_for(|sequence| *sequence > after).await) };
        let _ = tokio::time::timeout(Duration::from_millis(wait_ms.min(WAIT_MS_MAX).into()), changed).await;
        let (entries, next, more) = monitor.journal.read(after, PAGE_BYTES);
        Ok(Response::new(ReadResponse {
            records: entries.iter().map(|entry| entry.record.clone()).collect(),
            next: Some(next),
            more,
            subscriptions: crate::alerts::subscriptions(&monitor.settings().alerts),
            traffic: Some(traffic::own()),
            handover: monitor.roles.own_handover(),
        }))
    }
}
