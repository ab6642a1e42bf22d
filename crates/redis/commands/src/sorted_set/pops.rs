//! Commands that pop members from sorted sets: `ZPOPMIN`, `ZPOPMAX` and `ZMPOP`, and their blocking
//! variants `BZPOPMIN`, `BZPOPMAX` and `BZMPOP`.
use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::sorted_set::{ScoreEnd, ScoredMember};
use aryavarth_keyspace::handles::waiting::{BlockTimeout, NullReplyKind};
use aryavarth_resp::{Args, Reply};

use super::{MIN_OR_MAX, Scores, parse_end, show, show_pairs};
use crate::counts::{MultiPopArgs, parse_optional_pop_count};
use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("zpopmin", zpopmin)
        .only_removes()
        .arity(-2)
        .flags("write fast")
        .key(1, "RW access delete")
        .docs(
            "Takes the lowest members out of a sorted set",
            "5.0.0",
            "O(log N) per member, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::integer("count").optional()]),
    Command::new("zpopmax", zpopmax)
        .only_removes()
        .arity(-2)
        .flags("write fast")
        .key(1, "RW access delete")
        .docs(
            "Takes the highest members out of a sorted set",
            "5.0.0",
            "O(log N) per member, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::integer("count").optional()]),
    Command::new("zmpop", zmpop)
        .only_removes()
        .arity(-4)
        .flags("write")
        .counted_keys(1, 1, "RW access delete")
        .docs(
            "Takes the lowest or highest members of the first sorted set that has any",
            "7.0.0",
            "O(log N) per key and member, with N stored elements",
        )
        .arguments(&[arg::NUMKEYS, arg::KEYS, MIN_OR_MAX, arg::COUNT]),
    Command::new("bzpopmin", bzpopmin)
        .only_removes()
        .arity(-3)
        .flags("write fast blocking")
        .keys_in_range(1, -2, 1, "RW access delete")
        .docs(
            "Takes the lowest member of one of several sorted sets, or waits for one",
            "5.0.0",
            "O(log N) per key, with N stored elements",
        )
        .arguments(&[arg::KEYS, arg::TIMEOUT]),
    Command::new("bzpopmax", bzpopmax)
        .only_removes()
        .arity(-3)
        .flags("write fast blocking")
        .keys_in_range(1, -2, 1, "RW access delete")
        .docs(
            "Takes the highest member of one of several sorted sets, or waits for one",
            "5.0.0",
            "O(log N) per key, with N stored elements",
        )
        .arguments(&[arg::KEYS, arg::TIMEOUT]),
    Command::new("bzmpop", bzmpop)
        .only_removes()
        .arity(-5)
        .flags("write blocking")
        .counted_keys(2, 1, "RW access delete")
        .docs(
            "Works as ZMPOP, and waits while all its sorted sets are empty",
            "7.0.0",
            "O(log N) per key and member, with N stored elements",
        )
        .arguments(&[arg::TIMEOUT, arg::NUMKEYS, arg::KEYS, MIN_OR_MAX, arg::COUNT]),
];

/// Members removed from the sorted set at `key`, in the order in which they were popped.
struct Popped<'k> {
    key: &'k [u8],
    entries: Vec<ScoredMember>,
}

impl Popped<'_> {
    fn entries(&self) -> impl ExactSizeIterator<Item = (&[u8], f64)> {
        self.entries.iter().map(|(member, score)| (member.as_slice(), *score))
    }
}

/// Removes up to `count` members from the first of `keys` that exists.
fn pop<'k>(
    cx: &mut Context<'_, '_>,
    keys: &[&'k [u8]],
    end: ScoreEnd,
    count: usize,
) -> Result<Option<Popped<'k>>, CommandError> {
    for key in keys.iter().copied() {
        if let Some(entries) = cx.sorted_set(key).pop(end, count)? {
            return Ok(Some(Popped { key, entries }));
        }
    }
    Ok(None)
}

/// `ZPOPMIN key [count]`
fn zpopmin(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    pop_from_one(cx, args, ScoreEnd::Min, reply)
}

/// `ZPOPMAX key [count]`
fn zpopmax(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    pop_from_one(cx, args, ScoreEnd::Max, reply)
}

fn pop_from_one(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    end: ScoreEnd,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let count = parse_optional_pop_count(args)?;
    let Some(popped) = pop(cx, &[&args[1]], end, count.unwrap_or(1))? else {
        reply.array_header(0);
        return Ok(());
    };
    if count.is_some() {
        show(popped.entries(), Scores::Shown, reply);
        return Ok(());
    }
    // Without a count argument, the reply is a flat array rather than nested pairs, even in RESP3.
    reply.array_header(2 * popped.entries.len());
    for (member, score) in popped.entries() {
        reply.bulk(member);
        reply.double(score);
    }
    Ok(())
}

/// `BZPOPMIN key [key …] timeout`
fn bzpopmin(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    pop_or_wait(cx, args, ScoreEnd::Min, reply)
}

/// `BZPOPMAX key [key …] timeout`
fn bzpopmax(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    pop_or_wait(cx, args, ScoreEnd::Max, reply)
}

fn pop_or_wait(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    end: ScoreEnd,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let last = args.len() - 1;
    let timeout = BlockTimeout::parse_seconds(&args[last])?;
    let keys: Vec<&[u8]> = args.iter().take(last).skip(1).collect();
    let Some(popped) = pop(cx, &keys, end, 1)? else {
        return cx.wait_for_keys(&keys, timeout, NullReplyKind::Array, reply);
    };
    reply.array_header(1 + 2 * popped.entries.len());
    reply.bulk(popped.key);
    for (member, score) in popped.entries() {
        reply.bulk(member);
        reply.double(score);
    }
    Ok(())
}

fn show_with_key(popped: &Popped<'_>, reply: &mut Reply<'_>) {
    reply.array_header(2);
    reply.bulk(popped.key);
    show_pairs(&popped.entries, reply);
}

/// `ZMPOP numkeys key [key …] MIN | MAX [COUNT count]`
fn zmpop(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let MultiPopArgs { keys, end, count } = MultiPopArgs::parse(args.starting_at(1), parse_end)?;
    match pop(cx, &keys, end, count)? {
        Some(popped) => show_with_key(&popped, reply),
        None => reply.null_array(),
    }
    Ok(())
}

/// `BZMPOP timeout numkeys key [key …] MIN | MAX [COUNT count]`
fn bzmpop(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let MultiPopArgs { keys, end, count } = MultiPopArgs::parse(args.starting_at(2), parse_end)?;
    let timeout = BlockTimeout::parse_seconds(&args[1])?;
    match pop(cx, &keys, end, count)? {
        Some(popped) => {
            show_with_key(&popped, reply);
            Ok(())
        }
        None => cx.wait_for_keys(&keys, timeout, NullReplyKind::Array, reply),
    }
}
