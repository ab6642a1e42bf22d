//! Applies commands from Redis to a sharded cluster by sending each one to the leader of its keys'
//! shard.
//!
//! Commands for the same shard and database are sent in transactions of up to [`MAX_COMMANDS`]
//! commands. Each such batch therefore takes effect atomically, and can be resent after a
//! leadership change or a split.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use aryavarth_acl::spec::SpecialCommand;
use aryavarth_base::clock;
use aryavarth_resp::{Args, ErrorKind, Value, cmd};
use aryavarth_topology::{Database, ShardId, Slot};
use aryavarth_write_path::EncodedCommands;

use super::leaders::{ShardLeaders, TIMEOUT};
use crate::proxy::{ForwardedRequests, RetrySafety, forward};
use crate::rdb_files::{CommandSink, LoopbackConnection, RejectedCommand, connect_to_self};
use crate::server::Server;

/// Maximum number of commands in one transaction. Transactions are also limited to `MAX_BYTES`, and
/// a larger command is sent on its own.
const MAX_COMMANDS: usize = 1000;
const MAX_BYTES: usize = 256 << 10;
/// Codes of transient errors, after which the commands had no effect and can be retried.
const TRANSIENT_ERRORS: [ErrorKind; 4] =
    [ErrorKind::ClusterDown, ErrorKind::TryAgain, ErrorKind::Moved, ErrorKind::CrossSlot];

pub(super) struct ShardedDestination<'s> {
    server: &'s Arc<Server>,
    leaders: ShardLeaders<'s>,
    /// A connection to this server, used for commands without keys such as `FUNCTION LOAD`.
    own: LoopbackConnection,
    database: Database,
    refused: Vec<RejectedCommand>,
}

/// A command with keys that is waiting to be sent to its shard.
struct Unit<'b> {
    packed: Cow<'b, [u8]>,
    database: Database,
    /// The lowest and highest slot of the command's keys. These two suffice because each shard owns
    /// a contiguous range of slots.
    slots: (Slot, Slot),
    offset: u64,
}

impl CommandSink for ShardedDestination<'_> {
    fn send(&mut self, batch: &[u8], offsets: Vec<u64>) -> io::Result<()> {
        let mut units = Vec::new();
        let mut outcome = Ok(());
        let mut offsets = offsets.into_iter();
        EncodedCommands::for_each_command(batch, |words, packed| {
            if outcome.is_ok() {
                outcome = self.add(&mut units, words, packed, offsets.next().unwrap_or(0));
            }
        });
        outcome.and_then(|()| self.apply(&mut units))
    }

    fn refusals(&mut self, _: usize) -> io::Result<Vec<RejectedCommand>> {
        Ok(std::mem::take(&mut self.refused))
    }
}

