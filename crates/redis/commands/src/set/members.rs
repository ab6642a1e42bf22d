//! Commands that add, remove and look up set members, such as `SADD`, `SREM`, `SISMEMBER` and
//! `SSCAN`.
use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Reply};

use crate::definition::Command;
use crate::element_scan::{ElementScan, ScanCollectionType, reply_with_page};

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("sadd", sadd)
        .arity(-3)
        .flags("write denyoom fast")
        .key(1, "RW insert")
        .element_argument(2)
        .docs(
            "Puts members into a set, and counts the new ones",
            "1.0.0",
            "O(log N) per member, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("member").multiple()]),
    Command::new("srem", srem)
        .only_removes()
        .arity(-3)
        .flags("write fast")
        .key(1, "RW delete")
        .element_argument(2)
        .docs(
            "Takes the named members out of a set",
            "1.0.0",
            "O(log N) per member, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("member").multiple()]),
    Command::new("smembers", smembers)
        .arity(2)
        .flags("readonly")
        .key(1, "RO access")
        .tips(&["nondeterministic_output_order"])
        .docs("Reads a whole set", "1.0.0", "O(N) for N members")
        .arguments(&[arg::KEY]),
    Command::new("sismember", sismember)
        .arity(3)
        .flags("readonly fast")
        .key(1, "RO")
        .element_argument(2)
        .docs("Checks that a set has a member", "1.0.0", "O(log N) with N stored elements")
        .arguments(&[arg::KEY, arg::string("member")]),
    Command::new("smismember", smismember)
        .arity(-3)
        .flags("readonly fast")
        .key(1, "RO access")
        .docs(
            "Checks which of the named members a set has",
            "6.2.0",
            "O(log N) per member, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("member").multiple()]),
    Command::new("scard", scard)
        .arity(2)
        .flags("readonly fast")
        .key(1, "RO")
        .docs("Counts the members of a set", "1.0.0", "O(log N) with N stored elements")
        .arguments(&[arg::KEY]),
    Command::new("smove", smove)
        .arity(4)
        .flags("write fast")
        .key(1, "RW access delete")
        .key(2, "RW insert")
        .docs(
            "Takes a member out of a set, and puts it into a second one",
            "1.0.0",
            "O(log N) with N stored elements",
        )
        .arguments(&[arg::SOURCE, arg::DESTINATION, arg::string("member")]),
    Command::new("sscan", sscan)
        .arity(-3)
        .flags("readonly")
        .key(1, "RO access")
        .tips(&["nondeterministic_output"])
        .docs(
            "Reads the next page of a set, from a cursor",
            "2.8.0",
            "O(log N + M) for a page of M, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::integer("cursor"), arg::MATCH, arg::COUNT]),
];

/// `SADD key member [member …]`
fn sadd(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(cx.set(&args[1]).add(args.starting_at(2))?);
    Ok(())
}

/// `SREM key member [member …]`
fn srem(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(cx.set(&args[1]).remove(args.starting_at(2))?);
    Ok(())
}

/// `SMEMBERS key`
fn smembers(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.set(&args[1]).reply_with_all_members(reply)
}

/// `SISMEMBER key member`
fn sismember(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(i64::from(cx.set(&args[1]).contains(&args[2])?));
    Ok(())
}

/// `SMISMEMBER key member [member …]`
fn smismember(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.set(&args[1]).reply_with_memberships(args.starting_at(2), reply)
}

/// `SCARD key`
fn scard(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(cx.set(&args[1]).len()?);
    Ok(())
}

/// `SMOVE source destination member`
fn smove(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(i64::from(cx.set(&args[1]).move_to(&args[2], &args[3])?));
    Ok(())
}

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`
fn sscan(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let scan = ElementScan::parse(cx, args, ScanCollectionType::Set)?;
    let page = cx.set(&args[1]).with_scan_page(scan.page_request(), |members, extent| {
        let mut page = scan.begin_reply_page(
            members.clone().map(|member| member.as_bytes().to_vec()),
            extent,
            reply,
        )?;
        for member in members {
            if page.includes(member.as_bytes()) {
                page.add(member.as_bytes());
            }
        }
        Ok::<_, CommandError>(page)
    })?;
    reply_with_page(page.transpose()?, reply);
    Ok(())
}
