//! Parses the fields after `SCHEMA`.

use std::collections::BTreeSet;

use super::Flag::*;
use super::{DocumentType, Field, FieldKind, Flag, Selector, VectorField};
use crate::error::{Result, SearchError, check_limit, invalid_request, sanitize_for_error};
use crate::words::{ArgumentReader, bad_arguments_error};

const MAX_FIELDS: usize = 1024;
/// Arguments that terminate a field's options. They cannot be mistaken for a field definition,
/// because `ADD` is not a field type.
const SEPARATOR: [&str; 2] = ["SCHEMA", "ADD"];

/// Returns the separator arguments to insert before a field added by `FT.ALTER`. Redis rejects the
/// separator, so the result is empty unless the field's name could be mistaken for an option.
pub fn field_separator_arguments(identifier: &[u8]) -> &'static [&'static str] {
    let flags = [FieldKind::Text { weight: 1.0 }, FieldKind::Tag { separator: None }].map(flags_of);
    let flags = flags.into_iter().flatten().map(|flag| flag.name());
    let mut options = flags.chain(["PHONETIC", "WEIGHT", "SEPARATOR"]);
    if options.any(|it| it.as_bytes().eq_ignore_ascii_case(identifier)) { &SEPARATOR } else { &[] }
}

pub(super) fn parse_fields(
    source: DocumentType,
    mut words: ArgumentReader<'_>,
) -> Result<Vec<Field>> {
    let mut fields: Vec<Field> = Vec::new();
    while let Some(identifier) = words.next() {
        let field = parse(source, identifier, &mut words)?;
        if fields.iter().any(|other| other.name == field.name) {
            return Err(SearchError::DuplicateField(sanitize_for_error(&field.name)));
        }
        fields.push(field);
        check_limit(fields.len(), MAX_FIELDS, "fields")?;
        if words.0.matches_keyword(0, SEPARATOR[0])
            && words.0.matches_keyword(1, SEPARATOR[1])
            && words.0.len() > 2
        {
            words.0 = words.0.starting_at(SEPARATOR.len());
        }
    }
    if fields.is_empty() {
        Err(invalid_request("Fields arguments are missing"))
    } else {
        Ok(fields)
    }
}

fn parse(source: DocumentType, identifier: &[u8], words: &mut ArgumentReader<'_>) -> Result<Field> {
    let name = if words.consume_keyword("AS") { words.next_value("AS")? } else { identifier };
    let mut kind = match words.next_keyword().as_deref() {
        Some("TEXT") => FieldKind::Text { weight: 1.0 },
        Some("TAG") => FieldKind::Tag { separator: (source == DocumentType::Hash).then_some(b',') },
        Some("NUMERIC") => FieldKind::Numeric,
        Some("GEO") => FieldKind::Geo,
        Some("VECTOR") => FieldKind::Vector(VectorField::parse(words)?),
        Some("GEOSHAPE") => return Err(SearchError::unsupported(b"GEOSHAPE")),
        _ => {
            return Err(invalid_request(format!(
                "Invalid field type for field `{}`",
                sanitize_for_error(name)
            )));
        }
    };
    let mut flags = BTreeSet::new();
    loop {
        if let Some(flag) = flags_of(kind).iter().find(|flag| words.consume_keyword(flag.name())) {
            flags.insert(*flag);
        } else if !parse_option(&mut kind, words)? {
            break;
        }
    }
    if matches!(kind, FieldKind::Numeric) && flags.contains(&Sortable) {
        flags.insert(Unnormalized);
    }
    Ok(Field {
        selector: Selector {
            is_sortable: flags.contains(&Sortable),
            ..Selector::new(source, identifier)?
        }
        .into(),
        name: name.to_vec(),
        kind,
        flags,
    })
}

fn flags_of(kind: FieldKind) -> &'static [Flag] {
    match kind {
        FieldKind::Text { .. } => {
            &[NoStem, Sortable, Unnormalized, NoIndex, WithSuffixTrie, IndexEmpty, IndexMissing]
        }
        FieldKind::Tag { .. } => &[
            CaseSensitive,
            Sortable,
            Unnormalized,
            NoIndex,
            WithSuffixTrie,
            IndexEmpty,
            IndexMissing,
        ],
        FieldKind::Numeric | FieldKind::Geo => &[Sortable, Unnormalized, NoIndex, IndexMissing],
        FieldKind::Vector(_) => &[IndexMissing],
    }
}

/// Parses a field option that takes a value, and returns whether one was present.
fn parse_option(kind: &mut FieldKind, words: &mut ArgumentReader<'_>) -> Result<bool> {
    match kind {
        FieldKind::Text { .. } if words.consume_keyword("PHONETIC") => {
            return Err(SearchError::unsupported(b"PHONETIC"));
        }
        FieldKind::Text { weight } if words.consume_keyword("WEIGHT") => {
            *weight = words.next_number("WEIGHT")?;
            if !(0.0..=1e9).contains(weight) {
                return Err(bad_arguments_error("WEIGHT", "Expected a number from 0 to 1e9"));
            }
        }
        FieldKind::Tag { separator } if words.consume_keyword("SEPARATOR") => {
            *separator = match words.next_value("SEPARATOR")? {
                [] | [0] => None,
                [byte] => Some(*byte),
                _ => return Err(invalid_request("Tag separator must be a single character")),
            };
        }
        _ => return Ok(false),
    }
    Ok(true)
}
