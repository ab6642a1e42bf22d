//! `ZUNION`, `ZINTER`, `ZDIFF` and their variants. They also accept plain sets, whose members have
//! a score of 1.

use std::ops::ControlFlow;

use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_keyspace::handles::distinct_keys::DistinctKeys;
use aryavarth_keyspace::handles::operands::{SetOperands, push_member};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::score;
use aryavarth_types::sorted_set::SortedSet;
use aryavarth_types::sorted_set::combine::{Aggregate, nan_to_zero};
use aryavarth_types::table::InsertionOrderedMap;
use aryavarth_types::types::ValueType;

use super::{Scores, WITHSCORES, show, store_sorted_set_and_reply};
use crate::counts::parse_limit;
use crate::definition::{Command, Handler};
use crate::keywords::parse_keyword;

const AGGREGATE: Argument = arg::one_of(
    "aggregate",
    &[
        arg::token("sum", "SUM"),
        arg::token("min", "MIN"),
        arg::token("max", "MAX"),
        arg::token("count", "COUNT").since("8.8.0"),
    ],
)
.token("AGGREGATE")
.optional();
const AGGREGATES: &[(&str, Aggregate)] = &[
    ("SUM", Aggregate::Sum),
    ("MIN", Aggregate::Min),
    ("MAX", Aggregate::Max),
    ("COUNT", Aggregate::Count),
];

pub(crate) const COMMANDS: &[Command] = &[
    combining("zunion", zunion)
        .docs(
            "Lists each member of several sorted sets once, with combined scores",
            "6.2.0",
            "O(N*log N) for N members of all sets",
        )
        .arguments(&[arg::NUMKEYS, arg::KEYS, WEIGHTS, AGGREGATE, WITHSCORES]),
    combining("zinter", zinter)
        .docs(
            "Lists the members that sorted sets have in common, with combined scores",
            "6.2.0",
            "A lookup in each other set for each member of the smallest; sorts the result",
        )
        .arguments(&[arg::NUMKEYS, arg::KEYS, WEIGHTS, AGGREGATE, WITHSCORES]),
    combining("zdiff", zdiff)
        .docs(
            "Lists the members that only the first of several sorted sets has",
            "6.2.0",
            "A lookup in each other set for each member of the first; sorts the result",
        )
        .arguments(&[arg::NUMKEYS, arg::KEYS, WITHSCORES]),
    combining("zintercard", zintercard)
        .docs(
            "Counts the members that sorted sets have in common, up to a limit",
            "7.0.0",
            "A lookup in each other set for each member of the smallest",
        )
        .arguments(&[arg::NUMKEYS, arg::KEYS, arg::integer("limit").token("LIMIT").optional()]),
    storing("zunionstore", zunionstore)
        .docs(
            "Writes the result of ZUNION to a key",
            "2.0.0",
            "O(N*log N) for N members of all sets",
        )
        .arguments(&[TARGET, arg::NUMKEYS, SOURCES, WEIGHTS, AGGREGATE]),
    storing("zinterstore", zinterstore)
        .docs(
            "Writes the result of ZINTER to a key",
            "2.0.0",
            "A lookup in each other set for each member of the smallest; sorts the result",
        )
        .arguments(&[TARGET, arg::NUMKEYS, SOURCES, WEIGHTS, AGGREGATE]),
    storing("zdiffstore", zdiffstore)
        .docs(
            "Writes the result of ZDIFF to a key",
            "6.2.0",
            "A lookup in each other set for each member of the first; sorts the result",
        )
        .arguments(&[TARGET, arg::NUMKEYS, SOURCES]),
];

const fn combining(name: &'static str, run: Handler) -> Command {
    Command::new(name, run).arity(-3).flags("readonly").counted_keys(1, 1, "RO access")
}

const fn storing(name: &'static str, run: Handler) -> Command {
    Command::new(name, run)
        .arity(-4)
        .flags("write denyoom")
        .key(1, "OW update")
        .counted_keys(2, 1, "RO access")
        .counts_hits()
}

const TARGET: Argument = arg::key("destination", 0);
const SOURCES: Argument = arg::key("key", 1).multiple();
const WEIGHTS: Argument = arg::integer("weight").token("WEIGHTS").optional().multiple();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

/// Whether the combined set is returned, stored or only counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Reply,
    Store,
    Count,
}

/// One input key of the request, with its weight.
#[derive(Clone, Copy, Debug)]
struct Input {
    /// The index of this input's set. Inputs with the same key share one set.
    place: usize,
    weight: f64,
}

/// The input sets and parsed options of a union, intersection or difference.
struct Request {
    sets: SetOperands,
    inputs: Vec<Input>,
    aggregate: Aggregate,
    scores: Scores,
    limit: usize,
}

