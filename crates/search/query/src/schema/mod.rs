//! The definition of an index: which keys it covers, and its fields.

mod fields;
mod parse;
mod vector;

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth_jsonpath::Path;

pub use self::fields::field_separator_arguments;
pub use self::vector::VectorField;
use crate::aggregate::Expression;
use crate::error::{Result, invalid_request};
use crate::text::Language;
use crate::word_lists::Synonyms;

/// The type of the keys that an index covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DocumentType {
    Hash,
    Json,
}

#[derive(Debug)]
pub struct Schema {
    pub source: DocumentType,
    /// The key prefixes that the index covers. There is always at least one, which may be the empty
    /// prefix.
    pub prefixes: Vec<Vec<u8>>,
    /// The `FILTER` condition, as its source text and its parsed expression.
    pub filter: Option<(Vec<u8>, Expression)>,
    /// The distinct properties that `filter` refers to, each with its selector unless it is not a
    /// valid path.
    pub(crate) filter_inputs: Vec<(Vec<u8>, Option<Arc<Selector>>)>,
    pub language: Language,
    pub language_field: Option<Selector>,
    pub score: f64,
    pub score_field: Option<Selector>,
    pub payload_field: Option<Selector>,
    pub stop_words: BTreeSet<Vec<u8>>,
    pub has_own_stop_words: bool,
    /// The synonym groups, which only the query parser may use. An index is not rebuilt when they
    /// change, so its own copy of the schema can have outdated ones.
    pub synonyms: Synonyms,
    /// Options such as `NOOFFSETS` that make Redis store less. They are accepted but have no
    /// effect.
    pub hints: Vec<String>,
    pub fields: Vec<Field>,
}

/// The index of a field in [`Schema::fields`].
pub type FieldNumber = usize;

/// Locates a value in a document, either by hash field name or by JSON path.
#[derive(Clone, Debug)]
pub struct Selector {
    pub text: Vec<u8>,
    /// The parsed JSON path, or `None` if the index covers hashes.
    pub path: Option<Path>,
    /// Whether the selector belongs to a `SORTABLE` field. If so, a single scalar is returned
    /// without an enclosing array in every dialect.
    pub is_sortable: bool,
}

#[derive(Debug)]
pub struct Field {
    /// The location of the field's value in a document. Requests share it rather than copy it,
    /// because a parsed path is large.
    pub selector: Arc<Selector>,
    /// The name by which queries refer to this field.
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

/// A boolean option of a schema field. The variants are in the order in which `FT.INFO` lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flag {
    CaseSensitive,
    Sortable,
    /// The field's sort key is not converted to lowercase (`UNF`).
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
    pub fn has_flag(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    /// Returns the scoring weight of a text field, or 0 for any other kind of field.
    pub fn weight(&self) -> f64 {
        if let FieldKind::Text { weight } = self.kind { weight } else { 0.0 }
    }

    pub fn is_text(&self) -> bool {
        matches!(self.kind, FieldKind::Text { .. })
    }

    pub fn uses_stemming(&self) -> bool {
        self.is_text() && !self.has_flag(Flag::NoStem)
    }

    pub fn has_text_sort_key(&self) -> bool {
        self.has_flag(Flag::Sortable) && !matches!(self.kind, FieldKind::Numeric)
    }
}

impl Selector {
    pub fn new(source: DocumentType, text: &[u8]) -> Result<Selector> {
        let path = (source == DocumentType::Json).then(|| {
            let text =
                str::from_utf8(text).map_err(|_| invalid_request("Invalid JSONPath: not UTF-8"))?;
            Path::parse(text).map_err(|error| invalid_request(format!("Invalid JSONPath: {error}")))
        });
        Ok(Selector { text: text.to_vec(), path: path.transpose()?, is_sortable: false })
    }
}

/// Sorts selectors and removes those that repeat a hash field or JSON path.
pub(crate) fn distinct_selectors(mut selectors: Vec<&Selector>) -> Vec<&Selector> {
    selectors.sort_unstable_by(|one, other| one.text.cmp(&other.text));
    selectors.dedup_by(|one, other| one.text == other.text);
    selectors
}

impl Schema {
    pub fn covers_key(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Returns the hash fields or JSON paths that must be read to index a key.
    pub fn required_fields(&self) -> Vec<&Selector> {
        let special = [&self.language_field, &self.score_field].into_iter().flatten();
        let selectors = self.fields.iter().map(|field| &*field.selector).chain(special);
        let filtered = self.filter_inputs.iter().filter_map(|(_, selector)| selector.as_deref());
        distinct_selectors(selectors.chain(filtered).collect())
    }

    pub fn find_field(&self, name: &[u8]) -> Option<FieldNumber> {
        self.fields.iter().position(|field| field.name == name)
    }

    /// Resolves `name` as a schema field, or else as a raw hash field or JSON path. Returns `None`
    /// if it is not a valid path.
    pub(crate) fn resolve_selector(&self, name: &[u8]) -> Option<Arc<Selector>> {
        match self.find_field(name) {
            Some(number) => Some(Arc::clone(&self.fields[number].selector)),
            None => Selector::new(self.source, name).ok().map(Arc::new),
        }
    }
}
