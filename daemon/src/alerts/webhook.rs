//! Posts one event to the webhook. No error may quote the URL's path or the token, and redirects are not followed.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use holdfast_config::monitoring::{Secret, Webhook};
use http_body_util::Full;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use hyper::{Request, Uri};
use hyper_rustls::{ConfigBuilderExt as _, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore};

use crate::events::journal::Entry;

pub(super) async fn post(webhook: &Webhook, entry: &Entry, sender: &str) -> anyhow::Result<()> {
    let uri: Uri = webhook.url.expose().parse().context("the URL is invalid")?;
    let host = uri.host().unwrap_or_default().to_owned();
    let (webhook, is_tls) = (webhook.clone(), uri.scheme_str() == Some("https"));
    // The files are read for each attempt, so a renewed token or CA needs no reload.
    let (tls, token) = tokio::task::spawn_blocking(move || read_files(&webhook, is_tls)).await??;
    let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
    let client = Client::builder(TokioExecutor::new())
        .pool_max_idle_per_host(0)
        .build(connector.enable_http1().build());

    let mut event = entry.event();
    event.details.insert("sent_by".into(), sender.into());
    // Slack, Mattermost and similar services show this key.
    let text = super::text::for_chat(&event);
    event.details.insert("text".into(), text.into());
    let mut request = Request::post(uri)
        .header(CONTENT_TYPE, "application/json")
        .header(USER_AGENT, concat!("holdfast/", env!("CARGO_PKG_VERSION")))
        .header("Idempotency-Key", &event.id);
    if let Some(token) = token {
        request = request.header(AUTHORIZATION, format!("Bearer {}", token.expose()));
    }
    let request = request.body(Full::new(Bytes::from(serde_json::to_vec(&event)?)))?;
    let response = client.request(request).await.map_err(|error| {
        let error = anyhow::Error::new(error);
        anyhow::anyhow!("the request to {host} failed: {}", error.root_cause())
    })?;
    ensure!(response.status().is_success(), "{host} answered {}", response.status());
    Ok(())
}

fn read_files(webhook: &Webhook, is_tls: bool) -> anyhow::Result<(ClientConfig, Option<Secret>)> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let builder = match webhook.authorities()? {
        None if is_tls => builder
            .with_native_roots()
            .context("the system has no CA certificates; install ca-certificates or set `alerts.webhook_ca`")?,
        authorities => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(authorities.unwrap_or_default());
            builder.with_root_certificates(roots)
        }
    };
    Ok((builder.with_no_client_auth(), webhook.token()?))
}
