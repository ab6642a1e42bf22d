//! Applies the commands of a Redis to a sharded cluster: sends each one to the leader of its keys' shard.
//!
//! The commands for one shard and one database go as transactions of up to [`MAX_COMMANDS`]. So they have
//! their effect as a whole or not at all, and can be sent again after a change of leadership or a split.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::Term;
use aryavarth_resp::{Args, ReplyDecoder, Value, cmd};
use aryavarth_topology::{Database, ShardId, Slot};
use tokio::task::JoinSet;

use super::{EndSignal, cluster_mark};
use crate::clock;
use crate::cluster::Clustered;
use crate::dump_files::{Destination, OwnConnection, Refused, cause_of, first_error};
use crate::resp::Protocol;
use crate::server::Server;
use crate::server::leader_client::{ForwardedRequests, Harm, forward, forward_waiting};
use crate::spec::Spec;
use crate::write_path::Commands;

/// Maximum number of commands in a transaction, and of their bytes. A longer command is sent alone.
const MAX_COMMANDS: usize = 1000;
const MAX_BYTES: usize = 256 << 10;
/// How long commands are sent again while none is applied.
const PATIENCE: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long replies are awaited after the signal to end. The next leader waits longer before it writes.
const LAST_WAIT: Duration = Duration::from_millis(500);
/// Codes of errors that another attempt may avoid. The commands had no effect.
const PASSING: [&str; 4] = ["CLUSTERDOWN", "TRYAGAIN", "MOVED", "CROSSSLOT"];

pub(super) struct Shards<'s> {
    server: &'s Arc<Server>,
    cluster: &'s Clustered,
    end: &'s EndSignal,
    /// The term in which this node leads shard 1.
    term: Option<Term>,
    /// For commands without keys, such as `FUNCTION LOAD`.
    own: OwnConnection,
    database: Database,
    /// The commands that were seen so far, by name.
    specs: BTreeMap<Vec<u8>, &'static Spec>,
    refused: Vec<Refused>,
}

/// A command with keys.
struct Unit<'b> {
    packed: Cow<'b, [u8]>,
    database: Database,
    /// The lowest and the highest slot of its keys. A shard has one range of slots.
    slots: (Slot, Slot),
    offset: u64,
}

impl Destination for Shards<'_> {
    fn send(&mut self, batch: &[u8], offsets: Vec<u64>) -> io::Result<()> {
        let (mut units, mut outcome, mut offsets) = (Vec::new(), Ok(()), offsets.into_iter());
        Commands::each(batch, |words, packed| {
            if outcome.is_ok() {
                outcome = self.add(&mut units, words, packed, offsets.next().unwrap_or(0));
            }
        });
        outcome.and_then(|()| self.apply(&mut units))
    }

    fn refusals(&mut self, _: usize) -> io::Result<Vec<Refused>> {
        Ok(std::mem::take(&mut self.refused))
    }
}

