//! The rows of an aggregation that have not been returned yet.
//!
//! Rows that represent documents are kept as keys, and are loaded when their page is requested.
//! Unlike document numbers, keys remain valid when an index is rebuilt or a shard moves. No snapshot
//! is held between pages, so an abandoned cursor never keeps the store from freeing disk space.

use std::collections::{BTreeMap, VecDeque};

use crate::aggregate::AggregationStep;
use crate::budget::SearchHost;
use crate::error::SearchError;
use crate::request::{ParsedSearch, ValueOrigin};
use crate::row::{Row, SearchResults, Value};

/// Maximum number of documents that are loaded at once.
const MAX_BATCH: usize = 4096;
/// When filters reject rows, more documents are loaded at once than the page still needs. Such
/// batches grow until their rows take this many bytes.
const READ_AHEAD_BYTES: usize = 1 << 20;
/// Approximate number of bytes that the allocator adds to a key.
const KEY_OVERHEAD: usize = 16;

/// A document that a [selection](ParsedSearch::selection) has found, without its fields.
pub struct SelectedDocument {
    key: Box<[u8]>,
    score: f64,
    distance: f64,
}

impl From<Row> for SelectedDocument {
    fn from(Row { key, rank, .. }: Row) -> SelectedDocument {
        SelectedDocument { key: key.into(), score: rank.score, distance: rank.distance }
    }
}

impl SelectedDocument {
    fn heap_bytes(&self) -> usize {
        self.key.len() + KEY_OVERHEAD
    }

    /// Sets the fields of `row` that show the score or distance with which it was selected.
    fn restore_rank(&self, request: &ParsedSearch, row: &mut Row) {
        for (name, origin) in &request.outputs {
            match origin {
                ValueOrigin::Score => row.set(name, Value::Number(self.score)),
                ValueOrigin::Nearest => row.set(name, Value::Number(self.distance)),
                _ => {}
            }
        }
    }
}

/// The remaining results of an aggregation, which are consumed in pages.
pub struct PendingRows {
    total: u64,
    queue: Queue,
    memory: usize,
}

enum Queue {
    /// Finished rows, which is what `GROUPBY` produces.
    Rows(VecDeque<Row>),
    Documents {
        documents: VecDeque<SelectedDocument>,
        /// The number of rows that have reached each loading step, which `LIMIT` depends on.
        seen: Vec<usize>,
    },
}

impl PendingRows {
    pub fn from_rows(SearchResults { total, mut rows }: SearchResults) -> PendingRows {
        rows.shrink_to_fit();
        let memory = rows.iter().map(Row::memory_usage).sum();
        PendingRows { total, queue: Queue::Rows(rows.into()), memory }
    }

    pub fn from_selection(selected: SearchResults<SelectedDocument>) -> PendingRows {
        let SearchResults { total, mut rows } = selected;
        rows.shrink_to_fit();
        let memory = rows.iter().map(|it| size_of::<SelectedDocument>() + it.heap_bytes()).sum();
        let queue = Queue::Documents { documents: rows.into(), seen: Vec::new() };
        PendingRows { total, queue, memory }
    }

    /// Returns the approximate memory usage in bytes. It includes the queue slots of consumed rows,
    /// which stay allocated.
    pub fn memory_usage(&self) -> usize {
        self.memory
    }

    /// Removes and returns the next `count` rows of `request`, or fewer if no more are left. `load`
    /// must return the rows of those keys that still match the query, in any order.
    ///
    /// # Errors
    /// Propagates errors from `load`, and converts those of the steps and of `host` with `convert`.
    /// No rows are consumed in either case, so the call can be retried.
    pub fn next_page<E>(
        &mut self,
        request: &ParsedSearch,
        count: usize,
        host: &dyn SearchHost,
        load: impl Fn(&[&[u8]]) -> Result<Vec<Row>, E>,
        convert: impl Fn(SearchError) -> E,
    ) -> Result<SearchResults, E> {
        let (documents, seen) = match &mut self.queue {
            Queue::Documents { documents, seen } => (documents, seen),
            Queue::Rows(queue) => {
                let rows: Vec<Row> = queue.drain(..count.min(queue.len())).collect();
                self.memory -=
                    rows.iter().map(|row| row.memory_usage() - size_of::<Row>()).sum::<usize>();
                return Ok(SearchResults { total: self.total, rows });
            }
        };
        let mut page = Page::new(request, count, seen.clone());
        let mut consumed = 0;
        let mut read_ahead = 0;
        while consumed < documents.len() && !page.is_complete() {
            let size = (count - page.rows.len()).max(read_ahead).min(MAX_BATCH);
            let batch = documents.range(consumed..).take(size);
            let keys: Vec<&[u8]> = batch.clone().map(|it| &*it.key).collect();
            let rows = load(&keys)?;
            let bytes: usize = rows.iter().map(Row::memory_usage).sum();
            read_ahead = if bytes < READ_AHEAD_BYTES { 2 * size } else { size / 2 };
            let mut loaded: BTreeMap<Vec<u8>, Row> =
                rows.into_iter().map(|row| (row.key.clone(), row)).collect();
            for document in batch {
                if page.is_complete() {
                    break;
                }
                consumed += 1;
                if let Some(mut row) = loaded.remove(&*document.key) {
                    document.restore_rank(request, &mut row);
                    page.push(row, host).map_err(&convert)?;
                }
            }
        }
        *seen = page.seen;
        self.memory -= documents.drain(..consumed).map(|it| it.heap_bytes()).sum::<usize>();
        Ok(SearchResults { total: self.total, rows: page.rows })
    }
}

/// A page that is being filled with the loaded rows that pass the loading steps.
struct Page<'p> {
    steps: Vec<&'p AggregationStep>,
    /// The number of rows that have reached each step, including those of earlier pages.
    seen: Vec<usize>,
    rows: Vec<Row>,
    capacity: usize,
}

impl<'p> Page<'p> {
    fn new(request: &'p ParsedSearch, capacity: usize, mut seen: Vec<usize>) -> Page<'p> {
        let steps = request.loading_steps();
        seen.resize(steps.len(), 0);
        Page { steps, seen, rows: Vec::new(), capacity }
    }

    /// Returns whether the page is full, or a `LIMIT` would reject all further rows.
    fn is_complete(&self) -> bool {
        let mut steps = self.steps.iter().zip(&self.seen);
        self.rows.len() == self.capacity
            || steps
                .any(|(step, seen)| matches!(step, AggregationStep::Limit(it) if *seen >= it.end))
    }

    fn push(&mut self, mut row: Row, host: &dyn SearchHost) -> Result<(), SearchError> {
        for (step, seen) in self.steps.iter().zip(&mut self.seen) {
            if !step.process_row(&mut row, seen, host)? {
                return Ok(());
            }
        }
        self.rows.push(row);
        host.spend(1)
    }
}
