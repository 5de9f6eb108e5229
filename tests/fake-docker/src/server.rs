//! Serves HTTP on the socket, with the faults that requests meet.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Query;
use futures::{StreamExt as _, future};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rand::RngExt as _;
use serde_json::{Value, json};
use tokio::net::UnixListener;

use crate::api::Call;
use crate::{Docker, Faults, Refusal};

type AnyError = Box<dyn std::error::Error + Send + Sync>;

impl Docker {
    /// Serves until the runtime ends.
    pub fn listen(self: &Arc<Self>, socket: &Path) -> io::Result<()> {
        let (listener, this) = (UnixListener::bind(socket)?, self.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                this.state().traffic += 1;
                let this = this.clone();
                // Docker completes a request even if its client hangs up.
                let answer = service_fn(move |request| {
                    let task = tokio::spawn(this.clone().answer(request));
                    async { task.await? }
                });
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), answer));
            }
        });
        Ok(())
    }

    async fn delay(&self) -> Result<(), AnyError> {
        if self.state().draws(Faults::Delays, 5) {
            let ms = self.state().random.random_range(0..300);
            self.sleep(ms).await;
        }
        let ready = self.ready().await;
        self.state().traffic += 1;
        Ok(ready.map_err(|_| "the engine is down")?)
    }

    /// A stop is left out, because it waits for containerd only after it has sent its signal.
    fn waits_for_containerd(&self, call: &Call<'_>) -> bool {
        match call.path[..] {
            ["containers", "json" | "create"] | ["images", ..] => self.state().has_containerd_store,
            ["version"] | ["exec", _, "start"] | ["containers", _, "start" | "kill"] => true,
            ["containers", _] => call.method == "DELETE",
            _ => false,
        }
    }

    async fn answer(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Body>, AnyError> {
        let ((head, body), arrived_ms) = (request.into_parts(), self.state().now());
        let call = Call {
            method: head.method.as_str(),
            path: head
                .uri
                .path()
                .split('/')
                .skip(1)
                .skip_while(|it| it.starts_with("v1."))
                .collect(),
            query: Query::<BTreeMap<String, String>>::try_from_uri(&head.uri)?.0,
            body: serde_json::from_slice(&body.collect().await?.to_bytes()).unwrap_or_default(),
            arrived_ms,
        };
        self.delay().await?;
        if self.waits_for_containerd(&call) {
            self.containerd_ready().await.map_err(|_| "the engine is down")?;
        }
        let fails = self.state().draws(Faults::Failures, 30);
        let outcome = match call.path[..] {
            _ if fails => Err(Refusal::Failed),
            ["events"] => return Ok(Response::new(self.events(&call))),
            ["containers", name, "stop"] => self
                .stop(name, call.time("t").unwrap_or(10_000))
                .await
                .map(|()| (204, Value::Null)),
            _ => self.state().perform(&call),
        };
        if call.path == ["containers", "json"] {
            let takes_ms = self.state().list_takes_ms;
            self.sleep(takes_ms).await;
        }
        self.delay().await?;
        let (status, body) = outcome.unwrap_or_else(|it| (it as u16, json!({"message": format!("{it:?}")})));
        let body = if body.is_null() || status == 304 {
            String::new()
        } else {
            body.to_string()
        };
        Ok(Response::builder().status(status).body(body.into())?)
    }

    fn events(&self, call: &Call<'_>) -> Body {
        let (all, label) = (
            self.state()
                .subscribe(call.time("since").unwrap_or(u64::MAX), call.time("until")),
            call.filter("label"),
        );
        let chosen = all.filter(move |it| {
            future::ready(
                label
                    .as_ref()
                    .is_none_or(|label| it["Actor"]["Attributes"][label].is_string()),
            )
        });
        Body::from_stream(chosen.map(|event| io::Result::Ok(format!("{event}\n"))))
    }
}
