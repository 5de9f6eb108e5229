//! Carries the event history between the nodes, and to `holdfast events`.

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::live::Live;
use holdfast_cluster::node::peers::{Client, admit};
use holdfast_proto::events::events_client::EventsClient;
use holdfast_proto::events::events_server::Events;
use holdfast_proto::events::{ReadRequest, ReadResponse};
use holdfast_system::clock::boottime_ms;
use tonic::{Request, Response, Status};

use crate::Monitor;

/// How long a peer holds a request open while it has no new event. With this long polling, an event arrives within
/// milliseconds.
const WAIT_MS: u32 = 1000;
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_millis(500);

pub struct EventsService(pub Arc<Live>, pub Arc<Monitor>);

#[tonic::async_trait]
impl Events for EventsService {
    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<ReadResponse>, Status> {
        admit(&self.0, &request)?;
        Ok(Response::new(self.1.read(request.into_inner()).await))
    }
}

pub async fn pull(monitor: Arc<Monitor>, client: Arc<Client>, peer: String) {
    let mut after = None;
    loop {
        let request = |to| async move {
            EventsClient::new(to)
                .read(ReadRequest {
                    after,
                    wait_ms: WAIT_MS,
                })
                .await
        };
        // The status already reports a peer that does not answer.
        let asked_ms = boottime_ms();
        if let Ok(mut response) = client.call(&peer, ANSWER_WITHIN, request).await {
            after = response.next;
            // A late answer must not make the last service look more recent.
            let late_ms = boottime_ms().saturating_sub(asked_ms + u64::from(WAIT_MS));
            response.unserved_ms = response.unserved_ms.saturating_add(late_ms);
            monitor.hear(&peer, response);
            continue;
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}
