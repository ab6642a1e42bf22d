//! Glob pattern matching for `KEYS`, `SCAN … MATCH`, `PSUBSCRIBE` and ACL rules.
//!
//! ```text
//!  *       zero or more bytes          [abc]   one of these bytes
//!  ?       any one byte                [a-z]   one byte in the range ([z-a] is the same)
//!  \x      the byte x itself           [^a-z]  one byte outside the range
//! ```
//!
//! The edge cases follow Redis's `stringmatchlen`:
//! - A class without a closing `]` extends to the end of the pattern. `[]` matches nothing, and
//!   `[^]` matches any byte.
//! - Inside a class, `\` escapes the next byte. `a-` forms a range with the following byte even if
//!   that byte is `]`, so `[a-]` is an unclosed class.
//! - Range bounds are compared as signed bytes (C's `char` on x86-64), so `[a-\xff]` is the range
//!   from -1 to 97.
//! - A `\` at the end of the pattern matches itself.
//! - The empty string is matched only by the empty pattern, not even by `*`. Commands that list
//!   keys nevertheless return every key for `*`, a case that [`literal_prefix`] detects.
//!
//! Clients choose the patterns, so matching must not backtrack. A pattern is instead split at its
//! stars into fixed-length segments:
//!
//! ```text
//!  user:*-[0-9]?:*.log      prefix "user:" │ inner segment "-[0-9]?:" │ suffix ".log"
//! ```
//!
//! Each inner segment is matched at the earliest possible position. Literal segments are found in
//! linear time. Segments containing `?` or classes use the bit-parallel Shift-And algorithm
//! (Baeza-Yates and Gonnet, 1992), which takes one step per input byte for every 64 elements in the
//! segment. A `?` at either end of such a segment simply skips a byte.
//!
//! [`check_complexity`] limits the number of these elements, so that matching a client's pattern takes time
//! linear in the input. [`Pattern::estimated_match_cost`] estimates that time for callers that
//! match many patterns or long inputs.

use memchr::memmem;

/// Maximum length in bytes of the text that a pattern is matched against, which equals the maximum
/// key length.
const MAX_TEXT: usize = aryavarth::limits::MAX_KEY_LENGTH;
/// The number of `*`-separated segments at the start of a pattern that always get a precomputed
/// search table. A table takes up to 2 KiB per 64 characters. Later segments get one only if they
/// are longer than [`SHORT`].
const PREPARED: usize = 8;
const SHORT: usize = 32;

/// Maximum combined length of a pattern's expensive segments. A segment is expensive if it lies
/// between two `*` wildcards and contains `?` or a character class. The limit is enforced by
/// [`check_complexity`].
const MAX_SEARCHED_SETS: usize = 256;
/// The fixed cost of one match in [steps](Pattern::estimated_match_cost), in addition to the cost
/// per input byte.
const STEPS_PER_CALL: usize = 64;
/// Number of [steps](Pattern::estimated_match_cost) that take about a millisecond.
pub const STEPS_PER_MILLISECOND: usize = 1 << 20;

/// The error for a pattern whose matching time would be proportional to the pattern length times
/// the input length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the pattern is too complex: its parts between two `*` that contain `?` or `[` may match \
     {MAX_SEARCHED_SETS} bytes in all"
)]
pub struct PatternTooComplex;

