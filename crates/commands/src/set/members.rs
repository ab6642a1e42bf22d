//! Members of a set: `SADD SREM SMOVE SMEMBERS SISMEMBER SMISMEMBER SCARD SSCAN`.
use aryavarth_acl::spec::arg;
use aryavarth_data::Context;
use aryavarth_data::error::{CommandError, CommandResult};
use aryavarth_data::handles::Needed;
use aryavarth_resp::{Args, Reply};

use crate::definition::Command;
use crate::element_scan::{ElementScan, NoValues, show_page};

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("sadd", sadd)
        .arity(-3)
        .write()
        .denyoom()
        .fast()
        .key(1, "RW insert")
        .element(2)
        .docs(
            "Add one or more members to a set",
            "1.0.0",
            "O(1) for each element added, so O(N) to add N elements when the command is \
             called with multiple arguments.",
        )
        .arguments(&[arg::key("key", 0), arg::string("member").multiple()]),
    Command::new("srem", srem)
        .arity(-3)
        .write()
        .fast()
        .key(1, "RW delete")
        .element(2)
        .docs(
            "Remove one or more members from a set",
            "1.0.0",
            "O(N) where N is the number of members to be removed.",
        )
        .arguments(&[arg::key("key", 0), arg::string("member").multiple()]),
    Command::new("smembers", smembers)
        .arity(2)
        .readonly()
        .key(1, "RO access")
        .tips(&["nondeterministic_output_order"])
        .docs("Get all the members in a set", "1.0.0", "O(N) where N is the set cardinality.")
        .arguments(&[arg::key("key", 0)]),
    Command::new("sismember", sismember)
        .arity(3)
        .readonly()
        .fast()
        .key(1, "RO")
        .element(2)
        .docs("Determine if a given value is a member of a set", "1.0.0", "O(1)")
        .arguments(&[arg::key("key", 0), arg::string("member")]),
    Command::new("smismember", smismember)
        .arity(-3)
        .readonly()
        .fast()
        .key(1, "RO access")
        .docs(
            "Returns the membership associated with the given elements for a set",
            "6.2.0",
            "O(N) where N is the number of elements being checked for membership",
        )
        .arguments(&[arg::key("key", 0), arg::string("member").multiple()]),
    Command::new("scard", scard)
        .arity(2)
        .readonly()
        .fast()
        .key(1, "RO")
        .docs("Get the number of members in a set", "1.0.0", "O(1)")
        .arguments(&[arg::key("key", 0)]),
    Command::new("smove", smove)
        .arity(4)
        .write()
        .fast()
        .key(1, "RW access delete")
        .key(2, "RW insert")
        .docs("Move a member from one set to another", "1.0.0", "O(1)")
        .arguments(&[arg::key("source", 0), arg::key("destination", 1), arg::string("member")]),
    Command::new("sscan", sscan)
        .arity(-3)
        .readonly()
        .key(1, "RO access")
        .tips(&["nondeterministic_output"])
        .docs(
            "Incrementally iterate Set elements",
            "2.8.0",
            "O(1) for every call. O(N) for a complete iteration, including enough command \
             calls for the cursor to return back to 0. N is the number of elements inside the \
             collection..",
        )
        .arguments(&[
            arg::key("key", 0),
            arg::integer("cursor"),
            arg::pattern("pattern").token("MATCH").optional(),
            arg::integer("count").token("COUNT").optional(),
        ]),
];

/// `SADD key member [member …]`
fn sadd(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(cx.set(&args[1]).add(args.from(2))?);
    Ok(())
}

/// `SREM key member [member …]`
fn srem(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(cx.set(&args[1]).remove(args.from(2))?);
    Ok(())
}

/// `SMEMBERS key`
fn smembers(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.set(&args[1]).show(reply)
}

/// `SISMEMBER key member`
fn sismember(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(i64::from(cx.set(&args[1]).contains(&args[2])?));
    Ok(())
}

/// `SMISMEMBER key member [member …]`
fn smismember(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let asked = args.from(2);
    let needed: Vec<&[u8]> = asked.iter().collect();
    cx.set(&args[1]).view(Needed::Named(&needed), reply, |members, reply| {
        reply.array(asked.len());
        members.contain(asked.iter(), |is_member| reply.integer(i64::from(is_member)));
    })
}

/// `SCARD key`
fn scard(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(cx.set(&args[1]).len()?);
    Ok(())
}

/// `SMOVE source destination member`
fn smove(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(i64::from(cx.set(&args[1]).move_to(&args[2], &args[3])?));
    Ok(())
}

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`
fn sscan(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let scan = ElementScan::parse(args, NoValues::Refused)?;
    let hashes = |length| scan.hashes(length);
    let page = cx.set(&args[1]).page(hashes, |members, length| {
        let mut page = scan.page(length, reply)?;
        for member in members {
            if page.has(member.as_bytes()) {
                page.add(member.as_bytes());
            }
        }
        Ok::<_, CommandError>(page)
    })?;
    show_page(page.transpose()?, reply);
    Ok(())
}
