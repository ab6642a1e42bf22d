//! `/api/backups`, which lists the backups at the `backup-to` destination and the points in time
//! that they can restore.
//!
//! Like `aryavarth backups --list-only`, it relies on object names alone. Listing the storage can
//! take longer than an HTTP request is allowed to, so it runs in the background and each request
//! receives the most recent result.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_backup::{BackupHistory, FullBackup, RestorePlan};
use aryavarth_base::clock;
use axum::Extension;
use axum::extract::State;
use serde_json::{Value, json};

use super::Console;
use super::access::ConsoleAccess;
use super::browser::BrowserClient;
use super::json::{ApiResult, Json};
use crate::backup::BackupDestination;

/// Minimum delay between two listings of the backups, because each listing sends requests to object
/// storage. The delay is also at least [`PAUSE_FACTOR`] times the duration of the previous listing.
const MIN_PAUSE: Duration = Duration::from_secs(10);
const PAUSE_FACTOR: u32 = 20;
/// Maximum number of backup histories to show, newest first.
const MAX_HISTORIES: usize = 20;
const MAX_FULLS: usize = 200;

#[derive(Default)]
pub struct BackupListingCache {
    /// The monotonic time at which the next listing is due, or `Duration::MAX` while one is
    /// running.
    due: Duration,
    /// The result of the last successful listing.
    found: Value,
    error: Option<String>,
}

pub async fn get_backups(
    State(console): State<Arc<Console>>,
    Extension(browser): Extension<BrowserClient>,
) -> ApiResult {
    let server = console.server()?;
    let access = ConsoleAccess::for_request(&console, &server.acl, &server.config, &browser)?;
    let Some(destination) = server.backups.destination.get() else { return Ok(Json(Value::Null)) };
    let mut listing = console.backups.lock();
    if clock::monotonic_now() >= listing.due {
        let console = Arc::clone(&console);
        let destination = Arc::clone(destination);
        // Use a plain thread instead of a blocking task. The runtime waits for blocking tasks when
        // it shuts down, so a slow request to object storage would delay the shutdown.
        let thread = std::thread::Builder::new().name("aryavarth-listing".to_owned());
        match thread.spawn(move || list(&console, &destination)) {
            Ok(_) => listing.due = Duration::MAX,
            Err(error) => listing.error = Some(error.to_string()),
        }
    }
    let config = server.config.snapshot();
    let url = config
        .backup_to
        .reveal()
        .filter(|_| access.may_run_command(&["CONFIG", "GET", "backup-to"]));
    Ok(Json(json!({
        "url": url,
        "every_seconds": config.backup_every.0.as_secs(),
        "lag_seconds": config.backup_lag.0.as_secs(),
        "keep_seconds": config.backup_keep.0.as_secs(),
        "listing": listing.found,
        "error": listing.error,
    })))
}

fn list(console: &Console, destination: &BackupDestination) {
    let began = clock::monotonic_now();
    let time = clock::unix_millis();
    let found = destination.histories().map(|(own, all)| {
        let histories = all.iter().rev().take(MAX_HISTORIES).map(describe).collect::<Value>();
        json!({ "time": time, "own": own, "count": all.len(), "histories": histories })
    });
    let now = clock::monotonic_now();
    let mut listing = console.backups.lock();
    listing.due = now + MIN_PAUSE.max(now.saturating_sub(began) * PAUSE_FACTOR);
    listing.error = found.map(|found| listing.found = found).err().map(|error| error.to_string());
}

/// Describes a backup history as JSON, with times in milliseconds since the Unix epoch.
fn describe(BackupHistory { id, catalog, .. }: &BackupHistory) -> Value {
    let row = |state: &'static str| move |full: &FullBackup| (full.time, full.attempt.shard, state);
    let mut fulls: Vec<_> = catalog.fulls.iter().map(row("complete")).collect();
    fulls.extend(catalog.broken.iter().map(row("lacks a piece")));
    fulls.extend(
        catalog.unfinished_attempts().map(|it| (it.began, it.shard, "running or interrupted")),
    );
    fulls.sort_unstable();
    let spans = RestorePlan::restorable_time_ranges(catalog)
        .into_iter()
        .map(|span| json!([span.start(), span.end()]));
    json!({
        "id": id,
        "spans": spans.collect::<Value>(),
        "full_count": fulls.len(),
        "fulls": fulls.iter().rev().take(MAX_FULLS).collect::<Vec<_>>(),
    })
}
