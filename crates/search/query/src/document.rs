//! Extracts the values of a schema's fields from a hash or JSON document.

use std::cell::{Cell, OnceCell};

use aryavarth_jsonpath::{BudgetRequest, Value as Json, WorkBudget};
use aryavarth_types::geo::Point;

use crate::budget::{BYTES_PER_WORK_UNIT, CHECK_INTERVAL, SearchBudget};
use crate::error::{SearchError, sanitize_for_error};
use crate::row::{Row, Value, lookup_cost};
use crate::schema::{
    DocumentType, Field, FieldKind, FieldNumber, Flag, Schema, Selector, VectorField,
};
use crate::term_list::TermList;
use crate::text::{self, Language, lower_case};
use crate::words::parse_number;

/// Maximum total size of the indexed values of one key, in bytes. The limit is needed because
/// searches wait while a key is indexed, and many fields can index the same value.
const MAX_INDEXED: usize = 16 << 20;
/// Limits the total size of the values that a JSON path matches. They may be at most this many
/// bytes larger than the document itself.
const MAX_REPEATED: usize = 16 << 20;
/// Maximum memory of a parsed JSON document, in bytes.
const LARGEST_TREE: usize = 256 << 20;
/// JSON documents up to this many bytes need less than 2 MiB when parsed, so their memory is not
/// checked until after parsing.
const SHORT_DOCUMENT: usize = 8 << 10;
/// Base number of evaluation steps allowed for all JSON paths in one document. Each byte of the
/// document adds `STEPS_PER_BYTE` more.
const FREE_STEPS: usize = 1_000_000;
const STEPS_PER_BYTE: usize = 16;
/// Every integer below this bound is exactly representable as an `f64`.
const EXACT_INTEGERS: f64 = (1_u64 << 53) as f64;

/// The result of extracting values. The error explains why the document does not fit the schema.
type Extracted<T> = Result<T, String>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyContent {
    Hash(Vec<(Vec<u8>, Vec<u8>)>),
    /// A JSON document in serialized form, which may lack the parts that the reader did not select.
    Json(Vec<u8>),
}

/// The content and metadata of a key, as read from the store for indexing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredDocument {
    /// The content of the key, or `None` if it is too large to copy.
    pub content: Option<KeyContent>,
    /// Breaks ties between search results of equal rank. Lower numbers come first.
    pub order: u64,
    /// The next time at which the key or one of its fields expires, after which the key must be
    /// reindexed.
    pub deadline: Option<u64>,
    /// The hash slot of the key.
    pub slot: u16,
}

/// The values extracted from a document for one schema field.
#[derive(Clone, Debug, PartialEq)]
pub enum FieldValues {
    Missing,
    /// One list of words per value of a text field, or a single list with the tags of a tag field.
    Terms(Vec<TermList>),
    Numbers(Vec<f64>),
    Points(Vec<Point>),
    Vectors(Vec<Vec<f32>>),
}

/// The indexable form of a key, containing everything that an index stores about it.
#[derive(Clone, Debug)]
pub struct Document {
    /// The values of each schema field, together with its text sort key if the field is `SORTABLE`.
    pub fields: Vec<(FieldValues, Option<Vec<u8>>)>,
    /// The sortable text and tag fields whose sort key differs from the value that is returned to
    /// clients.
    pub inexact: Vec<FieldNumber>,
    pub language: Language,
    pub score: f64,
}

/// Determines how the matches of a JSON path are returned to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonReplyFormat {
    /// Only the first match is returned, and a string is not quoted.
    First,
    /// All matches are returned as a JSON array. Used by dialect 3 and later.
    All,
}

/// Reads field values from the content of a key, parsing JSON lazily when a path first needs it.
pub struct ContentReader<'m> {
    pub content: KeyContent,
    parsed: OnceCell<Extracted<Json>>,
    /// The remaining budget of evaluation steps, shared by all JSON paths in this document.
    steps: Cell<usize>,
    memory: &'m dyn SearchBudget,
    /// The first error from evaluating a JSON path, which caused a value to be reported as missing.
    pub failure: OnceCell<String>,
}

