//! The layout and ranking of suggestion dictionaries, which `FT.SUGGET` uses to complete a prefix.
//!
//! A dictionary is a sorted set in which every score is 0, so that its members are ordered by their
//! bytes. There are three kinds of member, which sort in this order:
//!
//! ```text
//!  marker          0 │ "suggestions-v1" │ 0
//!  suggestion      case-folded text │ 0 │ text │ 0 │ weight f32         big-endian
//!  payload chunk   255 │ text │ 0 │ chunk number u32 │ bytes
//! ```
//!
//! The marker distinguishes a dictionary from other sorted sets. Suggestions start with their
//! case-folded text, so all completions of a prefix are adjacent. Payloads are separate members
//! because a lookup needs only those of its results, and they are split into chunks because one
//! very long member would force the whole set into a single record.
//!
//! Limits, matching and scores are those of RediSearch 2.10.

use std::ops::Range;

/// The name of the module type in which Redis stores a dictionary.
pub const REDIS_TYPE_NAME: &str = "trietype0";
/// The member that identifies a sorted set as a dictionary.
pub const MARKER: &[u8] = b"\0suggestions-v1\0";

/// The first byte of a payload chunk, which never occurs in UTF-8.
const PAYLOAD_TAG: u8 = 255;
const PAYLOAD_CHUNK_BYTES: usize = 4 << 10;
const MAX_TEXT_BYTES: usize = 512;
const MAX_TEXT_CHARS: usize = 255;
const MAX_PREFIX_CHARS: usize = 99;
/// The weight that replaces a suggestion's own if the prefix is the whole suggestion.
const FULL_MATCH_WEIGHT: f32 = i32::MAX as f32;

fn until_nul(bytes: &[u8]) -> &[u8] {
    bytes.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Maps each character to one that represents all of its cases, such as `σ` for `Σ` and `ς`. The
/// result is part of the storage format.
fn fold_case(text: &[u8]) -> String {
    let fold = |letter: char| match letter {
        // The dotless i is a letter of its own, although its upper case is `I`.
        'ı' => letter,
        _ => {
            let upper = letter.to_lowercase().flat_map(char::to_uppercase);
            upper.flat_map(char::to_lowercase).next().unwrap_or(letter)
        }
    };
    String::from_utf8_lossy(text).chars().map(fold).collect()
}

/// Returns the bounds of the members that start with `prefix`, which must be UTF-8 or end in a NUL.
/// An empty prefix selects all suggestions.
pub fn prefix_bounds(prefix: &[u8]) -> Range<Vec<u8>> {
    match prefix.split_last() {
        Some((last, start)) => prefix.to_vec()..[start, &[last + 1]].concat(),
        None => vec![1]..vec![PAYLOAD_TAG],
    }
}

/// Returns the prefix that all payload chunks of the suggestion `text` share.
pub fn payload_prefix(text: &[u8]) -> Vec<u8> {
    [&[PAYLOAD_TAG][..], text, &[0]].concat()
}

/// Returns the payload bytes in a chunk, or `None` if the member is malformed.
pub fn decode_payload_chunk(member: &[u8]) -> Option<&[u8]> {
    member.get(until_nul(member).len() + 1 + size_of::<u32>()..)
}

/// A text that a dictionary can store.
#[derive(Clone, Copy)]
pub struct SuggestionText<'a>(&'a [u8]);

impl<'a> SuggestionText<'a> {
    /// Takes `bytes` up to the first NUL. Returns `None` if the text is empty or too long.
    pub fn new(bytes: &'a [u8]) -> Option<SuggestionText<'a>> {
        let text = until_nul(bytes);
        let is_valid = bytes.len() <= MAX_TEXT_BYTES
            && (1..=MAX_TEXT_CHARS).contains(&String::from_utf8_lossy(text).chars().count());
        is_valid.then_some(SuggestionText(text))
    }

    pub fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// Returns the part of the suggestion's member that precedes its weight.
    pub fn member_prefix(self) -> Vec<u8> {
        [fold_case(self.0).as_bytes(), &[0], self.0, &[0]].concat()
    }

    /// Returns the members that store the suggestion and its payload, which may be empty.
    pub fn encode(self, weight: f32, payload: &[u8]) -> Vec<Vec<u8>> {
        let mut members = vec![[self.member_prefix().as_slice(), &weight.to_be_bytes()].concat()];
        let prefix = payload_prefix(self.0);
        for (chunk, number) in payload.chunks(PAYLOAD_CHUNK_BYTES).zip(0_u32..) {
            members.push([prefix.as_slice(), &number.to_be_bytes(), chunk].concat());
        }
        members
    }
}

/// A suggestion that has been decoded from a member of the sorted set.
pub struct Suggestion<'a> {
    pub folded: &'a str,
    pub text: &'a [u8],
    pub weight: f32,
}

