//! Commands that add, remove and look up sorted set members, such as `ZADD`, `ZREM`, `ZSCORE` and
//! `ZRANK`.
use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::sorted_set::{Direction, MembersToRemove};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::score;
use aryavarth_types::sorted_set::{ScoreComparison, ZaddCondition};

use super::presence;
use crate::definition::Command;
use crate::keywords::parse_leading_flags;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("zadd", zadd)
        .arity(-4)
        .flags("write denyoom fast")
        .key(1, "RW update")
        .element_argument(3)
        .docs(
            "Writes members and their scores into a sorted set",
            "1.2.0",
            "O(log N) per member, with N stored elements",
        )
        .arguments(&[
            arg::KEY,
            arg::NX_OR_XX.since("3.0.2"),
            arg::one_of("comparison", &[arg::token("gt", "GT"), arg::token("lt", "LT")])
                .optional()
                .since("6.2.0"),
            arg::token("change", "CH").optional().since("3.0.2"),
            arg::token("increment", "INCR").optional().since("3.0.2"),
            arg::block("score_member", &[arg::double("score"), arg::string("member")]).multiple(),
        ]),
    Command::new("zincrby", zincrby)
        .arity(4)
        .flags("write denyoom fast")
        .key(1, "RW access update")
        .element_argument(3)
        .docs(
            "Adds a number to a member's score; a missing member counts as 0",
            "1.2.0",
            "O(log N) with N stored elements",
        )
        .arguments(&[arg::KEY, arg::integer("increment"), arg::string("member")]),
    Command::new("zrem", zrem)
        .only_removes()
        .arity(-3)
        .flags("write fast")
        .key(1, "RW delete")
        .element_argument(2)
        .docs(
            "Takes the named members out of a sorted set",
            "1.2.0",
            "O(log N) per member, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("member").multiple()]),
    Command::new("zcard", zcard)
        .arity(2)
        .flags("readonly fast")
        .key(1, "RO")
        .docs("Counts all members of a sorted set", "1.2.0", "O(log N) with N stored elements")
        .arguments(&[arg::KEY]),
    Command::new("zscore", zscore)
        .arity(3)
        .flags("readonly fast")
        .key(1, "RO access")
        .element_argument(2)
        .docs("Reads one member's score", "1.2.0", "O(log N) with N stored elements")
        .arguments(&[arg::KEY, arg::string("member")]),
    Command::new("zmscore", zmscore)
        .arity(-3)
        .flags("readonly fast")
        .key(1, "RO access")
        .docs(
            "Reads the scores of the named members",
            "6.2.0",
            "O(log N) per member, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("member").multiple()]),
    Command::new("zrank", zrank)
        .arity(-3)
        .flags("readonly fast")
        .key(1, "RO access")
        .element_argument(2)
        .docs(
            "Counts the members that a sorted set has below a member",
            "2.0.0",
            "O(log N) with N stored elements",
        )
        .arguments(RANK_ARGUMENTS),
    Command::new("zrevrank", zrevrank)
        .arity(-3)
        .flags("readonly fast")
        .key(1, "RO access")
        .element_argument(2)
        .docs(
            "Counts the members that a sorted set has above a member",
            "2.0.0",
            "O(log N) with N stored elements",
        )
        .arguments(RANK_ARGUMENTS),
];

const RANK_ARGUMENTS: &[Argument] =
    &[arg::KEY, arg::string("member"), arg::token("withscore", "WITHSCORE").optional()];

/// Selects which count `ZADD` returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ZaddReply {
    /// Number of new members.
    Added,
    /// Number of members that are new or have a new score (`CH`).
    Changed,
}

/// Whether a score replaces the old one, or is added to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Meaning {
    Score,
    Increment,
}

/// `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member …]`
fn zadd(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    add(cx, args, Meaning::Score, reply)
}

/// `ZINCRBY key increment member`
fn zincrby(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    add(cx, args, Meaning::Increment, reply)
}

