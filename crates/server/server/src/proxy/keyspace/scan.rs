//! Cluster-wide `SCAN`, which visits the leaders one after another. The cursor holds all the state,
//! so any node can continue a scan.
//!
//! ```text
//!  cursor, 53 bits:  [1][mark, 16 bits][position in the leader's store, 36 bits]
//!  mark = hash of all shards and their leaders + number of leaders already scanned
//! ```
//!
//! A position is valid only in one store. If a leader changes, the cursor's mark no longer matches
//! and the scan restarts from the beginning. Restarting is the safe choice, because a scan may
//! return a key twice but must never omit one.

use std::collections::BTreeMap;

use aryavarth_keyspace::error::CommandError;
use aryavarth_keyspace::handles::all_keys::POSITION_BITS;
use aryavarth_resp::{Args, Command};
use aryavarth_topology::NodeId;
use xxhash_rust::xxh3::xxh3_64;

use super::shards::ShardWithSlots;
use super::{INCOMPLETE, KeyspaceRequest, MALFORMED, error_of};
use crate::proxy::client::ForwardOutcome;
use crate::proxy::replies::skip_line;

/// The bit that identifies a cluster-wide cursor. It is never set in a single node's cursor.
const OF_CLUSTER: u64 = 1 << (POSITION_BITS + u16::BITS);

/// Returns whether a cursor belongs to a cluster-wide scan, or `None` if it does not continue any
/// scan.
pub(crate) fn is_cluster_cursor(word: &[u8]) -> Option<bool> {
    parse(word).filter(|cursor| cursor >> POSITION_BITS != 0).map(|cursor| cursor >= OF_CLUSTER)
}

fn parse(word: &[u8]) -> Option<u64> {
    str::from_utf8(word).ok()?.parse().ok()
}

impl KeyspaceRequest {
    pub(super) async fn scan(&mut self, args: Args<'_>) -> Result<Vec<u8>, CommandError> {
        let cursor = parse(&args[1]).ok_or(CommandError::text("ERR invalid cursor"))?;
        loop {
            let leaders = self.leaders(&[])?;
            let marks = Marks::of(&leaders);
            let (done, position) = marks.locate(cursor);
            let (leader, shards) = leaders.into_iter().nth(done.into()).ok_or(INCOMPLETE)?;
            let start = Command::from_iter([&args[0]]).number_arg(position);
            let request = args.iter().skip(2).fold(start, Command::arg).to_resp_bytes();
            match self.ask_leader(leader, shards, self.forwarded.with_requests(request)).await {
                ForwardOutcome::Replies(bytes) if bytes.starts_with(b"-") => {
                    return Err(error_of(&bytes));
                }
                ForwardOutcome::Replies(bytes) => {
                    let (position, keys) = page(&bytes).ok_or(MALFORMED)?;
                    let next = marks.cursor(done, position).to_string();
                    let header = format!("*2\r\n${}\r\n{next}\r\n", next.len());
                    return Ok([header.as_bytes(), keys].concat());
                }
                ForwardOutcome::Retry(_) | ForwardOutcome::Missing | ForwardOutcome::NotReached => {
                    self.pause().await?
                }
            }
        }
    }
}

/// Splits a leader's `SCAN` reply into the next position and the encoded list of keys.
fn page(reply: &[u8]) -> Option<(u64, &[u8])> {
    let rest = skip_line(skip_line(reply)?)?;
    Some((parse(rest.split(|byte| *byte == b'\r').next()?)?, skip_line(rest)?))
}

/// The range of tags that a cluster-wide `SCAN` cursor can carry under the current assignment of
/// shards to leaders. A tag encodes how many leaders have been scanned.
struct Marks {
    first: u16,
    leaders: u16,
}

impl Marks {
    fn of(leaders: &BTreeMap<Option<NodeId>, Vec<ShardWithSlots>>) -> Marks {
        let mut bytes = Vec::new();
        for (leader, shards) in leaders {
            bytes.extend(leader.map_or(0, |node| node.0).to_le_bytes());
            bytes.extend(shards.iter().flat_map(ShardWithSlots::encode));
        }
        Marks { first: xxh3_64(&bytes) as u16, leaders: leaders.len() as u16 }
    }

    /// Decodes a cursor into the number of leaders that have been fully scanned and the scan
    /// position on the next leader.
    fn locate(&self, cursor: u64) -> (u16, u64) {
        let done = ((cursor >> POSITION_BITS) as u16).wrapping_sub(self.first);
        let is_valid = cursor >= OF_CLUSTER && done < self.leaders;
        if is_valid { (done, cursor % (1 << POSITION_BITS)) } else { (0, 0) }
    }

    /// Encodes the cursor that follows a page of results. Position 0 means that the current leader
    /// has no more keys.
    fn cursor(&self, done: u16, position: u64) -> u64 {
        let done = done + u16::from(position == 0);
        let mark = u64::from(self.first.wrapping_add(done));
        if done == self.leaders { 0 } else { OF_CLUSTER | (mark << POSITION_BITS) | position }
    }
}
