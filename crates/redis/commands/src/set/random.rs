//! `SPOP` and `SRANDMEMBER`.
use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Reply};

use crate::counts::parse_optional_pop_count;
use crate::definition::Command;
use crate::random_elements::SampleCount;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("spop", spop)
        .only_removes()
        .arity(-2)
        .flags("write fast")
        .key(1, "RW access delete")
        .tips(&["nondeterministic_output"])
        .docs(
            "Takes members out of a set at random",
            "1.0.0",
            "O(log N) per drawn member, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::integer("count").optional().since("3.2.0")]),
    Command::new("srandmember", srandmember)
        .arity(-2)
        .flags("readonly")
        .key(1, "RO access")
        .tips(&["nondeterministic_output"])
        .docs(
            "Draws members of a set at random, and leaves them there",
            "1.0.0",
            "O(log N) per drawn member, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::integer("count").optional().since("2.6.0")]),
];

/// `SPOP key [count]`
fn spop(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let count = parse_optional_pop_count(args)?;
    let members = cx.set(&args[1]).pop(count.unwrap_or(1))?;
    if count.is_some() {
        reply.set_header(members.len());
    } else if members.is_empty() {
        reply.null();
    }
    members.names().for_each(|member| reply.bulk(member));
    Ok(())
}

/// `SRANDMEMBER key [count]`
fn srandmember(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let mut set = cx.set(&args[1]);
    match args.get(2).map(SampleCount::parse).transpose()? {
        None => reply.bulk_or_null(set.sample(1)?.names().next()),
        Some(SampleCount::Distinct(count)) => reply.bulk_array(set.sample(count)?.names()),
        Some(SampleCount::Repeated(count)) => {
            let draws = set.sample_with_replacement(count)?;
            reply.array_header(draws.count);
            draws
                .write_reply(cx, reply, |members, index, reply| reply.bulk(members.name(index)))?;
        }
    }
    Ok(())
}
