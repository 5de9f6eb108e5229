//! The routes of the HTTP server. All of them are read-only.

use std::convert::Infallible;

use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::header::{CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use holdfast_health::status as report;
use holdfast_health::status::Health;
use holdfast_system::clock::unix_ms;
use serde::Deserialize;

use super::{Site, access, metrics};
use crate::events::time::parse_since;

const NO_STATUS: &str = "the daemon is starting or has not produced a status for five seconds";

const SCRIPT: &str = "text/javascript; charset=utf-8";
/// Each file of the page with its path and media type.
const PAGE: [(&str, &str, &str); 8] = [
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/page.css", "text/css; charset=utf-8", include_str!("page/page.css")),
    ("/text.js", SCRIPT, include_str!("page/text.js")),
    ("/status.js", SCRIPT, include_str!("page/status.js")),
    ("/history.js", SCRIPT, include_str!("page/history.js")),
    ("/plot.js", SCRIPT, include_str!("page/plot.js")),
    ("/page.js", SCRIPT, include_str!("page/page.js")),
    ("/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
];

pub(super) fn router(site: &Site) -> Router {
    let mut router = Router::new()
        .route("/health", get(health))
        .route("/active", get(active))
        .route("/metrics", get(metrics))
        .route("/api/status", get(status))
        .route("/api/events", get(events))
        .route("/api/traffic", get(traffic));
    for (path, media_type, text) in PAGE {
        router = router.route(path, get(async move || ([(CONTENT_TYPE, media_type)], text)));
    }
    let paths = "Not found. The paths are /, /health, /active, /metrics, /api/status, /api/events and /api/traffic.\n";
    router
        .fallback(async move || (StatusCode::NOT_FOUND, paths))
        .layer(from_fn_with_state(site.clone(), access::guard))
        .with_state(site.clone())
}

/// Builds the answer to a load balancer's check: 200 if it passes and 503 if not, with `word` as the body.
fn check_response(passes: bool, word: &str) -> Response {
    let code = if passes {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (code, format!("{word}\n")).into_response()
}

#[derive(Deserialize)]
struct HealthQuery {
    /// If this parameter is present, with any value, a degraded cluster fails the check too.
    strict: Option<String>,
}

async fn health(State(site): State<Site>, Query(query): Query<HealthQuery>) -> Response {
    let worst_passing = if query.strict.is_some() {
        Health::Ok
    } else {
        Health::Degraded
    };
    match site.monitor.snapshot().map(|snapshot| snapshot.assessment.health) {
        Some(health) => check_response(health <= worst_passing, health.as_str()),
        None => check_response(false, "unknown"),
    }
}

async fn active(State(site): State<Site>) -> Response {
    let is_active = site.monitor.roles.is_active();
    check_response(is_active, if is_active { "active" } else { "not active" })
}

async fn metrics(State(site): State<Site>) -> impl IntoResponse {
    let certificate = site.credentials.borrow().certificate.clone();
    let text = metrics::render(site.monitor, certificate);
    ([(CONTENT_TYPE, metrics::MEDIA_TYPE)], text)
}

async fn status(State(site): State<Site>) -> Response {
    match site.monitor.snapshot() {
        Some(snapshot) => Json(report::json_with(&snapshot.status, &snapshot.assessment)).into_response(),
        None => (
            StatusCode::SERVICE_UNAVAILABLE,
            Json(report::json_without_daemon(NO_STATUS)),
        )
            .into_response(),
    }
}

#[derive(Deserialize)]
struct EventsQuery {
    since: Option<String>,
    /// Kinds, separated by commas.
    kind: Option<String>,
    /// Only this many of the newest events are returned.
    limit: Option<usize>,
}

async fn events(State(site): State<Site>, Query(query): Query<EventsQuery>, headers: HeaderMap) -> Response {
    // With a relative `since`, the answer also changes with time.
    let version = query
        .since
        .is_none()
        .then(|| [(ETAG, format!("\"{}\"", site.monitor.journal.version()))]);
    if let Some([(_, tag)]) = &version
        && headers.get(IF_NONE_MATCH).is_some_and(|known| known == tag)
    {
        return (StatusCode::NOT_MODIFIED, version, ()).into_response();
    }
    let since_ms = match query.since.map(|since| parse_since(&since, unix_ms())).transpose() {
        Ok(since_ms) => since_ms.unwrap_or(0),
        Err(error) => return (StatusCode::BAD_REQUEST, format!("since: {error}\n")).into_response(),
    };
    // The journal's lock is held only while filtering by time. The filter by kind runs outside the lock, because a
    // client chooses its cost through the length of the list.
    let mut entries = site.monitor.journal.select(|entry| entry.unix_ms >= since_ms);
    if let Some(kinds) = &query.kind {
        let kinds: std::collections::HashSet<&str> = kinds.split(',').collect();
        entries.retain(|entry| kinds.contains(entry.kind.as_str()));
    }
    let skipped = entries.len().saturating_sub(query.limit.unwrap_or(usize::MAX));
    // The body is produced as the client reads it, so a stalled client holds no copy of the history.
    let elements = entries.into_iter().skip(skipped).enumerate();
    let elements = elements.map(|(index, entry)| [if index == 0 { "\n" } else { ",\n" }, &entry.record.event].concat());
    let parts = ["[".to_owned()].into_iter().chain(elements).chain(["\n]\n".to_owned()]);
    let body = Body::from_stream(futures::stream::iter(parts.map(Ok::<_, Infallible>)));
    ([(CONTENT_TYPE, "application/json")], version, body).into_response()
}

#[derive(Deserialize)]
struct TrafficQuery {
    /// Only this many of the newest points are returned.
    limit: Option<usize>,
}

async fn traffic(State(site): State<Site>, Query(query): Query<TrafficQuery>) -> Response {
    Json(site.monitor.traffic.points(query.limit.unwrap_or(usize::MAX))).into_response()
}
