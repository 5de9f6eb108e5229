//! `holdfast alerts test`: sends one alert to each receiver of this node, whatever `min_severity` is.

use std::sync::Arc;

use holdfast_health::catalog::Severity;
use holdfast_proto::events::alerts_server::{Alerts, AlertsServer};
use holdfast_proto::events::{TestRequest, TestResponse};
use holdfast_system::clock::unix_ms;
use holdfast_system::escape::printable;
use tonic::{Request, Response, Status};

use super::{Target, send};
use crate::events::{Draft, Event};
use crate::monitor::Monitor;

pub struct AlertsService(Arc<Monitor>);

pub fn server(monitor: &Arc<Monitor>) -> AlertsServer<AlertsService> {
    AlertsServer::new(AlertsService(monitor.clone()))
}

#[tonic::async_trait]
impl Alerts for AlertsService {
    async fn test(&self, _: Request<TestRequest>) -> Result<Response<TestResponse>, Status> {
        let monitor = &self.0;
        let alerts = &self.0.settings().alerts;
        let draft = Draft::new(
            "test",
            Severity::Info,
            format!("this is a test alert from {}", monitor.node),
        );
        let event = &Event::new(draft, &monitor.cluster, &monitor.node, unix_ms());
        let attempts = Target::all()
            .filter(|target| target.is_set(alerts))
            .map(|target| async move {
                // An empty text means that the alert was delivered.
                let error = match send(target, alerts, event, &monitor.node).await {
                    Ok(()) => {
                        monitor.set_fault(target.name(), None);
                        String::new()
                    }
                    Err(error) => printable(&format!("{error:#}")),
                };
                (target.name().to_owned(), error)
            });
        Ok(Response::new(TestResponse {
            errors: futures::future::join_all(attempts).await.into_iter().collect(),
        }))
    }
}
