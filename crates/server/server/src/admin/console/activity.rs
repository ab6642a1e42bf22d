//! `/api/activity`, which reports this node's slow commands, busiest keys and clients.
//!
//! Durations, counts and command names are public, as in `/metrics`. Data that clients have
//! supplied is shown only to users who may run the command that would otherwise reveal it.

use std::cmp::Reverse;
use std::sync::Arc;

use aryavarth_acl::AclStore;
use aryavarth_connections::clients::{Client, Clients};
use aryavarth_connections::stats::diagnostics::Diagnostics;
use aryavarth_connections::stats::latency::SlowCommand;
use aryavarth_settings::LiveConfig;
use axum::Extension;
use axum::extract::State;
use serde_json::{Value, json};

use super::Console;
use super::access::ConsoleAccess;
use super::browser::BrowserClient;
use super::json::{self, ApiResult, Json};

const MAX_SLOW_COMMANDS: usize = 128;
const MAX_CLIENTS: usize = 200;

pub async fn get_activity(
    State(console): State<Arc<Console>>,
    Extension(browser): Extension<BrowserClient>,
) -> ApiResult {
    let server = console.server()?;
    let access = ConsoleAccess::for_request(&console, &server.acl, &server.config, &browser)?;
    let busy_keys = access.may_run_command(&["MONITOR"]).then(|| console.history.lock().hot_keys());
    Ok(Json(json!({
        "slow": slow_commands(&server.config, &server.diagnostics, &access),
        "clients": clients(&server.acl, &server.clients, &access),
        "busy_keys": busy_keys,
    })))
}

fn slow_commands(config: &LiveConfig, diagnostics: &Diagnostics, access: &ConsoleAccess) -> Value {
    let has_details = access.may_read_all_values(&["SLOWLOG", "GET"]);
    let row = |slow: &SlowCommand| {
        let mut row = json!({
            "id": slow.id,
            "time": slow.at,
            "microseconds": slow.took.as_micros() as u64,
            "command": slow.command,
        });
        if has_details {
            row["words"] = slow.args.args().iter().map(json::from_bytes).collect();
            row["address"] = json!(slow.peer);
            row["user"] = json!(slow.user);
        }
        row
    };
    json!({
        "threshold": config.hot_settings().slowlog_threshold().map(|from| from.as_micros() as u64),
        "detailed": has_details,
        "rows": diagnostics.slow_log().latest_entries(MAX_SLOW_COMMANDS).iter().map(row).collect::<Value>(),
    })
}

/// Describes the clients that have sent the most bytes.
fn clients(acl: &AclStore, clients: &Clients, access: &ConsoleAccess) -> Value {
    let has_details = access.may_run_command(&["CLIENT", "LIST"]);
    let row = |client: &Arc<Client>| {
        let mut row = json!({
            "id": client.id().0.to_string(),
            "age": client.age().as_secs(),
            "idle": client.idle_time().as_secs(),
            "received": client.traffic().received,
            "sent": client.traffic().sent,
            "last_command": client.last_command(acl.commands),
            "memory": client.memory_usage(),
            "blocked": client.is_blocked(),
        });
        if has_details {
            let names = client.names();
            row["address"] = json!(client.origin().peer_address());
            row["user"] = json!(names.user);
            row["name"] = json!(names.name);
        }
        row
    };
    let mut all = clients.all();
    // Cache the sort keys, because the counters can change concurrently during the sort.
    all.sort_by_cached_key(|client| Reverse(client.traffic().received));
    json!({
        "count": all.len(),
        "detailed": has_details,
        "rows": all.iter().take(MAX_CLIENTS).map(row).collect::<Value>(),
    })
}
