//! Copies each shard as of one moment from the node that leads it. A single server is one shard.
//!
//! ```text
//!  slot ─▶ DUMPDATA BEGIN slot ─▶ its shard: first slot, last slot
//!          DUMPDATA NEXT …     ─▶ commands ─▶ pieces
//!                                 slots that are missing in the end ─▶ the same for each
//! ```
//!
//! If a shard is split or its node fails during the copy, the copy starts again. A shard that was
//! copied before its split contains the slots of both parts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth_backup::{Copied, OneOff, Pieces, Slots};
use aryavarth_client::NodeAddress;
use aryavarth_resp::{Value, cmd};
use aryavarth_topology::Position;
use aryavarth_topology::status::ClusterStatus;
use parking_lot::Mutex;

use super::Size;
use crate::command_line::CommandLine;
use crate::commands::cluster::look;
use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::output::Style;
use crate::progress::{Progress, Unit};
use crate::remote::{Effect, Endpoint, Link, ServerKind, refusal, unexpected};

/// Maximum number of attempts for a shard.
const ATTEMPTS: usize = 20;
/// Delay between two attempts. A new leader may have to be elected.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Number of parts requested in advance, so that the node reads while this program writes.
const AHEAD: usize = 3;
/// Maximum number of nodes that are read in parallel.
const NODES_AT_ONCE: usize = 8;
/// Timeout while a node builds the index of a copy of its store.
const COPY_TIMEOUT: Duration = Duration::from_secs(3600);

/// The copy of another shard has failed, and the error is reported there.
const ELSEWHERE: Failure = Failure::Shown { exit: Exit::Unreachable };

/// Fails with [`Exit::Unreachable`] if a shard cannot be read.
pub(super) fn copy(endpoint: &Endpoint, backup: &OneOff, style: Style) -> Result<Size> {
    let mut link = endpoint.connect()?;
    let status = match ServerKind::ask(&mut link) {
        Some(ServerKind::Cluster) => Some(look(&mut link)?),
        Some(ServerKind::Redis) => return Err(of_redis(endpoint)),
        Some(ServerKind::Standalone) | None => None,
    };
    let others = status.iter().flat_map(other_nodes).collect();
    let reader = Reader {
        endpoint: Endpoint { others, ..link.endpoint().clone() },
        backup,
        style,
        has_failed: AtomicBool::new(false),
        shown: Mutex::new((Progress::new("backing up", Unit::Bytes), 0)),
    };
    let generation = reader.generation()?;
    let mut shards = reader.copy_all(status.as_ref().map(first_slots).unwrap_or_default())?;
    // A single server, or shards that were split off after the status was read.
    while let Some(slot) = Slots::ALL.lowest_outside(shards.iter().map(|(slots, _)| *slots)) {
        shards.push(reader.copy(slot)?);
    }
    if shards.len() > 1 && reader.generation()? != generation {
        let text = "the data of the cluster was replaced during the backup: run the backup again";
        return Err(Failure::new(Exit::Unreachable, text));
    }
    let sum = |of: fn(&Size) -> u64| shards.iter().map(|(_, size)| of(size)).sum();
    Ok(Size { keys: sum(|it| it.keys), bytes: sum(|it| it.bytes) })
}

fn of_redis(endpoint: &Endpoint) -> Failure {
    let import = CommandLine::in_directory("DIR").words("import --from").argument(endpoint.url());
    Failure::new(Exit::Refused, format!("{} is a Redis, not Aryavarth", endpoint.address))
        .hinted(Exit::Refused, format!("{import} copies its keys to a store"))
}

/// The alternatives if the first node fails.
fn other_nodes(status: &ClusterStatus) -> impl Iterator<Item = NodeAddress> {
    status
        .nodes
        .iter()
        .filter(|node| !node.myself)
        .filter_map(|node| NodeAddress::parse(&node.client))
}

/// The first slots of all shards: a list for each node, or for several nodes if there are many.
fn first_slots(status: &ClusterStatus) -> Vec<Vec<u16>> {
    let mut nodes: BTreeMap<Option<u64>, Vec<u16>> = BTreeMap::new();
    for shard in &status.shards {
        let first = |slots: &str| slots.split('-').next()?.parse::<u16>().ok();
        nodes.entry(shard.leader).or_default().extend(shard.slots.as_deref().and_then(first));
    }
    let mut queues = vec![Vec::new(); nodes.len().min(NODES_AT_ONCE)];
    let number = queues.len();
    for (place, slots) in nodes.into_values().enumerate() {
        queues[place % number].extend(slots);
    }
    queues
}

/// What a node reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Basis {
    Snapshot,
    /// A copy of its store, after the writes have exceeded the limits of a snapshot.
    Copy,
}

struct Reader<'b> {
    endpoint: Endpoint,
    backup: &'b OneOff,
    style: Style,
    /// Whether a copy has failed. All others then stop.
    has_failed: AtomicBool,
    /// The progress bar, and the number of bytes read.
    shown: Mutex<(Progress, u64)>,
}

