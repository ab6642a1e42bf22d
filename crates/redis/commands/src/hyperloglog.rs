//! Commands for HyperLogLogs, which are strings that estimate the number of distinct elements added
//! to them.
//!
//! Redis caches the estimate inside the value whenever `PFCOUNT` computes it. Reads never write
//! here, so the estimate of a large value is cached in memory instead.

use aryavarth::UnixMillis;
use aryavarth_acl::spec::{CommandProperties, arg};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, truncate_for_error};
use aryavarth_keyspace::handles::distinct_keys::DistinctKeys;
use aryavarth_keyspace::handles::string::StringAccessor;
use aryavarth_resp::{Args, Reply};
use aryavarth_types::hyperloglog::{DenseUpdate, HEADER, Header, HyperLogLog, Registers};

use super::definition::Command;

pub(super) const COMMANDS: &[Command] = &[
    Command::new("pfadd", pfadd)
        .arity(-2)
        .flags("write denyoom fast")
        .key(1, "RW insert")
        .docs(
            "Records items in a HyperLogLog, which estimates how many are distinct",
            "2.8.9",
            "O(N) for N items",
        )
        .arguments(&[arg::KEY, arg::string("element").optional().multiple()]),
    Command::new("pfcount", pfcount)
        .property(CommandProperties::REPLAYABLE)
        .arity(-2)
        .flags("readonly")
        .keys_in_range(1, -1, 1, "RW access")
        .docs(
            "Estimates how many distinct items some HyperLogLogs have recorded together",
            "2.8.9",
            "O(N) for N keys, each with 16384 registers",
        )
        .arguments(&[arg::KEYS]),
    Command::new("pfmerge", pfmerge)
        .arity(-2)
        .flags("write denyoom")
        .key(1, "RW access insert")
        .keys_in_range(2, -1, 1, "RO access")
        .docs(
            "Adds the items that other HyperLogLogs have recorded to the first one",
            "2.8.9",
            "O(N) for N keys, each with 16384 registers",
        )
        .arguments(&[arg::key("destkey", 0), arg::key("sourcekey", 1).multiple()]),
    Command::new("pfdebug", pfdebug)
        .arity(3)
        .flags("write denyoom admin")
        .key(2, "RW access")
        .docs(
            "Shows the registers or the encoding of a HyperLogLog, or makes it dense",
            "2.8.9",
            "O(1)",
        )
        .arguments(&[arg::string("subcommand"), arg::KEY]),
    Command::new("pfselftest", pfselftest).arity(1).flags("admin").docs(
        "Checks the HyperLogLog code against known counts",
        "2.8.9",
        "O(1)",
    ),
];

/// Number of elements that `PFSELFTEST` adds. Its estimates may be off by `LARGEST_DEVIATION`
/// percent, which is six standard deviations.
const TESTED_ELEMENTS: u64 = 100_000;
const LARGEST_DEVIATION: u64 = 5;
/// `PFADD` reads registers individually when adding at most this many elements. Adding more would
/// touch most of the value's chunks anyway.
const FEW_ELEMENTS: usize = 16;

/// Loads the HyperLogLog at `key`, together with its expiration time.
fn load(
    cx: &mut Context<'_, '_>,
    key: &[u8],
) -> Result<Option<(HyperLogLog, Option<UnixMillis>)>, CommandError> {
    let Some(value) = cx.string(key).value()? else { return Ok(None) };
    Ok(Some((HyperLogLog::new(value.bytes)?, value.expires_at)))
}

fn store(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    value: &HyperLogLog,
    expires_at: Option<UnixMillis>,
) -> CommandResult {
    cx.string(key).set(value.as_bytes(), expires_at, "pfadd")
}

/// Reads the HyperLogLog header, or returns `None` if the key does not exist.
fn header(string: &mut StringAccessor<'_, '_, '_>) -> Result<Option<Header>, CommandError> {
    if !string.exists() {
        return Ok(None);
    }
    Ok(Some(Header::new(&string.read(0..HEADER)?, string.len())?))
}

fn whole(string: &mut StringAccessor<'_, '_, '_>) -> Result<HyperLogLog, CommandError> {
    Ok(HyperLogLog::new(string.read(0..string.len())?)?)
}

/// `PFADD key [element [element …]]`
fn pfadd(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let elements = args.starting_at(2);
    let sparse_length = cx.config().hot_settings().hll_sparse_max_bytes();
    let is_changed = cx.string(&args[1]).modify(|string| {
        let is_changed = match header(string)? {
            Some(header) if header.is_dense() && elements.len() <= FEW_ELEMENTS => {
                add_in_place(string, header, elements)?
            }
            _ => add_to_whole(string, elements, sparse_length)?,
        };
        Ok((is_changed, is_changed.then_some("pfadd")))
    })?;
    reply.integer(i64::from(is_changed));
    Ok(())
}

/// Adds elements to a dense HyperLogLog. Returns whether it has changed.
fn add_in_place(
    string: &mut StringAccessor<'_, '_, '_>,
    header: Header,
    elements: Args<'_>,
) -> Result<bool, CommandError> {
    let mut is_changed = false;
    for update in elements.iter().map(DenseUpdate::for_element) {
        let mut bytes = string.read(update.byte_range())?;
        if update.apply(&mut bytes) {
            string.write(update.byte_range().start, &bytes)?;
            is_changed = true;
        }
    }
    if is_changed {
        // Write the header even if it is unchanged here, to invalidate any estimate that a Redis
        // replica has cached.
        string.write(0, &header.with_stale_estimate())?;
    }
    Ok(is_changed)
}

