//! Adds, replaces and removes the document for a key.

use std::collections::HashMap;

use aryavarth_postings::Buffer;
use aryavarth_query::document::{Document, FieldValues};
use aryavarth_query::schema::{Field, FieldKind, FieldNumber, Flag};
use aryavarth_query::term_list::TermList;
use aryavarth_query::text::{Language, MIN_STEMMED_WORD_LENGTH};
use aryavarth_query::{KeyContent, Result, Schema, SearchBudget, StoredDocument};
use xxhash_rust::xxh3::xxh3_64;

use super::Index;
use super::unchanged::{ContentDigest, encode_deadline};
use crate::columns::{self, DIGESTS, DocumentMetadata, KEYS, LONG_TERMS, METADATA_COLUMN};
use crate::terms::{self, MAX_TERM_TEXT_LENGTH, STEM_END, TermKind, TermNamespace};

/// The position gap inserted between the values of a multi-valued text field, so that no phrase can
/// match across them.
const POSITION_GAP: u32 = 101;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexingOutcome {
    Done,
    /// The key contains a value that cannot be indexed.
    Failed,
}

impl Index {
    /// Replaces the document for a key that the schema covers, or removes it if `stored` is `None`.
    /// A key that exceeds the `memory` limit is recorded as an indexing failure.
    ///
    /// # Errors
    /// Fails if a segment file is corrupt.
    pub fn update_document(
        &mut self,
        key: &[u8],
        stored: Option<StoredDocument>,
        memory: &dyn SearchBudget,
    ) -> crate::Result<IndexingOutcome> {
        assert!(self.unloaded.is_empty(), "the vectors are loaded before a change");
        let old = self.find_document(key)?;
        let fits = |content: &KeyContent| content.document_type() == self.schema.source;
        let stored = stored.filter(|stored| stored.content.as_ref().is_none_or(fits));
        let digest = stored.as_ref().and_then(|it| it.content.as_ref()).map(|it| self.digest(it));
        if let (Some(old), Some(stored), Some(digest)) = (old, &stored, &digest)
            && self.keep_if_unchanged(old, stored, digest)?
        {
            return Ok(IndexingOutcome::Done);
        }
        old.map_or(Ok(()), |old| self.retire(old))?;
        let failed = self.failed.len();
        if let Some(stored) = stored {
            self.insert(key, stored, digest.unwrap_or_default(), old, memory);
        }
        old.into_iter().for_each(|old| self.remove_vectors(old));
        if self.current.range_cardinality(self.layers.buffer().document_range()) == 0 {
            self.layers.clear_buffer();
        }
        Ok(if self.failed.len() > failed { IndexingOutcome::Failed } else { IndexingOutcome::Done })
    }

    fn retire(&mut self, document: u32) -> crate::Result<()> {
        let entry = self.document_metadata(document)?;
        self.current.remove(document);
        self.failed.remove(document);
        self.overrides.remove(document);
        if self.indexed.remove(document) {
            self.summary.length -= f64::from(entry.length);
            self.summary.records -= u64::from(entry.records);
        }
        Ok(())
    }

    fn insert(
        &mut self,
        key: &[u8],
        stored: StoredDocument,
        digest: ContentDigest,
        old: Option<u32>,
        memory: &dyn SearchBudget,
    ) {
        let StoredDocument { content, order, deadline, slot } = stored;
        let bare = DocumentMetadata { indexed_order: order, slot, ..DocumentMetadata::default() };
        let added =
            Document::from_content(&self.schema, key, content, memory).and_then(|document| {
                let Some(document) = document else { return Ok(None) };
                let entry = add_scoring_stats(&self.schema, &document, bare, memory)?;
                let number = self.begin_document(key, &entry, deadline);
                self.layers.modify_buffer(|buffer| {
                    buffer.add_value(DIGESTS, &digest);
                    buffer.add_value(DIGESTS, &encode_deadline(deadline));
                });
                self.add_fields(&document, memory)?;
                self.add_vectors((key, old, number), &document, memory)
                    .inspect_err(|_| self.remove_vectors(number))?;
                Ok(Some((number, entry)))
            });
        let number = match added {
            Ok(Some((number, entry))) => {
                self.indexed.insert(number);
                self.summary.length += f64::from(entry.length);
                self.summary.records += u64::from(entry.records);
                number
            }
            Ok(None) if deadline.is_none() => return,
            Ok(None) => self.begin_document(key, &bare, deadline),
            Err(why) => {
                // The document may have been partially added. Record the failure under a new
                // document number, so that the next flush drops the partial document.
                let number = self.begin_document(key, &bare, deadline);
                self.failed.insert(number);
                self.record_failure(key, &why);
                number
            }
        };
        self.current.insert(number);
    }

