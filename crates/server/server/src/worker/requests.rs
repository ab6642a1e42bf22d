//! Parses the bytes that a connection has received, and evaluates its requests until it must wait.

use aryavarth_keyspace::handles::prefetch;
use aryavarth_resp::{Args, LoginStatus, Reply, RequestLookahead};
use aryavarth_settings::LiveConfig;

use super::connection::Connection;
use crate::command::registry;
use crate::dispatch::{ConnectionAction, WaitCondition, fetch};
use crate::jobs::PendingFetches;
use crate::run::RequestExecutor;

/// Maximum bytes of replies and published messages that one connection may produce before the
/// worker moves on to other connections.
const REPLIED_AT_ONCE: usize = 1 << 20;
/// Maximum number of requests that are parsed before the first of them is evaluated.
const AHEAD: usize = 16;
/// Bytes of unsent replies above which request processing pauses if no limit is configured. This is
/// large because many clients send a whole pipeline before reading the first reply.
pub(super) const MAX_UNSENT: u64 = 1 << 30;
/// Bytes of unsent replies above which an unauthenticated client's requests are paused.
const MAX_UNSENT_UNKNOWN: usize = 2 << 10;

/// Returns the bytes of unsent replies above which a client's requests are paused: the lower of the
/// soft limit and half the hard limit.
pub(super) fn backpressure_threshold(config: &LiveConfig, connection: &Connection) -> usize {
    // Never pause an internal replay, which sends a whole batch before it reads any reply.
    if connection.session.request_origin().is_trusted() {
        return usize::MAX;
    }
    if connection.session.needs_login() {
        return MAX_UNSENT_UNKNOWN;
    }
    let limit = config.hot_settings().output_limit();
    let limits = [limit.soft, limit.hard / 2].into_iter().filter(|limit| *limit > 0);
    usize::try_from(limits.min().unwrap_or(MAX_UNSENT)).unwrap_or(usize::MAX)
}

/// Evaluates the requests in `bytes` and returns how many bytes were consumed.
pub(super) fn evaluate(
    mut turn: RequestExecutor<'_>,
    connection: &mut Connection,
    (ahead, fetches): (&mut RequestLookahead, &mut PendingFetches),
    bytes: &[u8],
) -> usize {
    let server = turn.server();
    turn.access.select(connection.session.database());
    let pause_above = backpressure_threshold(&server.config, connection);
    let start = connection.output.queued_bytes();
    let mut used = 0;
    // This flag is cleared once all complete requests have been evaluated.
    connection.is_behind = true;
    while used < bytes.len() {
        if connection.output.queued_bytes() > pause_above {
            connection.blocked_on = Some(WaitCondition::Output);
            return used;
        }
        let limits = server.request_limits(&connection.session);
        let most = if limits.caller == LoginStatus::Known { AHEAD } else { 1 };
        let rest = &bytes[used..];
        let filled = ahead.parse_requests(&mut connection.decoder, rest, &limits, most);
        if ahead.len() > 1 {
            let requests = (0..ahead.len()).map(|number| ahead.args(number, rest));
            turn.prefetch_keys(requests.clone().filter_map(|args| args.get(1)));
            if connection.session.take_large_collection_hint() && !turn.expects_disk_reads() {
                prefetch::prefetch_elements(&mut turn.access, requests.filter_map(named_element));
            }
        }
        for number in 0..ahead.len() {
            let args = ahead.args(number, rest);
            let flow = turn.evaluate(&mut connection.session, &mut connection.output, args);
            if !matches!(flow, ConnectionAction::Retry(_)) {
                used += ahead.request_length(number);
            }
            if let ConnectionAction::Retry(wait) | ConnectionAction::Blocked(wait) = flow {
                if wait == WaitCondition::Disk {
                    let next = (number + 1..ahead.len()).map(|number| ahead.args(number, rest));
                    fetch::prefetch_pipeline(turn.access.reader(), next.clone());
                    prefetch::queue_element_fetches(&turn.access, next.filter_map(named_element));
                    fetches.add(
                        connection.client().id(),
                        turn.take_cache_misses(&mut connection.session),
                    );
                }
                connection.postponed_job = turn.postponed_job.take();
                // Once the disk fetch is queued, the connection waits for it as it would for any
                // other job.
                connection.blocked_on =
                    Some(if wait == WaitCondition::Disk { WaitCondition::Job } else { wait });
                connection.decoder.restart();
                return used;
            }
            if connection.session.is_closing() {
                return bytes.len();
            }
            if connection.output.queued_bytes() > pause_above {
                connection.blocked_on = Some(WaitCondition::Output);
                connection.decoder.restart();
                return used;
            }
            if connection.output.queued_bytes().saturating_sub(start) > REPLIED_AT_ONCE {
                // Give other connections a turn before running this connection's next request.
                connection.readable = true;
                connection.decoder.restart();
                return used;
            }
        }
        if let Err(error) = filled {
            let start = connection.output.end_offset();
            let protocol = connection.session.protocol();
            Reply::new(connection.output.buffer(), protocol)
                .error(&format!("ERR Protocol error: {error}"));
            connection.output.finish_reply(start, None);
            connection.session.close();
            return bytes.len();
        }
        if ahead.len() < most {
            break;
        }
    }
    connection.is_behind = false;
    used
}

/// Returns a request's key and the name of the collection element that it accesses, if any.
fn named_element(args: Args<'_>) -> Option<(&[u8], &[u8])> {
    let argument = registry::find(args.get(0)?)?.element?;
    Some((args.get(1)?, args.get(argument.into())?))
}