impl<'a> Suggestion<'a> {
    /// Decodes a member, or returns `None` if it is not a suggestion.
    pub fn decode(member: &'a [u8]) -> Option<Suggestion<'a>> {
        let mut parts = member.splitn(3, |byte| *byte == 0);
        let folded = std::str::from_utf8(parts.next()?).ok()?;
        let text = parts.next().filter(|text| text.len() <= MAX_TEXT_BYTES)?;
        let weight = f32::from_be_bytes(parts.next()?.try_into().ok()?);
        Some(Suggestion { folded, text, weight })
    }
}

/// A prefix to complete.
pub struct PrefixQuery {
    pub folded: String,
    /// The characters of `folded`.
    letters: Vec<char>,
    /// Whether one character may be inserted, removed or replaced.
    pub is_fuzzy: bool,
    /// The length of the prefix before case folding, in bytes.
    byte_length: usize,
}

impl PrefixQuery {
    /// Prepares a query, or returns `None` if the prefix has too many characters.
    pub fn new(prefix: &[u8], is_fuzzy: bool) -> Option<PrefixQuery> {
        let folded = fold_case(until_nul(prefix));
        let letters: Vec<char> = folded.chars().collect();
        let fits = letters.len() <= MAX_PREFIX_CHARS;
        fits.then_some(PrefixQuery { folded, letters, is_fuzzy, byte_length: prefix.len() })
    }

    /// Returns the score of a suggestion, or `None` if it does not match. The score is the weight,
    /// reduced for an edit and for the difference in length.
    pub fn score(&self, suggestion: &Suggestion<'_>) -> Option<f32> {
        let has_prefix = suggestion.folded.starts_with(&self.folded);
        let matches = has_prefix || (self.is_fuzzy && self.matches_with_edit(suggestion.folded));
        if !matches {
            return None;
        }
        let length = suggestion.folded.chars().count();
        // To recognize a full match, Redis compares only the length and the first half of the text.
        let is_full_match = length == self.letters.len()
            && String::from_utf8_lossy(suggestion.text)
                .chars()
                .zip(self.folded.chars())
                .take(length.div_ceil(2))
                .all(|(own, wanted)| own == wanted);
        let mut score = if is_full_match { FULL_MATCH_WEIGHT } else { suggestion.weight };
        if self.is_fuzzy && (!has_prefix || self.folded.is_empty()) {
            score = (f64::from(score) * (-2.0_f64).exp()) as f32;
        }
        // Redis measures the suggestion in characters, but the prefix in bytes.
        let difference = length.abs_diff(self.byte_length) as f64;
        Some((f64::from(score) / (1.0 + difference).sqrt()) as f32)
    }

    /// Returns whether `text` starts with the prefix after at most one edit, by computing rows of
    /// the Levenshtein matrix until no further match is possible. As in Redis, only the last two
    /// rows count, so `ab` matches `bc` but not `bac`.
    ///
    /// Only the three cells around the diagonal can be less than 2, so the others are not computed
    /// and hold an arbitrary distance of at least 2. This keeps the time linear.
    fn matches_with_edit(&self, text: &str) -> bool {
        let length = self.letters.len();
        let mut row: Vec<usize> = (0..=length).collect();
        let mut previous_distance = length;
        for (index, letter) in text.chars().enumerate() {
            previous_distance = row[length];
            let first = index.saturating_sub(1);
            let last = length.min(index + 2);
            let mut diagonal = std::mem::replace(&mut row[first], index + 1);
            for (column, &wanted) in (first..last).zip(&self.letters[first..last]) {
                let replaced = diagonal + usize::from(letter != wanted);
                diagonal = row[column + 1];
                row[column + 1] = replaced.min(diagonal + 1).min(row[column] + 1);
            }
            if row[first..=last].iter().all(|distance| *distance > 1) {
                break;
            }
        }
        previous_distance.min(row[length]) <= 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fuzzy_prefix_allows_one_edit_at_any_position() {
        let prefix = "abcdefgh";
        let query = PrefixQuery::new(prefix.as_bytes(), true).unwrap();
        for offset in 0..prefix.len() - 1 {
            for (removed, inserted) in [(1, ""), (0, "é"), (1, "é"), (2, ""), (0, "éé"), (2, "éé")]
            {
                let text = [&prefix[..offset], inserted, &prefix[offset + removed..]].concat();
                let is_one_edit = removed < 2 && inserted != "éé";
                assert_eq!(query.matches_with_edit(&text), is_one_edit, "{text}");
            }
        }
        assert!(query.matches_with_edit("xabcdefgh and a long tail"));
    }
}