impl<'s> Shards<'s> {
    /// # Errors
    /// If there are too many open files.
    pub fn open(
        server: &'s Arc<Server>,
        cluster: &'s Clustered,
        end: &'s EndSignal,
        term: Option<Term>,
    ) -> io::Result<Shards<'s>> {
        let (own, database) = (OwnConnection::open(server)?, Database::FIRST);
        Ok(Shards {
            server,
            cluster,
            end,
            term,
            own,
            database,
            specs: BTreeMap::new(),
            refused: Vec::new(),
        })
    }

    /// Adds a command to `units`, or applies them and then the command.
    fn add<'b>(
        &mut self,
        units: &mut Vec<Unit<'b>>,
        words: Args<'_>,
        packed: &'b [u8],
        offset: u64,
    ) -> io::Result<()> {
        let (spec, database) = (self.spec(words), self.database);
        let slots = spec.into_iter().flat_map(|it| it.keys(&words)).map(|at| Slot::of(&words[at]));
        let range = slots.fold(None, |range: Option<(Slot, Slot)>, slot| {
            Some(range.map_or((slot, slot), |(low, high)| (low.min(slot), high.max(slot))))
        });
        let mut add_each = |name, step| {
            for at in (1..words.len()).step_by(step) {
                let part =
                    words.iter().skip(at).take(step).fold(cmd(name), |it, word| it.arg(word));
                let (packed, slot) = (Cow::Owned(part.packed()), Slot::of(&words[at]));
                units.push(Unit { packed, database, slots: (slot, slot), offset });
            }
        };
        match (spec.map_or("", |spec| spec.full_name), range) {
            ("multi" | "exec" | "ping", _) => {}
            ("select", _) => match number(words.get(1))
                .and_then(|it| self.server.databases.find(it))
            {
                Some(database) => self.database = database,
                None => return Err(io::Error::other("it uses a database that this cluster lacks")),
            },
            ("del" | "unlink", Some((low, high))) if low != high => add_each("DEL", 1),
            ("mset" | "msetnx", Some((low, high))) if low != high => add_each("SET", 2),
            (name, Some(slots)) => {
                // The units of two databases are applied in any order.
                let crosses_databases = matches!(name, "move" | "copy");
                if crosses_databases {
                    self.apply(units)?;
                }
                units.push(Unit { packed: Cow::Borrowed(packed), database, slots, offset });
                if crosses_databases {
                    self.apply(units)?;
                }
            }
            (name @ ("flushall" | "flushdb"), None) => {
                self.apply(units)?;
                self.flush(name)?;
            }
            (_, None) => {
                self.own.send(packed)?;
                let error = first_error(&self.own.reply()?);
                self.refused.extend(error.map(|error| Refused { offset, error }));
            }
        }
        Ok(())
    }

    fn spec(&mut self, words: Args<'_>) -> Option<&'static Spec> {
        let commands = self.server.acl.commands;
        let mut find = |name: &[u8]| match self.specs.get(name) {
            Some(known) => Some(*known),
            None => commands.find(name).inspect(|it| _ = self.specs.insert(name.to_vec(), *it)),
        };
        let spec = find(words.get(0)?)?;
        // `XGROUP` has its keys in its subcommands.
        match words.get(1).filter(|_| commands.subcommands(spec).next().is_some()) {
            Some(word) => find(&[spec.full_name.as_bytes(), b"|", word].concat()),
            None => Some(spec),
        }
    }

    /// Returns when all units are applied or refused.
    fn apply(&mut self, units: &mut Vec<Unit<'_>>) -> io::Result<()> {
        let (mut deadline, mut most) = (clock::monotonic() + PATIENCE, MAX_COMMANDS);
        while !units.is_empty() {
            let mut is_done = vec![false; units.len()];
            let parts = self.next_parts(units, most, &mut is_done);
            let requests = parts.iter().map(|(key, numbers)| transaction(*key, numbers, units));
            let replies = self.ask(requests.map(|it| forward(Arc::clone(self.server), it)))?;
            let mut passing = None;
            for (numbers, reply) in parts.values().zip(replies) {
                if let Some(why) = passing_failure(&reply)? {
                    passing = Some(why);
                    continue;
                }
                if numbers.len() > 1 && matches!(reply, Value::Error(_)) {
                    // Only one of the commands may be the cause.
                    most = 1;
                    continue;
                }
                let offset = units[numbers[0]].offset;
                self.refused.extend(first_error(&reply).map(|error| Refused { offset, error }));
                numbers.iter().for_each(|number| is_done[*number] = true);
                deadline = clock::monotonic() + PATIENCE;
            }
            let mut is_done = is_done.into_iter();
            units.retain(|_| is_done.next() == Some(false));
            passing.map_or(Ok(()), |why| self.pause(deadline, why))?;
        }
        Ok(())
    }

    /// The numbers of the first units of each shard and database, `most` of each. Refuses those with keys in several shards.
    fn next_parts(
        &mut self,
        units: &[Unit<'_>],
        most: usize,
        is_done: &mut [bool],
    ) -> BTreeMap<(ShardId, Database), Vec<usize>> {
        let slots = self.cluster.shards.slots();
        let (mut parts, mut bytes) =
            (BTreeMap::<_, Vec<usize>>::new(), BTreeMap::<_, usize>::new());
        for (number, unit) in units.iter().enumerate() {
            let shard = slots.owner_of(unit.slots.0);
            if slots.owner_of(unit.slots.1) != shard {
                let error =
                    "ERR a command has keys in several shards, and needs a replicated server";
                self.refused.push(Refused { offset: unit.offset, error: error.to_owned() });
                is_done[number] = true;
                continue;
            }
            let key = (shard, unit.database);
            let (part, bytes) = (parts.entry(key).or_default(), bytes.entry(key).or_default());
            *bytes += unit.packed.len();
            if part.is_empty() || part.len() < most && *bytes <= MAX_BYTES {
                part.push(number);
            }
        }
        parts
    }

    /// Sends `FLUSHALL` or `FLUSHDB` to each leader, until all shards have had it.
    fn flush(&self, name: &str) -> io::Result<()> {
        let (mut done, deadline) = (BTreeSet::<ShardId>::new(), clock::monotonic() + PATIENCE);
        loop {
            let (view, map) = (self.cluster.views.newest(), self.cluster.shards.slots().map());
            let mut by_leader: BTreeMap<_, Vec<ShardId>> = BTreeMap::new();
            for shard in
                map.into_iter().flat_map(|map| map.shards()).filter(|it| !done.contains(it))
            {
                by_leader.entry(view.leaders.get(&shard)).or_default().push(shard);
            }
            if by_leader.is_empty() {
                return Ok(());
            }
            let requests = by_leader.values().map(|shards| {
                let state = if self.server.loading.is_active() { "LOADING" } else { "FOLLOWING" };
                let flush = cmd(name).arg("SHARDS").arg(state);
                let flush = shards.iter().fold(flush, |it, shard| it.number(shard.0.into()));
                let requests = own_requests((shards[0], self.database), flush.packed(), 0);
                forward_waiting(Arc::clone(self.server), requests)
            });
            for (shards, reply) in by_leader.values().zip(self.ask(requests)?) {
                match first_error(&reply) {
                    Some(why) => self.pause(deadline, why)?,
                    None => done.extend(shards),
                }
            }
        }
    }

    /// Sends all requests at once, and returns their replies in order.
    fn ask<F: Future<Output = Vec<u8>> + Send + 'static>(
        &self,
        requests: impl Iterator<Item = F>,
    ) -> io::Result<Vec<Value>> {
        let deadline = clock::monotonic() + PATIENCE;
        while !cluster_mark::leads(self.cluster, self.term) {
            self.pause(deadline, "this node does not lead shard 1".to_owned())?;
        }
        let mut tasks = JoinSet::new();
        for (number, request) in requests.enumerate() {
            tasks.spawn_on(async move { (number, request.await) }, &self.cluster.runtime);
        }
        let mut replies = vec![Value::Null; tasks.len()];
        let mut last_chance = None;
        while !tasks.is_empty() {
            let next = async { tokio::time::timeout(RETRY_DELAY, tasks.join_next()).await };
            if let Ok(Some(joined)) = self.cluster.runtime.block_on(next) {
                let (number, bytes) = joined.map_err(io::Error::other)?;
                replies[number] = ReplyDecoder::default().read(&mut &bytes[..])?;
            } else if self.end.is_given()
                && *last_chance.get_or_insert(clock::monotonic() + LAST_WAIT) < clock::monotonic()
            {
                return Err(io::Error::other("this node no longer follows the source"));
            }
        }
        Ok(replies)
    }

    /// Waits before another attempt. Fails with `why` if there is to be none.
    fn pause(&self, deadline: Duration, why: String) -> io::Result<()> {
        match self.end.pause(RETRY_DELAY) || clock::monotonic() >= deadline {
            true => Err(io::Error::other(why)),
            false => Ok(()),
        }
    }
}