/// Checks that a client-supplied pattern is cheap enough to match.
///
/// # Errors
/// Returns [`PatternTooComplex`] if the inner segments that contain `?` or classes are too long.
pub fn check_complexity(pattern: &[u8]) -> Result<(), PatternTooComplex> {
    if pattern.len() <= MAX_SEARCHED_SETS {
        return Ok(());
    }
    // `length` is the length of the current segment, ignoring leading and trailing `?` wildcards.
    // `gap` is the length of the current run of `?` wildcards.
    let mut total = 0;
    let mut length = 0;
    let mut gap = 0;
    let mut has_sets = false;
    let mut count = 0;
    let mut is_searched = false;
    for element in elements(pattern) {
        count += usize::from(element != Element::Star);
        match element {
            _ if count > MAX_TEXT => return Ok(()),
            Element::Star => {
                total += if is_searched && has_sets { length } else { 0 };
                (length, gap, has_sets, is_searched) = (0, 0, false, true);
            }
            Element::Set(ByteSet::ALL) => gap += usize::from(length > 0),
            Element::Set(_) | Element::Byte(_) => {
                has_sets |= gap > 0 || matches!(element, Element::Set(_));
                length += 1 + std::mem::take(&mut gap);
            }
        }
    }
    if total > MAX_SEARCHED_SETS { Err(PatternTooComplex) } else { Ok(()) }
}

/// The literal prefix shared by all strings that match a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LiteralPrefix<'pattern> {
    /// The pattern is `*`. Commands that list keys return every key for this pattern, including the
    /// empty key, even though [`matches()`] rejects that key.
    Every,
    /// The pattern has no special characters: it matches only this text.
    Exact(&'pattern [u8]),
    /// Every matching text begins with this prefix, which may be empty. The rest of the text must
    /// still be checked with [`matches()`].
    Opens(&'pattern [u8]),
}

/// Returns the literal prefix shared by all strings that match `pattern`.
pub fn literal_prefix(pattern: &[u8]) -> LiteralPrefix<'_> {
    if pattern == b"*" {
        return LiteralPrefix::Every;
    }
    match pattern.iter().position(|byte| matches!(byte, b'*' | b'?' | b'[' | b'\\')) {
        Some(end) => LiteralPrefix::Opens(&pattern[..end]),
        None => LiteralPrefix::Exact(pattern),
    }
}

/// Returns whether `pattern` matches all of `text`, case-sensitively. Use a [`Pattern`] to match
/// many strings.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    Pattern::new(pattern).matches(text)
}

/// Estimates how many bytes [`Pattern::new`] allocates for `pattern`.
pub fn estimated_memory(pattern: &[u8]) -> usize {
    let stars = memchr::memchr_iter(b'*', pattern).take(MAX_TEXT).count();
    let has_sets = memchr::memchr2(b'?', b'[', pattern).is_some();
    let (of_element, of_table) = if has_sets { (64, 2048) } else { (2, 512) };
    let tables = stars.saturating_sub(1).min(PREPARED) * of_table;
    pattern.len() + pattern.len().min(MAX_TEXT) * of_element + stars * size_of::<Part>() + tables
}

/// A compiled glob pattern that can be matched against many strings.
#[derive(Clone, Debug)]
pub struct Pattern {
    text: Box<[u8]>,
    shape: Shape,
    /// The worst-case search cost per input byte, in steps.
    steps_of_byte: usize,
}

#[derive(Clone, Debug)]
enum Shape {
    /// The pattern requires more bytes than the longest possible input, so it matches nothing.
    TooLong,
    /// The pattern has no star.
    Whole(Segment),
    /// A pattern with stars, split into its prefix, the inner segments to search for, and its
    /// suffix.
    Parts(Segment, Vec<Part>, Segment),
}

/// A segment of a glob pattern between two `*` wildcards.
#[derive(Clone, Debug)]
struct Part {
    /// The numbers of leading and trailing `?` wildcards in the segment.
    skipped: (usize, usize),
    /// The matcher for the part of the pattern segment between its leading and trailing `?`
    /// wildcards, or `None` if that part is empty.
    search: Option<Search>,
}

impl Part {
    /// Compiles a segment that lies between two `*` wildcards. `number` is the segment's index in
    /// the pattern.
    fn new(segment: Segment, number: usize) -> Part {
        let (skipped, core) = segment.trim();
        let search = match core.len() {
            0 => None,
            length if number < PREPARED || length > SHORT => Some(Search::new(core)),
            _ => Some(Search::Short(core)),
        };
        Part { skipped, search }
    }

