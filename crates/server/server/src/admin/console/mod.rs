//! The web console's routes and their shared state.
//!
//! | path | serves | module |
//! |---|---|---|
//! | `/`, `/console/…` | the static files in `web/` | `assets` |
//! | `/api/history`, `/api/history/minute` | the metrics history of all nodes | `nodes`, `history`, `series` |
//! | `/api/events` | the events of all nodes | `nodes`, `events` |
//! | `/api/backups` | the backups and their restore windows | `backups` |
//! | `/api/cluster` | `CLUSTER STATUS` | `cluster` |
//! | `/api/activity` | slow commands, busiest keys, clients | `activity` |
//! | `/api/session` | the current user; `POST` logs in, `DELETE` logs out | `login`, `sessions` |
//! | `/api/commands` | the key browser's commands | `commands`, `allowed`, `connection` |
//! | `/api/prompt` | a command typed by the user | `prompt` |
//!
//! The `browser` module rejects cross-site requests, and `access` determines which user a request
//! runs as.
//!
//! # Invariants
//! - Keys are read and modified only through commands on a client connection, with that user's
//!   permissions.
//! - An anonymous request never receives a key, a value or a command argument.

mod access;
mod activity;
mod allowed;
mod assets;
mod backups;
mod browser;
mod cluster;
mod commands;
mod connection;
mod events;
mod history;
mod json;
mod login;
mod nodes;
mod prompt;
mod series;
mod sessions;

pub use browser::ConnectionAddresses;

use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::routing::{get, post};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use self::history::MetricsHistory;
use self::json::ApiError;
use self::sessions::Sessions;
use super::ServerSlot;
use crate::server::Server;

/// Maximum number of console requests that can run commands concurrently.
const MAX_RUNNING: usize = 4;

pub struct Console {
    slot: ServerSlot,
    sessions: Mutex<Sessions>,
    history: Mutex<MetricsHistory>,
    cluster_status: cluster::ClusterStatusCache,
    others: nodes::PeerTimeSeriesCache,
    backups: Mutex<backups::BackupListingCache>,
    running: Semaphore,
}

impl Console {
    pub(super) fn new(slot: ServerSlot) -> Arc<Console> {
        Arc::new(Console {
            slot,
            sessions: Mutex::default(),
            history: Mutex::default(),
            cluster_status: cluster::ClusterStatusCache::default(),
            others: nodes::PeerTimeSeriesCache::default(),
            backups: Mutex::default(),
            running: Semaphore::new(MAX_RUNNING),
        })
    }

    pub(super) fn router(self: &Arc<Console>) -> Router<ServerSlot> {
        Router::new()
            .route("/api/history", get(nodes::get_last_hour_metrics))
            .route("/api/history/minute", get(nodes::get_last_minute_metrics))
            .route("/api/events", get(nodes::get_events))
            .route("/api/backups", get(backups::get_backups))
            .route("/api/cluster", get(cluster::get_cluster_status))
            .route("/api/activity", get(activity::get_activity))
            .route(
                "/api/session",
                get(login::get_current_user).post(login::log_in).delete(login::log_out),
            )
            .route("/api/commands", post(commands::run))
            .route("/api/prompt", post(prompt::run))
            .route_layer(from_fn(browser::identify_browser))
            .route("/", get(assets::index))
            .route("/console/{name}", get(assets::file))
            .route_layer(from_fn_with_state(Arc::clone(self), browser::enforce_console_setting))
            .with_state(Arc::clone(self))
    }

    /// Continuously records metrics and events into the history. Never returns.
    pub(super) async fn record_history(self: Arc<Console>) {
        tokio::join!(history::record_metrics(Arc::clone(&self)), events::record_events(self));
    }

    /// Encodes the metrics and events recorded since `since_unix_seconds`, for sending
    /// to another node.
    pub(super) fn encode_metrics_and_events(&self, since_unix_seconds: u64) -> String {
        self.history.lock().series.encode(since_unix_seconds)
    }

    fn server(&self) -> Result<Arc<Server>, ApiError> {
        let absent =
            || ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "The server is not running.");
        self.slot.server().ok_or_else(absent)
    }
}
