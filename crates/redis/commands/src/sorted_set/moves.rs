//! `ZMOVE`, `BZMOVE` and `ZMOVEMEMBER` (from Redis 8.12), which move members between sorted sets.
use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::sorted_set::{MembersToMove, ScoredMember};
use aryavarth_keyspace::handles::waiting::{BlockTimeout, NullReplyKind};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::sorted_set::PresenceCondition;

use super::{MIN_OR_MAX, parse_end, presence, scores_between, show_pairs};
use crate::counts::parse_positive;
use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("zmove", zmove)
        .arity(-4)
        .flags("write denyoom")
        .key(1, "RW access delete")
        .key(2, "RW update")
        .docs(
            "Moves members between sorted sets: the lowest, the highest, or a range of scores",
            "8.12.0",
            "O(log N) per moved member, with N stored elements",
        )
        .arguments(&[
            arg::SOURCE,
            arg::DESTINATION,
            arg::one_of(
                "selection",
                &[
                    arg::token("min", "MIN"),
                    arg::token("max", "MAX"),
                    arg::block(
                        "score-range",
                        &[
                            arg::token("byscore", "BYSCORE"),
                            arg::double("score-min"),
                            arg::double("score-max"),
                        ],
                    ),
                ],
            ),
            arg::COUNT,
        ]),
    Command::new("bzmove", bzmove)
        .arity(-5)
        .flags("write denyoom blocking")
        .key(1, "RW access delete")
        .key(2, "RW update")
        .docs(
            "Moves members between sorted sets, and waits while the source is empty",
            "8.12.0",
            "O(log N) per moved member, with N stored elements",
        )
        .arguments(&[arg::SOURCE, arg::DESTINATION, MIN_OR_MAX, arg::TIMEOUT, arg::COUNT]),
    Command::new("zmovemember", zmovemember)
        .arity(-6)
        .flags("write denyoom")
        .key(1, "RW access delete")
        .key(2, "RW update")
        .docs(
            "Moves the named members between sorted sets",
            "8.12.0",
            "O(log N) per member, with N stored elements",
        )
        .arguments(&[
            arg::SOURCE,
            arg::DESTINATION,
            arg::NX_OR_XX,
            arg::block("members", &[arg::integer("num-members"), arg::string("member").multiple()])
                .token("MEMBERS"),
        ]),
];

fn show_moved(moved: &[ScoredMember], reply: &mut Reply<'_>) {
    if moved.is_empty() {
        reply.null_array();
    } else {
        show_pairs(moved, reply);
    }
}

/// Parses an optional trailing `COUNT count`, returning `default` if it is absent.
fn parse_count(options: Args<'_>, default: usize) -> Result<usize, CommandError> {
    match options.len() {
        0 => Ok(default),
        2 if options.matches_keyword(0, "COUNT") => {
            parse_positive(&options[1], "ERR count should be greater than 0")
        }
        _ => Err(CommandError::Syntax),
    }
}

/// `ZMOVE source destination MIN | MAX | BYSCORE min max [COUNT count]`
fn zmove(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let members = if args.matches_keyword(3, "BYSCORE") {
        if args.len() < 6 {
            return Err(CommandError::WrongArguments(cx.spec.full_name));
        }
        let span = scores_between(&args[4], &args[5])?;
        MembersToMove::Between(span, parse_count(args.starting_at(6), usize::MAX)?)
    } else {
        MembersToMove::From(parse_end(args, 3)?, parse_count(args.starting_at(4), 1)?)
    };
    let moved = cx.sorted_set(&args[1]).move_to(&args[2], members)?;
    show_moved(&moved, reply);
    Ok(())
}

/// `BZMOVE source destination MIN | MAX timeout [COUNT count]`
fn bzmove(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let source = &args[1];
    let target = &args[2];
    let end = parse_end(args, 3)?;
    let timeout = BlockTimeout::parse_seconds(&args[4])?;
    let count = parse_count(args.starting_at(5), 1)?;
    let moved = cx.sorted_set(source).move_to(target, MembersToMove::From(end, count))?;
    if moved.is_empty() && source != target {
        return cx.wait_for_keys(&[source], timeout, NullReplyKind::Array, reply);
    }
    show_moved(&moved, reply);
    Ok(())
}

/// `ZMOVEMEMBER source destination [NX | XX] MEMBERS num-members member [member …]`
fn zmovemember(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (members, presence) = parse_members(args.starting_at(3))?;
    let members: Vec<&[u8]> = members.iter().collect();
    let moved =
        cx.sorted_set(&args[1]).move_to(&args[2], MembersToMove::Named(&members, presence))?;
    show_moved(&moved, reply);
    Ok(())
}

/// Parses `MEMBERS num-members member …`, and `NX` or `XX` before or after it.
fn parse_members(mut rest: Args<'_>) -> Result<(Args<'_>, PresenceCondition), CommandError> {
    let mut members = None;
    let mut nx = false;
    let mut xx = false;
    while !rest.is_empty() {
        if rest.matches_keyword(0, "NX") && !nx {
            (nx, rest) = (true, rest.starting_at(1));
        } else if rest.matches_keyword(0, "XX") && !xx {
            (xx, rest) = (true, rest.starting_at(1));
        } else if rest.matches_keyword(0, "MEMBERS") && members.is_none() && rest.len() > 1 {
            let count =
                parse_positive(&rest[1], "ERR Number of members must be a positive integer")?;
            let (given, behind) = rest.starting_at(2).split_at(count);
            if given.len() < count {
                return Err(CommandError::text(
                    "ERR The `num-members` parameter must match the number of arguments",
                ));
            }
            (members, rest) = (Some(given), behind);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let members = members.ok_or(CommandError::text("ERR Mandatory argument MEMBERS is missing"))?;
    Ok((members, presence(nx, xx)?))
}
