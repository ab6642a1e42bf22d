//! A parsed `FT.SEARCH` or `FT.AGGREGATE`, and how the results of several nodes are merged.

mod aggregate;
mod common;
mod defaults;
mod scorer;
mod search;

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

pub use self::defaults::{Defaults, Expansion};
pub use self::scorer::Scorer;
use crate::aggregate::{Aggregation, Pipeline};
use crate::budget::{Host, sort, weight};
use crate::document::JsonForm;
use crate::error::Result;
use crate::query::{Query, Similarity};
use crate::row::{Direction, Found, Rank, Row};
use crate::schema::{FieldNumber, Schema, Selector};

/// Maximum of `KNN`.
pub(crate) const MAX_RESULTS: usize = 1_000_000;
/// Maximum number of fields in the result for a document, besides those of `*`.
const MAX_OUTPUTS: usize = 1024;
/// Units of work for parsing an option, or the name of a field. Most take far less, but a request has few.
const PARSING_COST: usize = 50;

#[derive(Debug)]
pub struct Request {
    pub kind: Kind,
    /// In milliseconds; 0 for no limit.
    pub timeout: u64,
    dialect: u32,
    pub expansion: Expansion,
    pub schema: Arc<Schema>,
    pub query: Query,
    pub scorer: Scorer,
    pub json_form: JsonForm,
    /// The keys of `INKEYS`.
    pub keys: Option<Vec<Vec<u8>>>,
    /// The fields of each row, by name.
    pub outputs: Vec<(Vec<u8>, Origin)>,
    /// Whether the whole document follows them.
    pub shows_all_fields: bool,
}

#[derive(Debug)]
pub enum Kind {
    Search(Listing),
    Aggregate(Aggregation),
}

/// Which documents of an index a request covers.
#[derive(Clone, Copy)]
pub enum Part<'a> {
    /// All. The results are final.
    Whole,
    /// Those with these slots. The results must be [merged](Request::merge).
    Slots(&'a dyn Fn(u16) -> bool),
}

/// The options of `FT.SEARCH`.
#[derive(Debug)]
pub struct Listing {
    pub window: Range<usize>,
    pub sort: Option<(Origin, Direction)>,
    pub(crate) shows_content: bool,
    pub shows_scores: bool,
    pub(crate) shows_payloads: bool,
    pub(crate) shows_sort_keys: bool,
}

/// The options of `WITHCURSOR`.
#[derive(Clone, Copy, Debug)]
pub struct Cursor {
    /// Number of rows in each reply.
    pub count: usize,
    /// In milliseconds.
    pub max_idle: u64,
}

/// Where a value of a row comes from.
#[derive(Clone, Debug)]
pub enum Origin {
    Key,
    Score,
    /// The distance of `KNN`.
    Nearest,
    /// The distance of `VECTOR_RANGE`.
    Range(Arc<Similarity>),
    /// The number or the sort key that the index has.
    Column(FieldNumber),
    Stored(Arc<Selector>),
}

impl Origin {
    /// The field or the path that must be read from the store.
    pub fn field<'a>(&'a self, schema: &'a Schema) -> Option<&'a [u8]> {
        match self {
            Origin::Range(to) => Some(&schema.fields[to.field].selector.text),
            Origin::Stored(selector) => Some(&selector.text),
            Origin::Key | Origin::Score | Origin::Nearest | Origin::Column(_) => None,
        }
    }
}

impl Listing {
    /// The order of the results.
    pub fn compare(&self, one: &Rank, other: &Rank) -> Ordering {
        match &self.sort {
            Some((_, direction)) => direction
                .compare(&one.sort_key, &other.sort_key)
                .then(direction.apply(one.order.cmp(&other.order))),
            None => other.score.total_cmp(&one.score).then(by_distance(one, other)),
        }
    }
}

fn by_distance(one: &Rank, other: &Rank) -> Ordering {
    one.distance.total_cmp(&other.distance).then(one.order.cmp(&other.order))
}

impl Request {
    /// Options that give the request the same meaning on a node with other settings.
    pub fn settings(&self) -> [(&'static str, u64); 4] {
        [
            ("DIALECT", self.dialect.into()),
            ("TIMEOUT", self.timeout),
            ("_MINPREFIX", self.expansion.min_prefix as u64),
            ("_MAXEXPANSIONS", self.expansion.max_terms as u64),
        ]
    }

    pub fn cursor(&self) -> Option<Cursor> {
        if let Kind::Aggregate(aggregation) = &self.kind { aggregation.cursor } else { None }
    }

    /// The fields of a hash that a row needs.
    pub fn needed_fields(&self) -> Vec<&[u8]> {
        let is_shown = matches!(self.kind, Kind::Search(Listing { shows_payloads: true, .. }));
        let payload = self.schema.payload_field.iter().filter(|_| is_shown).map(|it| &*it.text);
        let named = self.outputs.iter().filter_map(|(_, it)| it.field(&self.schema));
        let mut names: Vec<_> = named.chain(payload).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// The final results from those of [parts](Part::Slots) that cover each slot once.
    ///
    /// # Errors
    /// Those of `host`, and of the expressions of an aggregation.
    pub fn merge(&self, parts: Vec<Found>, host: &dyn Host) -> Result<Found> {
        let mut total = parts.iter().fold(0, |sum: u64, part| sum.saturating_add(part.total));
        let mut rows: Vec<Row> = parts.into_iter().flat_map(|part| part.rows).collect();
        sort(&mut rows, 1, host, &|one, other| by_distance(&one.rank, &other.rank))?;
        if let Some(nearest) = &self.query.nearest {
            rows.truncate(nearest.count);
            total = rows.len() as u64;
        }
        match &self.kind {
            Kind::Search(listing) => {
                let weight = weight(rows.iter().map(|row| row.rank.sort_key.memory()));
                sort(&mut rows, weight, host, &|one, other| {
                    listing.compare(&one.rank, &other.rank)
                })?;
                rows.truncate(listing.window.end);
                rows.drain(..listing.window.start.min(rows.len()));
                Ok(Found { total, rows })
            }
            Kind::Aggregate(aggregation) => {
                let mut pipeline = Pipeline::new(&aggregation.steps, host);
                rows.into_iter().try_for_each(|row| pipeline.push(row))?;
                pipeline.finish(total)
            }
        }
    }
}
