//! Cursors, which hold the `FT.AGGREGATE` rows that clients have not read yet.
//!
//! A cursor belongs to a user rather than a connection, because a connection pool may read it over
//! any connection. Cursors have their own memory limit. If they counted as client memory, abandoned
//! cursors would leave no room for other clients' replies.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aryavarth_acl::Login;
use aryavarth_base::clock;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::random::random;
use aryavarth_query::{CursorOptions, MAX_CURSORS, Row, SearchResults, write_rows};
use aryavarth_resp::Reply;
use parking_lot::Mutex;

/// The memory limit for all cursors combined is `1 / MEMORY_DIVISOR` of the client memory limit. It
/// is a separate budget, so cursors do not count as client memory.
const MEMORY_DIVISOR: usize = 2;
/// How long an idle cursor is kept if its index does not exist. This grace period is needed because
/// the transaction that creates the index may not have committed yet.
const MISSING_INDEX_GRACE: Duration = Duration::from_secs(1);

const NOT_FOUND: CommandError = CommandError::text("Cursor not found");
const TOO_MANY: CommandError =
    CommandError::text("ERR too many open cursors: read them to their end, or use FT.CURSOR DEL");
const TOO_LARGE: CommandError = CommandError::limit(
    "ERR open cursors may take half of maxmemory-clients: select fewer rows, read other cursors to \
     their end, or use FT.CURSOR DEL",
);

/// Identifies a cursor by the [scope](crate::IndexDefinition::access_scope_hash) of its index and
/// its own id.
type CursorName = (u128, u64);

#[derive(Default)]
pub struct Cursors {
    open: Mutex<BTreeMap<CursorName, Open>>,
    /// The number of open cursors, which workers can read without waiting for the lock.
    count: AtomicUsize,
}

struct Open {
    owner: Login,
    options: CursorOptions,
    total: u64,
    rows: VecDeque<Row>,
    /// The memory used by the remaining rows and their queue, in bytes.
    memory: usize,
    last_used: Duration,
}

impl Cursors {
    /// Replies with the first page of rows, and stores the rest in a new cursor owned by the user
    /// of `owner`.
    pub fn open(
        &self,
        data: &Data,
        (index, options): (u128, CursorOptions),
        owner: Login,
        SearchResults { total, mut rows }: SearchResults,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        // As in Redis, a cursor is finished only when it returns a page that is not full.
        if rows.len() < options.count {
            write_page(total, &rows, 0, reply);
            return Ok(());
        }
        let rest = VecDeque::from(rows.split_off(options.count));
        let memory = size_of::<Open>() + rest.iter().map(Row::memory_usage).sum::<usize>();
        let new =
            Open { owner, options, total, rows: rest, memory, last_used: clock::monotonic_now() };
        let limit =
            data.client_memory().budget(data.config().hot_settings().max_client_memory()).limit
                / MEMORY_DIVISOR;
        // Keep the id within 53 bits, so that JavaScript clients can represent it exactly.
        let id = (random() >> 12) + 1;
        self.change(|open| {
            let of_index = open.range((index, 0)..=(index, u64::MAX));
            if of_index.filter(|(_, it)| it.owner.has_same_user(&new.owner)).count() >= MAX_CURSORS
            {
                return Err(TOO_MANY);
            }
            let displaced = displaced_by(open, &new, limit).ok_or(TOO_LARGE)?;
            open.insert((index, id), new);
            Ok(displaced.iter().map(|name| open.remove(name)).collect::<Vec<_>>())
        })?;
        write_page(total, &rows, id, reply);
        Ok(())
    }

    /// Replies with the next page of rows from a cursor.
    pub fn read_next_page(
        &self,
        name: CursorName,
        reader: &Login,
        count: Option<usize>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let (total, rows, ended) = self
            .change(|open| {
                let cursor = open.get_mut(&name).filter(|it| it.owner.has_same_user(reader))?;
                let count = count.unwrap_or(cursor.options.count);
                let rows: Vec<Row> = cursor.rows.drain(..count.min(cursor.rows.len())).collect();
                // Subtract only the memory of the rows' contents. The slots that the rows occupied
                // in the queue stay allocated.
                cursor.memory -=
                    rows.iter().map(|row| row.memory_usage() - size_of::<Row>()).sum::<usize>();
                cursor.last_used = clock::monotonic_now();
                let total = cursor.total;
                let is_done = rows.len() < count;
                Some((total, rows, is_done.then(|| open.remove(&name))))
            })
            .ok_or(NOT_FOUND)?;
        write_page(total, &rows, if ended.is_some() { 0 } else { name.1 }, reply);
        Ok(())
    }

    pub fn remove(&self, name: CursorName, login: &Login) -> CommandResult {
        let removed = self.change(|open| {
            open.get(&name).filter(|it| it.owner.has_same_user(login))?;
            open.remove(&name)
        });
        removed.map(drop).ok_or(NOT_FOUND)
    }

    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Removes cursors that have been idle for too long, whose index is not in `indexes`, or whose
    /// user no longer exists.
    pub fn remove_stale_cursors(
        &self,
        now: Duration,
        indexes: &BTreeSet<u128>,
        is_user: impl Fn(&mut Login) -> bool,
    ) {
        let is_unused = |(index, _): &CursorName, cursor: &mut Open| {
            let idle = now.saturating_sub(cursor.last_used);
            idle > Duration::from_millis(cursor.options.max_idle)
                || idle > MISSING_INDEX_GRACE && !indexes.contains(index)
                || !is_user(&mut cursor.owner)
        };
        self.change(|open| open.extract_if(.., is_unused).collect::<Vec<_>>());
    }

    /// Modifies the cursor map under its lock. `change` should return any cursors that it removes,
    /// so that they are freed outside the lock.
    fn change<R>(&self, change: impl FnOnce(&mut BTreeMap<CursorName, Open>) -> R) -> R {
        let mut open = self.open.lock();
        let outcome = change(&mut open);
        self.count.store(open.len(), Ordering::Relaxed);
        outcome
    }
}

/// Chooses the cursors to evict so that `new` fits within `limit` bytes, or returns `None` if it
/// cannot fit.
///
/// The least recently used cursors are evicted first. For fairness, cursors are taken only from
/// users who use more cursor memory than the requesting user. The requesting user's total includes
/// the new cursor.
fn displaced_by(
    open: &BTreeMap<CursorName, Open>,
    new: &Open,
    limit: usize,
) -> Option<Vec<CursorName>> {
    let mut used: BTreeMap<&[u8], usize> = BTreeMap::new();
    for cursor in open.values().chain([new]) {
        *used.entry(cursor.owner.cached_user().name()).or_default() += cursor.memory;
    }
    let mut excess = used.values().sum::<usize>().saturating_sub(limit);
    let mut displaced = Vec::new();
    if excess > 0 {
        let own = used[new.owner.cached_user().name()];
        let mut oldest_first: Vec<_> = open.iter().collect();
        oldest_first.sort_unstable_by_key(|(_, cursor)| cursor.last_used);
        for (name, cursor) in oldest_first {
            let of_user = used.get_mut(cursor.owner.cached_user().name())?;
            if excess > 0 && *of_user > own {
                *of_user -= cursor.memory;
                excess = excess.saturating_sub(cursor.memory);
                displaced.push(*name);
            }
        }
    }
    (excess == 0).then_some(displaced)
}

/// Writes a page of rows followed by the cursor id, which is 0 on the last page.
fn write_page(total: u64, rows: &[Row], id: u64, reply: &mut Reply<'_>) {
    reply.array_header(2);
    write_rows(total, rows, reply);
    reply.integer(id as i64);
}
