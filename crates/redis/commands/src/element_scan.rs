//! The options, cursors and replies shared by `HSCAN`, `SSCAN` and `ZSCAN`. Elements are scanned in
//! the order of the hashes of their names:
//!
//! ```text
//!  hash of a name   0 ──────────────┬──────────────┬─────────── … ── 2³²
//!                   └ first call ───┘              │
//!                                   └ next call ───┘   a cursor is the hash of the next element
//! ```
//!
//! An element that exists throughout a scan is therefore returned exactly once, regardless of what
//! else is added or removed. A collection for which Redis would use a compact encoding is returned
//! in a single reply. Clients rely on every page but the last having at least `COUNT` elements
//! before `MATCH` is applied.

use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, parse_integer};
use aryavarth_keyspace::handles::all_keys::PatternFilter;
use aryavarth_keyspace::handles::page::{PageRequest, ScanPaging, scan_position};
use aryavarth_resp::{Args, Reply, ReplyItemBuffer};
use aryavarth_types::integer::IntegerText;

/// The default value of the `COUNT` option, as in Redis.
const DEFAULT_COUNT: u64 = 10;

/// The type of collection being scanned, which determines whether `NOVALUES` or `NOSCORES` is
/// allowed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ScanCollectionType {
    Hash,
    Set,
    SortedSet,
}

/// One call of `HSCAN`, `SSCAN` or `ZSCAN`.
pub(super) struct ElementScan<'a> {
    cursor: u64,
    /// The result of parsing the options. As in Redis, an error is reported only if the collection
    /// exists.
    options: Result<ScanOptions<'a>, CommandError>,
    matches: PatternFilter,
}

impl<'a> ElementScan<'a> {
    /// Parses a whole request. Fails if the cursor is invalid, or the pattern is too costly.
    pub(super) fn parse(
        cx: &mut Context<'_, '_>,
        args: Args<'a>,
        scanned: ScanCollectionType,
    ) -> Result<Self, CommandError> {
        let cursor = parse_cursor(&args[2])?;
        let options = ScanOptions::parse(args.starting_at(3), scanned);
        let matches = PatternFilter::new(options.as_ref().ok().and_then(|it| it.pattern))?;
        if matches.is_slow() {
            cx.work_budget().declare_slow_operation()?;
        }
        Ok(ElementScan { cursor, options, matches })
    }

    /// Returns the page to load, which is limited to one element if the options are invalid.
    pub(super) fn page_request(&self) -> PageRequest {
        let count = self.options.as_ref().map_or(1, |options| options.count);
        PageRequest { cursor: self.cursor, count: usize::try_from(count).unwrap_or(usize::MAX) }
    }

    /// Starts building the reply page from the `names` of the loaded elements. Fails if the options
    /// are invalid.
    pub(super) fn begin_reply_page<'r>(
        &self,
        names: impl Iterator<Item = impl AsRef<[u8]>>,
        extent: ScanPaging,
        reply: &Reply<'r>,
    ) -> Result<ElementPage<'r>, CommandError> {
        let is_without_values = self.options.clone()?.is_without_values;
        let next = match extent {
            ScanPaging::Whole => None,
            ScanPaging::Pages => self.page_request().next_cursor(names),
        };
        let matches = self.matches.clone();
        let found = ReplyItemBuffer::new(reply);
        Ok(ElementPage { from: self.cursor, next, matches, is_without_values, found })
    }
}

/// The options that follow the cursor argument.
#[derive(Clone, Copy, Debug)]
struct ScanOptions<'a> {
    count: u64,
    pattern: Option<&'a [u8]>,
    /// Whether only names are returned, as requested by `NOVALUES` or `NOSCORES`.
    is_without_values: bool,
}

impl<'a> ScanOptions<'a> {
    /// Parses the options that follow the cursor.
    ///
    /// # Errors
    /// Fails if an option is unknown or lacks a valid value.
    fn parse(args: Args<'a>, scanned: ScanCollectionType) -> Result<ScanOptions<'a>, CommandError> {
        let mut options =
            ScanOptions { count: DEFAULT_COUNT, pattern: None, is_without_values: false };
        let mut number = 0;
        let mut refusal = None;
        while number < args.len() {
            if args.matches_keyword(number, "NOVALUES") || args.matches_keyword(number, "NOSCORES")
            {
                let (taker, text) = match args.matches_keyword(number, "NOVALUES") {
                    true => {
                        (ScanCollectionType::Hash, "ERR NOVALUES option can only be used in HSCAN")
                    }
                    false => (
                        ScanCollectionType::SortedSet,
                        "ERR NOSCORES option can only be used in ZSCAN",
                    ),
                };
                refusal = refusal.or((scanned != taker).then_some(text));
                options.is_without_values = true;
                number += 1;
                continue;
            }
            let value = args.get(number + 1).ok_or(CommandError::Syntax)?;
            if args.matches_keyword(number, "COUNT") {
                let count = u64::try_from(parse_integer(value)?).unwrap_or(0);
                options.count =
                    Some(count).filter(|count| *count > 0).ok_or(CommandError::Syntax)?;
            } else if args.matches_keyword(number, "MATCH") {
                options.pattern = Some(value);
            } else {
                return Err(CommandError::Syntax);
            }
            number += 2;
        }
        refusal.map_or(Ok(options), |text| Err(CommandError::text(text)))
    }
}

/// Parses a scan cursor.
///
/// # Errors
/// Fails if the cursor is not an unsigned 64-bit integer.
pub(super) fn parse_cursor(text: &[u8]) -> Result<u64, CommandError> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.ok_or(CommandError::text("ERR invalid cursor"))
}

/// The elements that one `HSCAN`, `SSCAN` or `ZSCAN` call returns.
pub(super) struct ElementPage<'r> {
    from: u64,
    /// The cursor of the next call. `None` on the last page.
    next: Option<u64>,
    matches: PatternFilter,
    is_without_values: bool,
    found: ReplyItemBuffer<'r>,
}

impl ElementPage<'_> {
    /// Returns whether the element `name` falls within this page and matches the pattern.
    pub(super) fn includes(&self, name: &[u8]) -> bool {
        let is_all = self.from == 0 && self.next.is_none();
        (is_all || (self.from..self.next.unwrap_or(u64::MAX)).contains(&scan_position(name)))
            && self.matches.matches(name)
    }

    /// Adds an element's name to the page.
    pub(super) fn add(&mut self, name: &[u8]) {
        self.found.next_item().bulk(name);
    }

    /// Adds the value of the most recently added element, unless only names were requested.
    pub(super) fn add_value(&mut self, value: &[u8]) {
        if !self.is_without_values {
            self.found.next_item().bulk(value);
        }
    }
}

/// Replies with the next cursor and the elements of `page`, which is `None` if the key does not
/// exist.
pub(super) fn reply_with_page(page: Option<ElementPage<'_>>, reply: &mut Reply<'_>) {
    let next = page.as_ref().and_then(|page| page.next).unwrap_or(0);
    reply.array_header(2);
    reply.bulk(IntegerText::from_u64(next).as_bytes());
    match page {
        Some(page) => page.found.write_array(reply),
        None => reply.array_header(0),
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
