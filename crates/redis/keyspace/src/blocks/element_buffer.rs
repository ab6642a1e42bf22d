//! A buffer of elements in scan order. Block contents are copied in bulk, and an element's full key
//! is assembled only when a caller needs it.

use std::ops::Range;

use aryavarth_types::blocks::{Block, InsertionOrder};
use aryavarth_types::elements::{
    CollectionPart, Element, ElementRef, KEY_OVERHEAD, suffix, unpack_score,
};

/// Size in bytes at which an element buffer is considered full.
const MAX_BUFFER_BYTES: usize = 1 << 20;
/// Expected size of an element in bytes, used to reserve buffer capacity.
const USUAL_LENGTH: usize = 72;

#[derive(Debug, Default)]
pub struct ElementBuffer {
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

/// The location of one element within the buffer. The element's key is assembled from three parts:
/// the shared prefix at offset `start`, the bytes in `middle..value`, and `zeros` trailing zero
/// bytes.
#[derive(Clone, Copy, Debug)]
struct Span {
    start: (u32, u32),
    middle: u32,
    value: u32,
    end: u32,
    zeros: u8,
    arrival: InsertionOrder,
}

/// A reference to one element in an `ElementBuffer`.
#[derive(Clone, Copy)]
pub struct BufferedElement<'s> {
    bytes: &'s [u8],
    span: &'s Span,
}

impl<'s> BufferedElement<'s> {
    #[inline]
    fn part(self, (from, to): (u32, u32)) -> &'s [u8] {
        &self.bytes[from as usize..to as usize]
    }

    #[inline]
    pub fn value(self) -> &'s [u8] {
        self.part((self.span.value, self.span.end))
    }

    #[inline]
    pub fn insertion_order(self) -> InsertionOrder {
        self.span.arrival
    }

    /// Returns the element's name, which is the part of its key after the hash, score or deadline.
    #[inline]
    pub fn name(self) -> &'s [u8] {
        let Span { start: (from, to), middle, value, .. } = *self.span;
        let skipped = KEY_OVERHEAD.saturating_sub((to - from) as usize);
        self.part((middle, value)).get(skipped..).unwrap_or_default()
    }

    /// Returns the first eight bytes of the key suffix, padded with zeros, and the suffix's length.
    #[inline]
    fn suffix_head(self) -> ([u8; 8], usize) {
        let start = self.part(self.span.start);
        let middle = self.part((self.span.middle, self.span.value));
        let shared = suffix(start);
        let own = if start.is_empty() { suffix(middle) } else { middle };
        let prepend = |head: u64, byte: &u8| (head >> 8) | (u64::from(*byte) << 56);
        let head = match own.first_chunk() {
            Some(bytes) => u64::from_be_bytes(*bytes),
            None => own.iter().rfold(0, prepend),
        };
        let length = shared.len() + own.len() + usize::from(self.span.zeros);
        (shared.iter().rfold(head, prepend).to_be_bytes(), length)
    }

    /// Returns the encoded position of a list item, or `None` if its key is malformed.
    #[inline]
    pub fn position_suffix(self) -> Option<[u8; 8]> {
        let (head, length) = self.suffix_head();
        (length == head.len()).then_some(head)
    }

    /// Decodes an element of [`CollectionPart::Scores`], or returns `None` if its key is malformed.
    #[inline]
    pub fn score_and_member(self) -> Option<(f64, &'s [u8])> {
        let (head, length) = self.suffix_head();
        (length >= head.len()).then(|| (unpack_score(head), self.name()))
    }

    /// Assembles the element's full key in `buffer`, and returns it together with the value.
    #[inline]
    pub fn assemble_key_and_value(self, buffer: &'s mut Vec<u8>) -> ElementRef<'s> {
        let start = self.part(self.span.start);
        let middle = self.part((self.span.middle, self.span.value));
        let length = start.len() + middle.len() + usize::from(self.span.zeros);
        buffer.clear();
        buffer.reserve(length + 1);
        buffer.extend_from_slice(start);
        buffer.extend_from_slice(middle);
        buffer.resize(length, 0);
        ElementRef { key: buffer, value: self.value() }
    }

    pub fn key(self) -> Vec<u8> {
        let mut key = Vec::new();
        self.assemble_key_and_value(&mut key);
        key
    }

    pub fn to_element(self) -> Element {
        Element { key: self.key(), value: self.value().to_vec() }
    }
}

