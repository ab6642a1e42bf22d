//! `cluster backup`: copies each shard as of one moment from the node that leads it.
//!
//! ```text
//!  slot ─▶ CLUSTER BACKUP BEGIN slot ─▶ its shard: first slot, last slot
//!          CLUSTER BACKUP NEXT …     ─▶ blocks ─▶ file
//!                                       slots that are missing in the end ─▶ the same for each
//! ```
//!
//! If a shard is split or its node fails during the copy, the copy starts again. A shard that was
//! copied before its split contains the slots of both parts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth_resp::{Value, cmd};
use aryavarth_topology::Slot;
use aryavarth_topology::status::ClusterStatus;
use aryavarth_values::rdb;
use indicatif::HumanBytes;
use parking_lot::Mutex;
use serde_json::json;

use super::{connect, everywhere, restore, status};
use crate::arguments::ClusterBackup;
use crate::backup_set::{Manifest, NewSet, ShardFile, ShardMoment};
use crate::commands::Context;
use crate::commands::advice::backup_advice;
use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::output::{Output, Style, counted};
use crate::progress::{Progress, Unit};
use crate::remote::{Effect, Endpoint, Link, bytes, now, unexpected};

/// Maximum number of attempts for a shard.
const ATTEMPTS: usize = 20;
/// Delay between two attempts. A new leader may have to be elected.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Number of parts requested in advance, so that the node reads while this program writes.
const AHEAD: usize = 3;
/// Maximum number of nodes that are read in parallel.
const NODES_AT_ONCE: usize = 8;

/// Runs the command. Fails with [`Exit::NotEmpty`] if the directory is not empty, and with
/// [`Exit::Unreachable`] if a shard cannot be read.
pub(super) fn run(arguments: &ClusterBackup, context: &Context, output: &mut Output) -> Result<()> {
    crate::files::refuse_url(&arguments.to)?;
    let mut link = connect(context)?;
    restore::refuse_unfinished(&mut link)?;
    let status = status(&mut link, backup_advice)?;
    let set = NewSet::begin(&arguments.to)?;
    let began_at = now().0;
    let reader = Reader {
        endpoint: everywhere(&link, &status),
        set: &set,
        style: output.style(),
        has_failed: AtomicBool::new(false),
        expected: expected_records(&status),
        shown: Mutex::new((Progress::new("backing up", Unit::Entries), 0)),
    };
    let mut shards = reader.copy_all(&status)?;
    // Shards that were split off after the status was read, and before the original shard was
    // copied.
    while let Some(slot) = lowest_missing(&mut shards) {
        shards.push(reader.copy(slot)?);
    }
    let functions = functions(&mut reader.endpoint.connect()?)?;
    drop(reader);
    let times = (began_at, now().0);
    let manifest = set.finish(status.cluster, times, functions.as_deref(), shards)?;
    show_result("backed up", &manifest, output)
}

/// The libraries of functions as `FUNCTION DUMP` returns them. `None` if there are none.
fn functions(link: &mut Link) -> Result<Option<Vec<u8>>> {
    let reply = link.ask(&cmd("FUNCTION").arg("DUMP"), Effect::Reads)?;
    let payload = bytes("FUNCTION DUMP", reply, link.name())?;
    let has_any =
        |payload: &Vec<u8>| rdb::decode_functions(payload, MAX_VALUE_LENGTH) != Ok(Vec::new());
    Ok(payload.filter(has_any))
}

/// Sorts `shards` and returns the lowest missing slot.
fn lowest_missing(shards: &mut [ShardFile]) -> Option<Slot> {
    shards.sort_by_key(|shard| shard.moment.first_slot);
    let next = shards.iter().fold(0, |next, ShardFile { moment, .. }| match moment.first_slot {
        first if first <= next => next.max(moment.last_slot + 1),
        _ => next,
    });
    Slot::new(next)
}

/// The first slots of all shards: a list for each node, or for several nodes if there are many.
fn first_slots(status: &ClusterStatus) -> Vec<Vec<Slot>> {
    let mut nodes: BTreeMap<Option<u64>, Vec<Slot>> = BTreeMap::new();
    for shard in &status.shards {
        let first = shard.slots.as_deref().and_then(|slots| slots.split('-').next()?.parse().ok());
        let led = nodes.entry(shard.leader).or_default();
        led.extend(first.and_then(Slot::new));
    }
    let mut queues = vec![Vec::new(); nodes.len().min(NODES_AT_ONCE)];
    let number = queues.len();
    for (place, slots) in nodes.into_values().enumerate() {
        queues[place % number].extend(slots);
    }
    queues
}

