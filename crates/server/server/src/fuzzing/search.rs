//! Fuzz target for search. The input contains a schema, a JSON document and the search arguments,
//! one per line.

use std::cell::Cell;
use std::sync::Arc;

use aryavarth_query::{
    FieldSelection, KeyContent, ParsedSearch, Result, Schema, SearchBudget, SearchDefaults,
    SearchError, SearchHost, SlotCoverage, StoredDocument,
};
use aryavarth_resp::OwnedRequest;
use aryavarth_search_index::{Index, SavedGraphs};

/// Memory budget of one search, in bytes. Each check for a timeout also uses up one kilobyte of
/// this budget, which bounds the running time.
const MOST: usize = 16 << 20;
/// Minimum number of bytes charged per memory check. Real usage cannot be measured, because fuzzers
/// install their own allocator.
const CALL: usize = 64;

struct OneDocument {
    content: KeyContent,
    used: Cell<usize>,
}

impl SearchBudget for OneDocument {
    fn reserve(&self, bytes: usize) -> Result<()> {
        self.used.set(self.used.get() + bytes.max(CALL));
        if self.used.get() > MOST { Err(SearchError::Timeout) } else { Ok(()) }
    }
}

impl SearchHost for OneDocument {
    fn read(&self, _: &[u8], _: FieldSelection<'_>) -> Result<Option<KeyContent>> {
        Ok(Some(self.content.clone()))
    }

    fn check(&self) -> Result<()> {
        self.reserve(1 << 10)
    }
}

/// Runs the arguments as `FT.SEARCH` and as `FT.AGGREGATE`. Returns the number of results.
pub fn fuzz_search(bytes: &[u8]) -> usize {
    let mut lines = bytes.trim_ascii_end().split(|byte| *byte == b'\n');
    let [fields, document] = [(); 2].map(|()| lines.next().unwrap_or_default());
    let words = [&b"ON"[..], b"JSON"].into_iter().chain(fields.split(|byte| *byte == b' '));
    let Ok(schema) = Schema::parse(OwnedRequest::from_arguments(words).args()).map(Arc::new) else {
        return 0;
    };
    let host = OneDocument { content: KeyContent::Json(document.to_vec()), used: Cell::new(0) };
    let mut index = Index::new(Arc::clone(&schema), &SavedGraphs::new());
    index
        .update_document(
            b"key",
            Some(StoredDocument {
                content: Some(host.content.clone()),
                order: 0,
                deadline: None,
                slot: 0,
            }),
            &host,
        )
        .expect("the index has no files");
    index.finish_loading();
    let words = OwnedRequest::from_arguments(lines);
    let defaults = SearchDefaults::UNLIMITED;
    let requests = [ParsedSearch::parse_search, ParsedSearch::parse_aggregate]
        .map(|parse| parse(&schema, words.args(), defaults, &host));
    let found =
        requests.iter().flatten().flat_map(|it| index.search(it, SlotCoverage::Whole, &host));
    found.map(|found| found.rows.len()).sum()
}
