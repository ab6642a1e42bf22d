//! `SORT`, which orders the elements of a list, set or sorted set. Patterns can look up the sort
//! weights and the returned values in other keys.
//!
//! ```text
//!  SORT ids BY weight_* GET name_* GET data_*->city
//!
//!  element 7 ─▶ sorted by the value of weight_7
//!            ─▶ returned as the value of name_7 and the field `city` of data_7
//! ```
use std::ops::Range;

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth_acl::spec::CommandProperties;
use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_keyspace::handles::batch_limits::WRITE_TOO_LARGE;
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_keyspace::handles::sequence;
use aryavarth_resp::{Args, Arguments, Reply};
use aryavarth_topology::{Slot, hash_tag};
use aryavarth_types::list::{List, ListEnd};
use aryavarth_types::score;
use aryavarth_types::types::ValueType;

use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("sort", sort)
        .property(CommandProperties::MAY_TAKE_LONG)
        .arity(-2)
        .flags("write denyoom")
        .key(1, "RO access")
        .key_found_by(|_| None, "RO access")
        .key_found_by(target, "OW update")
        .counts_hits()
        .docs(
            "Orders a collection by its elements or by other keys, and can store the result",
            "1.0.0",
            "O(N*log N) for N elements, and a lookup for each element and pattern",
        )
        .arguments(&[
            arg::KEY,
            BY,
            arg::LIMIT,
            GET,
            arg::ORDER,
            ALPHA,
            arg::key("destination", 2).token("STORE").optional(),
        ]),
    Command::new("sort_ro", sort)
        .property(CommandProperties::MAY_TAKE_LONG)
        .arity(-2)
        .flags("readonly")
        .key(1, "RO access")
        .key_found_by(|_| None, "RO access")
        .docs(
            "Works as SORT, without STORE",
            "7.0.0",
            "O(N*log N) for N elements, and a lookup for each element and pattern",
        )
        .arguments(&[arg::KEY, BY, arg::LIMIT, GET, arg::ORDER, ALPHA]),
];

const BY: Argument = arg::key_pattern("pattern", 1).token("BY").optional();
const GET: Argument =
    arg::key_pattern("pattern", 1).token("GET").optional().multiple().repeat_token();
const ALPHA: Argument = arg::token("sorting", "ALPHA").optional();

/// Returns the argument index of the `STORE` destination key. If the option is repeated, the last
/// one wins.
fn target(args: &dyn Arguments) -> Option<usize> {
    let mut number = 2;
    let mut found = None;
    while number < args.count() {
        let is = |option: &str| args.argument(number).eq_ignore_ascii_case(option.as_bytes());
        if is("STORE") && number + 1 < args.count() {
            found = Some(number + 1);
        }
        number += if is("LIMIT") {
            3
        } else if is("BY") || is("GET") || is("STORE") {
            2
        } else {
            1
        };
    }
    found
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Ascending,
    Descending,
}

/// Whether elements are compared numerically or lexicographically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Numbers,
    Texts,
}

struct Options<'a> {
    by: Option<&'a [u8]>,
    get: Vec<&'a [u8]>,
    offset: i64,
    /// Maximum number of elements to return, or no limit if negative.
    count: i64,
    order: Order,
    comparison: Comparison,
    target: Option<&'a [u8]>,
}

