//! Set intersections, unions and differences: `SINTER`, `SUNION`, `SDIFF` and their variants.
//!
//! A missing key is treated as an empty set.

use std::ops::ControlFlow;

use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::distinct_keys::DistinctKeys;
use aryavarth_keyspace::handles::operands::SetOperands;
use aryavarth_resp::{Args, Reply};
use aryavarth_types::set::Set;
use aryavarth_types::types::ValueType;

use crate::counts::{parse_limit, parse_positive};
use crate::definition::{Command, Handler};

pub(crate) const COMMANDS: &[Command] = &[
    combining("sinter", sinter).docs(
        "Lists the members that several sets have in common",
        "1.0.0",
        "A lookup in each other set for each member of the smallest",
    ),
    counting("sintercard", sintercard)
        .docs(
            "Counts the members that several sets have in common, up to a limit",
            "7.0.0",
            "A lookup in each other set for each member of the smallest",
        )
        .arguments(&[arg::NUMKEYS, arg::KEYS, LIMIT]),
    Command::new("sinterstore", sinterstore)
        .arity(-3)
        .flags("write denyoom")
        .key(1, "RW update")
        .keys_in_range(2, -1, 1, "RO access")
        .docs(
            "Writes the result of SINTER to a key",
            "1.0.0",
            "A lookup in each other set for each member of the smallest",
        )
        .arguments(STORE_ARGUMENTS),
    combining("sunion", sunion).docs(
        "Lists each member of several sets once",
        "1.0.0",
        "O(N) for N members of all sets",
    ),
    counting("sunioncard", sunioncard)
        .docs(
            "Counts the distinct members of several sets",
            "8.10.0",
            "O(N) for N members of all sets",
        )
        .arguments(&[arg::NUMKEYS, arg::KEYS, arg::token("approx", "APPROX").optional(), LIMIT]),
    Command::new("sunionstore", sunionstore)
        .arity(-3)
        .flags("write denyoom")
        .key(1, "OW update")
        .keys_in_range(2, -1, 1, "RO access")
        .docs(
            "Writes the result of SUNION to a key",
            "1.0.0",
            "O(N*log N) for N members of all sets",
        )
        .arguments(STORE_ARGUMENTS),
    combining("sdiff", sdiff).docs(
        "Lists the members that only the first of several sets has",
        "1.0.0",
        "A lookup in each other set for each member of the first",
    ),
    counting("sdiffcard", sdiffcard)
        .docs(
            "Counts the members that only the first of several sets has",
            "8.10.0",
            "A lookup in each other set for each member of the first",
        )
        .arguments(&[arg::NUMKEYS, arg::KEYS, LIMIT]),
    Command::new("sdiffstore", sdiffstore)
        .arity(-3)
        .flags("write denyoom")
        .key(1, "OW update")
        .keys_in_range(2, -1, 1, "RO access")
        .docs(
            "Writes the result of SDIFF to a key",
            "1.0.0",
            "A lookup in each other set for each member of the first",
        )
        .arguments(STORE_ARGUMENTS),
];

const fn combining(name: &'static str, run: Handler) -> Command {
    Command::new(name, run)
        .arity(-2)
        .flags("readonly")
        .keys_in_range(1, -1, 1, "RO access")
        .tips(&["nondeterministic_output_order"])
        .arguments(&[arg::KEYS])
}

const fn counting(name: &'static str, run: Handler) -> Command {
    Command::new(name, run).arity(-3).flags("readonly").counted_keys(1, 1, "RO access")
}

const LIMIT: Argument = arg::integer("limit").token("LIMIT").optional();
const STORE_ARGUMENTS: &[Argument] = &[arg::key("destination", 0), arg::key("key", 1).multiple()];

/// How sets are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Intersection,
    Union,
    Difference,
}

fn open<'k>(
    cx: &mut Context<'_, '_>,
    mut keys: impl Iterator<Item = &'k [u8]>,
) -> Result<SetOperands, CommandError> {
    let first = keys.next();
    // Deduplicate the keys after the first, because repeating them cannot change the result.
    let keys = first.into_iter().chain(DistinctKeys::from_keys(keys).keys);
    SetOperands::open(cx, keys, [ValueType::Set])
}

