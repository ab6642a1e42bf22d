//! Glob patterns: what `KEYS`, `SCAN … MATCH`, `PSUBSCRIBE` and access rules compare names with.
//!
//! ```text
//!  *       any bytes, also none        [abc]   one of these bytes
//!  ?       any one byte                [a-z]   one byte of the range, ends in any order
//!  \x      the byte x itself           [^a-z]  one byte that is none of these
//! ```
//!
//! Special cases, all as in Redis' `stringmatchlen`:
//! - A class without `]` ends with the pattern. `[]` matches nothing, and `[^]` matches any byte.
//! - In a class, `\` quotes the next byte. `a-` and the byte after it are a range, even if that byte
//!   is `]`. So `[a-]` has no closing bracket.
//! - The ends of a range are compared as signed bytes (C's `char` on x86-64): `[a-\xff]` is the range
//!   from -1 to 97.
//! - A `\` at the end of the pattern matches itself.
//! - An empty text matches only the empty pattern, not even `*`. But commands that list keys return
//!   all keys for `*`, which [`prefix`] detects.
//!
//! A pattern is cut at its stars into segments, each of which has a fixed length:
//!
//! ```text
//!  user:*-[0-9]?:*.log      "user:" opens the text │ -[0-9]?: is searched │ ".log" ends it
//! ```
//!
//! Each segment matches at the first position where it fits. Segments of plain bytes are searched
//! in linear time. Segments with `?` or classes use the bit-parallel Shift-And algorithm
//! (Baeza-Yates and Gonnet, 1992): one step for each byte of the text and each 64 elements of the
//! segment. So no pattern keeps a worker busy for long.

use memchr::memmem;

/// Length of the longest text that a pattern can match, in bytes: that of the longest key.
const MAX_TEXT: usize = aryavarth::limits::MAX_KEY_LENGTH;
/// Number of segments that get tables for their search, of up to 2 KiB for 64 elements. Later ones get
/// them only if they are longer than [`SHORT`].
const PREPARED: usize = 8;
const SHORT: usize = 32;

/// The common beginning of all texts that match a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prefix<'pattern> {
    /// The pattern is `*`. Commands that list keys return all keys, even an empty one, which
    /// [`matches()`] refuses.
    Every,
    /// The pattern has no special characters: it matches only this text.
    Exact(&'pattern [u8]),
    /// Matching texts begin with these bytes, but [`matches()`] must check the rest. May be empty.
    Opens(&'pattern [u8]),
}

/// The common beginning of all texts that match `pattern`.
pub fn prefix(pattern: &[u8]) -> Prefix<'_> {
    if pattern == b"*" {
        return Prefix::Every;
    }
    match pattern.iter().position(|byte| matches!(byte, b'*' | b'?' | b'[' | b'\\')) {
        Some(end) => Prefix::Opens(&pattern[..end]),
        None => Prefix::Exact(pattern),
    }
}

/// Whether `pattern` matches the whole of `text`. Case-sensitive. To compare many texts, use a
/// [`Pattern`].
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    Pattern::new(pattern).matches(text)
}

/// Approximate memory that [`Pattern::new`] allocates, in bytes.
pub fn memory(pattern: &[u8]) -> usize {
    let stars = memchr::memchr_iter(b'*', pattern).take(MAX_TEXT).count();
    let has_sets = memchr::memchr2(b'?', b'[', pattern).is_some();
    let (of_element, of_table) = if has_sets { (64, 2048) } else { (2, 512) };
    let tables = stars.saturating_sub(1).min(PREPARED) * of_table;
    pattern.len() + pattern.len().min(MAX_TEXT) * of_element + stars * size_of::<Search>() + tables
}

/// A parsed pattern, to be compared with many texts.
#[derive(Clone, Debug)]
pub struct Pattern {
    text: Box<[u8]>,
    shape: Shape,
}

#[derive(Clone, Debug)]
enum Shape {
    /// The pattern has more elements than a text can have bytes, so it matches nothing.
    TooLong,
    /// The pattern has no star.
    Whole(Segment),
    /// The start of the text, the segments to search behind it, and the end of the text.
    Parts(Segment, Vec<Search>, Segment),
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        self.text == other.text
    }
}

impl Eq for Pattern {}

impl Pattern {
    /// Parses a pattern. Every text is a valid pattern.
    pub fn new(pattern: &[u8]) -> Pattern {
        Pattern { text: pattern.into(), shape: read(pattern).unwrap_or(Shape::TooLong) }
    }

