//! Cursors, which track the `FT.AGGREGATE` rows that clients have not read yet.
//!
//! A cursor belongs to a user rather than a connection, because a connection pool may read it over
//! any connection. Cursors have their own memory limit. If they counted as client memory, abandoned
//! cursors would leave no room for other clients' replies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aryavarth_acl::Login;
use aryavarth_base::clock;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::random::random;
use aryavarth_query::{
    CursorOptions, MAX_CURSORS, PendingRows, SearchDefaults, SearchResults, write_rows,
};
use aryavarth_resp::{OwnedRequest, Reply};
use parking_lot::Mutex;

use crate::IndexDefinition;

/// The memory limit for all cursors combined is `1 / MEMORY_DIVISOR` of the client memory limit. It
/// is a separate budget, so cursors do not count as client memory.
const MEMORY_DIVISOR: usize = 2;
/// How long an idle cursor is kept if its index does not exist. This grace period is needed because
/// the transaction that creates the index may not have committed yet.
const MISSING_INDEX_GRACE: Duration = Duration::from_secs(1);

const NOT_FOUND: CommandError = CommandError::text("Cursor not found");
const BUSY: CommandError =
    CommandError::text("ERR another connection is reading this cursor: wait for its reply");
const TOO_MANY: CommandError =
    CommandError::text("ERR too many open cursors: read them to their end, or use FT.CURSOR DEL");
const TOO_LARGE: CommandError = CommandError::limit(
    "ERR open cursors may take half of maxmemory-clients: select fewer rows, read other cursors to \
     their end, or use FT.CURSOR DEL",
);

/// Identifies a cursor by the [scope](IndexDefinition::access_scope_hash) of its index and
/// its own id.
type CursorName = (u128, u64);

#[derive(Default)]
pub struct Cursors {
    open: Mutex<BTreeMap<CursorName, Open>>,
    /// The number of open cursors, which workers can read without waiting for the lock.
    count: AtomicUsize,
}

/// The state from which the next page of a cursor is produced.
pub struct CursorState {
    /// The `FT.AGGREGATE` command. It is parsed for each page, because `FT.ALTER` may have replaced
    /// the schema.
    pub words: OwnedRequest,
    /// The settings that were in effect when the cursor was opened.
    pub defaults: SearchDefaults,
    pub rows: PendingRows,
}

impl CursorState {
    fn memory_usage(&self) -> usize {
        size_of::<(Open, CursorState)>() + self.words.allocated_bytes() + self.rows.memory_usage()
    }
}

struct Open {
    owner: Login,
    options: CursorOptions,
    /// The id of the index definition with which the cursor was opened.
    definition_id: u128,
    /// The number of arguments of the index definition with which the cursor was opened.
    definition_words: usize,
    /// The state has its own lock, so that loading a page does not block other cursors.
    state: Arc<Mutex<CursorState>>,
    /// The memory used by the cursor, in bytes.
    memory: usize,
    last_used: Duration,
}

impl Cursors {
    /// Replies with the first page of rows, and stores the rest in a new cursor owned by the user
    /// of `owner`.
    pub fn open(
        &self,
        data: &Data,
        (definition, options): (&IndexDefinition, CursorOptions),
        owner: Login,
        (page, rest): (SearchResults, CursorState),
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        // As in Redis, a cursor is finished only when it returns a page that is not full.
        if page.rows.len() < options.count {
            write_page(&page, 0, reply);
            return Ok(());
        }
        let memory = rest.memory_usage();
        let state = Arc::new(Mutex::new(rest));
        let index = definition.access_scope_hash();
        let new = Open {
            owner,
            options,
            definition_id: definition.id,
            definition_words: definition.words.args().len(),
            state,
            memory,
            last_used: clock::monotonic_now(),
        };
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
        write_page(&page, id, reply);
        Ok(())
    }

    /// Replies with the next page of rows from a cursor, which `read` produces given the page size.
    /// The cursor stays open if `read` fails.
    pub fn read_next_page(
        &self,
        (definition, id): (&IndexDefinition, u64),
        reader: &Login,
        count: Option<usize>,
        reply: &mut Reply<'_>,
        read: impl FnOnce(&mut CursorState, usize) -> Result<SearchResults, CommandError>,
    ) -> CommandResult {
        let name = (definition.access_scope_hash(), id);
        let (state, count) = self
            .change(|open| {
                let cursor = open.get_mut(&name).filter(|it| it.owner.has_same_user(reader))?;
                // If the index was dropped and recreated with another schema, the query would
                // silently skip the remaining documents.
                if !definition.descends_from(cursor.definition_id, cursor.definition_words) {
                    return None;
                }
                cursor.last_used = clock::monotonic_now();
                Some((Arc::clone(&cursor.state), count.unwrap_or(cursor.options.count)))
            })
            .ok_or(NOT_FOUND)?;
        let mut state = state.try_lock().ok_or(BUSY)?;
        let page = read(&mut state, count);
        let is_done = page.as_ref().is_ok_and(|it| it.rows.len() < count);
        self.change(|open| {
            let cursor = open.get_mut(&name)?;
            cursor.memory = state.memory_usage();
            cursor.last_used = clock::monotonic_now();
            if is_done { open.remove(&name) } else { None }
        });
        write_page(&page?, if is_done { 0 } else { id }, reply);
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
            idle > Duration::from_millis(cursor.options.max_idle) && !cursor.state.is_locked()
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
fn write_page(page: &SearchResults, id: u64, reply: &mut Reply<'_>) {
    reply.array_header(2);
    write_rows(page.total, &page.rows, reply);
    reply.integer(id as i64);
}