impl KeyContent {
    pub fn document_type(&self) -> DocumentType {
        if matches!(self, KeyContent::Hash(_)) { DocumentType::Hash } else { DocumentType::Json }
    }
}

impl<'m> ContentReader<'m> {
    pub fn new(content: KeyContent, budget: &'m dyn SearchBudget) -> ContentReader<'m> {
        let length = if let KeyContent::Json(text) = &content { text.len() } else { 0 };
        let steps = Cell::new(FREE_STEPS + STEPS_PER_BYTE * length);
        ContentReader {
            content,
            parsed: OnceCell::new(),
            steps,
            memory: budget,
            failure: OnceCell::new(),
        }
    }

    fn reserve(&self, bytes: usize) -> Extracted<()> {
        Ok(self.memory.reserve(bytes)?)
    }

    fn field(&self, selector: &Selector) -> Option<&[u8]> {
        let KeyContent::Hash(fields) = &self.content else { return None };
        self.memory.spend(lookup_cost(fields.len(), &selector.text)).ok()?;
        fields.iter().find(|(name, _)| *name == selector.text).map(|(_, value)| &**value)
    }

    fn matches(&self, selector: &Selector) -> Extracted<Vec<&Json>> {
        let (KeyContent::Json(text), Some(path)) = (&self.content, &selector.path) else {
            return Ok(Vec::new());
        };
        let root = self.parsed.get_or_init(|| {
            if text.len() > SHORT_DOCUMENT {
                let size = aryavarth_jsonpath::estimate_parsed_size(text);
                check_length(size, LARGEST_TREE).and_then(|()| self.reserve(size))?;
            }
            aryavarth_jsonpath::parse(text).map_err(|error| error.to_string())
        });
        let matches = root.as_ref().map_err(String::clone).and_then(|root| {
            let mut grant = |need| match need {
                BudgetRequest::Time => self.memory.spend(CHECK_INTERVAL).is_ok(),
                BudgetRequest::Memory(bytes) => self.memory.reserve(bytes).is_ok(),
            };
            let mut budget = WorkBudget::new(&mut grant).with_remaining_steps(self.steps.get());
            let found = path.select_with_budget(root, &mut budget);
            let left = budget.remaining_steps();
            // Charge the JSON path's evaluation steps to the search budget. A short path never
            // triggers a timeout check on its own, but a request can contain many short paths.
            self.memory.spend(self.steps.replace(left).saturating_sub(left) / 16)?;
            found.map_err(|error| error.to_string())
        });
        matches.inspect_err(|why| _ = self.failure.set(why.clone()))
    }

    /// Serializes `matches` as a JSON array. The size is limited, because a path can match the same
    /// large value many times.
    fn list(&self, matches: &[&Json]) -> Option<String> {
        let whole = if let KeyContent::Json(text) = &self.content { text.len() } else { 0 };
        let mut list = "[".to_owned();
        for (number, found) in matches.iter().enumerate() {
            list.extend((number > 0).then_some(','));
            list += &aryavarth_jsonpath::to_text(found);
            let checked = check_length(list.len(), whole + MAX_REPEATED).and(self.reserve(0));
            checked.map_err(|why| self.failure.set(why)).ok()?;
        }
        Some(list + "]")
    }

    /// Returns the selected value in the form sent to clients, or `None` if the document has no
    /// such value.
    pub fn read_value(&self, selector: &Selector, form: JsonReplyFormat) -> Option<Value> {
        if let (KeyContent::Json(text), b"$") = (&self.content, &*selector.text) {
            let list = || [b"[", &**text, b"]"].concat();
            return Some(Value::Text(if form == JsonReplyFormat::All {
                list()
            } else {
                text.clone()
            }));
        }
        if let Some(value) = self.field(selector) {
            return Some(Value::Text(value.to_vec()));
        }
        let matches = self.matches(selector).ok()?;
        let first = *matches.first()?;
        let is_bare = selector.is_sortable && matches.len() == 1 && !first.is_array();
        if form == JsonReplyFormat::First || is_bare {
            return Some(value_of(first));
        }
        let item = first.as_array().and_then(|items| items.first()).unwrap_or(first);
        Some(Value::Json((value_of(item).as_operand().clone(), self.list(&matches)?.into()).into()))
    }

    /// Returns the raw values of a text, tag, numeric or geo field, or `None` if the document lacks
    /// the field.
    fn scalars(&self, field: &Field, length: &mut Length<'_>) -> Extracted<Option<Vec<Vec<u8>>>> {
        if let Some(value) = self.field(&field.selector) {
            length.add(value.len())?;
            return Ok(Some(vec![value.to_vec()]));
        }
        let matches = self.matches(&field.selector)?;
        let items = matches.iter().flat_map(|found| match found {
            Json::Array(items) => &items[..],
            other => std::slice::from_ref(*other),
        });
        let mut scalars = Vec::new();
        for item in items {
            length.add(1)?;
            let text = match (item, field.kind) {
                (Json::Null, _) => continue,
                (Json::Number(number), FieldKind::Numeric) => number.to_string(),
                (Json::Bool(yes), FieldKind::Tag { .. }) => yes.to_string(),
                (Json::String(text), kind) if !matches!(kind, FieldKind::Numeric) => text.clone(),
                (_, kind) => {
                    let kind = kind.name();
                    let name = sanitize_for_error(&field.name);
                    return Err(format!("Invalid JSON type for the {kind} field `{name}`"));
                }
            };
            length.add(text.len())?;
            scalars.push(text.into_bytes());
        }
        Ok((!matches.is_empty()).then_some(scalars))
    }

    /// Returns the vectors of a vector field, or `None` if the document lacks the field.
    pub fn read_vectors(
        &self,
        selector: &Selector,
        field: &VectorField,
    ) -> Extracted<Option<Vec<Vec<f32>>>> {
        if let Some(bytes) = self.field(selector) {
            self.memory.spend(bytes.len() / BYTES_PER_WORK_UNIT)?;
            return Ok(Some(vec![field.decode(bytes)?]));
        }
        let matches = self.matches(selector)?;
        check_length(matches.len() * field.shape.dimensions * 4, MAX_INDEXED)?;
        let vector = |found: &&Json| {
            self.memory.spend(1 + field.shape.dimensions / 64)?;
            let items =
                found.as_array().map(|items| items.iter().map(|it| Some(it.as_f64()? as f32)));
            let numbers = items.and_then(Iterator::collect);
            field.validate_vector(numbers.ok_or("Invalid JSON type for a VECTOR field")?)
        };
        let vectors = matches.iter().filter(|found| !found.is_null()).map(vector);
        (!matches.is_empty()).then(|| vectors.collect()).transpose()
    }

    /// Returns the language that the document's `LANGUAGE_FIELD` names, or else that of the schema.
    pub fn language(&self, schema: &Schema) -> Language {
        let name = self.text(schema.language_field.as_ref());
        name.and_then(|name| Language::parse(&name).ok()).unwrap_or(schema.language)
    }

    fn text(&self, selector: Option<&Selector>) -> Option<Vec<u8>> {
        Some(self.read_value(selector?, JsonReplyFormat::First)?.to_text()?.into_owned())
    }
}

/// Converts JSON to a row value, preserving all digits of numbers. An integer that an `f64` would
/// round is kept as text.
fn value_of(json: &Json) -> Value {
    let text = match json {
        Json::Null => return Value::Null,
        Json::Bool(yes) => return Value::Number(u8::from(*yes).into()),
        Json::String(text) => return Value::Text(text.clone().into()),
        other => aryavarth_jsonpath::to_text(other),
    };
    let text = Vec::from(text.strip_suffix(".0").unwrap_or(&text));
    match json.as_f64().filter(|number| json.is_f64() || number.abs() < EXACT_INTEGERS) {
        Some(number) => Value::Json((Value::Number(number), text).into()),
        None => Value::Text(text),
    }
}

impl From<SearchError> for String {
    fn from(error: SearchError) -> String {
        error.to_string()
    }
}

/// Tracks the total size of the values extracted from one key.
struct Length<'m> {
    bytes: usize,
    memory: &'m dyn SearchBudget,
}

