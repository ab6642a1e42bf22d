//! Range queries on sorted sets: `ZRANGE`, its deprecated predecessors, and `ZRANGESTORE`.
use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_keyspace::handles::sorted_set::{Direction, MemberRange, MemberSlice};
use aryavarth_resp::{Args, Reply};

use super::{Scores, WITHSCORES, members_between, scores_between, store_sorted_set_and_reply};
use crate::definition::{Command, Handler};

pub(crate) const COMMANDS: &[Command] = &[
    reading_range("zrange", zrange)
        .docs(
            "Reads a part of a sorted set, chosen by ranks, scores or names",
            "1.2.0",
            "O(log N + M) for M members, with N stored elements",
        )
        .arguments(&[
            arg::KEY,
            arg::string("start"),
            arg::string("stop"),
            SORT_BY.since("6.2.0"),
            arg::token("rev", "REV").optional().since("6.2.0"),
            arg::LIMIT.since("6.2.0"),
            WITHSCORES,
        ]),
    Command::new("zrangestore", zrangestore)
        .arity(-5)
        .flags("write denyoom")
        .key(1, "OW update")
        .key(2, "RO access")
        .counts_hits()
        .docs(
            "Writes the result of ZRANGE to a key",
            "6.2.0",
            "O(log N) per written member, with N stored elements",
        )
        .arguments(&[
            arg::key("dst", 0),
            arg::key("src", 1),
            arg::string("min"),
            arg::string("max"),
            SORT_BY,
            arg::token("rev", "REV").optional(),
            arg::LIMIT,
        ]),
    reading_range("zrevrange", zrevrange)
        .docs(
            "Reads the members between two ranks, counted from the highest",
            "1.2.0",
            "O(log N + M) for M members, with N stored elements",
        )
        .deprecated("6.2.0", "`ZRANGE ... REV`")
        .arguments(&[arg::KEY, arg::integer("start"), arg::integer("stop"), WITHSCORES]),
    reading_range("zrangebyscore", zrangebyscore)
        .docs(
            "Reads the members between two scores, the lowest first",
            "1.0.5",
            "O(log N + M) for M members, with N stored elements",
        )
        .deprecated("6.2.0", "`ZRANGE ... BYSCORE`")
        .arguments(&[
            arg::KEY,
            arg::double("min"),
            arg::double("max"),
            WITHSCORES.since("2.0.0"),
            arg::LIMIT,
        ]),
    reading_range("zrevrangebyscore", zrevrangebyscore)
        .docs(
            "Reads the members between two scores, the highest first",
            "2.2.0",
            "O(log N + M) for M members, with N stored elements",
        )
        .deprecated("6.2.0", "`ZRANGE ... REV BYSCORE`")
        .arguments(&[arg::KEY, arg::double("max"), arg::double("min"), WITHSCORES, arg::LIMIT]),
    reading_range("zrangebylex", zrangebylex)
        .docs(
            "Reads the members between two names, the lowest first",
            "2.8.9",
            "O(log N + M) for M members, with N stored elements",
        )
        .deprecated("6.2.0", "`ZRANGE ... BYLEX`")
        .arguments(&[arg::KEY, arg::string("min"), arg::string("max"), arg::LIMIT]),
    reading_range("zrevrangebylex", zrevrangebylex)
        .docs(
            "Reads the members between two names, the highest first",
            "2.8.9",
            "O(log N + M) for M members, with N stored elements",
        )
        .deprecated("6.2.0", "`ZRANGE ... REV BYLEX`")
        .arguments(&[arg::KEY, arg::string("max"), arg::string("min"), arg::LIMIT]),
];

const fn reading_range(name: &'static str, run: Handler) -> Command {
    Command::new(name, run).arity(-4).flags("readonly").key(1, "RO access")
}

const SORT_BY: Argument =
    arg::one_of("sortby", &[arg::token("byscore", "BYSCORE"), arg::token("bylex", "BYLEX")])
        .optional();

/// Whether the bounds of a range are ranks, scores or member names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RangeBy {
    Rank,
    Score,
    Member,
}

/// Whether the members of a range are returned or stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Reply,
    Store,
}

/// The range options implied by a command's name, such as reverse order for `ZREVRANGE`. A field is
/// `None` if the client can choose it with an option.
#[derive(Clone, Copy, Debug)]
struct ImpliedOptions {
    by: Option<RangeBy>,
    direction: Option<Direction>,
}

