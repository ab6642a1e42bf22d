//! Commands that add items to a Bloom filter and test for their membership.

use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Command, Reply, cmd};
use aryavarth_types::bloom::{Bloom, InsertOutcome, Parameters};

use super::{NOT_FOUND, TOO_LARGE, options};

/// `BF.ADD key item`
pub(super) fn add(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let outcomes = insert_all(cx, &args[1], Some(Parameters::default()), args.starting_at(2))?;
    reply.boolean(is_new(outcomes[0]).map_err(CommandError::text)?);
    Ok(())
}

/// `BF.MADD key item [item …]`
pub(super) fn madd(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    insert_all(cx, &args[1], Some(Parameters::default()), args.starting_at(2))
        .map(|it| show(it, reply))
}

/// `BF.INSERT key [CAPACITY n] [ERROR rate] [EXPANSION n] [NOCREATE] [NONSCALING] ITEMS item [item …]`
pub(super) fn insert(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let (if_missing, items) = options::parse_insert_options(args)?;
    insert_all(cx, &args[1], if_missing, items).map(|it| show(it, reply))
}

/// `BF.EXISTS key item`
pub(super) fn exists(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    find_all(cx, &args[1], args.starting_at(2)).map(|found| reply.boolean(found[0]))
}

/// `BF.MEXISTS key item [item …]`
pub(super) fn mexists(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let found = find_all(cx, &args[1], args.starting_at(2))?;
    reply.array_header(found.len());
    found.into_iter().for_each(|it| reply.boolean(it));
    Ok(())
}

/// Tests whether each item may be in the filter. As in Redis, a key of another type is treated as
/// an empty filter.
fn find_all(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    items: Args<'_>,
) -> Result<Vec<bool>, CommandError> {
    match cx.open_module_value::<Bloom>(key) {
        Ok((Some(filter), mut value)) => {
            items.iter().map(|it| filter.contains(&mut value, it)).collect()
        }
        Err(error) if !matches!(error, CommandError::WrongType) => Err(error),
        _ => Ok(vec![false; items.len()]),
    }
}

/// Inserts items and returns the outcome for each, stopping as soon as the filter is full.
fn insert_all(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    if_missing: Option<Parameters>,
    items: Args<'_>,
) -> Result<Vec<InsertOutcome>, CommandError> {
    let (found, mut value) = cx.open_module_value::<Bloom>(key)?;
    let (mut filter, created) = match found {
        Some(filter) => (filter, None),
        None => (Bloom::new(if_missing.ok_or(NOT_FOUND)?).ok_or(TOO_LARGE)?, if_missing),
    };
    let mut outcomes = Vec::with_capacity(items.len());
    for item in items.iter() {
        let outcome = filter.insert(&mut value, item)?;
        if outcome == InsertOutcome::Full {
            // When replaying a command, do not report a full filter as an error. The primary
            // rejected the same item, so no data is lost.
            outcomes.push(if value.is_replaying() { InsertOutcome::Present } else { outcome });
            break;
        }
        outcomes.push(outcome);
    }
    if outcomes.contains(&InsertOutcome::Added) {
        let added = items.iter().zip(&outcomes).filter(|(_, it)| **it == InsertOutcome::Added);
        value.save_and_replicate_as(&filter, "bf.add", || {
            vec![added.fold(addition(key, created), |command, (item, _)| command.arg(item))]
        })?;
    }
    Ok(outcomes)
}

/// Builds the command that replicates an insertion. The caller appends the items. If the insertion
/// created the filter, the command lists all of the filter's parameters explicitly, because a Redis
/// replica may have different defaults.
fn addition(key: &[u8], created: Option<Parameters>) -> Command {
    let Some(it) = created else { return cmd("BF.MADD").arg(key) };
    let insert = cmd("BF.INSERT").arg(key).arg("CAPACITY").number_arg(it.capacity);
    let insert = insert.arg("ERROR").arg(format!("{:?}", it.error_rate));
    let insert = insert.arg("EXPANSION").number_arg(it.expansion.into());
    if it.may_grow { insert.arg("ITEMS") } else { insert.arg("NONSCALING").arg("ITEMS") }
}

fn show(outcomes: Vec<InsertOutcome>, reply: &mut Reply<'_>) {
    reply.array_header(outcomes.len());
    for outcome in outcomes {
        match is_new(outcome) {
            Ok(is_new) => reply.boolean(is_new),
            Err(text) => reply.error(text),
        }
    }
}

fn is_new(outcome: InsertOutcome) -> Result<bool, &'static str> {
    match outcome {
        InsertOutcome::Added => Ok(true),
        InsertOutcome::Present => Ok(false),
        InsertOutcome::Full => Err("ERR non scaling filter is full"),
        InsertOutcome::TooLarge => {
            Err("ERR problem inserting into filter: it cannot grow further; use another key")
        }
    }
}