    fn begin_document(
        &mut self,
        key: &[u8],
        entry: &DocumentMetadata,
        deadline: Option<u64>,
    ) -> u32 {
        let number = self.layers.buffer().document_range().end;
        self.first_deadline = self.first_deadline.min(deadline.unwrap_or(u64::MAX));
        self.layers.modify_buffer(|buffer| {
            buffer.begin_document();
            buffer.add_value(METADATA_COLUMN, &entry.encode());
            buffer.add_value(KEYS, key);
            buffer.add_term(&TermNamespace::KEYS.encode_term(key), 0);
            if let Some(deadline) = deadline {
                buffer.add_term(&TermNamespace::DEADLINES.encode_term(&deadline.to_be_bytes()), 0);
            }
        });
        number
    }

    fn add_fields(&mut self, document: &Document, memory: &dyn SearchBudget) -> Result<()> {
        let language = document.language;
        self.summary.languages |= 1 << language.id();
        for field in document.inexact.iter().map(|field| *field as u32) {
            if let Err(place) = self.summary.inexact.binary_search(&field) {
                self.summary.inexact.insert(place, field);
            }
        }
        self.layers.modify_buffer(|buffer| {
            let mut writer =
                FieldWriter { buffer, memory, language, position: 0, term: Vec::new() };
            let mut fields = self.schema.fields.iter().enumerate().zip(&document.fields);
            fields.all(|(field, (values, sort_key))| {
                writer.add(field, values, sort_key.as_deref()).is_ok()
            })
        });
        // Errors were discarded above. Adding a field can only fail by exceeding the memory limit,
        // so checking the limit again reproduces any such error.
        memory.reserve(0)
    }

    /// Adds the vectors of a document. Vectors that are unchanged from the `old` document keep
    /// their nodes in the graph.
    fn add_vectors(
        &mut self,
        (key, old, new): (&[u8], Option<u32>, u32),
        document: &Document,
        memory: &dyn SearchBudget,
    ) -> Result<()> {
        for (&field, all) in &mut self.vectors {
            let FieldValues::Vectors(vectors) = &document.fields[field].0 else { continue };
            memory.reserve(vectors.len() * vector_size(&self.schema.fields[field]))?;
            old.into_iter().for_each(|old| all.renumber_document(old, new));
            all.set_vectors(new, xxh3_64(key), vectors);
            if self.is_savable {
                self.layers.modify_buffer(|it| {
                    it.add_value(columns::value_column(field), &all.export_quantized_vectors(new))
                });
            }
        }
        memory.reserve(0)
    }

    fn remove_vectors(&mut self, document: u32) {
        self.vectors.values_mut().for_each(|all| all.set_vectors(document, 0, &[]));
    }
}

/// Adds the fields of one document to the buffer.
struct FieldWriter<'w> {
    buffer: &'w mut Buffer,
    memory: &'w dyn SearchBudget,
    language: Language,
    /// The position of the next word. As in Redis, positions continue from one text field to the
    /// next.
    position: u32,
    term: Vec<u8>,
}

