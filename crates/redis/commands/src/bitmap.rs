//! Bit operations on strings: `SETBIT`, `GETBIT`, `BITCOUNT`, `BITPOS`, `BITOP` and `BITFIELD`.

use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_acl::spec::flags::KeyFlags;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_keyspace::handles::distinct_keys::DistinctKeys;
use aryavarth_resp::{Args, Arguments, Reply};
use aryavarth_types::bitfield::{self, BitfieldAccess, BitfieldChange, BitfieldOperation};
use aryavarth_types::bits::{self, Bit, BitOperation, RangeUnit, Span};

use super::definition::Command;
use super::string::substrings::max_string_length;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("setbit", setbit)
        .arity(4)
        .flags("write denyoom")
        .key(1, "RW access update")
        .docs(
            "Writes one bit of a string, and returns the old bit",
            "2.2.0",
            "O(N) for N bytes of the string, or only of the chunks that it changes",
        )
        .arguments(&[arg::KEY, OFFSET, arg::integer("value")]),
    Command::new("getbit", getbit)
        .arity(3)
        .flags("readonly fast")
        .key(1, "RO access")
        .docs(
            "Reads one bit of a string",
            "2.2.0",
            "Reads one record: the string, or a chunk of it",
        )
        .arguments(&[arg::KEY, OFFSET]),
    Command::new("bitcount", bitcount)
        .arity(-2)
        .flags("readonly")
        .key(1, "RO access")
        .docs(
            "Counts the bits that are 1 in a string, or in a part of it",
            "2.6.0",
            "O(N) for N bytes of the string, or only of the chunks that it needs",
        )
        .arguments(&[
            arg::KEY,
            arg::block("index", &[arg::integer("start"), arg::integer("end"), UNIT]).optional(),
        ]),
    Command::new("bitpos", bitpos)
        .arity(-3)
        .flags("readonly")
        .key(1, "RO access")
        .docs(
            "Finds the offset of the first 0 or 1 among the bits of a string",
            "2.8.7",
            "O(N) for N bytes of the string, or only of the chunks that it needs",
        )
        .arguments(&[
            arg::KEY,
            arg::integer("bit"),
            arg::block("index", &[arg::integer("start"), END]).optional(),
        ]),
    Command::new("bitop", bitop)
        .arity(-4)
        .flags("write denyoom")
        .key(2, "OW update")
        .keys_in_range(3, -1, 1, "RO access")
        .counts_hits()
        .docs(
            "Combines strings bit by bit, and writes the result to a key",
            "2.6.0",
            "O(N) for N bytes of all strings",
        )
        .arguments(&[
            arg::one_of(
                "operation",
                &[
                    arg::token("and", "AND"),
                    arg::token("or", "OR"),
                    arg::token("xor", "XOR"),
                    arg::token("not", "NOT"),
                    arg::token("diff", "DIFF"),
                    arg::token("diff1", "DIFF1"),
                    arg::token("andor", "ANDOR"),
                    arg::token("one", "ONE"),
                ],
            ),
            arg::key("destkey", 0),
            arg::key("key", 1).multiple(),
        ]),
    Command::new("bitfield", bitfield)
        .arity(-2)
        .flags("write denyoom")
        .key(1, "RW access update variable_flags")
        .dynamic_key_flags(bitfield_flags)
        .docs(
            "Reads, writes and increments integers at bit offsets of a string",
            "3.2.0",
            "O(N) for N bytes of the string, or only of the chunks that it changes",
        )
        .arguments(&[arg::KEY, arg::one_of("operation", &[GET, WRITE]).optional().multiple()]),
    Command::new("bitfield_ro", bitfield_ro)
        .arity(-2)
        .flags("readonly fast")
        .key(1, "RO access")
        .docs(
            "Reads integers at bit offsets of a string",
            "6.0.0",
            "O(N) for N bytes of the string, or only of the chunks that it needs",
        )
        .arguments(&[arg::KEY, GET.optional().multiple().repeat_token()]),
];

const OFFSET: Argument = arg::integer("offset");
const ENCODING: Argument = arg::string("encoding");
const UNIT: Argument =
    arg::one_of("index_unit", &[arg::token("byte", "BYTE"), arg::token("bit", "BIT")])
        .optional()
        .since("7.0.0");
const GET: Argument = arg::block("encoding_offset", &[ENCODING, OFFSET]).token("GET");
const SET: Argument =
    arg::block("encoding_offset_value", &[ENCODING, OFFSET, arg::integer("value")]).token("SET");
