//! Catches panics during index updates, and remembers their causes so that they do not recur.
//!
//! | panic during | effect on the index | afterwards |
//! |---|---|---|
//! | the update of a key | rebuilt | that content of the key is rejected, and every key is first tried on an empty index |
//! | a trial on an empty index | none | the key is recorded as failed |
//! | graph maintenance | rebuilt | after the second panic, vectors are no longer linked and searches scan them |
//!
//! Values that cause a panic even in an empty index therefore lead to only one rebuild, no matter
//! how many of them there are.

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth_base::containment::{Panicked, contain_panic};
use aryavarth_query::{KeyContent, SearchBudget, StoredDocument};
use aryavarth_search_index::{Index, IndexingOutcome, SavedGraphs};
use xxhash_rust::xxh3::Xxh3;

use crate::error::Result;

/// Maximum number of times that an index is rebuilt after a panic. Once this limit is reached, the
/// index is left empty for a while.
const MAX_REBUILDS: usize = 8;
/// Number of panics after which vector graph maintenance is disabled. The first panic is tolerated,
/// because it may have been caused by a bad graph file.
const MAX_GRAPH_PANICS: usize = 2;
/// Maximum number of documents that are excluded from the index because indexing them caused a
/// panic. Each such panic has required one rebuild of the index.
const MAX_EXCLUDED: usize = 1024;

const KEY_FAILURE: &str = "internal error: indexing this key panicked; see the server's log";
const GRAPH_FAILURE: &str = "internal error: building a graph panicked; see the server's log";

/// The panic history of one index, which is kept across rebuilds.
#[derive(Default)]
pub(crate) struct PanicRecovery {
    rebuilds: usize,
    graph_panics: usize,
    tries_first: bool,
    /// The [`fingerprint`]s of documents that are skipped because adding them to the live index
    /// caused a panic.
    excluded: BTreeSet<u128>,
}

impl PanicRecovery {
    /// Replaces the document for `key` with the result of `read`, catching any panic. `name` is the
    /// name of the index.
    ///
    /// # Errors
    /// Fails if `read` fails or the update panics. After [`Panicked`], the index must be discarded.
    pub fn reindex_key(
        &mut self,
        (name, index): (&[u8], &mut Index),
        key: &[u8],
        read: impl Fn() -> Result<Option<StoredDocument>>,
        memory: &dyn SearchBudget,
    ) -> Result<IndexingOutcome> {
        let key_name = key.escape_ascii();
        let name = name.escape_ascii();
        let mut stored = read()?;
        let mut has_failed = false;
        if let Some(document) = stored.as_mut().filter(|_| self.tries_first) {
            let trial = || {
                let mut empty = Index::new(Arc::clone(index.schema()), &SavedGraphs::new());
                empty.update_document(key, Some(document.clone()), memory)
            };
            has_failed = self.excluded.contains(&fingerprint(key, document))
                || contain_panic(format_args!("key {key_name}, on trial for {name}"), trial)
                    .is_err();
            if has_failed {
                document.content = None;
            }
        }
        let outcome = match has_failed {
            true => contain_panic(format_args!("failed key {key_name} of {name}"), || {
                index
                    .update_document(key, stored, memory)
                    .inspect(|_| index.record_failure(key, KEY_FAILURE))
            }),
            false => contain_panic(format_args!("key {key_name}, for the index {name}"), || {
                index.update_document(key, stored, memory)
            }),
        };
        if outcome.is_err() {
            self.tries_first = true;
            // Ignore a read error so that it does not mask the panic. At worst, indexing this key
            // will panic once more.
            if let Ok(Some(document)) = read() {
                self.exclude(fingerprint(key, &document));
            }
        }
        Ok(outcome??)
    }

    /// Returns whether background maintenance of the vector graphs is still enabled.
    pub fn is_graph_maintenance_enabled(&self) -> bool {
        self.graph_panics < MAX_GRAPH_PANICS
    }

    /// Returns whether a key may have been skipped because of a panic. The next startup, which may
    /// run a fixed build, should retry it.
    pub fn may_have_skipped_keys(&self) -> bool {
        self.tries_first
    }

    /// Runs an operation on the graphs of the index `name`, catching and counting any panic. After
    /// an error, the index must be discarded.
    pub fn run_graph_operation<R>(
        &mut self,
        (step, name): (&str, &[u8]),
        work: impl FnOnce() -> R,
    ) -> std::result::Result<R, Panicked> {
        contain_panic(format_args!("{step} graphs of {}", name.escape_ascii()), work)
            .inspect_err(|_| self.graph_panics += 1)
    }

    /// If graph maintenance is disabled, records that in a new index so that `FT.INFO` reports it.
    pub fn report_disabled_graphs(&self, index: &mut Index) {
        if !self.is_graph_maintenance_enabled() {
            index.record_failure(b"N/A", GRAPH_FAILURE);
        }
    }

    /// Records that the index was discarded, and returns whether it should be rebuilt immediately.
    pub fn record_rebuild_attempt(&mut self) -> bool {
        self.rebuilds = (self.rebuilds + 1) % (MAX_REBUILDS + 1);
        self.rebuilds > 0
    }

    fn exclude(&mut self, fingerprint: u128) {
        if self.excluded.len() == MAX_EXCLUDED {
            self.excluded.pop_first();
        }
        self.excluded.insert(fingerprint);
    }
}

/// Returns a hash of a key and its content. The record version cannot be used instead, because a
/// large hash keeps its version when its fields change.
fn fingerprint(key: &[u8], stored: &StoredDocument) -> u128 {
    let mut hasher = Xxh3::new();
    let mut add = |bytes: &[u8]| {
        hasher.update(&bytes.len().to_le_bytes());
        hasher.update(bytes);
    };
    add(key);
    match &stored.content {
        Some(KeyContent::Json(text)) => add(text),
        Some(KeyContent::Hash(fields)) => {
            fields.iter().flat_map(|(name, value)| [name, value]).for_each(|bytes| add(bytes));
        }
        None => {}
    }
    hasher.digest128()
}