    /// The pattern as it was written.
    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// Whether the pattern matches the whole of `text`. Case-sensitive.
    pub fn matches(&self, text: &[u8]) -> bool {
        if text.is_empty() {
            return self.text.is_empty();
        }
        match &self.shape {
            Shape::TooLong => false,
            Shape::Whole(segment) => segment.len() == text.len() && segment.opens(text),
            Shape::Parts(first, searches, last) => {
                let Some(end) = text.len().checked_sub(last.len()) else { return false };
                if end < first.len() || !first.opens(text) || !last.opens(&text[end..]) {
                    return false;
                }
                let mut rest = &text[first.len()..end];
                searches.iter().all(|search| match search.find_end(rest) {
                    Some(end) => {
                        rest = &rest[end..];
                        true
                    }
                    None => false,
                })
            }
        }
    }
}

/// Splits a pattern into its segments. `None` if it has too many elements.
fn read(pattern: &[u8]) -> Option<Shape> {
    let (mut segments, mut elements) = (vec![Segment::Bytes(Vec::new())], 0);
    let mut rest = pattern;
    while let Some((first, after)) = rest.split_first() {
        if *first == b'*' {
            // Stars in a row are one star.
            if after.first() != Some(&b'*') {
                if let Some(Segment::Sets(sets)) = segments.last_mut() {
                    sets.shrink_to_fit();
                }
                segments.push(Segment::Bytes(Vec::new()));
            }
            rest = after;
            continue;
        }
        elements += 1;
        if elements > MAX_TEXT {
            return None;
        }
        let segment = segments.last_mut().expect("there is one at first");
        rest = match rest {
            [b'?', after @ ..] => {
                segment.push(ByteSet::ALL);
                after
            }
            [b'[', class @ ..] => {
                let (set, after) = read_class(class);
                segment.push(set);
                after
            }
            [b'\\', quoted, after @ ..] => {
                segment.push_byte(*quoted);
                after
            }
            _ => {
                segment.push_byte(*first);
                after
            }
        };
    }
    let last = segments.pop()?;
    if segments.is_empty() {
        return Some(Shape::Whole(last));
    }
    let mut middle = segments.into_iter();
    let first = middle.next()?;
    let searches = middle.enumerate().map(|(number, segment)| {
        match number < PREPARED || segment.len() > SHORT {
            true => Search::new(segment),
            false => Search::Short(segment),
        }
    });
    Some(Shape::Parts(first, searches.collect(), last))
}

/// Parses a class. `class` is the text after `[`. Returns the bytes that match, and the text after
/// the class.
fn read_class(class: &[u8]) -> (ByteSet, &[u8]) {
    let (mut class, negated) = match class {
        [b'^', rest @ ..] => (rest, true),
        _ => (class, false),
    };
    let mut set = ByteSet::NONE;
    loop {
        class = match class {
            [] => break,
            [b'\\', quoted, rest @ ..] => {
                set.add(*quoted);
                rest
            }
            [b']', rest @ ..] => {
                class = rest;
                break;
            }
            [one, b'-', other, rest @ ..] => {
                let (one, other) = (one.cast_signed(), other.cast_signed());
                (one.min(other)..=one.max(other)).for_each(|byte| set.add(byte.cast_unsigned()));
                rest
            }
            [literal, rest @ ..] => {
                set.add(*literal);
                rest
            }
        };
    }
    (if negated { set.others() } else { set }, class)
}

/// A set of bytes, one bit each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ByteSet([u64; 4]);

impl ByteSet {
    const NONE: ByteSet = ByteSet([0; 4]);
    const ALL: ByteSet = ByteSet([u64::MAX; 4]);

    fn add(&mut self, byte: u8) {
        self.0[usize::from(byte / 64)] |= 1 << (byte % 64);
    }

    fn has(&self, byte: u8) -> bool {
        self.0[usize::from(byte / 64)] >> (byte % 64) & 1 == 1
    }

    fn others(self) -> ByteSet {
        ByteSet(self.0.map(|word| !word))
    }

    fn only(byte: u8) -> ByteSet {
        let mut set = ByteSet::NONE;
        set.add(byte);
        set
    }
}

/// The part of a pattern between two stars. Each element matches one byte.
#[derive(Clone, Debug)]
enum Segment {
    Bytes(Vec<u8>),
    Sets(Vec<ByteSet>),
}

impl Segment {
    fn push_byte(&mut self, byte: u8) {
        match self {
            Segment::Bytes(bytes) => bytes.push(byte),
            Segment::Sets(sets) => sets.push(ByteSet::only(byte)),
        }
    }

    fn push(&mut self, set: ByteSet) {
        if let Segment::Bytes(bytes) = self {
            *self = Segment::Sets(bytes.iter().map(|byte| ByteSet::only(*byte)).collect());
        }
        if let Segment::Sets(sets) = self {
            sets.push(set);
        }
    }

    fn len(&self) -> usize {
        match self {
            Segment::Bytes(bytes) => bytes.len(),
            Segment::Sets(sets) => sets.len(),
        }
    }

