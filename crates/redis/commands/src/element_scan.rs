//! What `HSCAN`, `SSCAN` and `ZSCAN` have in common: options, cursors and replies.
//!
//! ```text
//!  hash of a name   0 ──────────────┬──────────────┬─────────── … ── 2³²
//!                   └ first call ───┘              │
//!                                   └ next call ───┘   a cursor is the hash of the next element
//! ```
//!
//! So an element that exists from the first call to the last is returned exactly once, whatever
//! else is added or removed. A collection that Redis would store in one piece is returned at once.
//! Each page but the last has at least `COUNT` elements before `MATCH` is applied: clients rely on that.

use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, parse_integer};
use aryavarth_keyspace::handles::all_keys::Matches;
use aryavarth_keyspace::handles::page::{Extent, PageRequest, scan_position};
use aryavarth_resp::{Args, CountedItems, Reply};
use aryavarth_types::integer::Text;

/// The default of `COUNT`, as in Redis.
const DEFAULT_COUNT: u64 = 10;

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
        let cursor = parse_cursor(&args[2])?;
        let options = ScanOptions::parse(args.from(3), scanned);
        let matches = Matches::new(options.as_ref().ok().and_then(|it| it.pattern))?;
        if matches.is_slow() {
            cx.work().expect_much()?;
        }
        Ok(ElementScan { cursor, options, matches })
    }

    /// The elements that the call needs. Only one if the options are invalid.
    pub(super) fn request(&self) -> PageRequest {
        let count = self.options.as_ref().map_or(1, |options| options.count);
        PageRequest { cursor: self.cursor, count: usize::try_from(count).unwrap_or(usize::MAX) }
    }

    /// Begins the page of the call. `names` are those of the loaded elements. Fails if the options
    /// are invalid.
    pub(super) fn page<'r>(
        &self,
        names: impl Iterator<Item = impl AsRef<[u8]>>,
        extent: Extent,
        reply: &Reply<'r>,
    ) -> Result<Page<'r>, CommandError> {
        let is_without_values = self.options.clone()?.is_without_values;
        let next = match extent {
            Extent::Whole => None,
            Extent::Pages => self.request().next_cursor(names),
        };
        let matches = self.matches.clone();
        let found = CountedItems::new(reply);
        Ok(Page { from: self.cursor, next, matches, is_without_values, found })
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
        let mut number = 0;
        let mut refusal = None;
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
    /// The cursor of the next call. `None` on the last page.
    next: Option<u64>,
    matches: Matches,
    is_without_values: bool,
    found: CountedItems<'r>,
}

impl Page<'_> {
    /// Whether the page contains the element with this name.
    pub(super) fn has(&self, name: &[u8]) -> bool {
        let is_all = self.from == 0 && self.next.is_none();
        (is_all || (self.from..self.next.unwrap_or(u64::MAX)).contains(&scan_position(name)))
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
    let next = page.as_ref().and_then(|page| page.next).unwrap_or(0);
    reply.array(2);
    reply.bulk(Text::of_u64(next).as_bytes());
    match page {
        Some(page) => page.found.write_array(reply),
        None => reply.array(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_are_numbers() {
        assert_eq!(parse_cursor(b"00").ok(), Some(0));
        assert_eq!(parse_cursor(b"+1").ok(), Some(1));
        assert_eq!(parse_cursor(b"18446744073709551615").ok(), Some(u64::MAX));
        for text in [&b""[..], b"x", b"1x", b"-1", b" 1", b"18446744073709551616", b"\xff"] {
            assert!(parse_cursor(text).is_err(), "{}", text.escape_ascii());
        }
    }
}