/// Adds elements by loading the whole HyperLogLog, or creating one. Returns whether it has changed.
fn add_to_whole(
    string: &mut StringAccessor<'_, '_, '_>,
    elements: Args<'_>,
    sparse_length: usize,
) -> Result<bool, CommandError> {
    let mut value = if string.exists() { whole(string)? } else { HyperLogLog::default() };
    let mut is_changed = !string.exists();
    let was_dense = value.is_dense();
    value.set_max_sparse_bytes(sparse_length);
    for element in elements.iter() {
        is_changed |= value.add(element)?;
    }
    if is_changed {
        value.invalidate_estimate();
        match was_dense {
            true => string.write(0, value.as_bytes())?,
            false => string.replace_contents(value.into_bytes()),
        }
    }
    Ok(is_changed)
}

/// `PFCOUNT key [key …]`
fn pfcount(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let estimate = if args.len() == 2 {
        let estimate = |string: &mut StringAccessor<'_, '_, '_>| {
            let Some(header) = header(string)? else { return Ok(0) };
            header.cached_estimate().map_or_else(|| Ok(whole(string)?.estimate_cardinality()?), Ok)
        };
        cx.string(&args[1]).with_random_access(|string| string.cardinality_or_compute(estimate))?
    } else {
        cx.enable_uncommitted_reads();
        let (registers, _) = merged(cx, args.starting_at(1))?;
        registers.estimate_cardinality()
    };
    reply.integer(estimate.cast_signed());
    Ok(())
}

/// Merges the registers of all `keys`, and also returns whether any of them uses the dense
/// encoding.
fn merged(cx: &mut Context<'_, '_>, keys: Args<'_>) -> Result<(Registers, bool), CommandError> {
    let mut registers = Registers::default();
    let mut is_dense = false;
    for key in DistinctKeys::from_keys(keys.iter()).keys {
        if let Some((value, _)) = load(cx, key)? {
            value.merge_into(&mut registers)?;
            is_dense |= value.is_dense();
        }
    }
    Ok((registers, is_dense))
}

/// `PFMERGE destkey [sourcekey [sourcekey …]]`
fn pfmerge(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (registers, is_dense) = merged(cx, args.starting_at(1))?;
    let (value, expires_at) = load(cx, &args[1])?.unzip();
    let mut value = value.unwrap_or_default();
    value.set_max_sparse_bytes(cx.config().hot_settings().hll_sparse_max_bytes());
    if is_dense {
        value.make_dense()?;
    }
    value.merge(&registers)?;
    value.invalidate_estimate();
    store(cx, &args[1], &value, expires_at.flatten())?;
    reply.ok();
    Ok(())
}

/// `PFDEBUG GETREG|DECODE|ENCODING|TODENSE key`
fn pfdebug(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Some((mut value, expires_at)) = load(cx, &args[2])? else {
        return Err(CommandError::text("ERR The specified key does not exist"));
    };
    let was_dense = value.is_dense();
    let becomes_dense = args.matches_keyword(1, "GETREG") || args.matches_keyword(1, "TODENSE");
    if becomes_dense && !was_dense {
        value.make_dense()?;
        store(cx, &args[2], &value, expires_at)?;
    }
    if args.matches_keyword(1, "GETREG") {
        let registers = value.registers()?;
        reply.array_header(registers.values().len());
        registers.values().iter().for_each(|value| reply.integer(i64::from(*value)));
    } else if args.matches_keyword(1, "TODENSE") {
        reply.integer(i64::from(!was_dense));
    } else if args.matches_keyword(1, "ENCODING") {
        reply.simple_string(if was_dense { "dense" } else { "sparse" });
    } else if args.matches_keyword(1, "DECODE") {
        let runs = value.format_sparse_runs()?;
        let runs = runs.ok_or(CommandError::text("ERR HLL encoding is not sparse"))?;
        reply.bulk(runs.as_bytes());
    } else {
        let name = truncate_for_error(&args[1]);
        return Err(CommandError::new(format!("ERR Unknown PFDEBUG subcommand '{name}'")));
    }
    Ok(())
}

/// `PFSELFTEST`, which checks that the sparse and dense encodings agree and that estimates are
/// close to the true count.
fn pfselftest(cx: &mut Context<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.offload_computation(reply, |reply| {
        let mut value = HyperLogLog::default();
        let mut dense = HyperLogLog::default();
        dense.make_dense()?;
        let mut checkpoint = 1;
        for number in 1..=TESTED_ELEMENTS {
            value.add(&number.to_le_bytes())?;
            dense.add(&number.to_le_bytes())?;
            if number < checkpoint {
                continue;
            }
            checkpoint *= 10;
            let estimate = value.registers()?.estimate_cardinality();
            if value.registers()? != dense.registers()? {
                return Err(CommandError::text("ERR TESTFAILED dense/sparse disagree"));
            }
            if estimate.abs_diff(number) > (number * LARGEST_DEVIATION).div_ceil(100) {
                return Err(CommandError::new(format!(
                    "ERR TESTFAILED Too big error. card:{number} abserr:{}",
                    estimate.abs_diff(number)
                )));
            }
        }
        reply.ok();
        Ok(())
    })
}
