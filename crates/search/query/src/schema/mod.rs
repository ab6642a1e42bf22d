//! The definition of an index: which keys it covers, and its fields.

mod fields;
mod parse;
mod vector;

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth_jsonpath::Path;

pub use self::fields::separator_before;
pub use self::vector::VectorField;
use crate::aggregate::Expression;
use crate::error::{Result, invalid};
use crate::text::Language;

/// The type of the keys of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Hash,
    Json,
}

#[derive(Debug)]
pub struct Schema {
    pub source: Source,
    /// Never empty.
    pub prefixes: Vec<Vec<u8>>,
    /// The condition of `FILTER`, with its text.
    pub filter: Option<(Vec<u8>, Expression)>,
    pub language: Language,
    pub language_field: Option<Selector>,
    pub score: f64,
    pub score_field: Option<Selector>,
    pub payload_field: Option<Selector>,
    pub stop_words: BTreeSet<Vec<u8>>,
    pub has_own_stop_words: bool,
    /// Options by which Redis stores less. Here they change nothing.
    pub hints: Vec<String>,
    pub fields: Vec<Field>,
}

/// The place of a field in [`Schema::fields`].
pub type FieldNumber = usize;

/// Where a document has a value: in a field of a hash, or at a path.
#[derive(Clone, Debug)]
pub struct Selector {
    pub text: Vec<u8>,
    /// `None` in an index of hashes.
    pub path: Option<Path>,
    /// Whether it is that of a `SORTABLE` field. In each dialect, a single scalar is then returned without an array.
    pub is_sortable: bool,
}

#[derive(Debug)]
pub struct Field {
    /// Shared with the requests that name the field, as a parsed path is large.
    pub selector: Arc<Selector>,
    /// The name in queries.
    pub name: Vec<u8>,
    pub kind: FieldKind,
    pub flags: BTreeSet<Flag>,
}

#[derive(Clone, Copy, Debug)]
pub enum FieldKind {
    Text { weight: f64 },
    Tag { separator: Option<u8> },
    Numeric,
    Geo,
    Vector(VectorField),
}

/// In the order of `FT.INFO`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flag {
    CaseSensitive,
    Sortable,
    /// The value by which a field is sorted keeps its case.
    Unnormalized,
    NoStem,
    NoIndex,
    WithSuffixTrie,
    IndexEmpty,
    IndexMissing,
}

impl Flag {
    pub fn name(self) -> &'static str {
        match self {
            Flag::CaseSensitive => "CASESENSITIVE",
            Flag::Sortable => "SORTABLE",
            Flag::Unnormalized => "UNF",
            Flag::NoStem => "NOSTEM",
            Flag::NoIndex => "NOINDEX",
            Flag::WithSuffixTrie => "WITHSUFFIXTRIE",
            Flag::IndexEmpty => "INDEXEMPTY",
            Flag::IndexMissing => "INDEXMISSING",
        }
    }
}

impl FieldKind {
    pub fn name(self) -> &'static str {
        match self {
            FieldKind::Text { .. } => "TEXT",
            FieldKind::Tag { .. } => "TAG",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::Vector(_) => "VECTOR",
        }
    }
}

impl Field {
    pub fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    /// The weight of its words. 0 unless it is a text.
    pub fn weight(&self) -> f64 {
        if let FieldKind::Text { weight } = self.kind { weight } else { 0.0 }
    }

    pub fn is_text(&self) -> bool {
        matches!(self.kind, FieldKind::Text { .. })
    }

    pub fn has_stems(&self) -> bool {
        self.is_text() && !self.has(Flag::NoStem)
    }

    pub fn is_sorted_by_text(&self) -> bool {
        self.has(Flag::Sortable) && !matches!(self.kind, FieldKind::Numeric)
    }
}

impl Selector {
    pub fn new(source: Source, text: &[u8]) -> Result<Selector> {
        let path = (source == Source::Json).then(|| {
            let text = str::from_utf8(text).map_err(|_| invalid("Invalid JSONPath: not UTF-8"))?;
            Path::parse(text).map_err(|error| invalid(format!("Invalid JSONPath: {error}")))
        });
        Ok(Selector { text: text.to_vec(), path: path.transpose()?, is_sortable: false })
    }
}

impl Schema {
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// The fields of a hash that indexing reads.
    pub fn needed_fields(&self) -> Vec<&[u8]> {
        let special = [&self.language_field, &self.score_field].into_iter().flatten();
        let selectors = self.fields.iter().map(|field| &*field.selector).chain(special);
        let mut names: Vec<&[u8]> = selectors.map(|selector| &*selector.text).collect();
        names.extend(self.filter.iter().flat_map(|(_, filter)| filter.properties()));
        names.sort_unstable();
        names.dedup();
        names
    }

    pub fn find(&self, name: &[u8]) -> Option<FieldNumber> {
        self.fields.iter().position(|field| field.name == name)
    }

    /// Where the value is that a client calls `name`. `None` if no document can have it.
    pub(crate) fn selector(&self, name: &[u8]) -> Option<Arc<Selector>> {
        match self.find(name) {
            Some(number) => Some(Arc::clone(&self.fields[number].selector)),
            None => Selector::new(self.source, name).ok().map(Arc::new),
        }
    }
}
