//! Parses the bytes that a connection has received, and evaluates its requests until it must wait.

use aryavarth_keyspace::handles::prefetch;
use aryavarth_resp::{Ahead, Args, Caller, Reply};
use aryavarth_settings::LiveConfig;

use super::connection::Connection;
use crate::command::registry;
use crate::dispatch::{Flow, Wait, fetch};
use crate::jobs::Fetches;
use crate::run::Turn;

/// Bytes of replies and published messages that one connection may produce before the worker moves
/// on to others.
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
pub(super) fn pause_above(config: &LiveConfig, connection: &Connection) -> usize {
    // Never pause an internal replay, which sends a whole batch before it reads any reply.
    if connection.session.sender().is_trusted() {
        return usize::MAX;
    }
    if connection.session.needs_login() {
        return MAX_UNSENT_UNKNOWN;
    }
    let limit = config.hot().output_limit();
    let limits = [limit.soft, limit.hard / 2].into_iter().filter(|limit| *limit > 0);
    usize::try_from(limits.min().unwrap_or(MAX_UNSENT)).unwrap_or(usize::MAX)
}

/// Evaluates the requests in `bytes` and returns how many bytes were consumed.
pub(super) fn evaluate(
    mut turn: Turn<'_>,
    connection: &mut Connection,
    (ahead, fetches): (&mut Ahead, &mut Fetches),
    bytes: &[u8],
) -> usize {
    let server = turn.server();
    turn.access.select(connection.session.database());
    let pause_above = pause_above(&server.config, connection);
    let start = connection.output.waiting();
    let mut used = 0;
    // This flag is cleared once all complete requests have been evaluated.
    connection.is_behind = true;
    while used < bytes.len() {
        if connection.output.waiting() > pause_above {
            connection.blocked_on = Some(Wait::Output);
            return used;
        }
        let limits = server.request_limits(&connection.session);
        let most = if limits.caller == Caller::Known { AHEAD } else { 1 };
        let rest = &bytes[used..];
        let filled = ahead.fill(&mut connection.decoder, rest, &limits, most);
        if ahead.len() > 1 {
            let requests = (0..ahead.len()).map(|number| ahead.args(number, rest));
            turn.warm(requests.clone().filter_map(|args| args.get(1)));
            if connection.session.take_expects_elements() && !turn.is_cold() {
                prefetch::elements(&mut turn.access, requests.filter_map(named_element));
            }
        }
        for number in 0..ahead.len() {
            let args = ahead.args(number, rest);
            let flow = turn.evaluate(&mut connection.session, &mut connection.output, args);
            if !matches!(flow, Flow::Retry(_)) {
                used += ahead.length(number);
            }
            if let Flow::Retry(wait) | Flow::Blocked(wait) = flow {
                if wait == Wait::Disk {
                    let next = (number + 1..ahead.len()).map(|number| ahead.args(number, rest));
                    fetch::request_next(turn.access.reader(), next);
                    fetches
                        .add(connection.client().id(), turn.take_misses(&mut connection.session));
                }
                connection.postponed_job = turn.postponed_job.take();
                // Once the fetch is queued, the connection waits for it like for any other job.
                connection.blocked_on = Some(if wait == Wait::Disk { Wait::Job } else { wait });
                connection.decoder.restart();
                return used;
            }
            if connection.session.is_closing() {
                return bytes.len();
            }
            if connection.output.waiting() > pause_above {
                connection.blocked_on = Some(Wait::Output);
                connection.decoder.restart();
                return used;
            }
            if connection.output.waiting().saturating_sub(start) > REPLIED_AT_ONCE {
                // Other connections are served before the next request.
                connection.readable = true;
                connection.decoder.restart();
                return used;
            }
        }
        if let Err(error) = filled {
            let start = connection.output.end();
            let protocol = connection.session.protocol();
            Reply::new(connection.output.buffer(), protocol)
                .error(&format!("ERR Protocol error: {error}"));
            connection.output.replied(start, None);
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