impl Reader<'_> {
    fn generation(&self) -> Result<Value> {
        self.endpoint.connect()?.ask(&cmd("DUMPDATA").arg("GENERATION"), Effect::Reads)
    }

    /// Copies one shard of each queue at a time.
    fn copy_all(&self, queues: Vec<Vec<u16>>) -> Result<Vec<(Slots, Size)>> {
        let copy = |slots: Vec<u16>| -> Result<Vec<_>> {
            slots.into_iter().map(|slot| self.copy(slot)).collect()
        };
        let copied: Vec<_> = std::thread::scope(|scope| {
            let copying: Vec<_> = queues.into_iter().map(|it| scope.spawn(|| copy(it))).collect();
            copying.into_iter().map(|thread| thread.join().expect("it does not panic")).collect()
        });
        let is_cause = |copied: &Result<_>| matches!(copied, Err(Failure::Reported { .. }));
        let (causes, others): (Vec<_>, Vec<_>) = copied.into_iter().partition(is_cause);
        let copied: Result<Vec<Vec<_>>> = causes.into_iter().chain(others).collect();
        Ok(copied?.concat())
    }

    /// Copies the shard whose first slot is `slot`.
    fn copy(&self, slot: u16) -> Result<(Slots, Size)> {
        let (mut attempts, mut basis) = (0, Basis::Snapshot);
        loop {
            attempts += 1;
            let failure = match self.try_copy(slot, &mut basis) {
                Ok(copied) => return Ok(copied),
                Err(failure) => failure,
            };
            if self.has_failed.load(Ordering::Relaxed) {
                return Err(ELSEWHERE);
            }
            if !failure.is(Exit::Unreachable) || attempts == ATTEMPTS {
                self.has_failed.store(true, Ordering::Relaxed);
                return Err(failure);
            }
            if let Failure::Reported { message, .. } = &failure {
                let text = format!("copying the shard of slot {slot} again: {message}");
                warn(self.style, Exit::Unreachable, &text);
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }

    /// Changes `basis` if the next attempt needs another one.
    fn try_copy(&self, slot: u16, basis: &mut Basis) -> Result<(Slots, Size)> {
        let (mut endpoint, mut begin) = (self.endpoint.clone(), cmd("DUMPDATA").arg("BEGIN"));
        begin = begin.number(slot.into());
        if *basis == Basis::Copy {
            (endpoint.timeout, begin) = (COPY_TIMEOUT, begin.arg("COPY"));
        }
        // A new connection, as unread replies may remain on the last one.
        let mut link = endpoint.connect()?;
        let begun = link.ask(&begin, Effect::Reads)?;
        let malformed = |reply: &Value, link: &Link| unexpected("DUMPDATA", reply, link.name());
        let (shard, copied) = moment(&begun).ok_or_else(|| malformed(&begun, &link))?;
        link.set_timeout(Some(self.endpoint.timeout));
        let (mut pieces, mut bytes) = (self.backup.shard(shard, copied.time), 0);
        let next = cmd("DUMPDATA").arg("NEXT").packed();
        send(&mut link, &next.repeat(AHEAD))?;
        let keys = loop {
            match link.reply(Effect::Reads)? {
                Value::Integer(keys) => break keys.unsigned_abs(),
                Value::Array(part) => bytes += self.add(part, &mut pieces, &link)?,
                Value::Error(error) if error.code() == "SNAPSHOTENDED" => {
                    *basis = Basis::Copy;
                    return Err(Failure::new(Exit::Unreachable, error.to_string()));
                }
                Value::Error(error) => return Err(refusal(&error, link.endpoint())),
                other => return Err(malformed(&other, &link)),
            }
            send(&mut link, &next)?;
        };
        Ok((pieces.complete(copied)?.slots, Size { keys, bytes }))
    }

    /// Returns the length of the commands. Fails if the copy of another shard has failed.
    fn add(&self, part: Vec<Value>, pieces: &mut Pieces<'_>, link: &Link) -> Result<u64> {
        if self.has_failed.load(Ordering::Relaxed) {
            return Err(ELSEWHERE);
        }
        let (mut values, mut bytes) = (part.into_iter(), 0);
        while let Some(first) = values.next() {
            let (Some(database), Some(Value::Bulk(command))) = (number(&first), values.next())
            else {
                return Err(unexpected("DUMPDATA", &first, link.name()));
            };
            bytes += command.len() as u64;
            pieces.add(database, command)?;
        }
        let (progress, done) = &mut *self.shown.lock();
        *done += bytes;
        progress.update(*done, None);
        Ok(bytes)
    }
}

fn send(link: &mut Link, commands: &[u8]) -> Result<()> {
    link.send(commands).map_err(|broken| link.lost(&broken, Effect::Reads))
}

/// The shard and its moment, from the reply to `DUMPDATA BEGIN`.
fn moment(reply: &Value) -> Option<(u16, Copied)> {
    let Value::Array(values) = reply else { return None };
    let [shard, first, last, time, Value::Bulk(settings)] = &values[..] else { return None };
    let slots = Slots { first: number(first)?, last: number(last)? };
    let settings = String::from_utf8(settings.clone()).ok()?;
    Some((
        number(shard)?,
        Copied { position: Position::ZERO, time: number(time)?, slots, settings },
    ))
}

fn number<N: TryFrom<i64>>(value: &Value) -> Option<N> {
    let Value::Integer(number) = value else { return None };
    N::try_from(*number).ok()
}