const INCRBY: Argument =
    arg::block("encoding_offset_increment", &[ENCODING, OFFSET, arg::integer("increment")])
        .token("INCRBY");
const OVERFLOW: Argument = arg::one_of(
    "wrap_sat_fail",
    &[arg::token("wrap", "WRAP"), arg::token("sat", "SAT"), arg::token("fail", "FAIL")],
)
.token("OVERFLOW")
.optional();
const WRITE: Argument =
    arg::block("write", &[OVERFLOW, arg::one_of("write_operation", &[SET, INCRBY])]);
const END: Argument = arg::block("end_index", &[arg::integer("end"), UNIT]).optional();

/// `SETBIT key offset value`
fn setbit(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let offset = parse_within_max_length(cx, |longest| bits::parse_offset(&args[2], longest))?;
    let bit = bits::parse_bit(&args[3]).map_err(CommandError::from_reason)?;
    let place = (offset / 8) as usize;
    let old = cx.string(&args[1]).modify(|string| {
        let mut byte = string.read(place..place + 1)?;
        let is_behind = byte.is_empty();
        let old = bits::set_bit(&mut byte, offset % 8, bit);
        if old == bit && !is_behind {
            return Ok((old, None));
        }
        string.write(place, &byte)?;
        Ok((old, Some("setbit")))
    })?;
    reply.integer(old.to_i64());
    Ok(())
}

/// `GETBIT key offset`
fn getbit(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    // An offset beyond `max-value-length` cannot be written, but reading it is valid and yields 0.
    let most = cx.config().hot_settings().max_argument_length();
    let offset = bits::parse_offset(&args[2], most).map_err(CommandError::from_reason)?;
    let place = (offset / 8) as usize;
    let byte = |length: usize| place.min(length)..(place + 1).min(length);
    let bit = cx.string(&args[1]).read_range(byte, |byte| bits::get_bit(byte, offset % 8))?;
    reply.integer(bit.unwrap_or(Bit::Clear).to_i64());
    Ok(())
}

fn unit(word: Option<&[u8]>) -> Result<RangeUnit, CommandError> {
    match word {
        None => Ok(RangeUnit::Byte),
        Some(word) if word.eq_ignore_ascii_case(b"BYTE") => Ok(RangeUnit::Byte),
        Some(word) if word.eq_ignore_ascii_case(b"BIT") => Ok(RangeUnit::Bit),
        Some(_) => Err(CommandError::Syntax),
    }
}

/// `BITCOUNT key [start end [BYTE | BIT]]`
fn bitcount(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let span = match (args.get(2), args.get(3), args.get(5)) {
        (None, ..) => Span::ALL,
        (Some(start), Some(end), None) => {
            let start = parse_integer(start)?;
            let end = Some(parse_integer(end)?);
            Span { start, end, unit: unit(args.get(4))? }
        }
        _ => return Err(CommandError::Syntax),
    };
    let count = cx.string(&args[1]).count_bits(span)?;
    reply.integer(count.cast_signed());
    Ok(())
}

/// `BITPOS key bit [start [end [BYTE | BIT]]]`
fn bitpos(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let sought = bits::parse_bitpos_bit(&args[2]).map_err(CommandError::from_reason)?;
    if args.len() > 6 {
        return Err(CommandError::Syntax);
    }
    let mut span = Span::ALL;
    if let Some(start) = args.get(3) {
        span.start = parse_integer(start)?;
        span.unit = unit(args.get(5))?;
        span.end = args.get(4).map(parse_integer).transpose()?;
    }
    let position = cx.string(&args[1]).find_bit(sought, span)?;
    reply.integer(position.map_or(-1, u64::cast_signed));
    Ok(())
}

/// `BITOP operation destkey key [key …]`
fn bitop(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let operation =
        BitOperation::parse(&args[1], args.len() - 3).map_err(CommandError::from_reason)?;
    let target = &args[2];
    let sources = args.starting_at(3);
    let DistinctKeys { keys, places } = DistinctKeys::from_keys(sources.iter());
    let mut total = 0usize;
    let mut most = 0;
    for key in &keys {
        let length = cx.string(key).len()?;
        total = total.saturating_add(length);
        most = most.max(length);
    }
    let places = operation.deduplicate_operands(&places);
    // An empty result needs no size check, because it is not stored. It only causes the target key
    // to be removed.
    if most > 0 {
        cx.batch_limits().check_write(target, most)?;
    }
    cx.work_budget().declare_bytes_to_copy(total)?;
    let result = combine(cx, operation, &keys, &places)?;
    let length = result.len();
    if result.is_empty() {
        if cx.exists(target)? {
            cx.remove(target);
        }
    } else {
        cx.string(target).replace(result)?;
    }
    reply.unsigned_integer(length);
    Ok(())
}

