//! Lists as queues: commands that move items to another list, pop from the first of several lists,
//! or wait until there are items.

use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::list::{ListTransfer, TransferCount, TransferOrder};
use aryavarth_keyspace::handles::waiting::{BlockTimeout, NullReplyKind};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::list::ListEnd;

use crate::counts::{MultiPopArgs, parse_positive};
use crate::definition::{Command, Handler};
use crate::keywords::parse_keyword;

pub(crate) const COMMANDS: &[Command] = &[
    moving("lmove", lmove)
        .arity(5)
        .docs(
            "Moves one item from an end of a list to an end of another",
            "6.2.0",
            "O(log N) with N stored elements",
        )
        .arguments(&[arg::SOURCE, arg::DESTINATION, FROM, TO]),
    moving("lmovem", lmovem)
        .arity(-5)
        .docs(
            "Moves several items from an end of a list to an end of another",
            "8.10.0",
            "O(log N) per moved item, with N stored elements",
        )
        .arguments(&[
            arg::SOURCE,
            arg::DESTINATION,
            FROM,
            TO,
            arg::block("how-many", HOW_MANY).optional(),
        ]),
    moving("rpoplpush", rpoplpush)
        .arity(3)
        .docs(
            "Moves the right item of a list to the left end of another",
            "1.2.0",
            "O(log N) with N stored elements",
        )
        .deprecated("6.2.0", "`LMOVE ... RIGHT LEFT`")
        .arguments(&[arg::SOURCE, arg::DESTINATION]),
    Command::new("lmpop", lmpop)
        .only_removes()
        .arity(-4)
        .flags("write")
        .counted_keys(1, 1, "RW access delete")
        .docs(
            "Takes items from the first of several lists that has any",
            "7.0.0",
            "O(log N) per key and item, with N stored elements",
        )
        .arguments(&[arg::NUMKEYS, arg::KEYS, WHERE, arg::COUNT]),
    Command::new("blpop", blpop)
        .only_removes()
        .arity(-3)
        .flags("write blocking")
        .keys_in_range(1, -2, 1, "RW access delete")
        .docs(
            "Takes the left item of one of several lists, and waits while all are empty",
            "2.0.0",
            "O(log N) per key, with N stored elements",
        )
        .arguments(&[arg::KEYS, arg::TIMEOUT]),
    Command::new("brpop", brpop)
        .only_removes()
        .arity(-3)
        .flags("write blocking")
        .keys_in_range(1, -2, 1, "RW access delete")
        .docs(
            "Takes the right item of one of several lists, and waits while all are empty",
            "2.0.0",
            "O(log N) per key, with N stored elements",
        )
        .arguments(&[arg::KEYS, arg::TIMEOUT]),
    moving("blmove", blmove)
        .arity(6)
        .flags("blocking")
        .docs(
            "Moves one item between lists, and waits while the source is empty",
            "6.2.0",
            "O(log N) with N stored elements",
        )
        .arguments(&[arg::SOURCE, arg::DESTINATION, FROM, TO, arg::TIMEOUT]),
    moving("blmovem", blmovem)
        .arity(-6)
        .flags("blocking")
        .docs(
            "Moves several items between lists, and waits until the source has enough",
            "8.10.0",
            "O(log N) per moved item, with N stored elements",
        )
        .arguments(&[
            arg::SOURCE,
            arg::DESTINATION,
            FROM,
            TO,
            arg::TIMEOUT,
            arg::block("how-many", HOW_MANY).optional(),
        ]),
    moving("brpoplpush", brpoplpush)
        .arity(4)
        .flags("blocking")
        .docs(
            "Works as RPOPLPUSH, and waits while the source is empty",
            "2.2.0",
            "O(log N) with N stored elements",
        )
        .deprecated("6.2.0", "`BLMOVE ... RIGHT LEFT`")
        .arguments(&[arg::SOURCE, arg::DESTINATION, arg::TIMEOUT]),
    Command::new("blmpop", blmpop)
        .only_removes()
        .arity(-5)
        .flags("write blocking")
        .counted_keys(2, 1, "RW access delete")
        .docs(
            "Takes items from one of several lists, and waits while all are empty",
            "7.0.0",
            "O(log N) per key and item, with N stored elements",
        )
        .arguments(&[arg::TIMEOUT, arg::NUMKEYS, arg::KEYS, WHERE, arg::COUNT]),
];

