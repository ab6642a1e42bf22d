//! Finds value boundaries in compact JSON text without fully parsing it.

use std::collections::BTreeMap;

use super::MalformedNode;

/// Arrays and objects up to this length in bytes are scanned again instead of being remembered.
const MAX_RESCANNED_LENGTH: usize = 384;

/// Returns the length of the value or member at the start of `text`, or `None` if no comma or
/// closing bracket follows it.
pub(super) fn child_length(text: &[u8]) -> Option<usize> {
    let mut at = 0;
    let mut depth = 0_usize;
    loop {
        match text.get(at)? {
            b'"' => at += string_length(&text[at..])? - 1,
            b',' | b']' | b'}' if depth == 0 => return Some(at),
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
}

/// Returns the length of the JSON string at the start of `text`, including its quotes.
pub(super) fn string_length(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        at += memchr::memchr2(b'"', b'\\', text.get(at..)?)?;
        if text[at] == b'"' {
            return Some(at + 1);
        }
        at += 2;
    }
}

/// Splits `text` into the leading member name and everything after its colon.
pub(super) fn split_member_name(text: &[u8]) -> Result<(&[u8], &[u8]), MalformedNode> {
    let (name, rest) = text.split_at(string_length(text).ok_or(MalformedNode)?);
    Ok((name, rest.strip_prefix(b":").ok_or(MalformedNode)?))
}

/// Splits arrays and objects into their children. It remembers the long ones that it passes, so
/// that a caller which descends into a document does not scan the same text at every level.
#[derive(Default)]
pub(super) struct Splitter<'t> {
    /// The text of each long array or object, by the address of its first byte.
    scanned: BTreeMap<usize, &'t [u8]>,
}

impl<'t> Splitter<'t> {
    /// Splits an array's text into items, or an object's text into members.
    pub(super) fn split(&mut self, text: &'t [u8]) -> Result<Vec<&'t [u8]>, MalformedNode> {
        let mut children = Vec::new();
        let mut open_brackets = Vec::new();
        let mut child_start = 1;
        let mut at = 1;
        while child_start + 1 < text.len() {
            match text.get(at).ok_or(MalformedNode)? {
                b'"' => at += string_length(&text[at..]).ok_or(MalformedNode)? - 1,
                b',' | b']' | b'}' if open_brackets.is_empty() => {
                    children.push(&text[child_start..at]);
                    child_start = at + 1;
                }
                b'[' | b'{' => {
                    if open_brackets.is_empty()
                        && let Some(known) = self.scanned.get(&text[at..].as_ptr().addr())
                    {
                        at += known.len() - 1;
                    } else {
                        open_brackets.push(at);
                    }
                }
                b']' | b'}' => {
                    let start: usize = open_brackets.pop().ok_or(MalformedNode)?;
                    let nested = &text[start..=at];
                    // Only the children of a child can be skipped by a later call.
                    if nested.len() > MAX_RESCANNED_LENGTH && !open_brackets.is_empty() {
                        self.scanned.insert(nested.as_ptr().addr(), nested);
                    }
                }
                _ => {}
            }
            at += 1;
        }
        if text.is_empty() { Err(MalformedNode) } else { Ok(children) }
    }
}

/// Iterates over the items of an array or the members of an object, and stops after an error.
pub(super) fn children(text: &[u8]) -> impl Iterator<Item = Result<&[u8], MalformedNode>> {
    let mut rest = text.get(1..).unwrap_or_default();
    std::iter::from_fn(move || {
        let text = std::mem::take(&mut rest);
        if text.len() <= 1 {
            return None;
        }
        let Some(length) = child_length(text) else { return Some(Err(MalformedNode)) };
        rest = &text[length + 1..];
        Some(Ok(&text[..length]))
    })
}

pub(super) fn strip_quotes(text: &[u8]) -> Result<&[u8], MalformedNode> {
    if let [b'"', inner @ .., b'"'] = text { Ok(inner) } else { Err(MalformedNode) }
}

/// Returns the length of a JSON string's contents after unescaping. In compact text, every escape
/// stands for exactly one byte.
pub(super) fn unescaped_length(mut text: &[u8]) -> u64 {
    let mut length = 0;
    while let Some(at) = memchr::memchr(b'\\', text) {
        let escape = if text.get(at + 1) == Some(&b'u') { 6 } else { 2 };
        (length, text) = (length + at + 1, text.get(at + escape..).unwrap_or_default());
    }
    (length + text.len()) as u64
}