impl Length<'_> {
    /// Adds a value's size to the total, and checks that there is enough memory to copy the value.
    fn add(&mut self, bytes: usize) -> Extracted<()> {
        self.bytes += bytes;
        match self.bytes > MAX_INDEXED {
            true => Err(format!("the indexed values have more than {MAX_INDEXED} bytes")),
            false => Ok(self.memory.reserve(bytes)?),
        }
    }
}

impl Schema {
    /// Returns whether an index with this schema would accept the content of the key.
    pub fn accepts_document(
        &self,
        key: &[u8],
        stored: StoredDocument,
        memory: &dyn SearchBudget,
    ) -> bool {
        matches!(Document::from_content(self, key, stored.content, memory), Ok(Some(_)))
    }
}

impl Document {
    /// Extracts a document like [`from_reader`](Document::from_reader), but from the content of a
    /// [`StoredDocument`] key.
    pub fn from_content(
        schema: &Schema,
        key: &[u8],
        content: Option<KeyContent>,
        memory: &dyn SearchBudget,
    ) -> Extracted<Option<Document>> {
        let content = content.ok_or_else(|| "the key is too large".to_owned());
        let document = content
            .and_then(|it| Document::from_reader(schema, key, &ContentReader::new(it, memory)));
        // Check the memory limit again. If the limit was reached during extraction, the resulting
        // error may have been mistaken for a missing value or for a filter that did not match.
        memory.reserve(0)?;
        document
    }

