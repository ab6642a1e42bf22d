//! Sends the parts of a command to the leaders of several shards, and combines their replies.

use std::sync::Arc;

use aryavarth_keyspace::RequestOrigin;
use aryavarth_keyspace::error::REPLY_TOO_LONG;
use aryavarth_resp::{ErrorKind, Protocol};
use aryavarth_topology::ShardId;

use super::client::forward;
use super::replies::{parse_tagged_integer, split_array_elements};
use super::requests::{ForwardedRequests, RetrySafety};
use crate::server::Server;

const HALF: &[u8] =
    b"-UNKNOWN Outcome unknown: some of the keys were removed, and others not, as their shards have no leader\r\n";
const GARBLED: &[u8] =
    b"-UNKNOWN Outcome unknown: an answer of another node was not understood\r\n";

/// The keys of a command that belong to one shard.
#[derive(Debug)]
pub(crate) struct ShardKeyGroup {
    pub shard: ShardId,
    /// The positions of this shard's keys among all keys of the command.
    pub places: Vec<usize>,
}

/// How the replies of several shards are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyAggregation {
    /// Add up the integer replies.
    Sum,
    /// Merge the array replies into one array with a value per key, in the original key order.
    List,
}

/// Sends each part of a command to its leader concurrently, and combines the replies.
pub(crate) async fn scatter_gather(
    server: Arc<Server>,
    forwarded: Vec<(ForwardedRequests, ShardKeyGroup)>,
    joining: ReplyAggregation,
    protocol: Protocol,
) -> Vec<u8> {
    let keys = forwarded.iter().map(|(_, part)| part.places.len()).sum();
    let writes = forwarded.iter().any(|(forwarded, _)| forwarded.harm == RetrySafety::Twice);
    let mut asked = tokio::task::JoinSet::new();
    for (forwarded, ShardKeyGroup { shard, places }) in forwarded {
        let server = Arc::clone(&server);
        asked.spawn(async move { (forward(server, shard, forwarded).await, places) });
    }
    let mut total = 0;
    let mut values: Vec<Vec<u8>> = vec![null(protocol).to_vec(); keys];
    let mut refused = None;
    let mut done = 0;
    let mut charge = server.data.new_memory_charge(RequestOrigin::Client);
    while let Some(answer) = asked.join_next().await {
        let Ok((reply, places)) = answer else { return GARBLED.to_vec() };
        if reply.first() == Some(&b'-') {
            if !writes {
                return reply;
            }
            // Keep waiting after an error, because the other nodes still execute their parts of the
            // write. An unknown outcome takes precedence over other errors.
            if refused.is_none() || ErrorKind::from_reply(&reply) == Some(ErrorKind::OutcomeUnknown)
            {
                refused = Some(reply);
            }
            continue;
        }
        done += 1;
        if !charge.try_charge(reply.len()) {
            return format!("-{REPLY_TOO_LONG}\r\n").into_bytes();
        }
        let understood = match joining {
            ReplyAggregation::Sum => parse_tagged_integer(&reply, b':').map(|count| total += count),
            ReplyAggregation::List => split_array_elements(&reply).map(|found| {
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
        ReplyAggregation::Sum => format!(":{total}\r\n").into_bytes(),
        ReplyAggregation::List => {
            let mut reply = format!("*{keys}\r\n").into_bytes();
            values.iter().for_each(|value| reply.extend_from_slice(value));
            reply
        }
    }
}

fn null(protocol: Protocol) -> &'static [u8] {
    match protocol {
        Protocol::Two => b"$-1\r\n",
        Protocol::Three => b"_\r\n",
    }
}
