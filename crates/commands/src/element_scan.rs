//! What `HSCAN`, `SSCAN` and `ZSCAN` have in common: options, cursors and replies.
//!
//! ```text
//!  hash of a name   0 ──────────────┬──────────────┬─────────── … ── 2³²
//!                   └ first call ───┘              │
//!                                   └ next call ───┘   a cursor is where the last call ended
//! ```
//!
//! So an element that exists from the first call to the last is returned exactly once, whatever
//! else is added or removed. A collection that Redis would store in one piece is returned at once.

use std::ops::RangeInclusive;

use aryavarth_data::Context;
use aryavarth_data::error::{CommandError, parse_integer};
use aryavarth_data::handles::all_keys::Matches;
use aryavarth_resp::{Args, CountedItems, Reply};
use aryavarth_values::integer::Text;
use xxhash_rust::xxh3::xxh3_64;

/// The default of `COUNT`, as in Redis.
const DEFAULT_COUNT: u64 = 10;
/// Number of hashes.
const HASHES: u64 = 1 << 32;

/// The type whose elements a command returns. Two types have an option to leave out the values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scanned {
    Hash,
    Set,
    SortedSet,
}

/// One call of `HSCAN`, `SSCAN` or `ZSCAN`.
pub(super) struct ElementScan<'a> {
    cursor: u64,
    /// As in Redis, invalid options are an error only if the collection exists.
    options: Result<ScanOptions<'a>, CommandError>,
    matches: Matches,
}

impl<'a> ElementScan<'a> {
    /// Parses a whole request. Fails if the cursor is invalid, or the pattern is too costly.
    pub(super) fn parse(
        cx: &mut Context<'_, '_>,
        args: Args<'a>,
        scanned: Scanned,
    ) -> Result<Self, CommandError> {
        let (cursor, options) =
            (parse_cursor(&args[2])?, ScanOptions::parse(args.from(3), scanned));
        let matches = Matches::new(options.as_ref().ok().and_then(|it| it.pattern))?;
        if matches.is_slow() {
            cx.work().expect_much()?;
        }
        Ok(ElementScan { cursor, options, matches })
    }

    /// The range of hashes whose elements the call returns, if the collection has `length` elements.
    /// Empty if the options are invalid.
    pub(super) fn hashes(&self, length: usize) -> RangeInclusive<u64> {
        let width = self.options.as_ref().map_or(0, |options| Page::width(options, length));
        let end = self.cursor.saturating_add(width).min(HASHES);
        if self.cursor >= end {
            return RangeInclusive::new(1, 0);
        }
        self.cursor << 32..=((end - 1) << 32 | u64::from(u32::MAX))
    }

    /// Begins [the page](Page::new) of the call. Fails if the options are invalid.
    pub(super) fn page<'r>(
        &self,
        length: Option<usize>,
        reply: &Reply<'r>,
    ) -> Result<Page<'r>, CommandError> {
        Ok(Page::new(self.cursor, (&self.options.clone()?, self.matches.clone()), length, reply))
    }
}

/// The arguments behind the cursor.
#[derive(Clone, Copy, Debug)]
struct ScanOptions<'a> {
    count: u64,
    pattern: Option<&'a [u8]>,
    /// `NOVALUES` or `NOSCORES`: only the names are returned.
    is_without_values: bool,
}

impl<'a> ScanOptions<'a> {
    /// # Errors
    /// If an option is unknown or has no valid value.
    fn parse(args: Args<'a>, scanned: Scanned) -> Result<ScanOptions<'a>, CommandError> {
        let mut options =
            ScanOptions { count: DEFAULT_COUNT, pattern: None, is_without_values: false };
        let (mut number, mut refusal) = (0, None);
        while number < args.len() {
            if args.is(number, "NOVALUES") || args.is(number, "NOSCORES") {
                let (taker, text) = match args.is(number, "NOVALUES") {
                    true => (Scanned::Hash, "ERR NOVALUES option can only be used in HSCAN"),
                    false => (Scanned::SortedSet, "ERR NOSCORES option can only be used in ZSCAN"),
                };
                refusal = refusal.or((scanned != taker).then_some(text));
                options.is_without_values = true;
                number += 1;
                continue;
            }
            let value = args.get(number + 1).ok_or(CommandError::Syntax)?;
            if args.is(number, "COUNT") {
                let count = u64::try_from(parse_integer(value)?).unwrap_or(0);
                options.count =
                    Some(count).filter(|count| *count > 0).ok_or(CommandError::Syntax)?;
            } else if args.is(number, "MATCH") {
                options.pattern = Some(value);
            } else {
                return Err(CommandError::Syntax);
            }
            number += 2;
        }
        refusal.map_or(Ok(options), |text| Err(CommandError::text(text)))
    }
}

/// Parses a cursor.
///
/// # Errors
/// If it is not a number.
pub(super) fn parse_cursor(text: &[u8]) -> Result<u64, CommandError> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.ok_or(CommandError::text("ERR invalid cursor"))
}