fn number(word: Option<&[u8]>) -> Option<i64> {
    str::from_utf8(word?).ok()?.parse().ok()
}

/// The requests that apply these units as a whole.
fn transaction(
    key: (ShardId, Database),
    numbers: &[usize],
    units: &[Unit<'_>],
) -> ForwardedRequests {
    if let [only] = numbers {
        return own_requests(key, units[*only].packed.to_vec(), 0);
    }
    let mut requests = cmd("MULTI").packed();
    numbers.iter().for_each(|number| requests.extend_from_slice(&units[*number].packed));
    cmd("EXEC").pack_into(&mut requests);
    own_requests(key, requests, numbers.len() + 1)
}

fn own_requests(
    (shard, database): (ShardId, Database),
    requests: Vec<u8>,
    skipped: usize,
) -> ForwardedRequests {
    let (protocol, harm) = (Protocol::Two, Harm::Twice);
    ForwardedRequests { shard, requests, protocol, database, user: None, harm, skipped }
}

/// The error of requests that had no effect and may be sent again.
///
/// # Errors
/// If their outcome is unknown.
fn passing_failure(reply: &Value) -> io::Result<Option<String>> {
    let Value::Error(error) = reply else { return Ok(None) };
    let text = error.to_string();
    match cause_of(&text) {
        "UNKNOWN" => Err(io::Error::other(text)),
        cause => Ok(PASSING.contains(&cause).then_some(text)),
    }
}