/// Opens a consistent view of the input sets and parses the options after them. `at` is the index
/// of the `numkeys` argument.
fn read(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    at: usize,
    operation: Operation,
    purpose: Purpose,
) -> Result<Request, CommandError> {
    let count = parse_integer(&args[at])?;
    if count < 1 {
        return Err(CommandError::new(format!(
            "ERR at least 1 input key is needed for '{}' command",
            cx.spec.full_name
        )));
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let behind = count.saturating_add(at + 1);
    if behind > args.len() {
        return Err(CommandError::Syntax);
    }
    let distinct = DistinctKeys::from_keys(args.iter().take(behind).skip(at + 1));
    let sets = SetOperands::open(cx, distinct.keys, [ValueType::SortedSet, ValueType::Set])?;
    let inputs = distinct.places.into_iter().map(|place| Input { place, weight: 1.0 }).collect();
    let aggregate = Aggregate::Sum;
    let scores = Scores::Hidden;
    let mut request = Request { sets, inputs, aggregate, scores, limit: usize::MAX };
    request.parse_options(args.starting_at(behind), operation, purpose)?;
    Ok(request)
}

impl Request {
    fn parse_options(
        &mut self,
        args: Args<'_>,
        operation: Operation,
        purpose: Purpose,
    ) -> CommandResult {
        let has_scores = operation != Operation::Difference && purpose != Purpose::Count;
        let mut number = 0;
        while number < args.len() {
            let behind = args.len() - number - 1;
            if has_scores && behind >= self.inputs.len() && args.matches_keyword(number, "WEIGHTS")
            {
                for input in &mut self.inputs {
                    number += 1;
                    let weight = score::parse(&args[number]);
                    input.weight =
                        weight.ok_or(CommandError::text("ERR weight value is not a float"))?;
                }
            } else if has_scores && behind >= 1 && args.matches_keyword(number, "AGGREGATE") {
                number += 1;
                self.aggregate = parse_keyword(args, number, AGGREGATES)?;
            } else if purpose == Purpose::Reply && args.matches_keyword(number, "WITHSCORES") {
                self.scores = Scores::Shown;
            } else if purpose == Purpose::Count
                && behind >= 1
                && args.matches_keyword(number, "LIMIT")
            {
                number += 1;
                self.limit = parse_limit(&args[number], "ERR LIMIT can't be negative")?;
            } else {
                return Err(CommandError::Syntax);
            }
            number += 1;
        }
        Ok(())
    }

    /// Combines the sets into one, aggregating the weighted scores of each member.
    fn combine(
        self,
        cx: &mut Context<'_, '_>,
        operation: Operation,
    ) -> Result<SortedSet, CommandError> {
        let Request { mut sets, inputs, aggregate, .. } = self;
        // Group the weights by set, because a key may be given more than once.
        let mut weights = vec![Vec::new(); sets.len()];
        inputs.iter().for_each(|input| weights[input.place].push(input.weight));
        let places = sets.indexes_by_size();
        let mut combined = InsertionOrderedMap::default();
        match operation {
            Operation::Union => {
                for place in places {
                    sets.drain_set(cx, place, usize::MAX, |member, score| {
                        let row = combined.find(member);
                        let before = row.map(|row| combined.value_at(row));
                        let score = weights[place].iter().fold(before, |before, weight| {
                            let score = nan_to_zero(aggregate.weighted_score(*weight, score));
                            Some(aggregate.combine(before, score))
                        });
                        match (row, score.unwrap_or_default()) {
                            (Some(row), score) => combined.replace(row, score),
                            (None, score) => push_member(&mut combined, member, score),
                        }
                        ControlFlow::Continue(())
                    })?;
                }
            }
            Operation::Intersection => {
                sets.intersect(cx, usize::MAX, |member, scores| {
                    let inputs = places.iter().flat_map(|place| {
                        weights[*place].iter().map(|weight| (*weight, scores[*place]))
                    });
                    let score = inputs.fold(None, |before, (weight, score)| {
                        Some(aggregate.combine(before, aggregate.weighted_score(weight, score)))
                    });
                    push_member(&mut combined, member, score.unwrap_or_default());
                    ControlFlow::Continue(())
                })?;
            }
            // Nothing is left if the first set is also subtracted.
            Operation::Difference if inputs[1..].iter().any(|input| input.place == 0) => {}
            Operation::Difference => sets.subtract(cx, usize::MAX, |member, score| {
                push_member(&mut combined, member, score);
                ControlFlow::Continue(())
            })?,
        }
        Ok(combined.iter().collect())
    }
}

fn answer(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    operation: Operation,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let request = read(cx, args, 1, operation, Purpose::Reply)?;
    let scores = request.scores;
    show(request.combine(cx, operation)?.iter(), scores, reply);
    Ok(())
}

fn store(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    operation: Operation,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let combined = read(cx, args, 2, operation, Purpose::Store)?.combine(cx, operation)?;
    // The keyspace event is named after the command.
    let event = cx.spec.full_name;
    store_sorted_set_and_reply(cx, &args[1], &combined, event, reply)
}

/// `ZUNION numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE SUM | MIN | MAX | COUNT]
/// [WITHSCORES]`
fn zunion(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    answer(cx, args, Operation::Union, reply)
}

/// `ZINTER numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE SUM | MIN | MAX | COUNT]
/// [WITHSCORES]`
fn zinter(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    answer(cx, args, Operation::Intersection, reply)
}

/// `ZDIFF numkeys key [key …] [WITHSCORES]`
fn zdiff(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    answer(cx, args, Operation::Difference, reply)
}

/// `ZINTERCARD numkeys key [key …] [LIMIT limit]`
fn zintercard(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let request = read(cx, args, 1, Operation::Intersection, Purpose::Count)?;
    reply.unsigned_integer(request.sets.count_intersection(cx, request.limit)?);
    Ok(())
}

/// `ZUNIONSTORE destination numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE SUM | MIN |
/// MAX | COUNT]`
fn zunionstore(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    store(cx, args, Operation::Union, reply)
}

/// `ZINTERSTORE destination numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE SUM | MIN |
/// MAX | COUNT]`
fn zinterstore(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    store(cx, args, Operation::Intersection, reply)
}

/// `ZDIFFSTORE destination numkeys key [key …]`
fn zdiffstore(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    store(cx, args, Operation::Difference, reply)
}