    /// Extracts the schema's fields from a key. Returns `None` if the schema's filter excludes the
    /// key.
    pub fn from_reader(
        schema: &Schema,
        key: &[u8],
        opened: &ContentReader<'_>,
    ) -> Extracted<Option<Document>> {
        let memory = opened.memory;
        if let Some((_, filter)) = &schema.filter {
            let mut row = Row::default();
            let mut length = Length { bytes: 0, memory };
            for (name, selector) in &schema.filter_inputs {
                let value =
                    selector.as_ref().and_then(|it| opened.read_value(it, JsonReplyFormat::First));
                length.add(value.as_ref().map_or(0, Value::memory_usage))?;
                row.fields.push((name.clone(), value.unwrap_or_default()));
            }
            row.set(b"__key", Value::Text(key.to_vec()));
            filter.check_input_size(&row, memory)?;
            if !filter.evaluate(&row, memory).is_ok_and(|value| value.is_truthy()) {
                return opened.failure.get().cloned().map_or(Ok(None), Err);
            }
        }
        let language = opened.language(schema);
        let score = opened.text(schema.score_field.as_ref()).and_then(|it| parse_number(&it));
        let mut length = Length { bytes: 0, memory };
        let fields =
            schema.fields.iter().map(|field| extract(schema, field, language, opened, &mut length));
        let fields: Vec<_> = fields.collect::<Extracted<_>>()?;
        let is_inexact = |&number: &FieldNumber| {
            let field = &schema.fields[number];
            let sort_key = &fields[number].1;
            field.has_text_sort_key()
                && match opened
                    .read_value(&field.selector, JsonReplyFormat::All)
                    .unwrap_or_default()
                {
                    Value::Text(text) => Some(text) != *sort_key,
                    other => other != Value::Null,
                }
        };
        Ok(Some(Document {
            inexact: (0..fields.len()).filter(is_inexact).collect(),
            fields,
            language,
            score: score.filter(|score| score.is_finite()).unwrap_or(schema.score),
        }))
    }
}