    /// Finds the first match of this segment and returns the text that follows it.
    fn pass<'t>(&self, text: &'t [u8]) -> Option<&'t [u8]> {
        let text = text.get(self.skipped.0..)?;
        let end = self.search.as_ref().map_or(Some(0), |search| search.find_end(text))?;
        text.get(end + self.skipped.1..)
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        self.text == other.text
    }
}

impl Eq for Pattern {}

impl Pattern {
    /// Compiles a pattern. Any byte string is a valid pattern.
    pub fn new(pattern: &[u8]) -> Pattern {
        let shape = read(pattern).unwrap_or(Shape::TooLong);
        let parts = if let Shape::Parts(_, parts, _) = &shape { &parts[..] } else { &[] };
        let searches = parts.iter().filter_map(|part| part.search.as_ref());
        let steps_of_byte = searches.map(Search::steps_of_byte).max().unwrap_or(0);
        Pattern { text: pattern.into(), shape, steps_of_byte }
    }

    /// Compiles a pattern supplied by a client.
    ///
    /// # Errors
    /// Fails if [`check_complexity`] rejects the pattern.
    pub fn new_checked(pattern: &[u8]) -> Result<Pattern, PatternTooComplex> {
        check_complexity(pattern).map(|()| Pattern::new(pattern))
    }

    /// Estimates the worst-case cost of matching `length` bytes of text. One step takes about a
    /// nanosecond.
    pub fn estimated_match_cost(&self, length: usize) -> usize {
        STEPS_PER_CALL + 2 * self.text.len().min(length) + length * self.steps_of_byte
    }

    /// Returns whether matching a string takes much longer than copying it.
    pub fn is_expensive_to_match(&self) -> bool {
        self.steps_of_byte > 1
    }

