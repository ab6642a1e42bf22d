//! Tests that all client-controlled work is charged to the budget, in steps small enough for a
//! timeout to interrupt it.

use std::cell::Cell;
use std::sync::Arc;

use aryavarth_query::*;
use aryavarth_resp::OwnedRequest;

use crate::{Index, SavedGraphs};

const LONG: usize = 64 << 10;

/// A host that counts units of work and returns the same content for every key.
struct Counter {
    content: KeyContent,
    /// The total number of work units, and the largest number charged in one step.
    spent: Cell<(usize, usize)>,
}

impl SearchBudget for Counter {
    fn reserve(&self, _: usize) -> Result<()> {
        Ok(())
    }

    fn spend(&self, units: usize) -> Result<()> {
        let (all, longest) = self.spent.get();
        self.spent.set((all + units, longest.max(units)));
        Ok(())
    }
}

impl SearchHost for Counter {
    fn read(&self, _: &[u8], _: FieldSelection<'_>) -> Result<Option<KeyContent>> {
        Ok(Some(self.content.clone()))
    }

    fn check(&self) -> Result<()> {
        Ok(())
    }
}

fn words(text: &str) -> OwnedRequest {
    OwnedRequest::from_arguments(text.split_whitespace().map(str::as_bytes))
}

fn repeated(count: usize, part: &str) -> String {
    (0..count).map(|number| part.replace('#', &number.to_string())).collect()
}

/// Runs a request against `keys` identical documents, and returns the total work and the largest
/// single step.
fn work(schema: &str, (content, keys): (&KeyContent, u16), line: &str) -> (usize, usize) {
    let host = Counter { content: content.clone(), spent: Cell::default() };
    let schema = Arc::new(Schema::parse(words(schema).args()).unwrap());
    let mut index = Index::new(Arc::clone(&schema), &SavedGraphs::new());
    for slot in 0..keys {
        let stored =
            StoredDocument { content: Some(content.clone()), order: 0, deadline: None, slot };
        index.update_document(&slot.to_be_bytes(), Some(stored), &host).unwrap();
    }
    host.spent.take();
    let (command, line) = line.split_once(' ').unwrap();
    let parse = if command == "SEARCH" {
        ParsedSearch::parse_search
    } else {
        ParsedSearch::parse_aggregate
    };
    let defaults = SearchDefaults::UNLIMITED;
    let request = parse(&schema, words(line).args(), defaults, &host).unwrap();
    index.search(&request, SlotCoverage::Whole, &host).unwrap();
    host.spent.get()
}

#[test]
fn each_use_of_a_long_value_is_a_step_of_its_own() {
    let content = KeyContent::Hash(vec![(b"t".to_vec(), vec![b'0'; LONG])]);
    let nested = format!("{}@t{}", "lower(".repeat(20), ")".repeat(20));
    for (keys, uses, line) in [
        (1, 100, format!("AGGREGATE * APPLY @t{} AS a", "+@t".repeat(99))),
        (1, 100, format!("AGGREGATE * FILTER 1{}", "&&strlen(@t)".repeat(100))),
        (1, 100, format!("AGGREGATE * {}", repeated(5, &format!("APPLY {nested} AS a# ")))),
        (1, 100, format!("AGGREGATE * GROUPBY 0 {}", repeated(100, "REDUCE SUM 1 @t AS r# "))),
        (1, 100, format!("AGGREGATE * GROUPBY 100 {}", "@t ".repeat(100))),
        (1, 100, format!("AGGREGATE * LOAD 300 {}", repeated(100, "t AS a# "))),
        (100, 500, "AGGREGATE * SORTBY 1 @t".to_owned()),
        (100, 100, "SEARCH * SORTBY t NOCONTENT".to_owned()),
    ] {
        let (all, longest) = work("SCHEMA t TAG SORTABLE NOINDEX", (&content, keys), &line);
        assert!(all >= uses * LONG / 256 && longest < all / 2, "{line:.60}: {longest} of {all}");
    }
}

#[test]
fn lookups_and_paths_count_although_they_find_nothing() {
    let fields = (0..20_000).map(|it: u32| (it.to_string().into_bytes(), Vec::new()));
    let hash = KeyContent::Hash(fields.collect());
    let of_hash = "SCHEMA t TAG";
    let json = KeyContent::Json(format!("[{}{:?}]", "0,".repeat(2000), "x".repeat(200_000)).into());
    for (schema, content, line) in [
        (of_hash, &hash, format!("AGGREGATE * LOAD * GROUPBY 200 {}", repeated(200, "@m# "))),
        // With this many names, the rows keep all fields, and the grouping step looks them up.
        (
            of_hash,
            &hash,
            format!("AGGREGATE * LOAD * GROUPBY 1024 {} REDUCE SUM 1 @r", repeated(1024, "@m# ")),
        ),
        (of_hash, &hash, format!("SEARCH * RETURN 200 {}", repeated(200, "m# "))),
        (of_hash, &hash, format!("SEARCH * NOCONTENT INKEYS 50000 {}", "k ".repeat(50_000))),
        (
            "ON JSON SCHEMA $.t AS t TAG",
            &json,
            format!("SEARCH * RETURN 200 {}", repeated(200, "$..m# ")),
        ),
    ] {
        let (all, longest) = work(schema, (content, 1), &line);
        assert!(all > 30_000 && longest < all / 10, "{line:.60}: {longest} of {all}");
    }
}

#[test]
fn a_sort_in_steps_is_stable() {
    let host = Counter { content: KeyContent::Json(Vec::new()), spent: Cell::default() };
    let mut items = Vec::from_iter((0..1000).map(|place| (place * 7919 % 13, place)));
    budget::sort_within_budget(&mut items, 1000, &host, &|one, other| one.0.cmp(&other.0)).unwrap();
    assert!(items.is_sorted());
}

#[test]
fn the_work_for_a_page_does_not_depend_on_the_size_of_the_index() {
    let content = |text: String| KeyContent::Hash(vec![(b"t".to_vec(), text.into_bytes())]);
    let host = Counter { content: content("word".to_owned()), spent: Cell::default() };
    let schema = Arc::new(Schema::parse(words("SCHEMA t TEXT").args()).unwrap());
    let mut index = Index::new(Arc::clone(&schema), &SavedGraphs::new());
    for (key, text) in [(b"a", repeated(3000, "word# ")), (b"b", "word".to_owned())] {
        let stored =
            StoredDocument { content: Some(content(text)), order: 0, deadline: None, slot: 0 };
        index.update_document(key, Some(stored), &host).unwrap();
    }
    for (query, count) in [("word", 1), ("word1", 0), ("wor*", 1), ("word1*", 0), ("-word1*", 1)] {
        let defaults = SearchDefaults::UNLIMITED;
        let request =
            ParsedSearch::parse_aggregate(&schema, words(query).args(), defaults, &host).unwrap();
        host.spent.take();
        let rows =
            index.load_rows(&request, &[b"b".as_slice()], SlotCoverage::Whole, &host).unwrap();
        assert_eq!(rows.len(), count, "{query}");
        assert!(rows.iter().all(|row| row.key == b"b"), "{query}");
        assert!(host.spent.get().0 < 500, "{query}: {:?}", host.spent);
    }
}