fn extract(
    schema: &Schema,
    field: &Field,
    language: Language,
    opened: &ContentReader<'_>,
    length: &mut Length<'_>,
) -> Extracted<(FieldValues, Option<Vec<u8>>)> {
    if let FieldKind::Vector(vector) = &field.kind {
        let vectors = opened.read_vectors(&field.selector, vector)?;
        length.add(vectors.iter().flatten().map(|it| size_of_val(&**it)).sum())?;
        return Ok((vectors.map_or(FieldValues::Missing, FieldValues::Vectors), None));
    }
    let Some(scalars) = opened.scalars(field, length)? else {
        return Ok((FieldValues::Missing, None));
    };

    let sort_key = scalars.first().filter(|_| field.has_text_sort_key()).cloned().map(|text| {
        let keeps_case = schema.source == DocumentType::Json
            || field.has_flag(Flag::Unnormalized)
            || field.has_flag(Flag::CaseSensitive);
        if keeps_case { text } else { lower_case(text) }
    });
    let texts = scalars.iter().map(Vec::as_slice);
    let values = match field.kind {
        FieldKind::Numeric => FieldValues::Numbers(texts.map(number).collect::<Extracted<_>>()?),
        FieldKind::Geo => FieldValues::Points(texts.map(parse_point).collect::<Extracted<_>>()?),
        _ if field.has_flag(Flag::NoIndex) => FieldValues::Terms(Vec::new()),
        FieldKind::Tag { separator } => {
            let parts = texts.flat_map(|text| text.split(|byte| Some(*byte) == separator));
            let kept = parts.map(<[u8]>::trim_ascii);
            let kept = kept.filter(|tag| !tag.is_empty() || field.has_flag(Flag::IndexEmpty));
            let tags = kept.map(|tag| normalize_tag(field, tag.to_vec()));
            FieldValues::Terms(vec![TermList::from_terms(tags, opened.memory)?])
        }
        _ => {
            let list = |text| {
                opened.memory.reserve(0)?;
                TermList::from_terms(words(schema, field, language, text), opened.memory)
            };
            FieldValues::Terms(texts.map(list).collect::<crate::Result<_>>()?)
        }
    };
    Ok((values, sort_key))
}

/// Normalizes a tag for indexing by lowercasing it, unless the field is case-sensitive.
pub(crate) fn normalize_tag(field: &Field, tag: Vec<u8>) -> Vec<u8> {
    if field.has_flag(Flag::CaseSensitive) { tag } else { lower_case(tag) }
}

fn words(
    schema: &Schema,
    field: &Field,
    language: Language,
    text: &[u8],
) -> impl Iterator<Item = Vec<u8>> {
    let empty = (text.is_empty() && field.has_flag(Flag::IndexEmpty)).then(Vec::new);
    text::tokenize(text, language).filter(|word| !schema.stop_words.contains(word)).chain(empty)
}

fn number(text: &[u8]) -> Extracted<f64> {
    parse_number(text)
        .ok_or_else(|| format!("Invalid numeric value: '{}'", sanitize_for_error(text)))
}

/// Parses `longitude,latitude`.
pub(crate) fn parse_point(text: &[u8]) -> Extracted<Point> {
    let mut parts = text.split(|byte| b", ".contains(byte)).filter(|part| !part.is_empty());
    let mut number = || parse_number(parts.next()?);
    let point = number().zip(number()).and_then(|(lon, lat)| Point::new(lon, lat));
    let point = point.filter(|_| parts.next().is_none());
    point.ok_or_else(|| format!("Invalid geo string: '{}'", sanitize_for_error(text)))
}

fn check_length(length: usize, most: usize) -> Extracted<()> {
    if length > most { Err(format!("a value has more than {most} bytes")) } else { Ok(()) }
}
