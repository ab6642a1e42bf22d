//! `ZRANDMEMBER` and `ZSCAN`.
use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::draws::OUT_OF_RANGE;
use aryavarth_resp::double::write_f64;
use aryavarth_resp::{Args, Reply};

use super::{Scores, WITHSCORES, show};
use crate::definition::Command;
use crate::element_scan::{ElementScan, ScanCollectionType, reply_with_page};
use crate::random_elements::SampleCount;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("zrandmember", zrandmember)
        .arity(-2)
        .flags("readonly")
        .key(1, "RO access")
        .tips(&["nondeterministic_output"])
        .docs(
            "Draws members of a sorted set at random",
            "6.2.0",
            "O(log N) per drawn member, with N stored elements",
        )
        .arguments(&[
            arg::KEY,
            arg::block("options", &[arg::integer("count"), WITHSCORES]).optional(),
        ]),
    Command::new("zscan", zscan)
        .arity(-3)
        .flags("readonly")
        .key(1, "RO access")
        .tips(&["nondeterministic_output"])
        .docs(
            "Reads the next page of a sorted set, from a cursor",
            "2.8.0",
            "O(log N + M) for a page of M, with N stored elements",
        )
        .arguments(&[
            arg::KEY,
            arg::integer("cursor"),
            arg::MATCH,
            arg::COUNT,
            arg::token("noscores", "NOSCORES").optional(),
        ]),
];

/// `ZRANDMEMBER key [count [WITHSCORES]]`
fn zrandmember(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let wanted = args.get(2).map(SampleCount::parse).transpose()?;
    let scores = match args.len() {
        ..4 => Scores::Hidden,
        4 if args.matches_keyword(3, "WITHSCORES") => Scores::Shown,
        _ => return Err(CommandError::Syntax),
    };
    if scores == Scores::Shown && wanted.is_some_and(|wanted| wanted.count() > usize::MAX / 4) {
        return Err(OUT_OF_RANGE);
    }
    let count = match wanted {
        None => 1,
        Some(SampleCount::Distinct(count)) => count,
        Some(SampleCount::Repeated(count)) => return repeat(cx, &args[1], count, scores, reply),
    };
    let members = cx.sorted_set(&args[1]).sample(count)?;
    match wanted {
        Some(_) => show((0..members.len()).map(|it| members.scored_member(it)), scores, reply),
        None => reply.bulk_or_null(members.names().next()),
    }
    Ok(())
}

/// Replies with `count` random members, sampled with replacement.
fn repeat(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    count: usize,
    scores: Scores,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let draws = cx.sorted_set(key).sample_with_replacement(count)?;
    scores.header(draws.count, reply);
    draws.write_reply(cx, reply, |members, index, reply| {
        scores.show(members.scored_member(index), reply);
    })
}

/// `ZSCAN key cursor [MATCH pattern] [COUNT count] [NOSCORES]`
fn zscan(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let scan = ElementScan::parse(cx, args, ScanCollectionType::SortedSet)?;
    let page = cx.sorted_set(&args[1]).with_scan_page(scan.page_request(), |entries, extent| {
        let mut page =
            scan.begin_reply_page(entries.clone().map(|(member, _)| member), extent, reply)?;
        let mut text = Vec::new();
        for (member, score) in entries {
            if page.includes(member) {
                text.clear();
                write_f64(&mut text, score);
                page.add(member);
                page.add_value(&text);
            }
        }
        Ok::<_, CommandError>(page)
    })?;
    reply_with_page(page.transpose()?, reply);
    Ok(())
}
