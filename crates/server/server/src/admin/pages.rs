//! The routes of the admin endpoint.
//!
//! | path | response |
//! |---|---|
//! | `/`, `/console/…`, `/api/…` | the web console |
//! | `/healthz` | 200 if writes are possible now or without a restart, otherwise 503 with the reason |
//! | `/readyz` | 200 if the server is ready for clients, otherwise 503 with the reason, such as leaderless shards |
//! | `/metrics` | the Prometheus metrics |
//! | `/status` | the state of the server, as JSON |

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::{from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use super::console::Console;
use super::health::{Health, ProbeResult};
use super::{ServerSlot, hosts, metrics, plain_text, status};

/// The content type of `/metrics`.
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The content security policy. Pages may only load resources from this endpoint, and cannot run
/// inline scripts, inject strings as HTML, or be embedded in a frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'; require-trusted-types-for 'script'";

pub fn router(slot: ServerSlot, console: &Arc<Console>) -> Router {
    console
        .router()
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/status", get(status_page))
        .layer(from_fn_with_state(slot.clone(), hosts::check_host_header))
        .layer(map_response(with_headers))
        .with_state(slot)
}

/// Adds the headers that disable caching and content sniffing, and set the content security policy.
async fn with_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    response
}

async fn healthz(State(slot): State<ServerSlot>) -> Response {
    answer(Health::check(&slot).liveness())
}

async fn readyz(State(slot): State<ServerSlot>) -> Response {
    answer(Health::check(&slot).readiness())
}

fn answer(verdict: ProbeResult) -> Response {
    match verdict {
        Ok(word) => (StatusCode::OK, format!("{word}\n")).into_response(),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}

/// Ensures that only one request renders the metrics at a time. The others wait for this lock, so a
/// client that disconnects while waiting leaves no queued work behind.
static RENDERING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

async fn metrics(State(slot): State<ServerSlot>, headers: HeaderMap) -> Response {
    let accepted = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
    // Collecting the metrics may block on the disk. Render them on a blocking thread, so that this
    // thread can keep answering health probes.
    let turn = RENDERING.lock().await;
    let render = move || {
        let _turn = turn;
        metrics::render_open_metrics(&slot)
    };
    let text = tokio::task::spawn_blocking(render).await;
    match text.unwrap_or(Err(std::fmt::Error)) {
        Ok(text) if accepted.is_some_and(plain_text::prefers_plain_text) => {
            let text = plain_text::from_open_metrics(&text);
            ([(CONTENT_TYPE, plain_text::CONTENT_TYPE)], text).into_response()
        }
        Ok(text) => ([(CONTENT_TYPE, OPEN_METRICS)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

async fn status_page(State(slot): State<ServerSlot>) -> Response {
    let object = status::status_json(&slot).to_string();
    ([(CONTENT_TYPE, "application/json")], object).into_response()
}
