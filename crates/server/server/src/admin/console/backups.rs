//! `/api/backups`: the backups in the storage of `backup-to`, and the times that they can restore.
//!
//! The answer comes from the names of the objects, as that of `aryavarth backups --list-only`. A
//! listing can outlast a request, so it runs in the background, and a request gets the last one.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_backup::{Full, History, Plan};
use aryavarth_base::clock;
use axum::Extension;
use axum::extract::State;
use serde_json::{Value, json};

use super::Console;
use super::access::Access;
use super::browser::Browser;
use super::json::{Answer, Json};
use crate::backup::Destination;

/// A listing costs requests to the storage. The pause after it is at least this long, and
/// [`PAUSE_FACTOR`] times its duration.
const MIN_PAUSE: Duration = Duration::from_secs(10);
const PAUSE_FACTOR: u32 = 20;
/// Only the newest are shown.
const MAX_HISTORIES: usize = 20;
const MAX_FULLS: usize = 200;

#[derive(Default)]
pub struct Listing {
    /// By the monotonic clock. `Duration::MAX` while a listing runs.
    due: Duration,
    /// The last listing that has succeeded.
    found: Value,
    error: Option<String>,
}

pub async fn show(
    State(console): State<Arc<Console>>,
    Extension(browser): Extension<Browser>,
) -> Answer {
    let server = console.server()?;
    let access = Access::of(&console, &server.acl, &server.config, &browser)?;
    let Some(destination) = server.backups.destination.get() else { return Ok(Json(Value::Null)) };
    let mut listing = console.backups.lock();
    if clock::monotonic() >= listing.due {
        let console = Arc::clone(&console);
        let destination = Arc::clone(destination);
        // Not a task of this runtime: its end would wait for the storage.
        let thread = std::thread::Builder::new().name("aryavarth-listing".to_owned());
        match thread.spawn(move || list(&console, &destination)) {
            Ok(_) => listing.due = Duration::MAX,
            Err(error) => listing.error = Some(error.to_string()),
        }
    }
    let config = server.config.current();
    let url = config.backup_to.reveal().filter(|_| access.permits(&["CONFIG", "GET", "backup-to"]));
    Ok(Json(json!({
        "url": url,
        "every_seconds": config.backup_every.0.as_secs(),
        "lag_seconds": config.backup_lag.0.as_secs(),
        "keep_seconds": config.backup_keep.0.as_secs(),
        "listing": listing.found,
        "error": listing.error,
    })))
}

fn list(console: &Console, destination: &Destination) {
    let began = clock::monotonic();
    let time = clock::unix_millis();
    let found = destination.histories().map(|(own, all)| {
        let histories = all.iter().rev().take(MAX_HISTORIES).map(describe).collect::<Value>();
        json!({ "time": time, "own": own, "count": all.len(), "histories": histories })
    });
    let now = clock::monotonic();
    let mut listing = console.backups.lock();
    listing.due = now + MIN_PAUSE.max(now.saturating_sub(began) * PAUSE_FACTOR);
    listing.error = found.map(|found| listing.found = found).err().map(|error| error.to_string());
}

/// Times are milliseconds since 1970.
fn describe(History { id, catalog, .. }: &History) -> Value {
    let row = |state: &'static str| move |full: &Full| (full.time, full.attempt.shard, state);
    let mut fulls: Vec<_> = catalog.fulls.iter().map(row("complete")).collect();
    fulls.extend(catalog.broken.iter().map(row("lacks a piece")));
    fulls.extend(catalog.unfinished().map(|it| (it.began, it.shard, "running or interrupted")));
    fulls.sort_unstable();
    let spans = Plan::windows(catalog).into_iter().map(|span| json!([span.start(), span.end()]));
    json!({
        "id": id,
        "spans": spans.collect::<Value>(),
        "full_count": fulls.len(),
        "fulls": fulls.iter().rev().take(MAX_FULLS).collect::<Vec<_>>(),
    })
}