/// Prints the result of a backup or a restore.
pub(super) fn show_result(done: &str, manifest: &Manifest, output: &mut Output) -> Result<()> {
    let (shards, records) = (manifest.shards.len() as u64, manifest.records());
    let bytes = manifest.bytes();
    let json = json!({ "id": manifest.id, "shards": shards, "records": records, "bytes": bytes });
    let (shards, records) = (counted(shards, "shard"), counted(records, "record"));
    output.result(&json, &format!("{done} {shards}, {records}, {}", HumanBytes(bytes)))
}

/// Approximate number of keys in the cluster, if known.
fn expected_records(status: &ClusterStatus) -> u64 {
    let keys: u64 = status.nodes.iter().filter_map(|node| node.keys).sum();
    let copies = status.shards.iter().map(|shard| shard.voters.len() as u64).max().unwrap_or(1);
    keys / copies.max(1)
}

/// The copy of another shard has failed, and the error is reported there.
const ELSEWHERE: Failure = Failure::Shown { exit: Exit::Unreachable };

/// Copies shards from the nodes that lead them.
struct Reader<'s> {
    endpoint: Endpoint,
    set: &'s NewSet,
    style: Style,
    /// Whether a copy has failed. All others then stop.
    has_failed: AtomicBool,
    /// Approximate number of all records.
    expected: u64,
    /// The progress bar, and the number of records read.
    shown: Mutex<(Progress, u64)>,
}

impl Reader<'_> {
    /// Copies all shards of the status, one at a time from each node.
    fn copy_all(&self, status: &ClusterStatus) -> Result<Vec<ShardFile>> {
        let copy = |slots: Vec<Slot>| {
            let shards = slots.into_iter().map(|slot| self.copy(slot));
            shards.collect::<Result<Vec<ShardFile>>>()
        };
        let copied: Vec<_> = std::thread::scope(|scope| {
            let copying = first_slots(status).into_iter().map(|slots| scope.spawn(|| copy(slots)));
            let copying: Vec<_> = copying.collect();
            copying.into_iter().map(|thread| thread.join().expect("it does not panic")).collect()
        });
        let is_cause = |copied: &Result<_>| matches!(copied, Err(Failure::Told { .. }));
        let (causes, others): (Vec<_>, Vec<_>) = copied.into_iter().partition(is_cause);
        let copied: Result<Vec<Vec<ShardFile>>> = causes.into_iter().chain(others).collect();
        Ok(copied?.concat())
    }

    /// Copies the shard whose first slot is `slot`.
    fn copy(&self, slot: Slot) -> Result<ShardFile> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let failure = match self.try_copy(slot) {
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
            if let Failure::Told { message, .. } = &failure {
                let text = format!("copying the shard of slot {slot} again: {message}");
                warn(self.style, Exit::Unreachable, &text);
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }

    fn try_copy(&self, slot: Slot) -> Result<ShardFile> {
        // A new connection, as unread replies may remain on it.
        let mut link = self.endpoint.connect()?;
        let begin = cmd("CLUSTER").arg("BACKUP").arg("BEGIN").number(slot.number().into());
        let begun = link.ask(&begin, Effect::Reads)?;
        let [shard, first_slot, last_slot] = numbers::<u16>(&begun, &link)?;
        let mut file = self.set.shard(shard)?;
        let next = cmd("CLUSTER").arg("BACKUP").arg("NEXT").packed();
        send(&mut link, &next.repeat(AHEAD))?;
        let end = loop {
            match link.answer(Effect::Reads)? {
                Value::Bulk(block) => self.show(file.add(&block)?)?,
                end => break end,
            }
            send(&mut link, &next)?;
        };
        let [term, entry, time] = numbers::<u64>(&end, &link)?;
        file.finish(ShardMoment { shard, first_slot, last_slot, term, entry, time })
    }

    /// Updates the progress bar. Fails if the copy of another shard has failed.
    fn show(&self, records: u64) -> Result<()> {
        if self.has_failed.load(Ordering::Relaxed) {
            return Err(ELSEWHERE);
        }
        let mut shown = self.shown.lock();
        let (progress, done) = &mut *shown;
        *done += records;
        progress.update(*done, Some(self.expected.max(*done)));
        Ok(())
    }
}

fn send(link: &mut Link, commands: &[u8]) -> Result<()> {
    link.send(commands).map_err(|broken| link.lost(&broken, Effect::Reads))
}

/// Parses a reply of three numbers.
fn numbers<N: TryFrom<i64> + Copy>(reply: &Value, link: &Link) -> Result<[N; 3]> {
    let number = |value: &Value| match value {
        Value::Integer(number) => N::try_from(*number).ok(),
        _ => None,
    };
    match reply {
        Value::Array(values) => values.iter().map(number).collect::<Option<Vec<N>>>(),
        _ => None,
    }
    .and_then(|numbers| <[N; 3]>::try_from(numbers).ok())
    .ok_or_else(|| unexpected("CLUSTER BACKUP", reply, link.name()))
}
