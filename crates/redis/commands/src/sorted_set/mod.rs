//! Commands for sorted sets, whose members are ordered by score.
//!
//! ```text
//!  members   adds, removes and looks up members
//!  ranges    ZRANGE, its older forms, and ZRANGESTORE
//!  bounds    counts and removes members between two bounds
//!  algebra   unions, intersections and differences of several sets
//!  pops      pops the lowest or highest members, optionally blocking
//!  moves     moves members to another set, optionally blocking
//!  browse    ZRANDMEMBER, ZSCAN
//! ```

pub(super) mod algebra;
pub(super) mod bounds;
pub(super) mod browse;
pub(super) mod members;
pub(super) mod moves;
pub(super) mod pops;
pub(super) mod ranges;

use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::sorted_set::{MemberRange, ScoreEnd};
use aryavarth_resp::{Args, Protocol, Reply};
use aryavarth_types::sorted_set::interval::Interval;
use aryavarth_types::sorted_set::{PresenceCondition, SortedSet};

pub(crate) use self::members::{ZaddReply, add_members_and_reply};
use crate::keywords::parse_keyword;

const WITHSCORES: Argument = arg::token("withscores", "WITHSCORES").optional();
const MIN_OR_MAX: Argument =
    arg::one_of("where", &[arg::token("min", "MIN"), arg::token("max", "MAX")]);

/// Whether a reply includes the score of each member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scores {
    Hidden,
    Shown,
}

impl Scores {
    /// Begins a reply with `count` members.
    fn header(self, count: usize, reply: &mut Reply<'_>) {
        let is_flat = self == Scores::Shown && reply.protocol() == Protocol::Two;
        reply.array_header(if is_flat { 2 * count } else { count });
    }

    /// Adds a member to a reply. In RESP3, a member and its score are nested as a pair.
    fn show(self, (member, score): (&[u8], f64), reply: &mut Reply<'_>) {
        if self == Scores::Shown && reply.protocol() == Protocol::Three {
            reply.array_header(2);
        }
        reply.bulk(member);
        if self == Scores::Shown {
            reply.double(score);
        }
    }
}

/// Overwrites `key` with a sorted set, and replies with its size.
pub(crate) fn store_sorted_set_and_reply(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    set: &SortedSet,
    event: &'static str,
    reply: &mut Reply<'_>,
) -> CommandResult {
    cx.sorted_set(key).replace(set, event)?;
    reply.unsigned_integer(set.len());
    Ok(())
}

/// Replies with the given members, optionally including their scores.
fn show<'m>(
    entries: impl ExactSizeIterator<Item = (&'m [u8], f64)>,
    scores: Scores,
    reply: &mut Reply<'_>,
) {
    scores.header(entries.len(), reply);
    entries.for_each(|entry| scores.show(entry, reply));
}

/// Replies with a nested `[member, score]` pair for each member, even in RESP2.
fn show_pairs(entries: &[(Vec<u8>, f64)], reply: &mut Reply<'_>) {
    reply.array_header(entries.len());
    for (member, score) in entries {
        reply.array_header(2);
        reply.bulk(member);
        reply.double(*score);
    }
}

/// Parses a range of scores.
fn scores_between(min: &[u8], max: &[u8]) -> Result<MemberRange<'static>, CommandError> {
    let interval = Interval::parse_score_range(min, max);
    interval.map(MemberRange::Scores).ok_or(CommandError::text("ERR min or max is not a float"))
}

/// Parses a lexicographic range of members.
fn members_between<'a>(min: &'a [u8], max: &'a [u8]) -> Result<MemberRange<'a>, CommandError> {
    let error = CommandError::text("ERR min or max not valid string range item");
    Interval::parse_lex_range(min, max).map(MemberRange::Members).ok_or(error)
}

/// Parses the argument at index `number` as `MIN` or `MAX`.
fn parse_end(args: Args<'_>, number: usize) -> Result<ScoreEnd, CommandError> {
    parse_keyword(args, number, &[("MIN", ScoreEnd::Min), ("MAX", ScoreEnd::Max)])
}

/// Converts the `NX` and `XX` options into a condition on whether a member exists.
fn presence(nx: bool, xx: bool) -> Result<PresenceCondition, CommandError> {
    match (nx, xx) {
        (false, false) => Ok(PresenceCondition::Any),
        (true, false) => Ok(PresenceCondition::Absent),
        (false, true) => Ok(PresenceCondition::Present),
        (true, true) => {
            Err(CommandError::text("ERR XX and NX options at the same time are not compatible"))
        }
    }
}