/// A saved length of an element buffer, to which the buffer can later be truncated.
#[derive(Clone, Copy, Default)]
pub(super) struct BufferMark {
    spans: usize,
    bytes: usize,
}

impl ElementBuffer {
    #[inline]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    #[inline]
    pub fn get(&self, index: usize) -> Option<BufferedElement<'_>> {
        Some(BufferedElement { bytes: &self.bytes, span: self.spans.get(index)? })
    }

    pub fn iter(&self) -> impl Iterator<Item = BufferedElement<'_>> {
        self.spans.iter().map(|span| BufferedElement { bytes: &self.bytes, span })
    }

    /// Returns a copy of the value at `index`. A very long value is moved out instead,
    /// leaving only its key in the buffer.
    pub fn take_value(&mut self, index: usize) -> Option<Vec<u8>> {
        let value = self.get(index)?.value();
        if value.len() < MAX_BUFFER_BYTES {
            return Some(value.to_vec());
        }
        // Take the buffer's allocation instead of copying the value. A value this long fills the
        // buffer, so nothing can be stored after it.
        let span = &mut self.spans[index];
        span.end = span.value;
        let before = self.bytes.drain(..span.value as usize).collect();
        Some(std::mem::replace(&mut self.bytes, before))
    }

    pub(super) fn reset(&mut self, element_capacity: usize) {
        self.truncate_to(BufferMark::default());
        self.spans.reserve(element_capacity);
        self.bytes.reserve((element_capacity + 1) * USUAL_LENGTH);
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes.len() >= MAX_BUFFER_BYTES
    }

    pub(super) fn mark(&self) -> BufferMark {
        BufferMark { spans: self.len(), bytes: self.bytes.len() }
    }

    pub(super) fn truncate_to(&mut self, mark: BufferMark) {
        self.spans.truncate(mark.spans);
        self.bytes.truncate(mark.bytes);
    }

    pub(super) fn reverse_from(&mut self, mark: BufferMark) {
        self.spans[mark.spans..].reverse();
    }

    /// Appends `bytes` and returns their offset, which fits in a `u32` because the buffer stays
    /// below 1 GiB.
    #[inline]
    fn append(&mut self, bytes: &[u8]) -> u32 {
        self.bytes.extend_from_slice(bytes);
        (self.bytes.len() - bytes.len()) as u32
    }

    pub(super) fn push_element(&mut self, key: &[u8], value: &[u8]) {
        let middle = self.append(key);
        self.end_element(middle, value, InsertionOrder::NONE);
    }

    /// Completes an element by appending its value. Its full key must already have been appended at
    /// offset `middle`.
    fn end_element(&mut self, middle: u32, value: &[u8], arrival: InsertionOrder) {
        let value = self.append(value);
        let end = self.bytes.len() as u32;
        self.spans.push(Span { start: (0, 0), middle, value, end, zeros: 0, arrival });
    }

    /// Appends the block's elements at the indexes in `indexes`. `key_prefix` is the common prefix
    /// of their keys.
    pub(super) fn push_block(
        &mut self,
        key_prefix: &[u8],
        block: &Block<'_>,
        indexes: Range<usize>,
    ) {
        let (prefix, zeros, width) = block.encoding_parameters();
        let has_whole_names = zeros == 0 && key_prefix.len() + prefix.len() <= KEY_OVERHEAD;
        if !has_whole_names
            && !(ElementRef { key: key_prefix, value: &[] }).belongs_to_part(CollectionPart::Items)
        {
            for element in block.iter_range(indexes) {
                let middle = self.append(key_prefix);
                block.write_suffix(&element, &mut self.bytes);
                self.end_element(middle, element.value, element.arrival);
            }
            return;
        }
        let first = self.append(key_prefix);
        self.append(prefix);
        let mut end = self.append(block.encoded_range(indexes.clone()));
        let start = (first, end);
        let zeros = zeros as u8;
        self.spans.extend(block.iter_range(indexes).map(|element| {
            let middle = end + width as u32;
            let value = middle + element.middle.len() as u32;
            end = value + element.value.len() as u32;
            Span { start, middle, value, end, zeros, arrival: element.arrival }
        }));
    }
}