fn add(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    meaning: Meaning,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let ([nx, xx, gt, lt, ch, incr], rest) =
        parse_leading_flags(args.starting_at(2), ["NX", "XX", "GT", "LT", "CH", "INCR"]);
    let meaning = if incr { Meaning::Increment } else { meaning };
    if rest.is_empty() || !rest.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    let presence = presence(nx, xx)?;
    if [gt, lt, nx].iter().filter(|given| **given).count() > 1 {
        return Err(CommandError::text(
            "ERR GT, LT, and/or NX options at the same time are not compatible",
        ));
    }
    if meaning == Meaning::Increment && rest.len() > 2 {
        return Err(CommandError::text("ERR INCR option supports a single increment-element pair"));
    }
    let comparison = match (gt, lt) {
        (true, _) => ScoreComparison::Greater,
        (_, true) => ScoreComparison::Less,
        _ => ScoreComparison::Any,
    };
    let condition = ZaddCondition { presence, comparison };
    let pairs = parse_pairs(rest)?;
    if meaning == Meaning::Increment {
        let (member, by) = pairs[0];
        show_score(cx.sorted_set(&args[1]).increment(member, by, condition)?, reply);
        return Ok(());
    }
    let answer = if ch { ZaddReply::Changed } else { ZaddReply::Added };
    add_members_and_reply(cx, &args[1], &pairs, condition, answer, reply)
}

/// Parses alternating `score member` arguments into `(member, score)` pairs.
fn parse_pairs(args: Args<'_>) -> Result<Vec<(&[u8], f64)>, CommandError> {
    args.pairs()
        .map(|(score, member)| {
            let score = score::parse(score).ok_or(CommandError::NotAFloat)?;
            Ok((member, score))
        })
        .collect()
}

/// Adds or updates members of the sorted set at `key`, and replies with the count that `answer`
/// selects.
pub(crate) fn add_members_and_reply(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    members: &[(&[u8], f64)],
    condition: ZaddCondition,
    answer: ZaddReply,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let changes = cx.sorted_set(key).add(members, condition)?;
    reply.unsigned_integer(match answer {
        ZaddReply::Added => changes.added,
        ZaddReply::Changed => changes.total(),
    });
    Ok(())
}

/// `ZREM key member [member …]`
fn zrem(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(
        cx.sorted_set(&args[1]).remove(MembersToRemove::Named(args.starting_at(2)))?,
    );
    Ok(())
}

/// `ZCARD key`
fn zcard(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(cx.sorted_set(&args[1]).len()?);
    Ok(())
}

/// `ZSCORE key member`
fn zscore(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    show_score(cx.sorted_set(&args[1]).score(&args[2])?, reply);
    Ok(())
}

fn show_score(score: Option<f64>, reply: &mut Reply<'_>) {
    match score {
        Some(score) => reply.double(score),
        None => reply.null(),
    }
}

/// `ZMSCORE key member [member …]`
fn zmscore(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let members: Vec<&[u8]> = args.iter().skip(2).collect();
    let scores = cx.sorted_set(&args[1]).scores(&members)?;
    reply.array_header(scores.len());
    scores.into_iter().for_each(|score| show_score(score, reply));
    Ok(())
}

/// `ZRANK key member [WITHSCORE]`
fn zrank(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    rank(cx, args, Direction::Forward, reply)
}

/// `ZREVRANK key member [WITHSCORE]`
fn zrevrank(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    rank(cx, args, Direction::Reverse, reply)
}

fn rank(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    direction: Direction,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let has_score = match args.len() {
        3 => false,
        4 if args.matches_keyword(3, "WITHSCORE") => true,
        4 => return Err(CommandError::Syntax),
        _ => return Err(CommandError::WrongArguments(cx.spec.full_name)),
    };
    match cx.sorted_set(&args[1]).rank(&args[2], direction)? {
        Some((rank, score)) if has_score => {
            reply.array_header(2);
            reply.unsigned_integer(rank);
            reply.double(score);
        }
        Some((rank, _)) => reply.unsigned_integer(rank),
        None if has_score => reply.null_array(),
        None => reply.null(),
    }
    Ok(())
}
