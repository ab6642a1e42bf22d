//! Commands that create, inspect, dump and load a whole Bloom filter.
//!
//! A `BF.SCANDUMP` cursor of 0 refers to the filter's metadata. Any other cursor is a byte offset
//! into the filter's bit arrays, plus one.

use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Protocol, Reply, cmd};
use aryavarth_types::bloom::Bloom;
use aryavarth_types::integer::parse_i64;
use aryavarth_types::module::{DataType, ModuleBody};

use super::{NOT_FOUND, TOO_LARGE, options};

/// Maximum length of a chunk returned by `BF.SCANDUMP`, in bytes.
const PIECE: usize = 16 << 20;

const BAD_DATA: CommandError = CommandError::text("ERR received bad data");

/// `BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]`
pub(super) fn reserve(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let key = &args[1];
    let it = options::parse_reserve_options(args)?;
    let (None, value) = cx.open_module_value::<Bloom>(key)? else {
        return Err(CommandError::text("ERR item exists"));
    };
    value.save_and_replicate_as(&Bloom::new(it).ok_or(TOO_LARGE)?, "bf.reserve", || {
        let reserve =
            cmd("BF.RESERVE").arg(key).arg(format!("{:?}", it.error_rate)).number_arg(it.capacity);
        match it.may_grow || it.expansion == 0 {
            true => vec![reserve.arg("EXPANSION").number_arg(it.expansion.into())],
            false => vec![reserve.arg("NONSCALING")],
        }
    })?;
    reply.ok();
    Ok(())
}

/// `BF.CARD key`
pub(super) fn card(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let (filter, _) = cx.open_module_value::<Bloom>(&args[1])?;
    reply.integer(filter.map_or(0, |it| it.item_count().cast_signed()));
    Ok(())
}

/// `BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]`
pub(super) fn info(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::WrongArguments("bf.info"));
    }
    let filter = cx.open_module_value::<Bloom>(&args[1])?.0.ok_or(NOT_FOUND)?;
    let mut figures = vec![
        ("CAPACITY", "Capacity", Some(filter.capacity().cast_signed())),
        ("SIZE", "Size", Some(filter.redis_memory_usage() as i64)),
        ("FILTERS", "Number of filters", Some(filter.layer_count() as i64)),
        ("ITEMS", "Number of items inserted", Some(filter.item_count().cast_signed())),
        ("EXPANSION", "Expansion rate", filter.expansion().map(i64::from)),
    ];
    figures.retain(|(option, ..)| args.len() == 2 || args.matches_keyword(2, option));
    match figures[..] {
        [] => return Err(CommandError::text("Invalid information value")),
        [(.., number)] if reply.protocol() == Protocol::Two => {
            reply.array_header(1);
            reply.integer_or_null(number);
        }
        _ => {
            reply.map_header(figures.len());
            for (_, name, number) in figures {
                reply.simple_string(name);
                reply.integer_or_null(number);
            }
        }
    }
    Ok(())
}

/// `BF.SCANDUMP key iterator`
pub(super) fn scandump(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let (Some(filter), mut value) = cx.open_module_value::<Bloom>(&args[1])? else {
        return Err(NOT_FOUND);
    };
    let cursor =
        parse_i64(&args[2]).ok_or(CommandError::text("Second argument must be numeric"))?;
    let rest = usize::try_from(cursor).ok().and_then(|it| filter.rest_of_layer(it.checked_sub(1)?));
    let (next, piece) = match rest {
        Some(rest) => {
            let length = rest.len().min(PIECE);
            (rest.start + length + 1, value.read_bytes(rest.start, length)?)
        }
        None if cursor == 0 => (1, filter.encode()),
        None => (0, Vec::new()),
    };
    reply.array_header(2);
    reply.unsigned_integer(next);
    reply.bulk(&piece);
    Ok(())
}

/// `BF.LOADCHUNK key iterator data`, where `iterator` is the cursor that `BF.SCANDUMP` returned
/// with the chunk.
pub(super) fn loadchunk(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    const EVENT: &str = "bf.loadchunk";
    let key = &args[1];
    let piece = &args[3];
    let cursor =
        parse_i64(&args[2]).ok_or(CommandError::text("ERR Second argument must be numeric"))?;
    match cx.open_module_value::<Bloom>(key)? {
        (Some(filter), mut value) => {
            let at = start_of_piece(&filter, cursor, piece.len())?;
            value.write(at, piece)?;
            value.save_and_replicate_as(&filter, EVENT, || {
                vec![Bloom::build_loadchunk_command(key, at, piece)]
            })?;
        }
        (None, value) if cursor == 1 => {
            let filter = Bloom::decode(piece).ok_or(BAD_DATA)?;
            value.save_and_replicate_as(&filter, EVENT, || {
                vec![Bloom::create_command(key, piece)]
            })?;
        }
        (None, _) => return Err(NOT_FOUND),
    }
    reply.ok();
    Ok(())
}

/// Returns the offset in the filter's raw bytes at which a dumped chunk of `length` bytes starts.
/// The chunk must not span layers.
fn start_of_piece(filter: &Bloom, cursor: i64, length: usize) -> Result<usize, CommandError> {
    let cursor = usize::try_from(cursor).ok().filter(|it| *it >= length.max(1)).ok_or(BAD_DATA)?;
    match cursor.checked_sub(length + 1).and_then(|at| filter.rest_of_layer(at)) {
        Some(rest) if length <= rest.len() => Ok(rest.start),
        Some(_) => Err(CommandError::text("ERR invalid chunk - Too big for current filter")),
        None => Err(CommandError::text("ERR invalid offset - no link found")),
    }
}
