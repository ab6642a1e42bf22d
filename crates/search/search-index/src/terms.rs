//! The terms of an index. One dictionary has those of all fields.
//!
//! ```text
//!  │ kind u8 │ field u16 │ language u8 │ text │
//! ```
//!
//! A dictionary needs far more memory for a long term than its length. So such a term has only the start
//! of its text, and a hash. The whole text is in the column [`LONG_TERMS`](crate::columns::LONG_TERMS).

use aryavarth_query::schema::FieldNumber;
use aryavarth_types::elements::pack_score;
use sha2::{Digest, Sha256};

/// Length of the part before the text, in bytes.
pub const HEADER: usize = 4;
/// Maximum length of a text that a term has whole, in bytes.
pub const LONGEST_TEXT: usize = 240;
/// Separates a stem from its word. UTF-8 never has it.
pub const STEM_END: u8 = 0xff;

/// What the text of a term is.
#[derive(Clone, Copy)]
pub enum TermKind {
    /// The name of the key.
    Key,
    /// When the key must be read again, in big-endian milliseconds.
    Deadline,
    /// Nothing: the document lacks the field.
    Missing,
    /// A number, or the latitude of a place, as [`ordered`] gives it.
    Number,
    /// A stem, [`STEM_END`], and a word with that stem. It links to the term of that word.
    Form,
    /// A word or a tag.
    Word,
}

/// The terms with the same header.
#[derive(Clone, Copy)]
pub struct Space(pub [u8; HEADER]);

impl Space {
    pub const KEYS: Space = Space::of(TermKind::Key, 0);
    pub const DEADLINES: Space = Space::of(TermKind::Deadline, 0);

    pub const fn of(kind: TermKind, field: FieldNumber) -> Space {
        Space([kind as u8, (field >> 8) as u8, field as u8, 0])
    }

    /// For words that have stems. The stem of a word depends on the language of its document.
    pub fn in_language(mut self, language: u8) -> Space {
        self.0[3] = language;
        self
    }

    pub fn term(self, text: &[u8]) -> Vec<u8> {
        let mut term = Vec::with_capacity(32);
        self.write(text, &mut term);
        term
    }

    /// As [`term`](Space::term), into a buffer.
    pub fn write(self, text: &[u8], term: &mut Vec<u8>) {
        term.clear();
        term.extend(self.0);
        term.extend(&text[..text.len().min(LONGEST_TEXT)]);
        if text.len() > LONGEST_TEXT {
            term.extend(hash(text));
        }
    }

    /// The common start of the terms whose texts begin with `text`.
    pub fn prefix(self, text: &[u8]) -> Vec<u8> {
        self.term(&text[..text.len().min(LONGEST_TEXT)])
    }
}

pub fn hash(text: &[u8]) -> [u8; 16] {
    // A client must not be able to make two texts equal.
    let digest = Sha256::digest(text);
    std::array::from_fn(|place| digest[place])
}

/// The term of the word in a [`TermKind::Form`].
pub fn word_of_form(form: &[u8]) -> Vec<u8> {
    let word = form.rsplit(|byte| *byte == STEM_END).next().unwrap_or_default();
    [&[TermKind::Word as u8], &form[1..HEADER], word].concat()
}

/// An integer with the order of the number.
#[inline]
pub fn ordered(number: f64) -> u64 {
    u64::from_be_bytes(pack_score(number))
}

/// The integer of a number or a deadline.
pub fn integer_of(term: &[u8]) -> u64 {
    term.last_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}
