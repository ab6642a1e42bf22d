//! `SPOP` and `SRANDMEMBER`.
use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::ElementSelector;
use aryavarth_keyspace::random::generator;
use aryavarth_resp::{Args, Reply};
use aryavarth_types::picks;
use aryavarth_types::set::Member;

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
    members.iter().for_each(|member| reply.bulk(member));
    Ok(())
}

/// `SRANDMEMBER key [count]`
fn srandmember(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let pick = |count, length| picks::sample_distinct(count, length, &mut generator());
    let wanted = match args.get(2) {
        None => {
            return cx.set(&args[1]).with_members(
                ElementSelector::Random(1),
                reply,
                |members, reply| {
                    let picked = pick(1, members.len());
                    let member = picks::select_at_positions(&picked, members).next();
                    reply.bulk_or_null(member.as_ref().map(Member::as_bytes));
                },
            );
        }
        Some(_) if args.len() > 3 => return Err(CommandError::Syntax),
        Some(count) => SampleCount::parse(count)?,
    };
    match wanted {
        SampleCount::Distinct(count) => cx.set(&args[1]).with_members(
            ElementSelector::Random(count),
            reply,
            |members, reply| {
                let picked = pick(count, members.len());
                reply.array_header(picked.len());
                picks::select_at_positions(&picked, members)
                    .for_each(|member| reply.bulk(member.as_bytes()));
            },
        ),
        SampleCount::Repeated(count) => {
            let (set, draws) = cx.set(&args[1]).sample_with_replacement(count)?;
            let members: Vec<Member<'_>> = set.iter().collect();
            reply.array_header(draws.count);
            draws.write_reply(cx, members.len(), reply, |position, reply| {
                reply.bulk(members[position].as_bytes());
            })
        }
    }
}
