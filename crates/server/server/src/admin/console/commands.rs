//! `/api/commands`: runs the commands of the key browser.
//!
//! ```text
//!  { "database": 0, "commands": [["TYPE", "k"], …] }    ─▶  { "replies": ["hash", …] }
//!  { "database": 0, "commands": [["SCAN", …]], "node": 3 }    scans the shards led by node 3
//! ```

use std::sync::Arc;

use aryavarth_acl::Login;
use aryavarth_node::tasks;
use aryavarth_resp::{Command, ReplyDecoder, Value};
use aryavarth_topology::{Database, NodeId};
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use serde_json::json;

use super::access::ConsoleAccess;
use super::allowed::{self, CommandAccessKind};
use super::browser::BrowserClient;
use super::json::{self, ApiError, ApiResult, Json};
use super::{Console, connection};
use crate::proxy::read_at_node;
use crate::server::Server;

/// Maximum size of a request body, in bytes.
pub const MAX_BODY: usize = 1 << 20;
const MAX_COMMANDS: usize = 1000;

type Words = Vec<Vec<u8>>;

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
    let (commands, effect) = parse_commands(&request["commands"])?;
    access.check_write_allowed(effect)?;
    let database = access.select_database(server.data.databases(), &request["database"])?;
    let replies = match (request["node"].as_u64(), &commands[..]) {
        (None, _) => {
            let commands: Vec<Command> = commands.iter().map(Command::from_iter).collect();
            connection::execute_commands(
                &server,
                &browser,
                Some((login, database)),
                &commands,
                effect,
            )
            .await?
        }
        (Some(node), [scan]) if scan[0] == b"SCAN" => {
            if !access.may_run_command_in_db(database, scan) {
                return Err(ApiError::forbidden("The user has no permission for SCAN."));
            }
            vec![scan_at(&server, NodeId(node), (login, database), scan).await?]
        }
        _ => return Err(ApiError::malformed()),
    };
    Ok(Json(json!({ "replies": replies.iter().map(json::from_reply).collect::<Vec<_>>() })))
}

/// Parses the commands and checks them against the allowlist. Returns them along with whether any
/// of them writes.
fn parse_commands(
    commands: &serde_json::Value,
) -> Result<(Vec<Words>, CommandAccessKind), ApiError> {
    let commands = commands.as_array().filter(|commands| commands.len() <= MAX_COMMANDS);
    let mut parsed = Vec::new();
    let mut effect = CommandAccessKind::Reads;
    for command in commands.ok_or_else(ApiError::malformed)? {
        let words = command.as_array().ok_or_else(ApiError::malformed)?;
        let words = words.iter().map(json::to_bytes).collect::<Result<Words, ApiError>>()?;
        let refused = || ApiError::forbidden("The console does not run this command.");
        effect = effect.max(allowed::classify_command(&words).ok_or_else(refused)?);
        parsed.push(words);
    }
    Ok((parsed, effect))
}

/// Runs `SCAN` on a specific node, since it has no key by which it could be routed. That node
/// checks the user's permissions again.
async fn scan_at(
    server: &Arc<Server>,
    node: NodeId,
    (login, database): (Login, Database),
    scan: &Words,
) -> Result<Value, ApiError> {
    let cluster = server.cluster.as_deref().filter(|_| server.data.is_sharded());
    let cluster = cluster.ok_or_else(ApiError::malformed)?;
    let user = login.cached_user().name().into();
    let request = Command::from_iter(scan).to_resp_bytes();
    let read = read_at_node(Arc::clone(server), node, (user, database), request);
    let read = async move { tokio::time::timeout(connection::TIMEOUT, read).await.ok().flatten() };
    let silent = || ApiError::unavailable(format!("Node {node} does not answer."));
    let reply = tasks::spawn_on(&cluster.runtime, read).await.ok().flatten().ok_or_else(silent)?;
    if reply.len() > connection::MAX_REPLIES {
        return Err(connection::reply_too_large_error(CommandAccessKind::Reads));
    }
    ReplyDecoder::default().decode(&mut &reply[..]).ok().flatten().ok_or_else(silent)
}