impl ImpliedOptions {
    const OPEN: ImpliedOptions = ImpliedOptions { by: None, direction: None };

    const fn fixed(by: RangeBy, direction: Direction) -> ImpliedOptions {
        ImpliedOptions { by: Some(by), direction: Some(direction) }
    }
}

/// Parses the range bounds and options that follow the sorted set's key.
fn parse(
    args: Args<'_>,
    ImpliedOptions { mut by, mut direction }: ImpliedOptions,
    purpose: Purpose,
) -> Result<(MemberSlice<'_>, Scores), CommandError> {
    let (Some(first), Some(last)) = (args.get(0), args.get(1)) else {
        return Err(CommandError::Syntax);
    };
    let mut offset = 0;
    let mut count = -1;
    let mut scores = Scores::Hidden;
    let mut number = 2;
    while number < args.len() {
        if purpose == Purpose::Reply && args.matches_keyword(number, "WITHSCORES") {
            scores = Scores::Shown;
        } else if args.matches_keyword(number, "LIMIT") && number + 2 < args.len() {
            (offset, count) =
                (parse_integer(&args[number + 1])?, parse_integer(&args[number + 2])?);
            number += 2;
        } else if direction.is_none() && args.matches_keyword(number, "REV") {
            direction = Some(Direction::Reverse);
        } else if by.is_none() && args.matches_keyword(number, "BYLEX") {
            by = Some(RangeBy::Member);
        } else if by.is_none() && args.matches_keyword(number, "BYSCORE") {
            by = Some(RangeBy::Score);
        } else {
            return Err(CommandError::Syntax);
        }
        number += 1;
    }
    let by = by.unwrap_or(RangeBy::Rank);
    let direction = direction.unwrap_or(Direction::Forward);
    if by == RangeBy::Rank && count != -1 {
        return Err(CommandError::text(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
             BYLEX",
        ));
    }
    if by == RangeBy::Member && scores == Scores::Shown {
        return Err(CommandError::text(
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }
    let (min, max) = match direction {
        Direction::Forward => (first, last),
        Direction::Reverse => (last, first),
    };
    let span = match by {
        RangeBy::Rank => MemberRange::Ranks(parse_integer(first)?, parse_integer(last)?),
        RangeBy::Score => scores_between(min, max)?,
        RangeBy::Member => members_between(min, max)?,
    };
    Ok((MemberSlice { span, direction, offset, count }, scores))
}

/// Replies with the members of a range.
fn range(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    form: ImpliedOptions,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let (slice, scores) = parse(args.starting_at(2), form, Purpose::Reply)?;
    let header = |count, reply: &mut Reply<'_>| scores.header(count, reply);
    cx.sorted_set(&args[1])
        .reply_with_slice(&slice, reply, header, |member, reply| scores.show(member, reply))
}

/// `ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
fn zrange(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    range(cx, args, ImpliedOptions::OPEN, reply)
}

/// `ZREVRANGE key start stop [WITHSCORES]`
fn zrevrange(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    range(cx, args, ImpliedOptions::fixed(RangeBy::Rank, Direction::Reverse), reply)
}

/// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`
fn zrangebyscore(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    range(cx, args, ImpliedOptions::fixed(RangeBy::Score, Direction::Forward), reply)
}

/// `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`
fn zrevrangebyscore(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    range(cx, args, ImpliedOptions::fixed(RangeBy::Score, Direction::Reverse), reply)
}

/// `ZRANGEBYLEX key min max [LIMIT offset count]`
fn zrangebylex(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    range(cx, args, ImpliedOptions::fixed(RangeBy::Member, Direction::Forward), reply)
}

/// `ZREVRANGEBYLEX key max min [LIMIT offset count]`
fn zrevrangebylex(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    range(cx, args, ImpliedOptions::fixed(RangeBy::Member, Direction::Reverse), reply)
}

/// `ZRANGESTORE dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]`
fn zrangestore(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (slice, _) = parse(args.starting_at(3), ImpliedOptions::OPEN, Purpose::Store)?;
    let selected = cx.sorted_set(&args[2]).slice(&slice)?;
    store_sorted_set_and_reply(cx, &args[1], &selected, "zrangestore", reply)
}
