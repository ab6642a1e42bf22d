//! Basic list commands, such as `LPUSH`, `LPOP` and `LRANGE`. Commands that move items or block are
//! in `moves`.
use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_keyspace::handles::list::ListInsertOutcome;
use aryavarth_resp::{Args, Reply};
use aryavarth_types::list::ListEnd;

use crate::counts::parse_pop_count;
use crate::definition::{Command, Handler};
use crate::keywords::parse_keyword;

pub(crate) const COMMANDS: &[Command] = &[
    pushing("lpush", lpush).docs(
        "Adds items at the left end of a list",
        "1.0.0",
        "O(log N) per item, with N stored elements",
    ),
    pushing("rpush", rpush).docs(
        "Adds items at the right end of a list",
        "1.0.0",
        "O(log N) per item, with N stored elements",
    ),
    pushing("lpushx", lpushx).docs(
        "Works as LPUSH, but creates no list",
        "2.2.0",
        "O(log N) per item, with N stored elements",
    ),
    pushing("rpushx", rpushx).docs(
        "Works as RPUSH, but creates no list",
        "2.2.0",
        "O(log N) per item, with N stored elements",
    ),
    Command::new("lpop", lpop)
        .only_removes()
        .arity(-2)
        .flags("write fast")
        .key(1, "RW access delete")
        .docs(
            "Takes items from the left end of a list",
            "1.0.0",
            "O(log N) per item, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::integer("count").optional().since("6.2.0")]),
    Command::new("rpop", rpop)
        .only_removes()
        .arity(-2)
        .flags("write fast")
        .key(1, "RW access delete")
        .docs(
            "Takes items from the right end of a list",
            "1.0.0",
            "O(log N) per item, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::integer("count").optional().since("6.2.0")]),
    Command::new("llen", llen)
        .arity(2)
        .flags("readonly fast")
        .key(1, "RO")
        .docs("Counts the items of a list", "1.0.0", "O(log N) with N stored elements")
        .arguments(&[arg::KEY]),
    Command::new("lrange", lrange)
        .arity(4)
        .flags("readonly")
        .key(1, "RO access")
        .docs(
            "Reads the items of a list between two indexes",
            "1.0.0",
            "O(log N + M) for M items, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::integer("start"), arg::integer("stop")]),
    Command::new("lindex", lindex)
        .arity(3)
        .flags("readonly")
        .key(1, "RO access")
        .docs("Reads the item at an index of a list", "1.0.0", "O(log N) with N stored elements")
        .arguments(&[arg::KEY, arg::integer("index")]),
    Command::new("lset", lset)
        .arity(4)
        .flags("write denyoom")
        .key(1, "RW update")
        .docs("Replaces the item at an index of a list", "1.0.0", "O(log N) with N stored elements")
        .arguments(&[arg::KEY, arg::integer("index"), arg::string("element")]),
    Command::new("lrem", lrem)
        .only_removes()
        .arity(4)
        .flags("write")
        .key(1, "RW delete")
        .docs(
            "Deletes some or all occurrences of an item from a list",
            "1.0.0",
            "O(N) for N items up to the last match that it needs",
        )
        .arguments(&[arg::KEY, arg::integer("count"), arg::string("element")]),
    Command::new("ltrim", ltrim)
        .only_removes()
        .arity(4)
        .flags("write")
        .key(1, "RW delete")
        .docs(
            "Keeps only the items of a list between two indexes",
            "1.0.0",
            "O(log N) per removed item, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::integer("start"), arg::integer("stop")]),
    Command::new("linsert", linsert)
        .arity(5)
        .flags("write denyoom")
        .key(1, "RW insert")
        .docs(
            "Puts an item next to the first occurrence of a pivot in a list",
            "2.2.0",
            "O(N) for N items up to the pivot; rewrites the list if no position is free there",
        )
        .arguments(&[
            arg::KEY,
            arg::one_of("where", &[arg::token("before", "BEFORE"), arg::token("after", "AFTER")]),
            arg::string("pivot"),
            arg::string("element"),
        ]),
];

const fn pushing(name: &'static str, run: Handler) -> Command {
    Command::new(name, run)
        .arity(-3)
        .flags("write denyoom fast")
        .key(1, "RW insert")
        .arguments(PUSH_ARGUMENTS)
}

const PUSH_ARGUMENTS: &[arg::Argument] = &[arg::KEY, arg::string("element").multiple()];

/// `LPUSH key element [element …]`
fn lpush(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    push(cx, args, ListEnd::Left, reply)
}

/// `RPUSH key element [element …]`
fn rpush(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    push(cx, args, ListEnd::Right, reply)
}

/// `LPUSHX key element [element …]`
fn lpushx(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    push_if_present(cx, args, ListEnd::Left, reply)
}

/// `RPUSHX key element [element …]`
fn rpushx(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    push_if_present(cx, args, ListEnd::Right, reply)
}

fn push_if_present(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    end: ListEnd,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let items: Vec<&[u8]> = args.iter().skip(2).collect();
    reply.unsigned_integer(cx.list(&args[1]).push_if_present(end, &items)?);
    Ok(())
}

fn push(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    end: ListEnd,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let items: Vec<&[u8]> = args.iter().skip(2).collect();
    reply.unsigned_integer(cx.list(&args[1]).push(end, &items)?);
    Ok(())
}

/// `LPOP key [count]`
fn lpop(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    pop(cx, args, ListEnd::Left, reply)
}

/// `RPOP key [count]`
fn rpop(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    pop(cx, args, ListEnd::Right, reply)
}

fn pop(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    end: ListEnd,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::WrongArguments(cx.spec.full_name));
    }
    let count = args.get(2).map(parse_pop_count).transpose()?;
    let Some(items) = cx.list(&args[1]).pop(end, count.unwrap_or(1))? else {
        match count {
            Some(_) => reply.null_array(),
            None => reply.null(),
        }
        return Ok(());
    };
    if count.is_some() {
        reply.array_header(items.len());
    }
    items.iter().for_each(|item| reply.bulk(&item.value));
    Ok(())
}

/// `LLEN key`
fn llen(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(cx.list(&args[1]).len()?);
    Ok(())
}

/// `LRANGE key start stop`
fn lrange(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let start = parse_integer(&args[2])?;
    let stop = parse_integer(&args[3])?;
    cx.list(&args[1]).reply_with_range(start, stop, reply)
}

/// Parses the index argument. If the index is invalid and the list does not exist, returns `None`
/// instead of an error, because Redis does not validate the index for a missing list.
fn parse_index(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result<Option<i64>, CommandError> {
    match parse_integer(&args[2]) {
        Err(_) if cx.list(&args[1]).len()? == 0 => Ok(None),
        index => index.map(Some),
    }
}

/// `LINDEX key index`
fn lindex(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Some(index) = parse_index(cx, args)? else {
        reply.null();
        return Ok(());
    };
    cx.list(&args[1]).reply_with_item(index, reply)
}

/// `LSET key index element`
fn lset(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let index = parse_index(cx, args)?.ok_or(CommandError::NoSuchKey)?;
    cx.list(&args[1]).replace_item(index, &args[3])?;
    reply.ok();
    Ok(())
}

/// `LREM key count element`. A negative count searches from the tail, and 0 removes all matches.
fn lrem(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let count = parse_integer(&args[2])?;
    let end = if count < 0 { ListEnd::Right } else { ListEnd::Left };
    let most = match usize::try_from(count.unsigned_abs()) {
        Ok(most) if most > 0 => most,
        _ => usize::MAX,
    };
    reply.unsigned_integer(cx.list(&args[1]).remove(&args[3], end, most)?);
    Ok(())
}

/// `LTRIM key start stop`
fn ltrim(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.list(&args[1]).trim(parse_integer(&args[2])?, parse_integer(&args[3])?)?;
    reply.ok();
    Ok(())
}

/// `LINSERT key BEFORE|AFTER pivot element`
fn linsert(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let side = parse_keyword(args, 2, &[("BEFORE", ListEnd::Left), ("AFTER", ListEnd::Right)])?;
    match cx.list(&args[1]).insert(side, &args[3], &args[4])? {
        ListInsertOutcome::NoList => reply.integer(0),
        ListInsertOutcome::NoPivot => reply.integer(-1),
        ListInsertOutcome::Done(length) => reply.unsigned_integer(length),
    }
    Ok(())
}
