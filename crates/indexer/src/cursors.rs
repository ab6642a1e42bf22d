//! The rows of aggregations that their clients have not read yet. They count as memory of clients.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use aryavarth_cluster::clock;
use aryavarth_data::error::{CommandError, CommandResult};
use aryavarth_data::memory::{ClientMemory, Held};
use aryavarth_data::random::random;
use aryavarth_resp::Reply;
use aryavarth_search::{Cursor, Found, MAX_CURSORS, Row, write_rows};
use parking_lot::Mutex;

const NOT_FOUND: CommandError = CommandError::text("Cursor not found");
const TOO_MANY: CommandError =
    CommandError::text("ERR too many open cursors: read them to their end, or use FT.CURSOR DEL");

/// Open cursors, by the [scope](crate::Definition::scope) of their index and their id.
#[derive(Default)]
pub struct Cursors(Mutex<BTreeMap<(u128, u64), Open>>);

struct Open {
    options: Cursor,
    total: u64,
    rows: VecDeque<Row>,
    last_used: Duration,
    _memory: Held,
}

impl Cursors {
    /// Replies with the first rows, and keeps the others.
    pub fn open(
        &self,
        (index, options): (u128, Cursor),
        Found { total, rows }: Found,
        memory: &Arc<ClientMemory>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let count = || self.0.lock().range((index, 0)..=(index, u64::MAX)).count();
        if rows.len() > options.count && count() >= MAX_CURSORS {
            return Err(TOO_MANY);
        }
        let _memory = memory.hold(rows.iter().skip(options.count).map(Row::memory).sum());
        let open = Open { options, total, rows: rows.into(), last_used: Duration::ZERO, _memory };
        // JavaScript has integers of 53 bits.
        self.advance((index, (random() >> 12) + 1), open, options.count, reply);
        Ok(())
    }

    /// Replies with the next rows.
    pub fn read(
        &self,
        index: u128,
        id: u64,
        count: Option<usize>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let open = self.take(index, id)?;
        let count = count.unwrap_or(open.options.count);
        self.advance((index, id), open, count, reply);
        Ok(())
    }

    pub fn remove(&self, index: u128, id: u64) -> CommandResult {
        self.take(index, id).map(drop)
    }

    pub fn count(&self) -> usize {
        self.0.lock().len()
    }

    pub(crate) fn remove_idle(&self, now: Duration) {
        let is_idle =
            |open: &Open| open.last_used + Duration::from_millis(open.options.max_idle) < now;
        let idle: Vec<_> = self.0.lock().extract_if(.., |_, open| is_idle(open)).collect();
        // Not under the lock, as there may be many rows.
        drop(idle);
    }

    fn take(&self, index: u128, id: u64) -> Result<Open, CommandError> {
        self.0.lock().remove(&(index, id)).ok_or(NOT_FOUND)
    }

    fn advance(
        &self,
        (index, id): (u128, u64),
        mut open: Open,
        count: usize,
        reply: &mut Reply<'_>,
    ) {
        let rows: Vec<Row> = open.rows.drain(..count.min(open.rows.len())).collect();
        reply.array(2);
        write_rows(open.total, &rows, reply);
        reply.integer(if open.rows.is_empty() { 0 } else { id as i64 });
        if !open.rows.is_empty() {
            self.0.lock().insert((index, id), Open { last_used: clock::monotonic(), ..open });
        }
    }
}
