//! Builds the highlighted or summarized form of a text.
//!
//! Matching words that are close to each other form a *fragment*. A summary consists of the
//! fragments with the rarest words, in their original order, each with some context on both sides.
//! Context is measured in bytes, and is then trimmed to whole words.
//!
//! The rules reproduce the replies of Redis, including their oddities, because the tests of client
//! libraries compare summaries literally. For example, trimming also removes the first and the last
//! word of the text, although they are complete.

use std::collections::BTreeMap;
use std::ops::Range;

use super::occurrences::Occurrence;
use super::options::{Style, Summary, Tags};
use crate::budget::{BYTES_PER_WORK_UNIT, SearchBudget, sort_within_budget};
use crate::error::Result;
use crate::text::Language;

/// Maximum difference between the positions of consecutive matching words in a fragment.
const MAX_WORD_DISTANCE: usize = 8;
/// The assumed length of a word, which converts `LEN` to bytes.
const BYTES_PER_WORD: usize = 6;

/// Applies `style` to `text`, whose matching words are `found`.
pub(super) fn render(
    text: &[u8],
    language: Language,
    found: &[Occurrence],
    style: &Style,
    budget: &dyn SearchBudget,
) -> Result<Vec<u8>> {
    budget.spend(text.len() / BYTES_PER_WORK_UNIT)?;
    let tags = style.tags.as_deref();
    let source = Source { text, language };
    let summary = match style.summary.as_deref() {
        None => return source.mark(0..text.len(), found, tags, budget),
        Some(summary) if found.is_empty() => return source.beginning(summary, budget),
        Some(summary) => summary,
    };
    let fragments = best_fragments(found, summary.fragments, budget)?;
    let mut output = Vec::new();
    let mut previous_end = 0;
    for (index, fragment) in fragments.iter().enumerate() {
        let next_start = fragments.get(index + 1).map_or(text.len(), |next| next[0].bytes.start);
        let range = source.with_context(fragment, previous_end..next_start, summary.context_words);
        let marked = collapse_whitespace(source.mark(range, fragment, tags, budget)?);
        append(&mut output, &[marked.as_slice(), summary.separator.as_slice()], budget)?;
        previous_end = fragment[fragment.len() - 1].bytes.end;
    }
    Ok(output)
}

/// Returns the `count` fragments whose distinct words have the highest total rarity, in the order
/// of the text. No fragment is empty.
fn best_fragments<'f>(
    found: &'f [Occurrence],
    count: usize,
    budget: &dyn SearchBudget,
) -> Result<Vec<&'f [Occurrence]>> {
    let mut scored: Vec<(f64, &'f [Occurrence])> = Vec::new();
    for fragment in found.chunk_by(|one, next| next.position - one.position <= MAX_WORD_DISTANCE) {
        let mut distinct = BTreeMap::new();
        for occurrence in fragment {
            budget.spend(1)?;
            distinct.insert(occurrence.word, occurrence.rarity);
        }
        scored.push((distinct.into_values().sum::<f64>(), fragment));
    }
    sort_within_budget(&mut scored, 1, budget, &|one, other| other.0.total_cmp(&one.0))?;
    scored.truncate(count);
    sort_within_budget(&mut scored, 1, budget, &|one, other| {
        one.1[0].position.cmp(&other.1[0].position)
    })?;
    Ok(scored.into_iter().map(|(_, fragment)| fragment).collect())
}

/// A text from which excerpts are taken.
#[derive(Clone, Copy)]
struct Source<'t> {
    text: &'t [u8],
    language: Language,
}