    /// Returns the source text of the pattern.
    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// Returns whether the pattern matches all of `text`, case-sensitively.
    pub fn matches(&self, text: &[u8]) -> bool {
        if text.is_empty() {
            return self.text.is_empty();
        }
        match &self.shape {
            Shape::TooLong => false,
            Shape::Whole(segment) => segment.len() == text.len() && segment.matches_prefix_of(text),
            Shape::Parts(first, parts, last) => {
                let Some(end) = text.len().checked_sub(last.len()) else { return false };
                if end < first.len()
                    || !first.matches_prefix_of(text)
                    || !last.matches_prefix_of(&text[end..])
                {
                    return false;
                }
                let middle = &text[first.len()..end];
                parts.iter().try_fold(middle, |rest, part| part.pass(rest)).is_some()
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Element {
    Star,
    Byte(u8),
    Set(ByteSet),
}

/// Tokenizes a pattern, collapsing consecutive stars into one.
fn elements(mut pattern: &[u8]) -> impl Iterator<Item = Element> {
    std::iter::from_fn(move || {
        let (element, rest) = match pattern {
            [] => return None,
            [b'*', ..] => {
                let stars = pattern.iter().take_while(|byte| **byte == b'*').count();
                (Element::Star, &pattern[stars..])
            }
            [b'?', rest @ ..] => (Element::Set(ByteSet::ALL), rest),
            [b'[', class @ ..] => {
                let (set, rest) = read_class(class);
                (Element::Set(set), rest)
            }
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (Element::Byte(*byte), rest),
        };
        pattern = rest;
        Some(element)
    })
}

/// Splits a pattern into segments. Returns `None` if it is too long to match anything.
fn read(pattern: &[u8]) -> Option<Shape> {
    let mut earlier = Vec::new();
    let mut segment = Segment::Bytes(Vec::new());
    let mut count = 0;
    for element in elements(pattern) {
        count += usize::from(element != Element::Star);
        match element {
            _ if count > MAX_TEXT => return None,
            Element::Byte(byte) => segment.push_byte(byte),
            Element::Set(set) => segment.push(set),
            Element::Star => {
                if let Segment::Sets(sets) = &mut segment {
                    sets.shrink_to_fit();
                }
                earlier.push(std::mem::replace(&mut segment, Segment::Bytes(Vec::new())));
            }
        }
    }
    let mut earlier = earlier.into_iter();
    let Some(first) = earlier.next() else { return Some(Shape::Whole(segment)) };
    let parts = earlier.enumerate().map(|(number, part)| Part::new(part, number));
    Some(Shape::Parts(first, parts.collect(), segment))
}

/// Parses a character class from the text after its `[`. Returns the set of matching bytes and the
/// rest of the pattern.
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
                let one = one.cast_signed();
                let other = other.cast_signed();
                set.add_range(one.min(other), one.max(other));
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

/// A set of byte values, stored as a 256-bit bitmap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ByteSet([u64; 4]);

impl ByteSet {
    const NONE: ByteSet = ByteSet([0; 4]);
    const ALL: ByteSet = ByteSet([u64::MAX; 4]);

    fn add(&mut self, byte: u8) {
        self.0[usize::from(byte / 64)] |= 1 << (byte % 64);
    }

    fn add_range(&mut self, least: i8, most: i8) {
        // `start` is the first byte value that each bitmap word covers, interpreted as signed.
        for (word, start) in self.0.iter_mut().zip([0, 64, -128, -64]) {
            let low = i32::from(least) - start;
            let high = i32::from(most) - start;
            if high >= 0 && low < 64 {
                *word |= u64::MAX << low.max(0) & u64::MAX >> (63 - high.min(63));
            }
        }
    }

    /// Returns the set's only byte, or `None` unless it contains exactly one.
    fn single(&self) -> Option<u8> {
        let at = self.0.iter().position(|word| *word != 0)?;
        let byte = (64 * at) as u8 + self.0[at].trailing_zeros() as u8;
        (*self == ByteSet::only(byte)).then_some(byte)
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

    /// Strips the leading and trailing `?` wildcards, returning their counts and the remaining
    /// segment.
    fn trim(self) -> ((usize, usize), Segment) {
        let Segment::Sets(sets) = &self else { return ((0, 0), self) };
        let is_any = |set: &&ByteSet| **set == ByteSet::ALL;
        let before = sets.iter().take_while(is_any).count();
        let after = sets[before..].iter().rev().take_while(is_any).count();
        let core = &sets[before..sets.len() - after];
        let bytes: Option<Vec<u8>> = core.iter().map(ByteSet::single).collect();
        ((before, after), bytes.map_or_else(|| Segment::Sets(core.to_vec()), Segment::Bytes))
    }

    /// Returns whether the segment matches the start of `text`, which must be at least as long as
    /// the segment.
    fn matches_prefix_of(&self, text: &[u8]) -> bool {
        match self {
            Segment::Bytes(bytes) => text.starts_with(bytes),
            Segment::Sets(sets) => sets.iter().zip(text).all(|(set, byte)| set.has(*byte)),
        }
    }
}

/// A segment of a glob pattern, compiled into a form that can be searched for in a text.
#[derive(Clone, Debug)]
enum Search {
    /// A short pattern segment. It has no search table, and is instead matched at every position of
    /// the input.
    Short(Segment),
    Bytes(Box<memmem::Finder<'static>>),
    Sets {
        length: usize,
        /// The lookup table of the Shift-And algorithm. For each of the 256 byte values, it holds a
        /// bitmask of the positions in the pattern segment that match that byte. A bitmask may span
        /// several words.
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

    fn steps_of_byte(&self) -> usize {
        match self {
            Search::Bytes(_) => 1,
            Search::Short(segment) => 4 + segment.len(),
            Search::Sets { length, .. } => 4 + length.div_ceil(64),
        }
    }

    /// Returns the end offset of the first match in `text`.
    fn find_end(&self, text: &[u8]) -> Option<usize> {
        let (length, masks) = match self {
            Search::Short(segment) => {
                let start =
                    text.windows(segment.len()).position(|it| segment.matches_prefix_of(it));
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
    fn abusive_patterns_terminate() {
        let text = vec![b'a'; 20_000];
        let mut pattern = b"*a".repeat(50);
        assert!(matches(&pattern, &text));
        pattern.extend_from_slice(b"*b");
        assert!(!matches(&pattern, &text));
        assert!(!matches(&b"a*".repeat(30_000), &text));
        let classes = [&b"[^b]*".repeat(500)[..], b"b"].concat();
        assert!(!matches(&classes, &text[..5000]));
    }

    /// A naive matcher that tries every position would take at least quadratic time on each of
    /// these patterns.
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
    fn only_long_searches_for_sets_are_refused() {
        let any = "?".repeat(30_000);
        let pairs = "a?".repeat(128);
        for accepted in [
            format!("*{any}b{any}*"),
            format!("a{any}b*c{any}d"),
            format!("*{}*", "a".repeat(30_000)),
            "*?".repeat(50_000),
        ] {
            assert_eq!(super::check_complexity(accepted.as_bytes()), Ok(()));
            assert!(!Pattern::new(accepted.as_bytes()).is_expensive_to_match());
        }
        assert_eq!(super::check_complexity(format!("*{pairs}*").as_bytes()), Ok(()));
        for refused in [format!("*a{any}b*"), format!("*{pairs}b*"), "*[ab]".repeat(300)] {
            assert_eq!(super::check_complexity(refused.as_bytes()), Err(PatternTooComplex));
        }
    }

    #[test]
    fn a_range_has_the_bytes_between_its_ends() {
        for least in (i8::MIN..=i8::MAX).step_by(3) {
            for most in least..=i8::MAX {
                let mut set = ByteSet::NONE;
                let mut expected = ByteSet::NONE;
                set.add_range(least, most);
                (least..=most).for_each(|byte| expected.add(byte.cast_unsigned()));
                assert_eq!(set, expected, "{least} to {most}");
            }
        }
    }

    #[test]
    fn prefixes() {
        assert_eq!(literal_prefix(b"*"), LiteralPrefix::Every);
        assert_eq!(literal_prefix(b""), LiteralPrefix::Exact(b""));
        assert_eq!(literal_prefix(b"user:1"), LiteralPrefix::Exact(b"user:1"));
        assert_eq!(literal_prefix(b"user:*"), LiteralPrefix::Opens(b"user:"));
        assert_eq!(literal_prefix(br"us\er"), LiteralPrefix::Opens(b"us"));
        assert_eq!(literal_prefix(b"a[b]"), LiteralPrefix::Opens(b"a"));
    }

    /// Matches `byte` against the pattern's first element, which is not a star, and returns the
    /// rest of the pattern on success.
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

    /// A backtracking reference matcher, which may take exponential time.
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
            let pattern = pattern.as_bytes();
            let text = text.as_bytes();
            prop_assert_eq!(matches(pattern, text), slow(pattern, text));
        }

        #[test]
        fn skips_agree_with_the_definition(pattern in "[ab*?]{0,12}", text in "[ab]{1,10}") {
            let pattern = pattern.as_bytes();
            let text = text.as_bytes();
            prop_assert_eq!(matches(pattern, text), slow(pattern, text));
        }

        #[test]
        fn every_match_starts_with_the_prefix(pattern in "[ab*?\\\\]{0,6}", text in "[ab]{1,6}") {
            let pattern = pattern.as_bytes();
            let text = text.as_bytes();
            if matches(pattern, text) {
                match literal_prefix(pattern) {
                    LiteralPrefix::Every => {}
                    LiteralPrefix::Opens(start) => prop_assert!(text.starts_with(start)),
                    LiteralPrefix::Exact(only) => prop_assert_eq!(only, text),
                }
            }
        }
    }
}