/// Combines the sets at `keys`. `most` limits the number of members in the result.
fn combine<'k>(
    cx: &mut Context<'_, '_>,
    operation: Operation,
    keys: impl Iterator<Item = &'k [u8]>,
    most: usize,
) -> Result<Set, CommandError> {
    let mut sets = open(cx, keys)?;
    let mut combined = Set::default();
    let mut add = |member: &[u8]| {
        combined.add(member);
        if combined.len() == most { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    match operation {
        Operation::Intersection => sets.intersect(cx, most, |member, _| add(member))?,
        Operation::Difference => sets.subtract(cx, most, |member, _| add(member))?,
        Operation::Union => {
            for place in 0..sets.len() {
                let mut is_full = false;
                sets.drain_set(cx, place, most, |member, _| {
                    let flow = add(member);
                    is_full = flow.is_break();
                    flow
                })?;
                if is_full {
                    break;
                }
            }
        }
    }
    Ok(combined)
}

fn show(set: &Set, reply: &mut Reply<'_>) {
    reply.set_header(set.len());
    set.iter().for_each(|member| reply.bulk(member.as_bytes()));
}

/// Combines the source sets, stores the result at the first key, and replies with its size.
fn store(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    operation: Operation,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let set = combine(cx, operation, args.iter().skip(2), usize::MAX)?;
    // The keyspace event is named after the command.
    let event = cx.spec.full_name;
    cx.set(&args[1]).replace(&set, event)?;
    reply.unsigned_integer(set.len());
    Ok(())
}

/// `SINTER key [key …]`
fn sinter(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    show(&combine(cx, Operation::Intersection, args.iter().skip(1), usize::MAX)?, reply);
    Ok(())
}

/// `SINTERCARD numkeys key [key …] [LIMIT limit]`
fn sintercard(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (keys, limit) = parse_counted(args, None)?;
    reply.unsigned_integer(open(cx, keys.iter())?.count_intersection(cx, limit)?);
    Ok(())
}

/// Parses `numkeys key [key …] [LIMIT limit]` into the keys and the limit. The option named by
/// `ignored` is accepted but has no effect.
fn parse_counted<'a>(
    args: Args<'a>,
    ignored: Option<&str>,
) -> Result<(Args<'a>, usize), CommandError> {
    let count = parse_positive(&args[1], "ERR numkeys should be greater than 0")?;
    let (keys, options) = args.starting_at(2).split_at(count);
    if keys.len() < count {
        return Err(CommandError::text("ERR Number of keys can't be greater than number of args"));
    }
    let mut limit = usize::MAX;
    let mut number = 0;
    while number < options.len() {
        if ignored.is_some_and(|ignored| options.matches_keyword(number, ignored)) {
            number += 1;
            continue;
        }
        let value = options.get(number + 1).filter(|_| options.matches_keyword(number, "LIMIT"));
        limit = parse_limit(value.ok_or(CommandError::Syntax)?, "ERR LIMIT can't be negative")?;
        number += 2;
    }
    Ok((keys, limit))
}

/// `SINTERSTORE destination key [key …]`
fn sinterstore(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    store(cx, args, Operation::Intersection, reply)
}

/// `SUNION key [key …]`
fn sunion(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    show(&combine(cx, Operation::Union, args.iter().skip(1), usize::MAX)?, reply);
    Ok(())
}

/// `SUNIONCARD numkeys key [key …] [APPROX] [LIMIT limit]`. The count is exact even with `APPROX`.
fn sunioncard(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (keys, limit) = parse_counted(args, Some("APPROX"))?;
    reply.unsigned_integer(combine(cx, Operation::Union, keys.iter(), limit)?.len());
    Ok(())
}

/// `SUNIONSTORE destination key [key …]`
fn sunionstore(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    store(cx, args, Operation::Union, reply)
}

/// `SDIFF key [key …]`
fn sdiff(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    show(&combine(cx, Operation::Difference, args.iter().skip(1), usize::MAX)?, reply);
    Ok(())
}

/// `SDIFFCARD numkeys key [key …] [LIMIT limit]`
fn sdiffcard(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (keys, limit) = parse_counted(args, None)?;
    reply.unsigned_integer(combine(cx, Operation::Difference, keys.iter(), limit)?.len());
    Ok(())
}

/// `SDIFFSTORE destination key [key …]`
fn sdiffstore(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    store(cx, args, Operation::Difference, reply)
}