const fn moving(name: &'static str, run: Handler) -> Command {
    Command::new(name, run).flags("write denyoom").key(1, "RW access delete").key(2, "RW insert")
}

const FROM: Argument = arg::one_of("wherefrom", ENDS);
const TO: Argument = arg::one_of("whereto", ENDS);
const WHERE: Argument = arg::one_of("where", ENDS);

const ENDS: &[arg::Argument] = &[arg::token("left", "LEFT"), arg::token("right", "RIGHT")];
const HOW_MANY: &[arg::Argument] = &[
    arg::one_of(
        "selector",
        &[arg::integer("count").token("COUNT"), arg::integer("exactly").token("EXACTLY")],
    ),
    arg::one_of("ordering", &[arg::token("obo", "OBO"), arg::token("bulk", "BULK")]),
];

fn parse_end(args: Args<'_>, number: usize) -> Result<ListEnd, CommandError> {
    parse_keyword(args, number, &[("LEFT", ListEnd::Left), ("RIGHT", ListEnd::Right)])
}

/// Parses the two `LEFT|RIGHT` arguments that follow the source and destination keys.
fn parse_ends(args: Args<'_>) -> Result<(ListEnd, ListEnd), CommandError> {
    Ok((parse_end(args, 3)?, parse_end(args, 4)?))
}

/// Whether a command has found an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Item,
    Nothing,
}

// --- Moving items from one list to another ---

/// `LMOVE source destination LEFT|RIGHT LEFT|RIGHT`
fn lmove(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    move_now(cx, args, parse_ends(args)?, reply)
}

/// `RPOPLPUSH source destination`
fn rpoplpush(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    move_now(cx, args, (ListEnd::Right, ListEnd::Left), reply)
}

fn move_now(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    ends: (ListEnd, ListEnd),
    reply: &mut Reply<'_>,
) -> CommandResult {
    let moved = cx.list(&args[1]).move_to(&args[2], ListTransfer::single_item(ends))?;
    reply.bulk_or_null(moved.first().map(AsRef::as_ref));
    Ok(())
}

/// `BLMOVE source destination LEFT|RIGHT LEFT|RIGHT timeout`
fn blmove(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    move_or_wait(cx, args, parse_ends(args)?, BlockTimeout::parse_seconds(&args[5])?, reply)
}

/// `BRPOPLPUSH source destination timeout`
fn brpoplpush(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let timeout = BlockTimeout::parse_seconds(&args[3])?;
    move_or_wait(cx, args, (ListEnd::Right, ListEnd::Left), timeout, reply)
}

fn move_or_wait(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    ends: (ListEnd, ListEnd),
    timeout: BlockTimeout,
    reply: &mut Reply<'_>,
) -> CommandResult {
    match cx.list(&args[1]).move_to(&args[2], ListTransfer::single_item(ends))?.first() {
        Some(item) => {
            reply.bulk(&item.value);
            Ok(())
        }
        None => cx.wait_for_keys(&[&args[1]], timeout, NullReplyKind::Bulk, reply),
    }
}

/// `LMOVEM source destination LEFT|RIGHT LEFT|RIGHT [COUNT|EXACTLY count OBO|BULK]`
fn lmovem(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let transfer = parse_transfer(parse_ends(args)?, args.starting_at(5))?;
    if move_many(cx, args, transfer, reply)? == Outcome::Nothing {
        reply.null_array();
    }
    Ok(())
}

