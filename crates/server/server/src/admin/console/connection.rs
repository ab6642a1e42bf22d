//! Opens an internal client connection for each console request. A worker serves it like any other
//! connection, so permissions, routing, limits and the slow log all apply.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_acl::Login;
use aryavarth_connections::net::socket::Socket;
use aryavarth_connections::net::{WorkerHandle, WorkerMessage, Workers};
use aryavarth_resp::{Command, ReplyDecoder, Value};
use aryavarth_topology::Database;
use axum::http::StatusCode;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

use super::allowed::CommandAccessKind;
use super::browser::BrowserClient;
use super::json::ApiError;
use crate::server::Server;

/// Maximum total size of the replies to one console request, in bytes.
pub const MAX_REPLIES: usize = 4 << 20;
/// Time limit for a request's commands. It is shorter than the HTTP connection timeout so that the
/// browser receives an explanation.
pub const TIMEOUT: Duration = Duration::from_secs(8);

/// Runs `commands` with the given user and database, or as a new client if `login` is `None`.
/// Returns one reply per command.
pub async fn execute_commands(
    server: &Server,
    browser: &BrowserClient,
    login: Option<(Login, Database)>,
    commands: &[Command],
    effect: CommandAccessKind,
) -> Result<Vec<Value>, ApiError> {
    server.admit_connection(&browser.origin()).map_err(ApiError::forbidden)?;
    let mut stream = connect(&server.workers, browser, login).map_err(ApiError::unavailable)?;
    let (reader, mut writer) = stream.split();
    let mut requests = Vec::new();
    commands.iter().for_each(|command| command.encode_into(&mut requests));
    // Send and receive concurrently to avoid a deadlock, because a worker stops reading requests
    // while its replies are unread.
    let send = async { writer.write_all(&requests).await.map_err(|_| unanswered(effect)) };
    let both = async { tokio::try_join!(send, receive(reader, commands.len(), effect)) };
    let ((), replies) =
        tokio::time::timeout(TIMEOUT, both).await.map_err(|_| unanswered(effect))??;
    Ok(replies)
}

fn connect(
    workers: &Workers,
    browser: &BrowserClient,
    login: Option<(Login, Database)>,
) -> io::Result<tokio::net::UnixStream> {
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    theirs.set_nonblocking(true)?;
    let worker = WorkerHandle::least_busy(workers.all()).ok_or(io::ErrorKind::NotConnected)?;
    worker.connection_count().fetch_add(1, Ordering::Relaxed);
    let socket = Socket::Unix(mio::net::UnixStream::from_std(theirs));
    worker.send(WorkerMessage::Console(socket, browser.origin(), login));
    tokio::net::UnixStream::from_std(ours)
}

async fn receive(
    mut reader: impl AsyncRead + Unpin,
    count: usize,
    effect: CommandAccessKind,
) -> Result<Vec<Value>, ApiError> {
    let mut decoder = ReplyDecoder::default();
    let mut replies = Vec::with_capacity(count);
    let mut buffer = vec![0; 16 << 10];
    let mut total = 0;
    while replies.len() < count {
        let length = reader.read(&mut buffer).await.unwrap_or(0);
        if length == 0 {
            // The last reply may be an error that explains why the server closed the connection.
            return Err(match replies.last() {
                Some(Value::Error(error)) if replies.len() == 1 => ApiError::unavailable(error),
                Some(Value::Error(error)) => {
                    ApiError::unavailable(format!("{error}.{}", outcome(effect)))
                }
                _ => unanswered(effect),
            });
        }
        total += length;
        if total > MAX_REPLIES {
            return Err(reply_too_large_error(effect));
        }
        let mut bytes = &buffer[..length];
        while let Some(reply) = decoder.decode(&mut bytes).map_err(ApiError::unavailable)? {
            replies.push(reply);
        }
    }
    Ok(replies)
}

pub fn reply_too_large_error(access_kind: CommandAccessKind) -> ApiError {
    let most = MAX_REPLIES >> 20;
    let outcome = outcome(access_kind);
    let reason = format!("The reply exceeds {most} MiB. Use a client.{outcome}");
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, reason)
}

fn unanswered(effect: CommandAccessKind) -> ApiError {
    ApiError::unavailable(format!("The server did not answer.{}", outcome(effect)))
}

/// Returns the warning to add to an error when the replies are missing and a write may still have
/// taken effect.
fn outcome(effect: CommandAccessKind) -> &'static str {
    match effect {
        CommandAccessKind::Reads => "",
        CommandAccessKind::Writes => " A change may have been made: read it again.",
    }
}
