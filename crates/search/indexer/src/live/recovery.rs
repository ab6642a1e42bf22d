//! Contains the panics of changes of an index, and remembers how to avoid them.
//!
//! | a panic in | the index | from then on |
//! |---|---|---|
//! | the change of a key | is rebuilt | that content of the key fails; each key is tried on an empty index first |
//! | such a trial | stays | the key fails |
//! | work on a graph | is rebuilt | after the second one, no vector is linked, and searches scan them |
//!
//! So one rebuild is enough for any number of values that cause a panic by themselves.

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth_base::containment::{Panicked, contain};
use aryavarth_query::{Content, Memory, Stored};
use aryavarth_search_index::{Index, Outcome, SavedGraphs};
use xxhash_rust::xxh3::Xxh3;

use crate::error::Result;

/// Number of rebuilds after which an index stays empty for a while.
const MAX_REBUILDS: usize = 8;
/// Number of panics after which the graphs get no more work. A saved graph may have caused the first.
const MAX_GRAPH_PANICS: usize = 2;
/// Maximum number of contents that are remembered. Each has cost a rebuild.
const MAX_EXCLUDED: usize = 1024;

const KEY_FAILURE: &str = "internal error: indexing this key panicked; see the server's log";
const GRAPH_FAILURE: &str = "internal error: building a graph panicked; see the server's log";

/// What the panics of one index have shown. It outlasts the rebuilds.
#[derive(Default)]
pub(crate) struct Recovery {
    rebuilds: usize,
    graph_panics: usize,
    tries_first: bool,
    /// The [`fingerprint`]s of the keys that have panicked in the index itself.
    excluded: BTreeSet<u128>,
}

impl Recovery {
    /// Replaces the document of a key by what `read` returns. `name` is that of the index.
    ///
    /// # Errors
    /// Those of `read`. After [`Panicked`], the index must be discarded.
    pub fn set(
        &mut self,
        (name, index): (&[u8], &mut Index),
        key: &[u8],
        read: impl Fn() -> Result<Option<Stored>>,
        memory: &dyn Memory,
    ) -> Result<Outcome> {
        let key_name = key.escape_ascii();
        let name = name.escape_ascii();
        let mut stored = read()?;
        let mut has_failed = false;
        if let Some(document) = stored.as_mut().filter(|_| self.tries_first) {
            let trial = || {
                let mut empty = Index::new(Arc::clone(index.schema()), &SavedGraphs::new());
                empty.set(key, Some(document.clone()), memory)
            };
            has_failed = self.excluded.contains(&fingerprint(key, document))
                || contain(format_args!("key {key_name}, on trial for {name}"), trial).is_err();
            if has_failed {
                document.content = None;
            }
        }
        let outcome = match has_failed {
            true => contain(format_args!("failed key {key_name} of {name}"), || {
                index.set(key, stored, memory).inspect(|_| index.note_failure(key, KEY_FAILURE))
            }),
            false => contain(format_args!("key {key_name}, for the index {name}"), || {
                index.set(key, stored, memory)
            }),
        };
        if outcome.is_err() {
            self.tries_first = true;
            // An error must not hide the panic. The key then panics once more.
            if let Ok(Some(document)) = read() {
                self.exclude(fingerprint(key, &document));
            }
        }
        Ok(outcome??)
    }

    /// Whether the graphs get background work.
    pub fn builds_graphs(&self) -> bool {
        self.graph_panics < MAX_GRAPH_PANICS
    }

    /// Whether a panic may have left out a key. The next start, perhaps of a repaired build, should try it again.
    pub fn may_exclude_keys(&self) -> bool {
        self.tries_first
    }

    /// Runs a step of work on the graphs of the index `name`. After an error, the index must be discarded.
    pub fn on_graphs<R>(
        &mut self,
        (step, name): (&str, &[u8]),
        work: impl FnOnce() -> R,
    ) -> std::result::Result<R, Panicked> {
        contain(format_args!("{step} graphs of {}", name.escape_ascii()), work)
            .inspect_err(|_| self.graph_panics += 1)
    }

    /// Lets `FT.INFO` show that a new index will have no graphs.
    pub fn annotate(&self, index: &mut Index) {
        if !self.builds_graphs() {
            index.note_failure(b"N/A", GRAPH_FAILURE);
        }
    }

    /// Counts a discarded index. Returns whether to rebuild it at once.
    pub fn may_rebuild(&mut self) -> bool {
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

/// A hash of a key and its content. The version of a large hash does not change with its fields.
fn fingerprint(key: &[u8], stored: &Stored) -> u128 {
    let mut hasher = Xxh3::new();
    let mut add = |bytes: &[u8]| {
        hasher.update(&bytes.len().to_le_bytes());
        hasher.update(bytes);
    };
    add(key);
    match &stored.content {
        Some(Content::Json(text)) => add(text),
        Some(Content::Hash(fields)) => {
            fields.iter().flat_map(|(name, value)| [name, value]).for_each(|bytes| add(bytes));
        }
        None => {}
    }
    hasher.digest128()
}
