//! Checks which documents of a cursor's page still match its query.
//!
//! Evaluating a common word or a pattern takes time in proportion to the whole index, so doing that
//! for every page would make a cursor quadratic. The evaluation therefore gets an allowance of work
//! in proportion to the page. If that runs out, the page's documents are copied into a temporary
//! index, and the query is evaluated there instead.

use std::cell::Cell;
use std::sync::Arc;

use aryavarth_query::query::{Node, Pattern};
use aryavarth_query::{
    FieldSelection, KeyContent, SearchBudget, SearchError, SearchHost, SlotCoverage, StoredDocument,
};
use roaring::RoaringBitmap;

use super::Reader;
use super::expand::UNLIMITED;
use crate::error::Result;
use crate::index::{Index, SavedGraphs};

/// The units of work that each document of a page adds to the allowance.
const WORK_PER_DOCUMENT: usize = 256;
/// A temporary index takes no more documents once it uses this many bytes.
const TEMPORARY_INDEX_BYTES: usize = 1 << 20;

/// A host that aborts a search after a fixed amount of work.
struct LimitedHost<'h> {
    host: &'h dyn SearchHost,
    /// The remaining units of work, or `None` once the allowance has been exceeded.
    allowance: Cell<Option<usize>>,
}

impl SearchBudget for LimitedHost<'_> {
    fn reserve(&self, bytes: usize) -> aryavarth_query::Result<()> {
        self.host.reserve(bytes)
    }

    fn spend(&self, units: usize) -> aryavarth_query::Result<()> {
        self.allowance.set(self.allowance.get().and_then(|left| left.checked_sub(units)));
        self.allowance.get().ok_or(SearchError::Timeout)?;
        self.host.spend(units)
    }
}

impl SearchHost for LimitedHost<'_> {
    fn read(
        &self,
        key: &[u8],
        wanted: FieldSelection<'_>,
    ) -> aryavarth_query::Result<Option<KeyContent>> {
        self.host.read(key, wanted)
    }

    fn check(&self) -> aryavarth_query::Result<()> {
        self.host.check()
    }
}

/// Returns whether `node` has a prefix, glob or fuzzy term inside a negation. `is_negated` tells
/// whether `node` itself is inside one.
fn has_negated_expansion(node: &Node, is_negated: bool) -> bool {
    match node {
        Node::And(nodes, _) | Node::Or(nodes) => {
            nodes.iter().any(|node| has_negated_expansion(node, is_negated))
        }
        Node::Not(node) => has_negated_expansion(node, true),
        Node::Weighted(_, node) => has_negated_expansion(node, is_negated),
        Node::Term(_, Pattern::Prefix(_) | Pattern::Glob(_) | Pattern::Fuzzy(..)) => is_negated,
        _ => false,
    }
}

impl Reader<'_> {
    /// Returns the documents of `page` that match `filter`.
    pub(super) fn recheck_page(self, filter: &Node, page: &RoaringBitmap) -> Result<RoaringBitmap> {
        // In a temporary index, a limited expansion reaches terms that it omits in the whole index,
        // so its negation would reject documents that have not changed.
        if self.max_terms < UNLIMITED && has_negated_expansion(filter, false) {
            return Ok(self.find_matches(filter, page)?.documents);
        }
        let allowance = Cell::new(Some(page.len() as usize * WORK_PER_DOCUMENT));
        let limited = LimitedHost { host: self.host, allowance };
        let reader = Reader { host: &limited, ..self };
        let found = reader.find_matches(filter, page).map(|matches| matches.documents);
        if limited.allowance.get().is_some() {
            return found;
        }
        let mut matching = RoaringBitmap::new();
        let mut remaining = page.iter().peekable();
        while remaining.peek().is_some() {
            let index = self.build_temporary_index(&mut remaining)?;
            let reader = Reader { index: &index, part: SlotCoverage::Whole, ..self };
            let copies = reader.find_matches(filter, index.indexed_documents())?.documents;
            for copy in copies {
                matching.extend(self.index.find_document(index.document_key(copy)?)?);
            }
        }
        Ok(matching)
    }

    /// Takes at least one of `documents`, and as many more as fit, and indexes them again.
    fn build_temporary_index(self, documents: &mut impl Iterator<Item = u32>) -> Result<Index> {
        let schema = self.index.schema();
        let fields = schema.required_fields();
        let mut index = Index::new(Arc::clone(schema), &SavedGraphs::new()).without_persistence();
        index.finish_loading();
        for document in documents {
            let key = self.index.document_key(document)?;
            let content = self.host.read(key, FieldSelection::Fields(&fields))?;
            let stored = StoredDocument { content, order: 0, deadline: None, slot: 0 };
            index.update_document(key, Some(stored), self.host)?;
            // Report an exceeded limit, which the index has recorded as an indexing failure.
            self.host.check()?;
            if index.memory_usage() > TEMPORARY_INDEX_BYTES {
                break;
            }
        }
        Ok(index)
    }
}
