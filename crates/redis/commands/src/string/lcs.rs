//! `LCS`: the longest common subsequence of two strings.

use aryavarth_acl::spec::{CommandProperties, arg};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::lcs::{self, CancellationCheck};

use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[Command::new("lcs", lcs)
    .property(CommandProperties::MAY_TAKE_LONG)
    .arity(-3)
    .flags("readonly")
    .keys_in_range(1, 1, 1, "RO access")
    .docs(
        "Finds the longest subsequence that two strings share",
        "7.0.0",
        "O(N*M) for strings of N and M bytes",
    )
    .arguments(&[
        arg::key("key1", 0),
        arg::key("key2", 0),
        arg::token("len", "LEN").optional(),
        arg::token("idx", "IDX").optional(),
        arg::integer("len").token("MINMATCHLEN").optional(),
        arg::token("withmatchlen", "WITHMATCHLEN").optional(),
    ])];

/// Maximum product of the two string lengths that is processed on the worker thread, where it takes
/// a few milliseconds. Larger inputs move to another thread.
const MAX_INLINE_BYTE_PAIRS: usize = 1 << 20;

/// The form of the `LCS` reply: the subsequence itself, its length, or the matching ranges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Wanted {
    #[default]
    Sequence,
    Length,
    Ranges,
}

/// Whether the reply includes the length of each matching range (`WITHMATCHLEN`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Lengths {
    #[default]
    LeftOut,
    Shown,
}

#[derive(Clone, Copy, Debug, Default)]
struct LcsOptions {
    wanted: Wanted,
    shortest: usize,
    lengths: Lengths,
}

/// `LCS key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]`
fn lcs(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let limit = cx.config().hot_settings().max_argument_length() as u64;
    cx.enable_uncommitted_reads();
    let lengths = (length(cx, &args[1])?, length(cx, &args[2])?);
    let options = parse_lcs(args)?;
    lcs::check_table_size(lengths.0, lengths.1, limit).map_err(CommandError::from_reason)?;
    if lengths.0.saturating_mul(lengths.1) > MAX_INLINE_BYTE_PAIRS {
        cx.work_budget().declare_slow_operation()?;
    }
    let first = cx.string(&args[1]).value()?.map_or_else(Vec::new, |value| value.bytes);
    let second = cx.string(&args[2]).value()?.map_or_else(Vec::new, |value| value.bytes);
    lcs::check_table_size(first.len(), second.len(), limit).map_err(CommandError::from_reason)?;
    let table = if options.wanted == Wanted::Length { 0 } else { first.len() * second.len() / 8 };
    cx.reserve_memory(table + second.len() * size_of::<u32>())?;
    answer_lcs(&first, &second, options, &mut || cx.work_budget().check_client_alive(), reply)
}

fn length(cx: &mut Context<'_, '_>, key: &[u8]) -> Result<usize, CommandError> {
    let length = cx.string(key).peek_len()?;
    length.ok_or(CommandError::text("ERR The specified keys must contain string values"))
}

fn parse_lcs(args: Args<'_>) -> Result<LcsOptions, CommandError> {
    let mut options = LcsOptions::default();
    let mut length = None;
    let mut ranges = None;
    let mut words = args.starting_at(3).iter();
    while let Some(word) = words.next() {
        match word.to_ascii_lowercase().as_slice() {
            b"len" => length = Some(Wanted::Length),
            b"idx" => ranges = Some(Wanted::Ranges),
            b"withmatchlen" => options.lengths = Lengths::Shown,
            b"minmatchlen" => {
                let shortest = parse_integer(words.next().ok_or(CommandError::Syntax)?)?;
                options.shortest = usize::try_from(shortest).unwrap_or(0);
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    if length.is_some() && ranges.is_some() {
        return Err(CommandError::text(
            "ERR If you want both the length and indexes, please just use IDX.",
        ));
    }
    options.wanted = length.or(ranges).unwrap_or_default();
    Ok(options)
}

fn answer_lcs(
    first: &[u8],
    second: &[u8],
    options: LcsOptions,
    proceed: CancellationCheck<'_, CommandError>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    match options.wanted {
        Wanted::Sequence => reply.bulk(&lcs::longest_common_subsequence(first, second, proceed)?),
        Wanted::Length => reply.integer(lcs::subsequence_length(first, second, proceed)?.into()),
        Wanted::Ranges => {
            let found = lcs::find_matching_ranges(first, second, options.shortest, proceed)?;
            reply.map_header(2);
            reply.bulk(b"matches");
            reply.array_header(found.matches.len());
            for run in found.matches {
                reply.array_header(if options.lengths == Lengths::Shown { 3 } else { 2 });
                for range in [&run.first, &run.second] {
                    reply.array_header(2);
                    reply.unsigned_integer(*range.start());
                    reply.unsigned_integer(*range.end());
                }
                if options.lengths == Lengths::Shown {
                    reply.unsigned_integer(run.length());
                }
            }
            reply.bulk(b"len");
            reply.integer(found.length.into());
        }
    }
    Ok(())
}
