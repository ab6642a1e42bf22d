//! The encoding of index terms. All fields share one dictionary, so each term starts with a header:
//!
//! ```text
//!  │ kind u8 │ field u16 │ language u8 │ text │
//! ```
//!
//! The dictionary needs far more memory for a long term than the term's length. A long text is
//! therefore truncated and followed by a hash, and the full text is stored in the
//! [`LONG_TERMS`](crate::columns::LONG_TERMS) column.

use aryavarth_query::schema::FieldNumber;
use aryavarth_types::elements::pack_score;
use sha2::{Digest, Sha256};

/// Length of the header that precedes a term's text, in bytes.
pub const HEADER: usize = 4;
/// Maximum length in bytes of a text that is stored in a term without truncation.
pub const MAX_TERM_TEXT_LENGTH: usize = 240;
/// The byte that separates a stem from its word. It never occurs in UTF-8.
pub const STEM_END: u8 = 0xff;

/// Identifies what the text of a term represents.
#[derive(Clone, Copy)]
pub enum TermKind {
    /// The term is the name of the document's key.
    Key,
    /// The term is the expiry time at which the key must be reindexed, in big-endian milliseconds.
    Deadline,
    /// The term has no text, and marks documents that lack the field.
    Missing,
    /// The term is a number or a geographic latitude, encoded by [`to_sortable_bits`].
    Number,
    /// The term links a stem to a word. It consists of the stem, [`STEM_END`] and the word.
    Form,
    /// A word or a tag.
    Word,
}

/// A namespace in the term dictionary, consisting of all terms with the same header.
#[derive(Clone, Copy)]
pub struct TermNamespace(pub [u8; HEADER]);

impl TermNamespace {
    pub const KEYS: TermNamespace = TermNamespace::new(TermKind::Key, 0);
    pub const DEADLINES: TermNamespace = TermNamespace::new(TermKind::Deadline, 0);

    pub const fn new(kind: TermKind, field: FieldNumber) -> TermNamespace {
        TermNamespace([kind as u8, (field >> 8) as u8, field as u8, 0])
    }

    /// Returns a copy of this namespace that is specific to `language`. Stemmed fields need one
    /// namespace per language, because a word's stem depends on the language of its document.
    pub fn with_language(mut self, language: u8) -> TermNamespace {
        self.0[3] = language;
        self
    }

    pub fn encode_term(self, text: &[u8]) -> Vec<u8> {
        let mut term = Vec::with_capacity(32);
        self.encode_term_into(text, &mut term);
        term
    }

    /// Encodes a term like [`encode_term`](TermNamespace::encode_term), but reuses an existing
    /// buffer.
    pub fn encode_term_into(self, text: &[u8], term: &mut Vec<u8>) {
        term.clear();
        term.extend(self.0);
        term.extend(&text[..text.len().min(MAX_TERM_TEXT_LENGTH)]);
        if text.len() > MAX_TERM_TEXT_LENGTH {
            term.extend(hash(text));
        }
    }

    /// Returns the prefix shared by all terms whose text starts with `text`.
    pub fn encode_prefix(self, text: &[u8]) -> Vec<u8> {
        self.encode_term(&text[..text.len().min(MAX_TERM_TEXT_LENGTH)])
    }
}

pub fn hash(text: &[u8]) -> [u8; 16] {
    // Use a cryptographic hash, so that a client cannot craft two texts that collide.
    let digest = Sha256::digest(text);
    std::array::from_fn(|place| digest[place])
}

/// Returns the word term to which a [`TermKind::Form`] link points.
pub fn stem_link_target(link_term: &[u8]) -> Vec<u8> {
    let word = link_term.rsplit(|byte| *byte == STEM_END).next().unwrap_or_default();
    [&[TermKind::Word as u8], &link_term[1..HEADER], word].concat()
}

/// Maps a float to an integer with the same sort order.
#[inline]
pub fn to_sortable_bits(number: f64) -> u64 {
    u64::from_be_bytes(pack_score(number))
}

/// Decodes the integer stored in a `Number` or `Deadline` term.
pub fn decode_integer_term(term: &[u8]) -> u64 {
    term.last_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}
