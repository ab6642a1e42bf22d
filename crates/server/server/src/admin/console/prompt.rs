//! `/api/prompt`, which runs one command line typed by a console user.
//!
//! ```text
//!  { "database": 0, "line": "INCR \"a b\"" }  ─▶  { "reply": { "integer": "1" }, "is_of_node": false }
//! ```
//!
//! The prompt can read and modify keys and report on the server, but cannot administer it. Each
//! line runs on a new connection, so commands whose state must outlive the request are not
//! supported.

use std::sync::Arc;

use aryavarth_acl::spec::flags::{Categories, Flags};
use aryavarth_acl::spec::{CommandProperties, CommandSpec, SpecialCommand};
use aryavarth_resp::{Command, Value, split_inline};
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use serde_json::json;

use super::access::ConsoleAccess;
use super::allowed::CommandAccessKind;
use super::browser::BrowserClient;
use super::commands::MAX_BODY;
use super::json::{self, ApiError, ApiResult, Json};
use super::{Console, connection};
use crate::command::registry;

const WAITS: &str = "The prompt runs no command that waits: an element could be lost when the \
    request ends. Use the form that does not wait, such as LPOP, or XREAD without BLOCK.";
const LISTENS: &str = "The prompt cannot receive messages. Use a client.";
const HAS_STATE: &str = "Each line has a connection of its own, so the prompt runs no transaction \
    and no command about its connection. Use a client.";
const ADMINISTERS: &str = "The prompt runs only commands on named keys and indexes, and reports \
    such as INFO. For scripts, messages and administration, use a client.";
const DROPS_KEYS: &str = "The prompt drops an index only with FT.DROPINDEX, and without its keys.";

pub async fn run(
    State(console): State<Arc<Console>>,
    Extension(browser): Extension<BrowserClient>,
    body: Body,
) -> ApiResult {
    let server = console.server()?;
    let access = ConsoleAccess::for_request(&console, &server.acl, &server.config, &browser)?;
    let login = access.require_login()?;
    let body = json::read(body, MAX_BODY).await?;
    let _running = console.running.acquire().await.map_err(ApiError::unavailable)?;
    let request = json::parse(&body)?;
    let database = access.select_database(server.data.databases(), &request["database"])?;
    let mut words = Vec::new();
    split_inline(&json::to_bytes(&request["line"])?, |word| words.push(word.to_vec()))
        .map_err(|_| invalid("A quote is not closed, or no space follows it."))?;
    let spec = registry::resolve(&words[..])
        .ok_or_else(|| invalid("Unknown command. COMMAND LIST shows all names."))?;
    let effect = effect(spec, &words).map_err(ApiError::forbidden)?;
    access.check_write_allowed(effect)?;
    let login = Some((login, database));
    let command = Command::from_iter(&words);
    let replies =
        connection::execute_commands(&server, &browser, login, &[command], effect).await?;
    // Search commands query all shards, so their results are not limited to this node.
    let is_of_node = spec.is_about_all_keys && !spec.uses_search_indexes();
    let is_of_node = is_of_node && server.data.is_sharded();
    Ok(Json(json!({ "reply": replies.first().map(typed), "is_of_node": is_of_node })))
}

fn invalid(reason: &str) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, reason)
}

/// Classifies a command as a read or a write, or returns the reason why the prompt does not allow
/// it.
fn effect(spec: &CommandSpec, words: &[Vec<u8>]) -> Result<CommandAccessKind, &'static str> {
    let name = spec.full_name;
    // A container command without a subcommand is harmless, because it only replies with an error.
    let is_container =
        registry::find_by_full_name(name.as_bytes()).is_some_and(|it| it.has_subcommands());
    if spec.has_property(CommandProperties::ALLOWED_IN_CONSOLE)
        || spec.special == SpecialCommand::Help
        || is_container
    {
        return Ok(CommandAccessKind::Reads);
    }
    let waits = match spec.has_property(CommandProperties::BLOCKS_ONLY_ON_REQUEST) {
        true => words.iter().any(|word| word.eq_ignore_ascii_case(b"BLOCK")),
        false => spec.flags.contains(Flags::BLOCKING),
    };
    let is_in = |categories| spec.categories.intersects(categories);
    let keeps_keys = spec.special == SpecialCommand::DropIndex && words.len() <= 2;
    let may_remove_keys = spec.is_about_all_keys && spec.writes_all_keys() && !keeps_keys;
    if waits {
        Err(WAITS)
    } else if spec.subscribes || spec.special == SpecialCommand::Monitor {
        Err(LISTENS)
    } else if is_in(Categories::ADMIN.with(Categories::SCRIPTING).with(Categories::PUBSUB)) {
        Err(ADMINISTERS)
    } else if is_in(Categories::TRANSACTION.with(Categories::CONNECTION)) {
        Err(HAS_STATE)
    } else if spec.uses_search_indexes() && may_remove_keys {
        Err(DROPS_KEYS)
    } else if spec.key_specs.is_empty() && !spec.uses_search_indexes() {
        Err(ADMINISTERS)
    } else if spec.flags.contains(Flags::READONLY) {
        Ok(CommandAccessKind::Reads)
    } else {
        Ok(CommandAccessKind::Writes)
    }
}

/// Converts a reply to JSON that preserves its type. Integers are sent as strings because
/// JavaScript would round large ones.
fn typed(reply: &Value) -> serde_json::Value {
    match reply {
        Value::Simple(text) => json!({ "status": text }),
        Value::Integer(number) => json!({ "integer": number.to_string() }),
        Value::Array(elements) => elements.iter().map(typed).collect(),
        other => json::from_reply(other),
    }
}
