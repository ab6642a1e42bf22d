//! `KEYS` and `SCAN`.
//!
//! A `SCAN` cursor encodes a [`ScanPosition`]. A key that exists throughout a scan is returned at
//! least once. Inside a transaction, the call with cursor 0 also returns uncommitted keys, and no
//! call returns keys that the transaction has removed. In a cluster, a scan covers the command's
//! [`KeyScope`].
//!
//! Each store orders its keys differently, so a cursor also carries a tag. On a replicated server,
//! where a client may reach another node at any time, the tag identifies the node. In a sharded
//! cluster, it identifies the set of shards, so that a scan cannot silently continue without one of
//! them.

use aryavarth::ScanPosition;
use aryavarth_acl::spec::{CommandProperties, SpecialCommand, arg};
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_keyspace::handles::all_keys::{
    self, CorruptionPolicy, KeyScanRequest, POSITION_BITS, TypeFilter,
};
use aryavarth_keyspace::scope::KeyScope;
use aryavarth_keyspace::{Context, ReadPreference};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::types::ValueType;

use crate::definition::Command;
use crate::element_scan::parse_cursor;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("keys", keys)
        .special_case(SpecialCommand::Keys)
        .property(CommandProperties::MAY_TAKE_LONG)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(2)
        .flags("readonly")
        .categories("keyspace dangerous")
        .keyspace_wide()
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"])
        .docs(
            "Lists the keys of the database whose names fit a pattern",
            "1.0.0",
            "O(N) for N keys of the database, whose names are read from the log",
        )
        .arguments(&[arg::pattern("pattern")]),
    Command::new("scan", scan)
        .special_case(SpecialCommand::Scan)
        .property(CommandProperties::MAY_TAKE_LONG)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(-2)
        .flags("readonly")
        .keyspace_wide()
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"])
        .docs("Lists the next page of keys, from a cursor", "2.8.0", "O(N) for a COUNT of N")
        .arguments(&[
            arg::integer("cursor"),
            arg::MATCH,
            arg::COUNT,
            arg::string("type").token("TYPE").optional().since("6.0.0"),
            arg::token("strict", "STRICT").optional(),
        ]),
];

/// The default value of the `COUNT` option, as in Redis.
const DEFAULT_COUNT: usize = 10;

const MARKS: u64 = u16::MAX as u64;

const CURSOR_OF_OTHER_NODE: CommandError =
    CommandError::text("ERR invalid cursor: another node has returned it");
const CURSOR_OF_OTHER_SHARDS: CommandError = CommandError::text(
    "TRYAGAIN The shards of this node changed during the scan; try again from cursor 0",
);

/// `KEYS pattern`
fn keys(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    all_keys::reply_with_matching_keys(cx, &args[1], reply)
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [STRICT]`
fn scan(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let cursor = parse_cursor(&args[1])?;
    let mut asked = parse_options(args)?;
    let scope = cx.key_scope_for_pattern(asked.pattern.as_deref().unwrap_or(b"*"))?;
    let mark = mark(cx, &scope);
    asked.from = position(cx, cursor, mark)?;
    asked.cursor_base = mark << POSITION_BITS;
    all_keys::reply_with_scan_page(cx, scope, asked, reply)
}

/// Returns the tag embedded in `SCAN` cursors to identify the node or shards that issued them. It
/// is 0 on a standalone server.
fn mark(cx: &Context<'_, '_>, scope: &KeyScope) -> u64 {
    if cx.caller.flags.restricted_scope().is_some() {
        // Do not tag the cursor here, because the node that forwarded this request adds its own
        // tag.
        return 0;
    }
    let named = cx.node_id_in_replicated_mode().map(|node| node.0).or_else(|| scope.fingerprint());
    named.map_or(0, |number| number % MARKS + 1)
}

/// Returns the position at which a scan resumes for the given cursor.
fn position(cx: &Context<'_, '_>, cursor: u64, mark: u64) -> Result<ScanPosition, CommandError> {
    if mark == 0 || cursor >> POSITION_BITS == mark {
        // A cursor from another server may be past the end.
        let position = ScanPosition::from_number(cursor - (mark << POSITION_BITS));
        return Ok(position.unwrap_or(ScanPosition::LAST));
    }
    match cx.caller.reads {
        _ if cursor != 0 && cx.is_sharded() => Err(CURSOR_OF_OTHER_SHARDS),
        // The cursor came from another node. Return an error instead of restarting the scan,
        // because a client that alternates between followers would restart forever.
        ReadPreference::Replicas { .. } if cursor != 0 => Err(CURSOR_OF_OTHER_NODE),
        // Restart the scan after a failover, which is safe because `SCAN` may return duplicates.
        _ => Ok(ScanPosition::START),
    }
}

fn parse_options(args: Args<'_>) -> Result<KeyScanRequest, CommandError> {
    let mut asked = KeyScanRequest {
        from: ScanPosition::START,
        count: DEFAULT_COUNT,
        pattern: None,
        types: TypeFilter::All,
        on_corruption: CorruptionPolicy::Skip,
        cursor_base: 0,
    };
    let mut number = 2;
    while number < args.len() {
        if args.matches_keyword(number, "STRICT") {
            asked.on_corruption = CorruptionPolicy::Fail;
            number += 1;
            continue;
        }
        let Some(value) = args.get(number + 1) else { return Err(CommandError::Syntax) };
        if args.matches_keyword(number, "COUNT") {
            let count = parse_integer(value)?;
            asked.count = usize::try_from(count).map_err(|_| CommandError::Syntax)?;
            if asked.count == 0 {
                return Err(CommandError::Syntax);
            }
        } else if args.matches_keyword(number, "MATCH") {
            asked.pattern = Some(value.to_vec());
        } else if args.matches_keyword(number, "TYPE") {
            asked.types = ValueType::from_name(value).map_or(TypeFilter::None, TypeFilter::One);
        } else {
            return Err(CommandError::Syntax);
        }
        number += 2;
    }
    Ok(asked)
}
