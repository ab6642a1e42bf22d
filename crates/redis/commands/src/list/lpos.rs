//! `LPOS`, which finds the indexes of matching items in a list.
use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{BEYOND_RANGE, CommandError, CommandResult, parse_integer};
use aryavarth_keyspace::handles::list::ListSearch;
use aryavarth_resp::{Args, Reply};
use aryavarth_types::list::ListEnd;

use crate::counts::parse_limit;
use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[Command::new("lpos", lpos)
    .arity(-3)
    .flags("readonly")
    .key(1, "RO access")
    .docs(
        "Finds the indexes at which a list has an item",
        "6.0.6",
        "O(N) for N items up to the last match that it needs",
    )
    .arguments(&[
        arg::KEY,
        arg::string("element"),
        arg::integer("rank").token("RANK").optional(),
        arg::integer("num-matches").token("COUNT").optional(),
        arg::integer("len").token("MAXLEN").optional(),
    ])];

/// Parses the options of `LPOS`. Also returns whether the reply is an array.
fn parse(args: Args<'_>) -> Result<(ListSearch, bool), CommandError> {
    let mut search = ListSearch { from: ListEnd::Left, skipped: 0, most: 1, compared: usize::MAX };
    let mut has_count = false;
    for number in (3..args.len()).step_by(2) {
        let value = args.get(number + 1).ok_or(CommandError::Syntax)?;
        if args.matches_keyword(number, "RANK") {
            let rank = parse_rank(value)?;
            search.from = if rank < 0 { ListEnd::Right } else { ListEnd::Left };
            search.skipped = rank.unsigned_abs() as usize - 1;
        } else if args.matches_keyword(number, "COUNT") {
            search.most = parse_limit(value, "ERR COUNT can't be negative")?;
            has_count = true;
        } else if args.matches_keyword(number, "MAXLEN") {
            search.compared = parse_limit(value, "ERR MAXLEN can't be negative")?;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok((search, has_count))
}

fn parse_rank(word: &[u8]) -> Result<i64, CommandError> {
    match parse_integer(word)? {
        0 => Err(CommandError::text(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
             or use negative to start from the end of the list",
        )),
        i64::MIN => Err(BEYOND_RANGE),
        rank => Ok(rank),
    }
}

/// `LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]`
fn lpos(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (search, has_count) = parse(args)?;
    let found = cx.list(&args[1]).find_positions(&args[2], &search)?;
    match found.first() {
        _ if has_count => {
            reply.array_header(found.len());
            found.into_iter().for_each(|index| reply.unsigned_integer(index));
        }
        Some(index) => reply.unsigned_integer(*index),
        None => reply.null(),
    }
    Ok(())
}