impl Source<'_> {
    /// Copies `range`, and inserts any `tags` around the words in `found`, which it must contain.
    fn mark(
        self,
        range: Range<usize>,
        found: &[Occurrence],
        tags: Option<&Tags>,
        budget: &dyn SearchBudget,
    ) -> Result<Vec<u8>> {
        let mut output = Vec::new();
        let mut copied = range.start;
        if let Some(Tags { open, close }) = tags {
            for Occurrence { bytes, .. } in found {
                let before = &self.text[copied..bytes.start];
                let word = &self.text[bytes.clone()];
                append(&mut output, &[before, open.as_slice(), word, close.as_slice()], budget)?;
                copied = bytes.end;
            }
        }
        append(&mut output, &[&self.text[copied..range.end]], budget)?;
        Ok(output)
    }

    /// Returns the byte range of a fragment together with its context, which stays within `limits`.
    fn with_context(
        self,
        fragment: &[Occurrence],
        limits: Range<usize>,
        context_words: usize,
    ) -> Range<usize> {
        let first = &fragment[0];
        let last = &fragment[fragment.len() - 1];
        let inner = first.bytes.start..last.bytes.end;
        let inner_context = last.position - first.position + 1 - fragment.len();
        if context_words <= inner_context {
            return inner;
        }
        let margin = ((context_words - inner_context) / 2).saturating_mul(BYTES_PER_WORD);
        let start = (inner.start.saturating_sub(margin).max(limits.start)..inner.start)
            .skip_while(|offset| !self.is_boundary(*offset))
            .find(|offset| !self.is_separator(*offset))
            .unwrap_or(inner.start);
        if inner.end == limits.end {
            return start..inner.end;
        }
        // Even if no whole word fits, the character after the last matching word is included.
        let last_byte = (inner.end..=inner.end.saturating_add(margin).min(limits.end - 1))
            .rev()
            .skip_while(|offset| !self.is_boundary(*offset))
            .find(|offset| !self.is_separator(*offset))
            .unwrap_or(inner.end);
        start..self.character_end(last_byte)
    }

    /// Returns the beginning of the text, which serves as its summary if no word matches.
    fn beginning(self, summary: &Summary, budget: &dyn SearchBudget) -> Result<Vec<u8>> {
        let words = summary.fragments.saturating_mul(summary.context_words).saturating_add(1);
        let length = words.saturating_mul(BYTES_PER_WORD).min(self.text.len());
        let last_byte = (0..length).rfind(|offset| self.is_boundary(*offset)).unwrap_or(0);
        let range = 0..self.character_end(last_byte);
        let mut output = collapse_whitespace(self.mark(range, &[], None, budget)?);
        if output.ends_with(b" ") {
            output.pop();
        }
        Ok(output)
    }

    fn is_separator(self, offset: usize) -> bool {
        let byte = self.text[offset];
        is_whitespace(byte) || (byte.is_ascii_punctuation() && !matches!(byte, b'_' | b'\\'))
    }

    /// Returns whether the text can be cut on either side of the character at `offset`.
    fn is_boundary(self, offset: usize) -> bool {
        self.is_separator(offset) || self.language.starts_with_ideograph(&self.text[offset..])
    }

    /// Returns the end of the UTF-8 character that contains the byte at `offset`.
    fn character_end(self, offset: usize) -> usize {
        let following = self.text.iter().skip(offset + 1).take(3);
        let continuation = following.take_while(|byte| matches!(**byte, 0x80..=0xbf)).count();
        (offset + 1 + continuation).min(self.text.len())
    }
}

fn is_whitespace(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// Replaces each run of whitespace with one space.
fn collapse_whitespace(mut text: Vec<u8>) -> Vec<u8> {
    text.iter_mut().filter(|byte| is_whitespace(**byte)).for_each(|byte| *byte = b' ');
    text.dedup_by(|byte, previous| *byte == b' ' && *previous == b' ');
    text
}

/// Appends `parts`, and checks the budget before allocating. The output can be far larger than the
/// document, because a client's tags and separator are repeated for every match.
fn append(output: &mut Vec<u8>, parts: &[&[u8]], budget: &dyn SearchBudget) -> Result<()> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    budget.spend(1 + length / BYTES_PER_WORK_UNIT)?;
    if length > output.capacity() - output.len() {
        budget.reserve(length.max(output.capacity()))?;
        output.reserve(length);
    }
    parts.iter().for_each(|part| output.extend_from_slice(part));
    Ok(())
}