/// `BLMOVEM source destination LEFT|RIGHT LEFT|RIGHT timeout [COUNT|EXACTLY count OBO|BULK]`
fn blmovem(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let ends = parse_ends(args)?;
    let timeout = BlockTimeout::parse_seconds(&args[5])?;
    let transfer = parse_transfer(ends, args.starting_at(6))?;
    match move_many(cx, args, transfer, reply)? {
        Outcome::Item => Ok(()),
        // With `EXACTLY`, this also blocks if the list exists but has too few items.
        Outcome::Nothing => cx.wait_for_keys(&[&args[1]], timeout, NullReplyKind::Array, reply),
    }
}

/// Parses `COUNT|EXACTLY count OBO|BULK`. Without these options, one item is moved.
fn parse_transfer(
    ends: (ListEnd, ListEnd),
    options: Args<'_>,
) -> Result<ListTransfer, CommandError> {
    let transfer = ListTransfer::single_item(ends);
    if options.is_empty() {
        return Ok(transfer);
    }
    if options.len() != 3 {
        return Err(CommandError::Syntax);
    }
    type OfCount = fn(usize) -> TransferCount;
    let amounts: [(_, OfCount); 2] =
        [("COUNT", TransferCount::UpTo), ("EXACTLY", TransferCount::Exactly)];
    let amount = parse_keyword(options, 0, &amounts)?;
    let amount = amount(parse_positive(&options[1], "ERR count should be greater than 0")?);
    let order = parse_keyword(
        options,
        2,
        &[("OBO", TransferOrder::OneByOne), ("BULK", TransferOrder::Kept)],
    )?;
    Ok(ListTransfer { amount, order, ..transfer })
}

/// Moves items, and replies with them.
fn move_many(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    transfer: ListTransfer,
    reply: &mut Reply<'_>,
) -> Result<Outcome, CommandError> {
    let moved = cx.list(&args[1]).move_to(&args[2], transfer)?;
    if moved.is_empty() {
        return Ok(Outcome::Nothing);
    }
    reply.bulk_array(&moved);
    Ok(Outcome::Item)
}

// --- Popping from the first non-empty list ---

/// `BLPOP key [key …] timeout`
fn blpop(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    pop_or_wait(cx, args, ListEnd::Left, reply)
}

/// `BRPOP key [key …] timeout`
fn brpop(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    pop_or_wait(cx, args, ListEnd::Right, reply)
}

fn pop_or_wait(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    end: ListEnd,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let last = args.len() - 1;
    let timeout = BlockTimeout::parse_seconds(&args[last])?;
    let keys: Vec<&[u8]> = args.iter().take(last).skip(1).collect();
    for key in &keys {
        if let Some(items) = cx.list(key).pop(end, 1)? {
            reply.array_header(2);
            reply.bulk(key);
            items.iter().for_each(|item| reply.bulk(&item.value));
            return Ok(());
        }
    }
    cx.wait_for_keys(&keys, timeout, NullReplyKind::Array, reply)
}

impl MultiPopArgs<'_, ListEnd> {
    /// Pops from the first list that exists. Replies with its key and the items.
    fn run(
        &self,
        cx: &mut Context<'_, '_>,
        reply: &mut Reply<'_>,
    ) -> Result<Outcome, CommandError> {
        for key in &self.keys {
            if let Some(items) = cx.list(key).pop(self.end, self.count)? {
                reply.array_header(2);
                reply.bulk(key);
                reply.bulk_array(&items);
                return Ok(Outcome::Item);
            }
        }
        Ok(Outcome::Nothing)
    }
}

/// `LMPOP numkeys key [key …] LEFT|RIGHT [COUNT count]`
fn lmpop(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if MultiPopArgs::parse(args.starting_at(1), parse_end)?.run(cx, reply)? == Outcome::Nothing {
        reply.null_array();
    }
    Ok(())
}

/// `BLMPOP timeout numkeys key [key …] LEFT|RIGHT [COUNT count]`
fn blmpop(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let pops = MultiPopArgs::parse(args.starting_at(2), parse_end)?;
    let timeout = BlockTimeout::parse_seconds(&args[1])?;
    match pops.run(cx, reply)? {
        Outcome::Item => Ok(()),
        Outcome::Nothing => cx.wait_for_keys(&pops.keys, timeout, NullReplyKind::Array, reply),
    }
}