impl<'s> ShardedDestination<'s> {
    /// Opens a destination that applies commands to the shards, starting in `database`.
    ///
    /// # Errors
    /// Fails if the process has too many open files.
    pub fn open(
        server: &'s Arc<Server>,
        leaders: ShardLeaders<'s>,
        database: Database,
    ) -> io::Result<ShardedDestination<'s>> {
        let own = connect_to_self(&server.workers, database)?;
        Ok(ShardedDestination { server, leaders, own, database, refused: Vec::new() })
    }

    /// Adds a command to the buffer `units`. If buffering would break the required order of
    /// commands, this instead applies the buffered commands and then the new one.
    fn add<'b>(
        &mut self,
        units: &mut Vec<Unit<'b>>,
        words: Args<'_>,
        packed: &'b [u8],
        offset: u64,
    ) -> io::Result<()> {
        let spec = self.server.acl.commands.find_for_request(words);
        let database = self.database;
        // Validate the command here, because the leaders trust this node and cannot tell that it
        // came from a replication source.
        if let Some(Err(error)) = spec.map(|spec| spec.check_replayable()) {
            self.refused.push(RejectedCommand::unsupported(offset, error));
            return Ok(());
        }
        let slots = spec
            .into_iter()
            .flat_map(|it| it.key_indexes(&words))
            .map(|at| Slot::for_key(&words[at]));
        let range = slots.fold(None, |range: Option<(Slot, Slot)>, slot| {
            Some(range.map_or((slot, slot), |(low, high)| (low.min(slot), high.max(slot))))
        });
        let mut add_each = |name, step| {
            for at in (1..words.len()).step_by(step) {
                let part =
                    words.iter().skip(at).take(step).fold(cmd(name), |it, word| it.arg(word));
                let packed = Cow::Owned(part.to_resp_bytes());
                let slot = Slot::for_key(&words[at]);
                units.push(Unit { packed, database, slots: (slot, slot), offset });
            }
        };
        match (spec.map_or(SpecialCommand::None, |spec| spec.special), range) {
            (SpecialCommand::Multi | SpecialCommand::Exec | SpecialCommand::Ping, _) => {}
            (SpecialCommand::Select, _) => match number(words.get(1))
                .and_then(|it| self.server.data.databases().find(it))
            {
                Some(database) => self.database = self.database.resolve_select_target(database),
                None => return Err(io::Error::other("it uses a database that this cluster lacks")),
            },
            (SpecialCommand::Delete, Some((low, high))) if low != high => add_each("DEL", 1),
            (SpecialCommand::SetMany, Some((low, high))) if low != high => add_each("SET", 2),
            (special, Some(slots)) => {
                // Buffered commands for different databases are applied in any order, so a command
                // that spans two databases must run on its own.
                let crosses_databases =
                    matches!(special, SpecialCommand::Move | SpecialCommand::Copy);
                if crosses_databases {
                    self.apply(units)?;
                }
                units.push(Unit { packed: Cow::Borrowed(packed), database, slots, offset });
                if crosses_databases {
                    self.apply(units)?;
                }
            }
            (SpecialCommand::FlushAll | SpecialCommand::FlushDb, None) => {
                let name = spec.map_or("", |spec| spec.full_name);
                self.apply(units)?;
                self.leaders.send_to_each_leader(&cmd(name).arg("SHARDS"), database)?;
            }
            (_, None) => {
                self.own.send(packed)?;
                self.refused.extend(RejectedCommand::from_reply(offset, &self.own.receive()?));
            }
        }
        Ok(())
    }

    /// Sends the buffered commands to their leaders, and blocks until each has been applied or
    /// rejected.
    fn apply(&mut self, units: &mut Vec<Unit<'_>>) -> io::Result<()> {
        let mut deadline = clock::monotonic_now() + TIMEOUT;
        let mut most = MAX_COMMANDS;
        while !units.is_empty() {
            let mut is_done = vec![false; units.len()];
            let parts = self.next_parts(units, most, &mut is_done);
            let requests = parts.iter().map(|((shard, database), numbers)| {
                forward(Arc::clone(self.server), *shard, transaction(*database, numbers, units))
            });
            let replies = self.leaders.send_concurrently(requests)?;
            let mut passing = None;
            for (numbers, reply) in parts.values().zip(replies) {
                if let Some(why) = transient_failure(&reply)? {
                    passing = Some(why);
                    continue;
                }
                if numbers.len() > 1 && matches!(reply, Value::Error(_)) {
                    // A single command may have caused the whole transaction to fail, so retry the
                    // commands one at a time.
                    most = 1;
                    continue;
                }
                let replies = match &reply {
                    Value::Array(of_transaction) if numbers.len() > 1 => of_transaction.as_slice(),
                    single => std::slice::from_ref(single),
                };
                self.refused.extend(numbers.iter().zip(replies).filter_map(|(number, reply)| {
                    RejectedCommand::from_reply(units[*number].offset, reply)
                }));
                numbers.iter().for_each(|number| is_done[*number] = true);
                deadline = clock::monotonic_now() + TIMEOUT;
            }
            let mut is_done = is_done.into_iter();
            units.retain(|_| is_done.next() == Some(false));
            passing.map_or(Ok(()), |why| self.leaders.wait_before_retry(deadline, why))?;
        }
        Ok(())
    }

    /// Selects the commands to send next, and returns their indexes grouped by shard and database.
    /// `most` is the maximum number of commands per group. Commands whose keys span several shards
    /// are rejected.
    fn next_parts(
        &mut self,
        units: &[Unit<'_>],
        most: usize,
        is_done: &mut [bool],
    ) -> BTreeMap<(ShardId, Database), Vec<usize>> {
        let slots = self.leaders.cluster.shards.slots();
        let mut parts = BTreeMap::<_, Vec<usize>>::new();
        let mut bytes = BTreeMap::<_, usize>::new();
        for (number, unit) in units.iter().enumerate() {
            let shard = slots.owner_of(unit.slots.0);
            if slots.owner_of(unit.slots.1) != shard {
                let error =
                    "ERR a command has keys in several shards, and needs a replicated server";
                self.refused.push(RejectedCommand::unsupported(unit.offset, error.to_owned()));
                is_done[number] = true;
                continue;
            }
            let key = (shard, unit.database);
            let part = parts.entry(key).or_default();
            let bytes = bytes.entry(key).or_default();
            *bytes += unit.packed.len();
            if part.is_empty() || part.len() < most && *bytes <= MAX_BYTES {
                part.push(number);
            }
        }
        parts
    }
}

fn number(word: Option<&[u8]>) -> Option<i64> {
    str::from_utf8(word?).ok()?.parse().ok()
}

/// Builds the requests that apply the selected commands atomically.
fn transaction(database: Database, numbers: &[usize], units: &[Unit<'_>]) -> ForwardedRequests {
    let own = |request| ForwardedRequests::from_node(database, RetrySafety::Twice, request);
    match numbers {
        [only] => own(units[*only].packed.to_vec()),
        _ => own(cmd("EXEC").to_resp_bytes())
            .with_queued_commands(numbers.iter().map(|at| &units[*at].packed)),
    }
}

/// Returns the error text if `reply` is a transient failure, meaning that the requests had no
/// effect and can be retried.
///
/// # Errors
/// Fails if the outcome of the requests is unknown.
fn transient_failure(reply: &Value) -> io::Result<Option<String>> {
    let Value::Error(error) = reply else { return Ok(None) };
    let text = error.to_string();
    match ErrorKind::from_root_cause(&text) {
        ErrorKind::OutcomeUnknown => Err(io::Error::other(text)),
        cause => Ok(TRANSIENT_ERRORS.contains(&cause).then_some(text)),
    }
}
