//! Forwards commands to other nodes, for clients without cluster support (`routing = "forward"`).
//!
//! ```text
//!  keys of one shard     ─▶ the whole command to its leader, for HIMPORT SET with its fieldset
//!  MULTI … EXEC          ─▶ the whole transaction, at once
//!  MGET DEL UNLINK EXISTS TOUCH of several shards ─▶ a part to each; the answers are put together
//!  anything else of several shards ─▶ refused: it could not be one step
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_acl::spec::Special;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_data::Sender;
use aryavarth_data::error::LONG_REPLY;
use aryavarth_node::Slots;
use aryavarth_resp::{Args, Command as Words, Protocol, cmd};
use aryavarth_topology::{ShardId, Slot};

use super::evaluate::{Flow, Wait};
use super::route::RoutedRequest;
use crate::clients::Client;
use crate::command::Registered;
use crate::proxy::leader_client::{ForwardedRequests, Harm, after_line, forward, forward_waiting};
use crate::run::timing::kind_of;
use crate::server::Server;
use crate::session::Session;

/// Interval between checks whether a client has left.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The keys of a command that belong to one shard, as numbers of arguments.
#[derive(Debug)]
pub(crate) struct Part {
    shard: ShardId,
    places: Vec<usize>,
}

/// How the replies of several shards are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Joining {
    /// The sum of counts.
    Sum,
    /// Lists with a value for each key, in the order of the keys.
    List,
}

/// Follows the command's tips for clients of a cluster. `None` if the command cannot be split.
fn joining(spec: &Registered) -> Option<Joining> {
    match spec.tips {
        ["request_policy:multi_shard"] => Some(Joining::List),
        ["request_policy:multi_shard", "response_policy:agg_sum"] => Some(Joining::Sum),
        _ => None,
    }
}

/// Splits a command by shard; `None` if it cannot be split.
pub(crate) fn parts(spec: &'static Registered, args: Args<'_>, slots: &Slots) -> Option<Vec<Part>> {
    joining(spec)?;
    let mut parts: Vec<Part> = Vec::new();
    for key in spec.keys(&args) {
        let shard = slots.owner_of(Slot::of(&args[key]));
        match parts.iter_mut().find(|part| part.shard == shard) {
            Some(part) => part.places.push(key),
            None => parts.push(Part { shard, places: vec![key] }),
        }
    }
    Some(parts)
}

impl RoutedRequest<'_, '_> {
    /// Forwards a command to the leader of a shard. The client gets the reply once the leader has
    /// answered.
    pub(crate) fn forward(&mut self, shard: ShardId) -> Flow {
        let kind = kind_of(self.session, self.spec);
        let mut requests = Vec::new();
        let mut skipped = 0;
        if self.spec.special == Special::Exec {
            let queue = self.session.transaction.take().unwrap_or_default();
            self.session.set_transaction(None);
            cmd("MULTI").pack_into(&mut requests);
            for (_, queued) in queue.commands() {
                portable(self.server, queued).pack_into(&mut requests);
                skipped += 1;
            }
            skipped += 1;
        }
        if self.spec.special == Special::HimportSet
            && let Some(fieldset) =
                self.args.get(3).and_then(|name| self.session.fieldsets.get(name))
        {
            // Only this node knows what the client has prepared.
            fieldset.request().iter().collect::<Words>().pack_into(&mut requests);
            skipped += 1;
        }
        portable(self.server, self.args).pack_into(&mut requests);
        let (protocol, database) = (self.session.protocol, self.session.database);
        let (user, harm) = (user(self.session), harm(self.spec));
        let forwarded =
            ForwardedRequests { shard, requests, protocol, database, user, harm, skipped };
        if self.spec.waits_for_keys() {
            return self.forward_waiting(forwarded);
        }
        self.session.forwarded = self.turn.awaited(self.session, kind);
        self.reply_later(forward(Arc::clone(self.server), forwarded))
    }

    /// Forwards a command that may wait until one of its keys is written, or until its client
    /// leaves.
    fn forward_waiting(&self, forwarded: ForwardedRequests) -> Flow {
        let client = Arc::clone(&self.session.client);
        let answer = forward_waiting(Arc::clone(self.server), forwarded);
        self.reply_later(async move {
            tokio::select! {
                reply = answer => reply,
                () = has_left(&client) => Vec::new(),
            }
        });
        Flow::Blocked(Wait::Leader)
    }

    /// Sends each part of a command to the leader of its shard, and combines the replies.
    pub(crate) fn scatter(&mut self, parts: Vec<Part>) -> Flow {
        let (protocol, database) = (self.session.protocol, self.session.database);
        let first = self.spec.keys(&self.args).next().unwrap_or(1);
        let forwarded: Vec<(ForwardedRequests, Vec<usize>)> = parts
            .into_iter()
            .map(|Part { shard, places }| {
                let keys = places.iter().filter_map(|place| self.args.get(*place));
                let requests = self.args.iter().take(1).chain(keys).collect::<Words>().packed();
                let places = places.into_iter().map(|place| place - first).collect();
                let (user, harm) = (user(self.session), harm(self.spec));
                let forwarded = ForwardedRequests {
                    shard,
                    requests,
                    protocol,
                    database,
                    user,
                    harm,
                    skipped: 0,
                };
                (forwarded, places)
            })
            .collect();
        let (server, joining) =
            (Arc::clone(self.server), joining(self.spec).unwrap_or(Joining::Sum));
        self.session.forwarded = self.turn.awaited(self.session, kind_of(self.session, self.spec));
        self.reply_later(gather(server, forwarded, joining, protocol))
    }