impl<'a> Options<'a> {
    fn parse(cx: &Context<'_, '_>, args: Args<'a>) -> Result<Options<'a>, CommandError> {
        let mut options = Options {
            by: None,
            get: Vec::new(),
            offset: 0,
            count: -1,
            order: Order::Ascending,
            comparison: Comparison::Numbers,
            // Use the same lookup as the permission check, so that both agree on the destination
            // key.
            target: target(&args).and_then(|number| args.get(number)),
        };
        let slot = cx.is_sharded().then(|| Slot::for_key(&args[1]));
        let mut number = 2;
        while number < args.len() {
            let value = args.get(number + 1);
            if args.matches_keyword(number, "ASC") {
                options.order = Order::Ascending;
            } else if args.matches_keyword(number, "DESC") {
                options.order = Order::Descending;
            } else if args.matches_keyword(number, "ALPHA") {
                options.comparison = Comparison::Texts;
            } else if args.matches_keyword(number, "LIMIT") && number + 2 < args.len() {
                options.offset = parse_integer(&args[number + 1])?;
                options.count = parse_integer(&args[number + 2])?;
                number += 2;
            } else if args.matches_keyword(number, "STORE")
                && value.is_some()
                && cx.spec.may_write()
            {
                number += 1;
            } else if let Some(pattern) = value.filter(|_| args.matches_keyword(number, "BY")) {
                if pattern.contains(&b'*') {
                    expect_access(cx, args, "BY", pattern, slot)?;
                }
                options.by = Some(pattern);
                number += 1;
            } else if let Some(pattern) = value.filter(|_| args.matches_keyword(number, "GET")) {
                expect_access(cx, args, "GET", pattern, slot)?;
                options.get.push(pattern);
                number += 1;
            } else {
                return Err(CommandError::Syntax);
            }
            number += 1;
        }
        Ok(options)
    }

    /// Returns the index range that `LIMIT` selects from `length` sorted elements.
    fn places(&self, length: usize) -> Range<usize> {
        let start = usize::try_from(self.offset).unwrap_or(0).min(length);
        let count = usize::try_from(self.count).unwrap_or(usize::MAX);
        start..start.saturating_add(count).min(length)
    }
}

/// Checks that an option which can read arbitrary keys is allowed. It needs read permission for all
/// keys, and in a sharded cluster its pattern must stay within the `slot` of the sorted key.
fn expect_access(
    cx: &Context<'_, '_>,
    args: Args<'_>,
    option: &str,
    pattern: &[u8],
    slot: Option<Slot>,
) -> CommandResult {
    let reason = if slot.is_some() && pattern != b"#" && pattern_slot(pattern) != slot {
        "in Cluster mode when keys formed by the pattern may be in different slots."
    } else if !cx.caller.login.cached_user().permits_reading_all_keys(cx.spec, &args, cx.database())
    {
        "due to insufficient ACL permissions."
    } else {
        return Ok(());
    };
    Err(CommandError::new(format!("ERR {option} option of SORT denied {reason}")))
}

/// Returns the slot of all keys that `pattern` can form, or `None` if a wildcard precedes the end
/// of its hash tag. As in Redis, every glob character counts, although `SORT` replaces only `*`.
fn pattern_slot(pattern: &[u8]) -> Option<Slot> {
    let prefix = pattern.split(|byte| b"*?[\\".contains(byte)).next()?;
    let has_tag = hash_tag(prefix).len() < prefix.len();
    (has_tag || prefix.len() == pattern.len()).then(|| Slot::for_key(prefix))
}

/// Resolves a `BY` or `GET` pattern by substituting `element` for the first `*` and reading that
/// key. A `->` suffix names a hash field, and `#` yields the element itself.
fn resolve_pattern(
    cx: &mut Context<'_, '_>,
    pattern: &[u8],
    element: &[u8],
) -> Result<Option<Vec<u8>>, CommandError> {
    // Count each lookup against the work budget, because elements × patterns lookups could block a
    // worker thread for too long.
    cx.work_budget().record_element_read()?;
    if pattern == b"#" {
        return Ok(Some(element.to_vec()));
    }
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else { return Ok(None) };
    let before = &pattern[..star];
    let behind = &pattern[star + 1..];
    let arrow = behind.windows(2).position(|bytes| bytes == b"->");
    let (behind, field) = match arrow.filter(|arrow| arrow + 2 < behind.len()) {
        Some(arrow) => (&behind[..arrow], Some(&behind[arrow + 2..])),
        None => (behind, None),
    };
    let key = [before, element, behind].concat();
    let value_type = if field.is_some() { ValueType::Hash } else { ValueType::String };
    if cx.key(&key).has_wrong_type(value_type)? {
        return Ok(None);
    }
    let Some(field) = field else { return Ok(cx.string(&key).value()?.map(|value| value.bytes)) };
    cx.hash(&key).get(field, |value| value.map(<[u8]>::to_vec))
}

/// Sorts elements by their own values, or by the weights that the `by` pattern looks up.
fn sort_elements(
    cx: &mut Context<'_, '_>,
    elements: Vec<Vec<u8>>,
    by: Option<&[u8]>,
    options: &Options<'_>,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let mut weighted = Vec::with_capacity(elements.len());
    for element in elements {
        let weight = match by {
            Some(pattern) => resolve_pattern(cx, pattern, &element)?,
            None => cx.check_memory_budget().map(|()| Some(element.clone()))?,
        };
        weighted.push((weight, element));
    }
    let ordered = |ordering: std::cmp::Ordering| match options.order {
        Order::Ascending => ordering,
        Order::Descending => ordering.reverse(),
    };
    if options.comparison == Comparison::Texts {
        weighted.sort_by(|(one, _), (other, _)| ordered(one.cmp(other)));
        return Ok(weighted.into_iter().map(|(_, element)| element).collect());
    }
    let error = CommandError::text("ERR One or more scores can't be converted into double");
    let mut numbered = Vec::with_capacity(weighted.len());
    for (weight, element) in weighted {
        // An element without a weight counts as 0.
        let number = weight.map_or(Some(0.0), |weight| score::parse_weight(&weight));
        let Some(number) = number else { return Err(error) };
        // Adding 0.0 normalizes -0 to 0, so that the two compare equal.
        numbered.push((number + 0.0, element));
    }
    numbered.sort_by(|(one, element), (other, other_element)| {
        ordered(one.total_cmp(other).then_with(|| element.cmp(other_element)))
    });
    Ok(numbered.into_iter().map(|(_, element)| element).collect())
}

/// Returns the elements at `key`, ordered and limited according to `options`.
fn select(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    options: &Options<'_>,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let is_constant = options.by.is_some_and(|pattern| !pattern.contains(&b'*'));
    let first = if options.order == Order::Ascending { ListEnd::Left } else { ListEnd::Right };
    if is_constant
        && let Some(found) =
            sequence::read_element_range(cx, key, first, |length| options.places(length))?
    {
        return Ok(found);
    }
    let (value_type, mut elements) = sequence::read_elements(cx, key)?;
    let is_plain_set = value_type == ValueType::Set;
    if !is_constant {
        elements = sort_elements(cx, elements, options.by, options)?;
    } else if is_plain_set && (options.target.is_some() || cx.mode == CommandMode::Transaction) {
        // A set is unordered, so sort it to make a stored result or a script's result
        // deterministic.
        elements.sort_unstable();
        if options.order == Order::Descending {
            elements.reverse();
        }
    } else if !is_plain_set && options.order == Order::Descending {
        elements.reverse();
    }
    let places = options.places(elements.len());
    elements.truncate(places.end);
    elements.drain(..places.start);
    Ok(elements)
}

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern …]] [ASC | DESC] [ALPHA]
/// [STORE destination]`
fn sort(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let options = Options::parse(cx, args)?;
    if options.by.is_some() || !options.get.is_empty() {
        cx.enable_uncommitted_reads();
        cx.work_budget().declare_extra_key_reads();
    }
    let elements = select(cx, &args[1], &options)?;
    if let Some(target) = options.target {
        return store(cx, target, elements, &options.get, reply);
    }
    reply.array_header(elements.len() * options.get.len().max(1));
    for element in elements {
        if options.get.is_empty() {
            reply.bulk(&element);
        }
        for pattern in &options.get {
            reply.bulk_or_null(resolve_pattern(cx, pattern, &element)?.as_deref());
        }
        if reply.check_overflow() {
            break;
        }
    }
    Ok(())
}

/// Stores the elements, or the results of their `GET` patterns, as a list and replies with its
/// length.
fn store(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    elements: Vec<Vec<u8>>,
    patterns: &[&[u8]],
    reply: &mut Reply<'_>,
) -> CommandResult {
    let mut values = Vec::new();
    let mut bytes = 0;
    for element in &elements {
        for pattern in patterns {
            let value = resolve_pattern(cx, pattern, element)?.unwrap_or_default();
            bytes += value.len();
            // Bound the total size, because many elements may resolve to the same long value.
            if bytes > MAX_VALUE_LENGTH {
                return Err(WRITE_TOO_LARGE);
            }
            values.push(value);
        }
    }
    let values = if patterns.is_empty() { elements } else { values };
    let mut list = List::default();
    list.push(ListEnd::Right, values.iter().map(Vec::as_slice));
    cx.list(key).replace(&list, "sortstore")?;
    reply.unsigned_integer(values.len());
    Ok(())
}