/// Applies a bitwise operation to the strings at `keys`. `places` gives each operand's index into
/// `keys`.
fn combine(
    cx: &mut Context<'_, '_>,
    operation: BitOperation,
    keys: &[&[u8]],
    places: &[usize],
) -> Result<Vec<u8>, CommandError> {
    let mut values = Vec::with_capacity(keys.len());
    for key in keys {
        values.push(cx.string(key).value()?.map_or_else(Vec::new, |value| value.bytes));
    }
    let sources: Vec<&[u8]> = places.iter().map(|place| values[*place].as_slice()).collect();
    Ok(bits::apply_bit_operation(operation, &sources))
}

/// `BITFIELD key [GET type offset | [OVERFLOW …] SET type offset value | INCRBY type offset by …]`
fn bitfield(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let steps = parse_steps(cx, args, BitfieldAccess::ReadWrite)?;
    if !bitfield::has_writes(&steps) {
        return read_steps(cx, &args[1], &steps, reply);
    }
    let replies = cx.string(&args[1]).modify(|string| {
        let mut replies = Vec::with_capacity(steps.len());
        let mut event = None;
        for step in steps {
            let mut bytes = string.read(step.byte_range())?;
            let outcome = bitfield::apply_operations(&mut bytes, &[step.relative_to_first_byte()]);
            if outcome.change == BitfieldChange::Changed {
                string.write(step.byte_range().start, &bytes)?;
                event = Some("setbit");
            }
            replies.extend(outcome.replies);
        }
        Ok((replies, event))
    })?;
    answer_steps(&replies, reply);
    Ok(())
}

/// `BITFIELD_RO key [GET type offset …]`
fn bitfield_ro(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let steps = parse_steps(cx, args, BitfieldAccess::ReadOnly)?;
    read_steps(cx, &args[1], &steps, reply)
}

/// Returns the key flags for a `BITFIELD` call, which is read-only if all its operations are `GET`.
fn bitfield_flags(args: &dyn Arguments) -> KeyFlags {
    let mut index = 2;
    while index < args.count() {
        let word = args.argument(index);
        if word.eq_ignore_ascii_case(b"get") {
            index += 3;
        } else if word.eq_ignore_ascii_case(b"overflow") {
            index += 2;
        } else {
            return const { KeyFlags::parse("RW access update") };
        }
    }
    const { KeyFlags::parse("RO access") }
}

fn parse_steps(
    cx: &Context<'_, '_>,
    args: Args<'_>,
    access: BitfieldAccess,
) -> Result<Vec<BitfieldOperation>, CommandError> {
    let words: Vec<&[u8]> = args.starting_at(2).iter().collect();
    parse_within_max_length(cx, |longest| bitfield::parse(&words, longest, access))
}

/// Parses bit offsets and checks them against the maximum value length. If Redis would accept an
/// offset but it exceeds our `max-value-length` setting, the error reports that limit.
fn parse_within_max_length<T, E: std::fmt::Display>(
    cx: &Context<'_, '_>,
    parse: impl Fn(usize) -> Result<T, E>,
) -> Result<T, CommandError> {
    parse(max_string_length(cx)).map_err(|error| {
        match parse(cx.config().hot_settings().max_argument_length()) {
            Ok(_) => CommandError::from_reason(error).into_limit_error(),
            Err(error) => CommandError::from_reason(error),
        }
    })
}

fn read_steps(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    steps: &[BitfieldOperation],
    reply: &mut Reply<'_>,
) -> CommandResult {
    let parts: Vec<_> = steps.iter().map(BitfieldOperation::byte_range).collect();
    let numbers = cx.string(key).read_ranges(&parts, |number, bytes| {
        bitfield::run_read_operations(bytes, &[steps[number].relative_to_first_byte()])
    })?;
    answer_steps(&numbers.concat(), reply);
    Ok(())
}

fn answer_steps(numbers: &[Option<i64>], reply: &mut Reply<'_>) {
    reply.array_header(numbers.len());
    for number in numbers {
        reply.integer_or_null(*number);
    }
}
