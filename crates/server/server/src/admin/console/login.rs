//! `/api/session`, which logs console users in and out.

use std::sync::Arc;

use aryavarth_acl::PasswordDigest;
use aryavarth_base::clock;
use aryavarth_resp::{ErrorKind, Value, cmd};
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use serde_json::json;

use super::access::{ConsoleAccess, authorize_login, check_logins_allowed};
use super::allowed::CommandAccessKind;
use super::browser::BrowserClient;
use super::json::{self, ApiError, ApiResult, Json};
use super::sessions::Credentials;
use super::{Console, connection};
use crate::server::build::random_id;

/// Maximum size of a login request's body, in bytes.
const MAX_BODY: usize = 8 << 10;

/// Returns the current user and the server properties that the key browser needs.
pub async fn get_current_user(
    State(console): State<Arc<Console>>,
    Extension(browser): Extension<BrowserClient>,
) -> ApiResult {
    let server = console.server()?;
    let access = ConsoleAccess::for_request(&console, &server.acl, &server.config, &browser)?;
    Ok(Json(json!({
        "user": access.login().map(|login| json::from_bytes(login.cached_user().name())),
        "logged_in": matches!(access, ConsoleAccess::User(_)),
        "databases": server.data.databases().all().count(),
        "sharded": server.data.is_sharded(),
    })))
}

pub async fn log_in(
    State(console): State<Arc<Console>>,
    Extension(browser): Extension<BrowserClient>,
    body: Body,
) -> ApiResult {
    let request = json::parse(&json::read(body, MAX_BODY).await?)?;
    let user = json::to_bytes(&request["user"])?;
    let password = json::to_bytes(&request["password"])?;
    let server = console.server()?;
    check_logins_allowed(&server.config)?;
    // Send a real `AUTH` command, so that failed attempts are throttled and appear in `ACL LOG`
    // like those of any client.
    let auth = cmd("AUTH").arg(&user).arg(&password);
    match connection::execute_commands(&server, &browser, None, &[auth], CommandAccessKind::Reads)
        .await?
        .first()
    {
        Some(reply) if reply.is_ok() => {}
        Some(Value::Error(error)) if error.kind() != ErrorKind::WrongPassword => {
            return Err(ApiError::forbidden(error.to_string()));
        }
        _ => return Err(ApiError::forbidden("Wrong user or password.")),
    }
    // Verify the credentials locally too. A successful `AUTH` does not prove that they are valid on
    // this node, because a follower forwards `AUTH` to the leader if it cannot accept the
    // credentials itself.
    let login = server.acl.authenticate(&user, &password).map_err(|_| {
        ApiError::forbidden("Only the leader has this user and password. Use the leader's console.")
    })?;
    authorize_login(&server.config, &browser, &login)?;
    let token = random_id().map_err(ApiError::unavailable)?;
    server
        .diagnostics
        .event_log()
        .log_console_login(&String::from_utf8_lossy(&user), browser.ends.peer);
    let credentials = Credentials { user, password: PasswordDigest::from_password(&password) };
    console.sessions.lock().begin(token.clone(), credentials, clock::monotonic_now());
    Ok(Json(json!({ "token": token })))
}

pub async fn log_out(
    State(console): State<Arc<Console>>,
    Extension(browser): Extension<BrowserClient>,
) -> Json {
    if let Some(token) = &browser.token {
        console.sessions.lock().end(token);
    }
    Json(json!({}))
}
