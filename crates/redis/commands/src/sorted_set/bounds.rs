//! Commands that count or remove a range of members: `ZCOUNT`, `ZLEXCOUNT`, `ZREMRANGEBYRANK`,
//! `ZREMRANGEBYSCORE` and `ZREMRANGEBYLEX`.
use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandResult, parse_integer};
use aryavarth_keyspace::handles::sorted_set::{MemberRange, MembersToRemove};
use aryavarth_resp::{Args, Reply};

use super::{members_between, scores_between};
use crate::definition::{Command, Handler};

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("zcount", zcount)
        .arity(4)
        .flags("readonly fast")
        .key(1, "RO access")
        .docs("Counts the members between two scores", "2.0.0", "O(log N) with N stored elements")
        .arguments(&[arg::KEY, arg::double("min"), arg::double("max")]),
    Command::new("zlexcount", zlexcount)
        .arity(4)
        .flags("readonly fast")
        .key(1, "RO access")
        .docs(
            "Counts the members between two names, if all scores are equal",
            "2.8.9",
            "O(log N) with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("min"), arg::string("max")]),
    removing("zremrangebyrank", zremrangebyrank)
        .docs(
            "Deletes the members between two ranks",
            "2.0.0",
            "O(log N) per deleted member, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::integer("start"), arg::integer("stop")]),
    removing("zremrangebyscore", zremrangebyscore)
        .docs(
            "Deletes the members between two scores",
            "1.2.0",
            "O(log N) per deleted member, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::double("min"), arg::double("max")]),
    removing("zremrangebylex", zremrangebylex)
        .docs(
            "Deletes the members between two names",
            "2.8.9",
            "O(log N) per deleted member, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("min"), arg::string("max")]),
];

const fn removing(name: &'static str, run: Handler) -> Command {
    Command::new(name, run).arity(4).flags("write").only_removes().key(1, "RW delete")
}

/// `ZCOUNT key min max`
fn zcount(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let span = scores_between(&args[2], &args[3])?;
    reply.unsigned_integer(cx.sorted_set(&args[1]).count(&span)?);
    Ok(())
}

/// `ZLEXCOUNT key min max`
fn zlexcount(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let span = members_between(&args[2], &args[3])?;
    reply.unsigned_integer(cx.sorted_set(&args[1]).count(&span)?);
    Ok(())
}

/// `ZREMRANGEBYRANK key start stop`
fn zremrangebyrank(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let span = MemberRange::Ranks(parse_integer(&args[2])?, parse_integer(&args[3])?);
    reply.unsigned_integer(cx.sorted_set(&args[1]).remove(MembersToRemove::In(span))?);
    Ok(())
}

/// `ZREMRANGEBYSCORE key min max`
fn zremrangebyscore(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let span = scores_between(&args[2], &args[3])?;
    reply.unsigned_integer(cx.sorted_set(&args[1]).remove(MembersToRemove::In(span))?);
    Ok(())
}

/// `ZREMRANGEBYLEX key min max`
fn zremrangebylex(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let span = members_between(&args[2], &args[3])?;
    reply.unsigned_integer(cx.sorted_set(&args[1]).remove(MembersToRemove::In(span))?);
    Ok(())
}
