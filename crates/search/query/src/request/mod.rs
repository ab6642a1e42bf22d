//! Parsed `FT.SEARCH` and `FT.AGGREGATE` requests, and the merging of results from several nodes.

mod aggregate;
mod common;
mod defaults;
mod scorer;
mod search;
mod selection;

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

pub use self::defaults::{SearchDefaults, TermExpansionLimits};
pub use self::scorer::Scorer;
use crate::aggregate::{Aggregation, Pipeline};
use crate::budget::{SearchHost, comparison_weight, sort_within_budget};
use crate::document::JsonReplyFormat;
use crate::error::Result;
use crate::highlight::Highlighter;
use crate::query::{Query, SimilarityQuery};
use crate::row::{Direction, RankingKey, Row, SearchResults};
use crate::schema::{FieldNumber, Schema, Selector, distinct_selectors};

/// Maximum number of neighbors that a `KNN` query may request.
pub(crate) const MAX_RESULTS: usize = 1_000_000;
/// Maximum number of fields returned per document, not counting those selected by `*`.
const MAX_OUTPUTS: usize = 1024;
/// Work units charged for parsing one option or field name. This usually overestimates the cost,
/// but a typical request contains only a few.
const PARSING_COST: usize = 50;

#[derive(Debug)]
pub struct ParsedSearch {
    pub kind: SearchKind,
    /// The request timeout in milliseconds, or 0 for no limit.
    pub timeout: u64,
    dialect: u32,
    pub expansion: TermExpansionLimits,
    pub schema: Arc<Schema>,
    pub query: Query,
    pub scorer: Scorer,
    pub json_form: JsonReplyFormat,
    /// The keys to which `INKEYS` restricts the search.
    pub keys: Option<Vec<Vec<u8>>>,
    /// The fields of each result row, as pairs of name and source.
    pub outputs: Vec<(Vec<u8>, ValueOrigin)>,
    /// Whether each row also contains the whole document, after the fields in `outputs`.
    pub shows_all_fields: bool,
}

#[derive(Debug)]
pub enum SearchKind {
    Search(ResultOptions),
    Aggregate(Aggregation),
}

/// Which documents of an index a request covers.
#[derive(Clone, Copy)]
pub enum SlotCoverage<'a> {
    /// The request covers all documents, so its results are final.
    Whole,
    /// The request covers only documents whose hash slot satisfies the predicate, so its results
    /// must be [merged](ParsedSearch::merge_results).
    Slots(&'a dyn Fn(u16) -> bool),
}

/// The `FT.SEARCH` options that control paging, sorting and the content of each result.
#[derive(Debug)]
pub struct ResultOptions {
    pub window: Range<usize>,
    pub sort: Option<(ValueOrigin, Direction)>,
    pub(crate) shows_content: bool,
    pub shows_scores: bool,
    pub(crate) shows_payloads: bool,
    pub(crate) shows_sort_keys: bool,
    highlighter: Option<Box<Highlighter>>,
}

/// The options of `WITHCURSOR`.
#[derive(Clone, Copy, Debug)]
pub struct CursorOptions {
    /// Number of rows in each reply.
    pub count: usize,
    /// How long the cursor may be idle before it is closed, in milliseconds.
    pub max_idle: u64,
}

/// The source of a value in a result row.
#[derive(Clone, Debug)]
pub enum ValueOrigin {
    Key,
    Score,
    /// The document's distance from the `KNN` query vector.
    Nearest,
    /// The document's distance from the query vector of a `VECTOR_RANGE` condition.
    Range(Arc<SimilarityQuery>),
    /// A numeric value or sort key that is stored in the index.
    Column(FieldNumber),
    Stored(Arc<Selector>),
}

impl ValueOrigin {
    /// Returns the hash field or JSON path that must be read from the store to produce this value,
    /// if any.
    pub fn source_field<'a>(&'a self, schema: &'a Schema) -> Option<&'a Selector> {
        match self {
            ValueOrigin::Range(to) => Some(schema.fields[to.field].selector.as_ref()),
            ValueOrigin::Stored(selector) => Some(selector.as_ref()),
            ValueOrigin::Key
            | ValueOrigin::Score
            | ValueOrigin::Nearest
            | ValueOrigin::Column(_) => None,
        }
    }
}

impl ResultOptions {
    /// Compares two results by the `SORTBY` key if there is one, and otherwise by descending score.
    pub fn compare(&self, one: &RankingKey, other: &RankingKey) -> Ordering {
        match &self.sort {
            Some((_, direction)) => direction
                .compare(&one.sort_key, &other.sort_key)
                .then(direction.apply(one.order.cmp(&other.order))),
            None => other.score.total_cmp(&one.score).then(by_distance(one, other)),
        }
    }
}

