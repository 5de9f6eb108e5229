//! Posts one event to a webhook. No error may quote the URL's path or the token, and redirects are not followed.

use anyhow::{Context as _, ensure};
use holdfast_config::monitoring::Webhook;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Certificate, Client, Proxy, RequestBuilder, Url, redirect};

use crate::events::Event;

pub(super) async fn post(webhook: &Webhook, proxy: Option<&str>, event: &Event, sender: &str) -> anyhow::Result<()> {
    let url: Url = webhook.url.expose().parse().context("the URL is invalid")?;
    let host = url.host_str().unwrap_or_default().to_owned();
    let webhook = webhook.clone();
    let proxy = proxy.map(str::to_owned);
    // The files are read for each attempt, so a renewed token or CA needs no reload.
    let request = tokio::task::spawn_blocking(move || prepare(&webhook, url, proxy)).await??;

    let mut body = serde_json::to_value(event)?;
    body["sent_by"] = sender.into();
    // Slack, Mattermost and similar services show this key.
    body["text"] = super::text::for_chat(event).into();
    let request = request
        .header(CONTENT_TYPE, "application/json")
        .header("Idempotency-Key", &event.id)
        .body(body.to_string());
    let response = request.send().await.map_err(|error| {
        anyhow::anyhow!(
            "the request to {host} failed: {}",
            anyhow::Error::new(error.without_url()).root_cause()
        )
    })?;
    ensure!(response.status().is_success(), "{host} answered {}", response.status());
    Ok(())
}

/// Builds the client and a request without a body. It reads the CA and token files, so it may block.
fn prepare(webhook: &Webhook, url: Url, proxy: Option<String>) -> anyhow::Result<RequestBuilder> {
    // reqwest takes the default provider of the process.
    holdfast_config::tls::provider();
    // A proxy in the daemon's environment is ignored, because it may be meant only for the archive.
    let mut builder = Client::builder()
        .no_proxy()
        .redirect(redirect::Policy::none())
        .user_agent(concat!("holdfast/", env!("CARGO_PKG_VERSION")));
    let authorities = webhook.authorities()?;
    let needs_tls = url.scheme() == "https" || proxy.as_ref().is_some_and(|proxy| proxy.starts_with("https:"));
    // Use the system's CA certificates only for TLS without `webhook_ca`. Plain HTTP then works on a machine that has
    // none.
    if authorities.is_some() || !needs_tls {
        let certificates = authorities.iter().flatten().map(|der| Certificate::from_der(der));
        builder = builder.tls_certs_only(certificates.collect::<Result<Vec<_>, _>>()?);
    }
    if let Some(proxy) = proxy {
        builder = builder.proxy(Proxy::all(proxy)?);
    }
    let client = builder
        .build()
        .context("cannot load the CA certificates; install ca-certificates or set `alerts.webhook_ca`")?;
    Ok(match webhook.token()? {
        Some(token) => client.post(url).bearer_auth(token.expose()),
        None => client.post(url),
    })
}
