//! Parses the fields after `SCHEMA`.

use std::collections::BTreeSet;

use super::Flag::*;
use super::{Field, FieldKind, Flag, Selector, Source, VectorField};
use crate::error::{Result, SearchError, invalid, limit, quoted};
use crate::words::{Words, bad};

const MAX_FIELDS: usize = 1024;
/// Arguments that terminate a field's options. They cannot be mistaken for a field definition,
/// because `ADD` is not a field type.
const SEPARATOR: [&str; 2] = ["SCHEMA", "ADD"];

/// Returns the arguments to insert before a field added by `FT.ALTER`. Because Redis rejects this
/// separator, it is used only if the field's name could be mistaken for an option.
pub fn separator_before(identifier: &[u8]) -> &'static [&'static str] {
    let flags = [FieldKind::Text { weight: 1.0 }, FieldKind::Tag { separator: None }].map(flags_of);
    let flags = flags.into_iter().flatten().map(|flag| flag.name());
    let mut options = flags.chain(["PHONETIC", "WEIGHT", "SEPARATOR"]);
    if options.any(|it| it.as_bytes().eq_ignore_ascii_case(identifier)) { &SEPARATOR } else { &[] }
}

pub(super) fn parse_all(source: Source, mut words: Words<'_>) -> Result<Vec<Field>> {
    let mut fields: Vec<Field> = Vec::new();
    while let Some(identifier) = words.next() {
        let field = parse(source, identifier, &mut words)?;
        if fields.iter().any(|other| other.name == field.name) {
            return Err(SearchError::DuplicateField(quoted(&field.name)));
        }
        fields.push(field);
        limit(fields.len(), MAX_FIELDS, "fields")?;
        if words.0.is(0, SEPARATOR[0]) && words.0.is(1, SEPARATOR[1]) && words.0.len() > 2 {
            words.0 = words.0.from(SEPARATOR.len());
        }
    }
    if fields.is_empty() { Err(invalid("Fields arguments are missing")) } else { Ok(fields) }
}

fn parse(source: Source, identifier: &[u8], words: &mut Words<'_>) -> Result<Field> {
    let name = if words.take("AS") { words.value("AS")? } else { identifier };
    let mut kind = match words.keyword().as_deref() {
        Some("TEXT") => FieldKind::Text { weight: 1.0 },
        Some("TAG") => FieldKind::Tag { separator: (source == Source::Hash).then_some(b',') },
        Some("NUMERIC") => FieldKind::Numeric,
        Some("GEO") => FieldKind::Geo,
        Some("VECTOR") => FieldKind::Vector(VectorField::parse(words)?),
        Some("GEOSHAPE") => return Err(SearchError::unsupported(b"GEOSHAPE")),
        _ => return Err(invalid(format!("Invalid field type for field `{}`", quoted(name)))),
    };
    let mut flags = BTreeSet::new();
    loop {
        if let Some(flag) = flags_of(kind).iter().find(|flag| words.take(flag.name())) {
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
fn parse_option(kind: &mut FieldKind, words: &mut Words<'_>) -> Result<bool> {
    match kind {
        FieldKind::Text { .. } if words.take("PHONETIC") => {
            return Err(SearchError::unsupported(b"PHONETIC"));
        }
        FieldKind::Text { weight } if words.take("WEIGHT") => {
            *weight = words.number("WEIGHT")?;
            if !(0.0..=1e9).contains(weight) {
                return Err(bad("WEIGHT", "Expected a number from 0 to 1e9"));
            }
        }
        FieldKind::Tag { separator } if words.take("SEPARATOR") => {
            *separator = match words.value("SEPARATOR")? {
                [] | [0] => None,
                [byte] => Some(*byte),
                _ => return Err(invalid("Tag separator must be a single character")),
            };
        }
        _ => return Ok(false),
    }
    Ok(true)
}