fn by_distance(one: &RankingKey, other: &RankingKey) -> Ordering {
    one.distance.total_cmp(&other.distance).then(one.order.cmp(&other.order))
}

impl ParsedSearch {
    /// Returns the options to send with a forwarded request, so that a node with different settings
    /// interprets it the same way.
    pub fn forwarded_options(&self) -> [(&'static str, u64); 4] {
        [
            ("DIALECT", self.dialect.into()),
            ("TIMEOUT", self.timeout),
            ("_MINPREFIX", self.expansion.min_prefix as u64),
            ("_MAXEXPANSIONS", self.expansion.max_terms as u64),
        ]
    }

    pub fn cursor(&self) -> Option<CursorOptions> {
        if let SearchKind::Aggregate(aggregation) = &self.kind { aggregation.cursor } else { None }
    }

    /// Returns the highlighter of a search that returns content with `HIGHLIGHT` or `SUMMARIZE`.
    pub fn highlighter(&self) -> Option<&Highlighter> {
        match &self.kind {
            SearchKind::Search(listing) => listing.highlighter.as_deref(),
            SearchKind::Aggregate(_) => None,
        }
    }

    /// Returns the hash fields or JSON paths that must be read to build a result row.
    pub fn required_fields(&self) -> Vec<&Selector> {
        let is_shown =
            matches!(self.kind, SearchKind::Search(ResultOptions { shows_payloads: true, .. }));
        let payload = self.schema.payload_field.iter().filter(|_| is_shown);
        let named = self.outputs.iter().filter_map(|(_, it)| it.source_field(&self.schema));
        let language = self.schema.language_field.iter().filter(|_| self.highlighter().is_some());
        distinct_selectors(named.chain(payload).chain(language).collect())
    }

    /// Returns how many of the schema's fields, counted from the first, an index must contain to
    /// answer this request. Words without a field name search whichever text fields it has.
    pub fn needed_field_count(&self) -> usize {
        let sort = match &self.kind {
            SearchKind::Search(listing) => listing.sort.as_ref().map(|(origin, _)| origin),
            SearchKind::Aggregate(_) => None,
        };
        let origins = self.outputs.iter().map(|(_, origin)| origin).chain(sort);
        let values = origins.filter_map(|origin| match origin {
            ValueOrigin::Column(field) => Some(*field),
            ValueOrigin::Range(to) => Some(to.field),
            // The index may substitute a field's sort key for its stored value.
            ValueOrigin::Stored(selector) if selector.is_sortable => {
                self.schema.fields.iter().position(|it| Arc::ptr_eq(&it.selector, selector))
            }
            ValueOrigin::Stored(_)
            | ValueOrigin::Key
            | ValueOrigin::Score
            | ValueOrigin::Nearest => None,
        });
        let nearest = self.query.nearest.as_ref().map(|nearest| nearest.to.field);
        let filtered = self.query.filter.last_field(false).max(self.query.last_named_field);
        values.chain(nearest).chain(filtered).max().map_or(0, |last| last + 1)
    }

    /// Returns how many of the schema's fields, counted from the first, the query searches in an
    /// index that has them all.
    pub fn searched_field_count(&self) -> usize {
        self.query.filter.last_field(true).map_or(0, |last| last + 1)
    }

    /// Merges [partial results](SlotCoverage::Slots), which together must cover each slot exactly
    /// once, into the final results.
    ///
    /// # Errors
    /// Fails if `host` aborts the work, or if an aggregation expression cannot be evaluated.
    pub fn merge_results(
        &self,
        parts: Vec<SearchResults>,
        host: &dyn SearchHost,
    ) -> Result<SearchResults> {
        let mut total = parts.iter().fold(0, |sum: u64, part| sum.saturating_add(part.total));
        let mut rows: Vec<Row> = parts.into_iter().flat_map(|part| part.rows).collect();
        sort_within_budget(&mut rows, 1, host, &|one, other| by_distance(&one.rank, &other.rank))?;
        if let Some(nearest) = &self.query.nearest {
            rows.truncate(nearest.count);
            total = rows.len() as u64;
        }
        match &self.kind {
            SearchKind::Search(listing) => {
                let weight =
                    comparison_weight(rows.iter().map(|row| row.rank.sort_key.memory_usage()));
                sort_within_budget(&mut rows, weight, host, &|one, other| {
                    listing.compare(&one.rank, &other.rank)
                })?;
                rows.truncate(listing.window.end);
                rows.drain(..listing.window.start.min(rows.len()));
                Ok(SearchResults { total, rows })
            }
            SearchKind::Aggregate(aggregation) => {
                let mut pipeline = Pipeline::new(&aggregation.steps, host);
                rows.into_iter().try_for_each(|row| pipeline.push(row))?;
                pipeline.finish(total)
            }
        }
    }
}