    /// Whether `text` begins with the segment. `text` must not be shorter.
    fn opens(&self, text: &[u8]) -> bool {
        match self {
            Segment::Bytes(bytes) => text.starts_with(bytes),
            Segment::Sets(sets) => sets.iter().zip(text).all(|(set, byte)| set.has(*byte)),
        }
    }
}

/// A segment that is prepared for searching.
#[derive(Clone, Debug)]
enum Search {
    /// It is compared at each position.
    Short(Segment),
    Bytes(Box<memmem::Finder<'static>>),
    Sets {
        length: usize,
        /// For each of the 256 bytes, one bit for each element that matches it, in as many words as
        /// the elements need.
        masks: Box<[u64]>,
    },
}

impl Search {
    fn new(segment: Segment) -> Search {
        let sets = match segment {
            Segment::Bytes(bytes) => {
                return Search::Bytes(Box::new(memmem::Finder::new(&bytes).into_owned()));
            }
            Segment::Sets(sets) => sets,
        };
        let words = sets.len().div_ceil(64);
        let mut masks = vec![0; 256 * words].into_boxed_slice();
        for (at, set) in sets.iter().enumerate() {
            for byte in (0..=u8::MAX).filter(|byte| set.has(*byte)) {
                masks[usize::from(byte) * words + at / 64] |= 1 << (at % 64);
            }
        }
        Search::Sets { length: sets.len(), masks }
    }

