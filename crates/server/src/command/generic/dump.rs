//! `DUMP` and `RESTORE`: values in the form in which Redis exchanges them.

use aryavarth::{UnixMillis, ValueTag};
use aryavarth_topology::block::{self, LargePart};

use crate::clients::memory::Charge;
use crate::command::definition::Command;
use crate::data::context::{Context, Value};
use crate::data::restored_parts::{restore_element, restore_root};
use crate::error::{CommandError, CommandResult, whole};
use crate::resp::{Args, Reply};
use crate::spec::arg;
use crate::value::rdb::{self, DumpError};
use crate::value::time_to_live::{self, Base};
use crate::value::types;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("dump", dump)
        .arity(2)
        .readonly()
        .key(1, "RO access")
        .tips(&["nondeterministic_output"])
        .docs(
            "Return a serialized version of the value stored at the specified key.",
            "2.6.0",
            "O(1) to access the key and additional O(N*M) to serialize it, where N is the \
             number of Redis objects composing the value and M their average size. For small \
             string values the time complexity is thus O(1)+O(1*M) where M is small, so simply \
             O(1).",
        )
        .arguments(&[arg::key("key", 0)]),
    Command::new("restore", restore)
        .arity(-4)
        .write()
        .denyoom()
        .categories("keyspace dangerous")
        .key(1, "OW update")
        .docs(
            "Create a key using the provided serialized value, previously obtained using DUMP.",
            "2.6.0",
            "O(1) to create the new key and additional O(N*M) to reconstruct the serialized \
             value, where N is the number of Redis objects composing the value and M their \
             average size. For small string values the time complexity is thus O(1)+O(1*M) \
             where M is small, so simply O(1). However for sorted set values the complexity is \
             O(N*M*log(N)) because inserting values into sorted sets is O(log(N)).",
        )
        .arguments(&[
            arg::key("key", 0),
            arg::integer("ttl"),
            arg::string("serialized-value"),
            arg::token("replace", "REPLACE").optional().since("3.0.0"),
            arg::token("absttl", "ABSTTL").optional().since("5.0.0"),
            arg::integer("seconds").token("IDLETIME").optional().since("5.0.0"),
            arg::integer("frequency").token("FREQ").optional().since("5.0.0"),
        ]),
];

/// The length of an element in a payload, about.
const BYTES_OF_ELEMENT: usize = 16;
/// Maximum memory for a value that is unpacked on the worker, in bytes.
const MAX_UNPACKED_ON_WORKER: usize = 1 << 20;

/// `DUMP key`
fn dump(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.key(&args[1]).show_dump(reply)
}

/// What the options of `RESTORE` ask for.
struct Options {
    replace: bool,
    base: Base,
}

/// `RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`: the last two
/// are checked, and forgotten.
fn restore(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let options = parse(args)?;
    let key = &args[1];
    let part = block::open_part(&args[3]).transpose();
    let part = part.map_err(|_| CommandError::because(DumpError::VersionOrChecksum))?;
    if let Some(LargePart::Element(value)) = &part {
        restore_element(cx, key, value.as_deref())?;
        reply.ok();
        return Ok(());
    }
    // A long payload would delay the other clients of this thread.
    cx.work().expect_elements((args[3].len() / BYTES_OF_ELEMENT) as u64)?;
    if !options.replace && cx.exists(key)? {
        return Err(CommandError::text("BUSYKEY Target key name already exists."));
    }
    let amount = whole(&args[2])?;
    let deadline = time_to_live::of_restored(amount, options.base, cx.beginning())
        .map_err(CommandError::because)?;
    let expires_at = deadline.map(|at| UnixMillis(at.unsigned_abs()));
    if let Some(LargePart::Root(tag, root)) = part {
        restore_root(cx, key, Value { bytes: root, tag, expires_at })?;
        reply.ok();
        return Ok(());
    }
    let mut charge = cx.server().charge();
    let (tag, bytes) = unpack(cx, &args[3], &mut charge)?;
    match expires_at {
        // Nothing comes of it, so nothing is written unless there is something to take away.
        Some(at) if at <= cx.now() && !cx.exists(key)? => {}
        _ => cx.key(key).replace(&Value { bytes, tag, expires_at })?,
    }
    reply.ok();
    Ok(())
}

/// The value of a payload, as it is stored. The command line sends collections as they were stored.
fn unpack(
    cx: &mut Context<'_, '_>,
    payload: &[u8],
    charge: &mut Charge<'_>,
) -> Result<(ValueTag, Vec<u8>), CommandError> {
    let unpacked = match block::open_value(payload) {
        None => decode(cx, payload, charge)?,
        Some(Err(_)) => return Err(CommandError::because(DumpError::VersionOrChecksum)),
        // The elements of a large collection are not in the payload.
        Some(Ok((tag, bytes))) => types::is_valid(tag, &bytes).then_some((tag, bytes)),
    };
    unpacked.ok_or_else(|| CommandError::because(DumpError::Format))
}

/// The value of a payload of Redis. A short payload can have many elements; then the command runs on
/// another thread.
fn decode(
    cx: &mut Context<'_, '_>,
    payload: &[u8],
    charge: &mut Charge<'_>,
) -> Result<Option<(ValueTag, Vec<u8>)>, CommandError> {
    let longest = cx.server().config.hot().max_value_length();
    let (mut most, mut needed) = (MAX_UNPACKED_ON_WORKER, 0);
    loop {
        let decoded = rdb::decode_charged(payload, longest, &mut |bytes| {
            needed += bytes;
            needed <= most && charge.take(bytes)
        });
        if decoded == Err(DumpError::Memory) && needed > most {
            cx.work().expect_elements((needed / BYTES_OF_ELEMENT) as u64)?;
            (most, needed) = (usize::MAX, 0);
            continue;
        }
        return decoded.map(types::pack).map_err(CommandError::because);
    }
}

fn parse(args: Args<'_>) -> Result<Options, CommandError> {
    let mut options = Options { replace: false, base: Base::Now };
    let (mut idle, mut frequency) = (None, None);
    let mut number = 4;
    while number < args.len() {
        let has_value = number + 1 < args.len();
        if args.is(number, "REPLACE") {
            options.replace = true;
        } else if args.is(number, "ABSTTL") {
            options.base = Base::Epoch;
        } else if args.is(number, "IDLETIME") && has_value && frequency.is_none() {
            number += 1;
            idle =
                Some(within(&args[number], i64::MAX, "ERR Invalid IDLETIME value, must be >= 0")?);
        } else if args.is(number, "FREQ") && has_value && idle.is_none() {
            number += 1;
            let text = "ERR Invalid FREQ value, must be >= 0 and <= 255";
            frequency = Some(within(&args[number], 255, text)?);
        } else {
            return Err(CommandError::Syntax);
        }
        number += 1;
    }
    Ok(options)
}

fn within(word: &[u8], most: i64, refusal: &'static str) -> Result<i64, CommandError> {
    let number = whole(word)?;
    if (0..=most).contains(&number) { Ok(number) } else { Err(CommandError::text(refusal)) }
}