    fn reply_later(&self, reply: impl Future<Output = Vec<u8>> + Send + 'static) -> Flow {
        if let Some(cluster) = &self.server.cluster {
            self.server.jobs.reply_from_task(
                &cluster.runtime,
                self.turn.worker(),
                self.session,
                reply,
            );
        }
        Flow::Blocked(Wait::Job)
    }
}

/// The request as another node can run it. Each node knows only its own scripts, so `EVALSHA`
/// becomes `EVAL`.
fn portable(server: &Server, args: Args<'_>) -> Words {
    let name = match args.get(0) {
        Some(name) if name.eq_ignore_ascii_case(b"evalsha") => "EVAL",
        Some(name) if name.eq_ignore_ascii_case(b"evalsha_ro") => "EVAL_RO",
        _ => return args.iter().collect(),
    };
    match args.get(1).and_then(|sha| server.scripting.find(sha)) {
        Some(script) => {
            let words = [name.as_bytes(), script.body()].into_iter();
            words.chain(args.iter().skip(2)).collect()
        }
        None => args.iter().collect(),
    }
}

async fn has_left(client: &Client) {
    while !client.flags.killed.load(Ordering::Relaxed) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn user(session: &Session) -> Option<Box<[u8]>> {
    Some(session.login.last_seen().name().into())
}

fn harm(spec: &'static Registered) -> Harm {
    if spec.flags.contains(Flags::READONLY) { Harm::None } else { Harm::Twice }
}

/// Asks all leaders at once.
async fn gather(
    server: Arc<Server>,
    forwarded: Vec<(ForwardedRequests, Vec<usize>)>,
    joining: Joining,
    protocol: Protocol,
) -> Vec<u8> {
    let keys = forwarded.iter().map(|(_, places)| places.len()).sum();
    let writes = forwarded.iter().any(|(forwarded, _)| forwarded.harm == Harm::Twice);
    let mut asked = tokio::task::JoinSet::new();
    for (forwarded, places) in forwarded {
        let server = Arc::clone(&server);
        asked.spawn(async move { (forward(server, forwarded).await, places) });
    }
    let mut total = 0;
    let mut values: Vec<Vec<u8>> = vec![null(protocol).to_vec(); keys];
    let (mut refused, mut done, mut charge) = (None, 0, server.data.charge(Sender::Client));
    while let Some(answer) = asked.join_next().await {
        let Ok((reply, places)) = answer else { return GARBLED.to_vec() };
        if reply.first() == Some(&b'-') {
            if !writes {
                return reply;
            }
            // Wait for all: the other nodes have executed their parts. An unknown outcome takes
            // precedence.
            if refused.is_none() || reply.starts_with(b"-UNKNOWN ") {
                refused = Some(reply);
            }
            continue;
        }
        done += 1;
        if !charge.take(reply.len()) {
            return format!("-{LONG_REPLY}\r\n").into_bytes();
        }
        let understood = match joining {
            Joining::Sum => number(&reply, b':').map(|count| total += count),
            Joining::List => elements(&reply).map(|found| {
                for (place, value) in places.iter().zip(found) {
                    if let Some(slot) = values.get_mut(*place) {
                        *slot = value.to_vec();
                    }
                }
            }),
        };
        if understood.is_none() {
            return GARBLED.to_vec();
        }
    }
    match joining {
        _ if refused.is_some() && done > 0 => HALF.to_vec(),
        _ if refused.is_some() => refused.unwrap_or_default(),
        Joining::Sum => format!(":{total}\r\n").into_bytes(),
        Joining::List => {
            let mut reply = format!("*{keys}\r\n").into_bytes();
            values.iter().for_each(|value| reply.extend_from_slice(value));
            reply
        }
    }
}

const HALF: &[u8] =
    b"-UNKNOWN Outcome unknown: some of the keys were removed, and others not, as their shards have no leader\r\n";
const GARBLED: &[u8] =
    b"-UNKNOWN Outcome unknown: an answer of another node was not understood\r\n";

fn null(protocol: Protocol) -> &'static [u8] {
    match protocol {
        Protocol::Two => b"$-1\r\n",
        Protocol::Three => b"_\r\n",
    }
}

/// The number in a line that begins with `tag`.
fn number(reply: &[u8], tag: u8) -> Option<i64> {
    let line = reply.strip_prefix(&[tag])?;
    let end = line.iter().position(|byte| *byte == b'\r')?;
    std::str::from_utf8(&line[..end]).ok()?.parse().ok()
}

/// The elements of a list of strings and nulls, as they are written.
fn elements(reply: &[u8]) -> Option<Vec<&[u8]>> {
    let count = number(reply, b'*')?;
    let mut rest = after_line(reply)?;
    let mut found = Vec::new();
    for _ in 0..count {
        let length = match rest.first()? {
            b'_' => None,
            _ => usize::try_from(number(rest, b'$')?).ok(),
        };
        let line = rest.len() - after_line(rest)?.len();
        let whole = line + length.map_or(0, |length| length + 2);
        found.push(rest.get(..whole)?);
        rest = &rest[whole..];
    }
    rest.is_empty().then_some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_taken_apart_and_nothing_else_is() {
        let reply = b"*3\r\n$1\r\na\r\n$-1\r\n$2\r\n\r\n\r\n";
        assert_eq!(elements(reply).unwrap(), [&b"$1\r\na\r\n"[..], b"$-1\r\n", b"$2\r\n\r\n\r\n"]);
        assert_eq!(elements(b"*2\r\n_\r\n$0\r\n\r\n").unwrap(), [&b"_\r\n"[..], b"$0\r\n\r\n"]);
        for wrong in [&b"*2\r\n$1\r\na\r\n"[..], b"*1\r\n$5\r\nab\r\n", b":1\r\n", b"*1\r\n"] {
            assert_eq!(elements(wrong), None);
        }
    }
}