    /// The end of the first match in `text`.
    fn find_end(&self, text: &[u8]) -> Option<usize> {
        let (length, masks) = match self {
            Search::Short(segment) => {
                let start = text.windows(segment.len()).position(|it| segment.opens(it));
                return start.map(|start| start + segment.len());
            }
            Search::Bytes(finder) => {
                return finder.find(text).map(|start| start + finder.needle().len());
            }
            Search::Sets { length, masks } => (*length, masks),
        };
        if text.len() < length {
            return None;
        }
        // Bit i is set if the last i + 1 bytes match the first i + 1 elements.
        let mut matched = vec![0u64; length.div_ceil(64)];
        for (at, byte) in text.iter().enumerate() {
            let masks = &masks[usize::from(*byte) * matched.len()..];
            let mut carry = 1;
            for (word, mask) in matched.iter_mut().zip(masks) {
                let next = *word >> 63;
                *word = (*word << 1 | carry) & mask;
                carry = next;
            }
            if matched[(length - 1) / 64] >> ((length - 1) % 64) & 1 == 1 {
                return Some(at + 1);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[track_caller]
    fn check(pattern: &[u8], yes: &[&[u8]], no: &[&[u8]]) {
        for text in yes {
            assert!(matches(pattern, text), "{} on {}", show(pattern), show(text));
        }
        for text in no {
            assert!(!matches(pattern, text), "{} on {}", show(pattern), show(text));
        }
    }

    fn show(bytes: &[u8]) -> String {
        bytes.escape_ascii().to_string()
    }

    #[test]
    fn plain_elements() {
        check(b"abc", &[b"abc"], &[b"ab", b"abcd", b"ABC", b""]);
        check(b"a?c", &[b"abc", b"a?c"], &[b"ac", b"abbc"]);
        check(b"a*c", &[b"ac", b"abc", b"acc", b"abcc"], &[b"a", b"c", b"acd"]);
        check(b"**a**", &[b"a", b"xa", b"ax", b"xax"], &[b"", b"b"]);
        check(b"*foo*bar", &[b"foobar", b"fofoo-babar"], &[b"foobarx", b"fobar"]);
        check(br"a\*b", &[b"a*b"], &[b"axb", br"a\*b"]);
        check(br"a\", &[br"a\"], &[b"a"]);
        check(br"\\", &[br"\"], &[br"\\"]);
    }

    #[test]
    fn empty_text_matches_the_empty_pattern_alone() {
        check(b"", &[b""], &[b"a"]);
        check(b"*", &[b"a", b"ab"], &[b""]);
        check(b"**", &[b"a"], &[b""]);
    }

    #[test]
    fn classes() {
        check(b"h[ae]llo", &[b"hello", b"hallo"], &[b"hillo", b"hllo"]);
        check(b"h[^e]llo", &[b"hallo", b"hbllo"], &[b"hello"]);
        check(b"[a-c]", &[b"a", b"b", b"c"], &[b"d", b"-"]);
        check(b"[c-a]", &[b"a", b"b", b"c"], &[b"d"]);
        check(br"[\]a]", &[b"]", b"a"], &[br"\"]);
        check(br"[a\-c]", &[b"a", b"-", b"c"], &[b"b"]);
        check(b"[]", &[], &[b"]", b"[", b"a"]);
        check(b"[^]", &[b"a", b"]"], &[b"ab"]);
        check(b"[]a]", &[], &[b"]a]", b"a"]);
        check(b"[a-]", &[b"a", b"]", b"_"], &[b"-", b"b"]);
    }

    #[test]
    fn classes_without_an_end() {
        check(b"[", &[], &[b"[", b"a"]);
        check(b"[^", &[b"a", b"^"], &[b"ab"]);
        check(b"[abc", &[b"a", b"c"], &[b"d", b"abc"]);
        check(b"x[a-", &[b"xa", b"x-"], &[b"xb"]);
        check(br"[a\", &[b"a", br"\"], &[b"b"]);
        check(b"*[ab", &[b"xxa", b"b"], &[b"xx"]);
    }

    #[test]
    fn ranges_compare_signed_bytes() {
        check(b"[a-\xff]", &[b"a", b"A", b"\0", b"\xff"], &[b"b", b"\xfe", b"\x80"]);
        check(b"[\x80-\xff]", &[b"\x80", b"\xc0", b"\xff"], &[b"\0", b"a"]);
    }

    #[test]
    fn abusive_patterns_end() {
        let text = vec![b'a'; 20_000];
        let mut pattern = b"*a".repeat(50);
        assert!(matches(&pattern, &text));
        pattern.extend_from_slice(b"*b");
        assert!(!matches(&pattern, &text));
        assert!(!matches(&b"a*".repeat(30_000), &text));
        let classes = [&b"[^b]*".repeat(500)[..], b"b"].concat();
        assert!(!matches(&classes, &text[..5000]));
    }

    /// A matcher that tries each position by itself takes quadratic time or worse for each of
    /// these.
    #[test]
    fn no_pattern_takes_long() {
        let text = vec![b'a'; MAX_TEXT];
        let half = MAX_TEXT / 2;
        let begun = aryavarth_os::process::thread_cpu_time();
        for pattern in [
            [b"*", &b"a".repeat(half)[..], b"b*"].concat(),
            [b"*", &b"?".repeat(half)[..], b"b*"].concat(),
            [b"*", &b"[^b]".repeat(half)[..], b"b*"].concat(),
            [b"*[", &b"a-b".repeat(1 << 20)[..], b"]b*"].concat(),
            b"?".repeat(10 << 20),
        ] {
            assert!(!matches(&pattern, &text));
        }
        let took = aryavarth_os::process::thread_cpu_time() - begun;
        assert!(took < std::time::Duration::from_secs(60), "{took:?}");
    }

    #[test]
    fn prefixes() {
        assert_eq!(prefix(b"*"), Prefix::Every);
        assert_eq!(prefix(b""), Prefix::Exact(b""));
        assert_eq!(prefix(b"user:1"), Prefix::Exact(b"user:1"));
        assert_eq!(prefix(b"user:*"), Prefix::Opens(b"user:"));
        assert_eq!(prefix(br"us\er"), Prefix::Opens(b"us"));
        assert_eq!(prefix(b"a[b]"), Prefix::Opens(b"a"));
    }

    /// The rest of a pattern after its first element, if that is no star and matches the byte.
    fn match_one(pattern: &[u8], byte: u8) -> Option<&[u8]> {
        match pattern {
            [] => None,
            [b'?', behind @ ..] => Some(behind),
            [b'[', class @ ..] => {
                let (set, behind) = read_class(class);
                set.has(byte).then_some(behind)
            }
            [b'\\', quoted, behind @ ..] => (*quoted == byte).then_some(behind),
            [literal, behind @ ..] => (*literal == byte).then_some(behind),
        }
    }

    /// The definition, exponential where it likes.
    fn slow(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([], []) => true,
            ([b'*', rest @ ..], _) => (0..=text.len()).any(|skip| slow(rest, &text[skip..])),
            (_, [byte, behind @ ..]) => {
                match_one(pattern, *byte).is_some_and(|rest| slow(rest, behind))
            }
            (_, []) => false,
        }
    }

    proptest! {
        #[test]
        fn agrees_with_the_definition(pattern in "[ab*?^\\[\\]\\\\-]{0,9}", text in "[ab\\]-]{1,8}") {
            let (pattern, text) = (pattern.as_bytes(), text.as_bytes());
            prop_assert_eq!(matches(pattern, text), slow(pattern, text));
        }

        #[test]
        fn prefix_opens_every_match(pattern in "[ab*?\\\\]{0,6}", text in "[ab]{1,6}") {
            let (pattern, text) = (pattern.as_bytes(), text.as_bytes());
            if matches(pattern, text) {
                match prefix(pattern) {
                    Prefix::Every => {}
                    Prefix::Opens(start) => prop_assert!(text.starts_with(start)),
                    Prefix::Exact(only) => prop_assert_eq!(only, text),
                }
            }
        }
    }
}