impl FieldWriter<'_> {
    fn add(
        &mut self,
        (number, field): (FieldNumber, &Field),
        values: &FieldValues,
        sort_key: Option<&[u8]>,
    ) -> Result<()> {
        if let Some(text) = sort_key {
            for part in [&[0], text] {
                self.buffer.add_value(columns::sort_key_column(number, field), part);
            }
        }
        match values {
            FieldValues::Missing if field.has_flag(Flag::IndexMissing) => {
                self.add_term(TermNamespace::new(TermKind::Missing, number), b"", 0);
            }
            FieldValues::Missing | FieldValues::Vectors(_) => {}
            FieldValues::Terms(texts) => self.add_texts((number, field), texts)?,
            FieldValues::Numbers(all) => {
                all.iter().try_for_each(|it| self.add_number(number, *it))?
            }
            FieldValues::Points(points) => {
                for point in points {
                    self.buffer
                        .add_value(columns::value_column(number), &point.longitude.to_le_bytes());
                    self.add_number(number, point.latitude)?;
                }
            }
        }
        self.memory.reserve(0)
    }

    fn add_term(&mut self, space: TermNamespace, text: &[u8], position: u32) -> bool {
        space.encode_term_into(text, &mut self.term);
        self.buffer.add_term(&self.term, position)
    }

    fn add_number(&mut self, field: FieldNumber, number: f64) -> Result<()> {
        // Adding 0.0 turns negative zero into zero, so that equal numbers have identical bytes.
        self.buffer.add_value(columns::value_column(field), &(number + 0.0).to_le_bytes());
        self.add_term(
            TermNamespace::new(TermKind::Number, field),
            &terms::to_sortable_bits(number).to_be_bytes(),
            0,
        );
        self.memory.reserve(0)
    }

    fn add_texts(
        &mut self,
        (number, field): (FieldNumber, &Field),
        texts: &[TermList],
    ) -> Result<()> {
        let has_stems = field.uses_stemming();
        let start = self.position;
        let language = if has_stems { self.language.id() } else { 0 };
        let [words, forms] = [TermKind::Word, TermKind::Form]
            .map(|it| TermNamespace::new(it, number).with_language(language));
        for text in texts {
            self.position += if self.position > start { POSITION_GAP } else { 0 };
            for word in text.iter() {
                let is_new =
                    self.add_term(words, word, if field.is_text() { self.position } else { 0 });
                self.position += u32::from(field.is_text());
                if word.len() > MAX_TERM_TEXT_LENGTH {
                    for part in [&terms::hash(word)[..], &(word.len() as u32).to_le_bytes(), word] {
                        self.buffer.add_value(LONG_TERMS, part);
                    }
                } else if is_new
                    && has_stems
                    && word.len() >= MIN_STEMMED_WORD_LENGTH
                    && let stem = self.language.stem(word)
                    && stem != word
                {
                    self.buffer.add_term_alias(&[&forms.0, &stem[..], &[STEM_END], word].concat());
                }
                self.memory.reserve(0)?;
            }
        }
        Ok(())
    }
}

/// Computes the document's scoring statistics and stores them in `entry`.
fn add_scoring_stats(
    schema: &Schema,
    document: &Document,
    mut entry: DocumentMetadata,
    memory: &dyn SearchBudget,
) -> Result<DocumentMetadata> {
    let mut frequencies: HashMap<&[u8], f64> = HashMap::new();
    let mut length = 0.0;
    for (field, (values, _)) in schema.fields.iter().zip(&document.fields) {
        let FieldValues::Terms(texts) = values else { continue };
        let words = || texts.iter().flat_map(TermList::iter);
        entry.records += words().count() as u32;
        if field.is_text() {
            frequencies.reserve(words().take(256).count());
            for word in words() {
                memory.reserve(0)?;
                *frequencies.entry(word).or_default() += field.weight();
                length += field.weight();
            }
        }
    }
    let top_frequency = frequencies.into_values().fold(0.0, f64::max) as f32;
    Ok(DocumentMetadata {
        score: document.score as f32,
        length: length as f32,
        top_frequency,
        ..entry
    })
}

/// Returns an upper estimate of the memory for one vector of `field`, in bytes: two quantized
/// copies, plus its graph edges.
fn vector_size(field: &Field) -> usize {
    let FieldKind::Vector(vector) = field.kind else { return 0 };
    let edges = vector.shape.graph.map_or(0, |graph| 10 * graph.m.clamp(8, 64));
    128 + 2 * vector.shape.dimensions + edges
}