/// The elements that one call returns.
pub(super) struct Page<'r> {
    from: u64,
    to: u64,
    matches: Matches,
    is_without_values: bool,
    found: CountedItems<'r>,
}

impl<'r> Page<'r> {
    /// A page of a collection with `length` elements, or all that is left if Redis would store the
    /// collection in one piece, and `length` is `None`.
    fn new(
        cursor: u64,
        (options, matches): (&ScanOptions<'_>, Matches),
        length: Option<usize>,
        reply: &Reply<'r>,
    ) -> Page<'r> {
        let width = length.map_or(HASHES, |length| Page::width(options, length));
        Page {
            from: cursor,
            to: cursor.saturating_add(width),
            matches,
            is_without_values: options.is_without_values,
            found: CountedItems::new(reply),
        }
    }

    /// Number of hashes of one call. Names are distributed evenly over the hashes.
    fn width(options: &ScanOptions<'_>, length: usize) -> u64 {
        let share = u128::from(options.count) * u128::from(HASHES) / length.max(1) as u128;
        u64::try_from(share).unwrap_or(HASHES).clamp(1, HASHES)
    }

    /// Whether the page contains the element with this name.
    pub(super) fn has(&self, name: &[u8]) -> bool {
        let is_all = self.from == 0 && self.to >= HASHES;
        (is_all || (self.from..self.to).contains(&(xxh3_64(name) >> 32)))
            && self.matches.accept(name)
    }

    /// Adds the name of an element.
    pub(super) fn add(&mut self, name: &[u8]) {
        self.found.add().bulk(name);
    }

    /// Adds the value of the last element, unless only names are wanted.
    pub(super) fn add_value(&mut self, value: &[u8]) {
        if !self.is_without_values {
            self.found.add().bulk(value);
        }
    }
}

/// Replies with the next cursor and the elements of a page. There is no page if the key does not exist.
pub(super) fn show_page(page: Option<Page<'_>>, reply: &mut Reply<'_>) {
    let next = page.as_ref().map(|page| page.to).filter(|to| *to < HASHES).unwrap_or(0);
    reply.array(2);
    reply.bulk(Text::of_u64(next).as_bytes());
    match page {
        Some(page) => page.found.write_array(reply),
        None => reply.array(0),
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_resp::Protocol;

    use super::*;

    fn options(count: u64) -> ScanOptions<'static> {
        ScanOptions { count, pattern: None, is_without_values: false }
    }

    #[test]
    fn all_calls_together_return_each_element_once() {
        let mut bytes = Vec::new();
        let reply = Reply::new(&mut bytes, Protocol::Two);
        let names: Vec<String> = (0..10_000).map(|name| format!("name {name}")).collect();
        for count in [1, 10, 1000, 9_999, 10_000, u64::MAX] {
            let (mut cursor, mut calls, mut found) = (0, 0, 0);
            loop {
                let page = Page::new(
                    cursor,
                    (&options(count), Matches::default()),
                    Some(names.len()),
                    &reply,
                );
                found += names.iter().filter(|name| page.has(name.as_bytes())).count();
                calls += 1;
                cursor = if page.to >= HASHES { 0 } else { page.to };
                // Count 1 needs as many calls as there are names; a part of them shows enough.
                if cursor == 0 || calls == 100 {
                    break;
                }
            }
            let expected = count.saturating_mul(calls).min(10_000);
            let deviation = if cursor == 0 { 0 } else { expected / 2 };
            assert!(expected.abs_diff(found as u64) <= deviation, "count {count}: {found}");
        }
    }

    #[test]
    fn cursors_are_numbers() {
        assert_eq!(parse_cursor(b"00").ok(), Some(0));
        assert_eq!(parse_cursor(b"+1").ok(), Some(1));
        assert_eq!(parse_cursor(b"18446744073709551615").ok(), Some(u64::MAX));
        for text in [&b""[..], b"x", b"1x", b"-1", b" 1", b"18446744073709551616", b"\xff"] {
            assert!(parse_cursor(text).is_err(), "{}", text.escape_ascii());
        }
        let mut bytes = Vec::new();
        let reply = Reply::new(&mut bytes, Protocol::Two);
        let page = Page::new(u64::MAX, (&options(10), Matches::default()), Some(1000), &reply);
        assert!(!page.has(b"name") && page.to >= HASHES);
    }
}
