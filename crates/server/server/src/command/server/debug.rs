//! The subset of `DEBUG` that client test suites rely on. It reveals nothing that other commands do
//! not.

mod populate;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth::ExpiredKeyRemovalMode;
use aryavarth_acl::spec::{CommandSpec, SpecialCommand};
use aryavarth_commands::help;
use aryavarth_keyspace::error::{CommandError, CommandResult, IN_TRANSACTION, truncate_for_error};
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_resp::{Args, Protocol, Reply};

use super::lifecycle;
use crate::command::Command;
use crate::run::ServerContext;

/// Maximum number of bytes of text that `DEBUG LOG` writes to the log.
const MAX_LOGGED: usize = 1024;
/// How often `DEBUG SLEEP` checks whether its client has disconnected.
const SLEEP_STEP: Duration = Duration::from_millis(100);

pub(crate) const COMMANDS: &[Command] = &[Command::new("debug", debug)
    .special_case(SpecialCommand::Debug)
    .arity(-2)
    .flags("admin noscript loading stale")
    .docs(
        "Has aids for the tests of clients; DEBUG HELP lists them",
        "1.0.0",
        "See each subcommand",
    )];

/// The unsupported `DEBUG` subcommands, which crash Redis or inspect and modify its internals.
const INTERNAL: &str = "\
    aof-flush-sleep assert change-repl-id client-enforce-reply-list client-eviction clusterlink \
    config-rewrite-force-all crash-and-recover dict-resizing digest digest-value \
    drop-cluster-packet-filter htstats htstats-key jmap leak listpack mallctl mallctl-str oom panic \
    pause-cron quicklist quicklist-packed-threshold replicate replybuffer restart sdslen \
    segfault set-disable-deny-scripts set-skip-checksum-validation stringmatch-len stringmatch-test \
    structsize ziplist";

const DISABLED: CommandError = CommandError::text(
    "ERR DEBUG command not allowed. The option enable-debug-command forbids it for this client.",
);

/// `DEBUG subcommand [arg …]`
fn debug(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let config = cx.server().config.snapshot();
    if !cx.session.client().origin().is_allowed_by(config.enable_debug_command) {
        return Err(DISABLED);
    }
    let subcommand = args[1].to_ascii_lowercase();
    match (subcommand.as_slice(), args.len()) {
        (b"sleep", 3) => sleep(cx, &args[2], reply),
        (b"object", 3) => show_object(cx, &args[2], reply),
        (b"populate", 3..=5) => populate::run(cx, args, reply),
        (b"set-active-expire", 3) => set_removal(cx, &args[2], reply),
        (b"protocol", 3) => show_type(&args[2], reply),
        (b"error", 3) => Err(CommandError::new(String::from_utf8_lossy(&args[2]))),
        (b"log", 3) => {
            let text = String::from_utf8_lossy(&args[2][..args[2].len().min(MAX_LOGGED)]);
            tracing::info!(text = &*text, "DEBUG LOG");
            reply.ok();
            Ok(())
        }
        // Like `SAVE`, this waits for pending writes, which would deadlock inside a transaction.
        (b"reload" | b"loadaof", 2) if cx.mode == CommandMode::Transaction => Err(IN_TRANSACTION),
        (b"reload" | b"loadaof", 2) => lifecycle::save(cx, args, reply),
        (b"help", 2) => {
            help::write_help(reply, "DEBUG", HELP);
            Ok(())
        }
        (subcommand, _) => Err(refusal(subcommand, &args[1])),
    }
}

/// Returns whether the request is a `DEBUG` subcommand that writes keys from a background job.
pub(crate) fn writes_keys(spec: &CommandSpec, args: Args<'_>) -> bool {
    spec.special == SpecialCommand::Debug && args.matches_keyword(1, "POPULATE")
}

fn refusal(subcommand: &[u8], given: &[u8]) -> CommandError {
    if INTERNAL.split(' ').any(|internal| internal.as_bytes() == subcommand) {
        let given = truncate_for_error(given);
        return CommandError::new(format!(
            "ERR DEBUG {given} is not supported by this server. Try DEBUG HELP."
        ));
    }
    CommandError::wrong_subcommand("DEBUG", given)
}

/// `DEBUG SLEEP seconds`: sleeps in a job, so that `SLOWLOG` and `LATENCY` record the delay.
fn sleep(cx: &mut ServerContext<'_, '_>, seconds: &[u8], reply: &mut Reply<'_>) -> CommandResult {
    let seconds = std::str::from_utf8(seconds).ok().and_then(|text| text.parse().ok());
    let span = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    // A transaction would sleep while it holds the lock of a write queue.
    let mut left = span.filter(|_| cx.mode == CommandMode::Single).unwrap_or_default();
    let client = Arc::clone(cx.session.client().flags());
    cx.offload_and_reply_ok(reply, move |server| {
        while !left.is_zero() && !client.killed.load(Ordering::Relaxed) {
            let step = left.min(SLEEP_STEP);
            if server.data.shutdown_signal().wait_timeout(step) {
                break;
            }
            left = left.saturating_sub(step);
        }
        Ok(())
    })
}

/// `DEBUG OBJECT key`: describes a value in Redis's format. The memory address and LRU fields are
/// constants.
fn show_object(cx: &mut ServerContext<'_, '_>, key: &[u8], reply: &mut Reply<'_>) -> CommandResult {
    cx.data_context().switch_to_key_queue(key);
    let encoding = cx.data_context().key(key).encoding()?.ok_or(CommandError::NoSuchKey)?;
    let length = cx.data_context().key(key).serialized_length()?.ok_or(CommandError::NoSuchKey)?;
    reply.simple_string(&format!(
        "Value at:0x0 refcount:1 encoding:{encoding} serializedlength:{length} lru:0 \
         lru_seconds_idle:0"
    ));
    Ok(())
}

/// `DEBUG SET-ACTIVE-EXPIRE 0|1`: pauses or resumes the background removal of expired keys. While
/// it is paused, they still count toward `DBSIZE`.
fn set_removal(
    cx: &mut ServerContext<'_, '_>,
    word: &[u8],
    reply: &mut Reply<'_>,
) -> CommandResult {
    let removal = match word {
        b"0" => ExpiredKeyRemovalMode::Paused,
        b"1" => ExpiredKeyRemovalMode::Running,
        _ => return Err(CommandError::NotAnInteger),
    };
    cx.server().data.set_expired_key_removal(removal);
    reply.ok();
    Ok(())
}

/// `DEBUG PROTOCOL type`: replies with an example of the given RESP type.
fn show_type(name: &[u8], reply: &mut Reply<'_>) -> CommandResult {
    const NUMBER: &[u8] = b"1234567999999999999999999999999999999";
    let is_newer = reply.protocol() == Protocol::Three;
    match name.to_ascii_lowercase().as_slice() {
        b"string" => reply.bulk(b"Hello World"),
        b"integer" => reply.integer(12345),
        // The value is computed because Clippy would flag the literal 3.141 as an approximation of
        // π.
        b"double" => reply.double(f64::from(3141) / 1000.0),
        b"null" => reply.null(),
        b"array" => {
            reply.array_header(3);
            (0..3).for_each(|number| reply.integer(number));
        }
        b"set" => {
            reply.set_header(3);
            (0..3).for_each(|number| reply.integer(number));
        }
        b"map" => {
            reply.map_header(3);
            for number in 0..3 {
                reply.integer(number);
                reply.boolean(number == 1);
            }
        }
        b"attrib" => {
            if is_newer {
                reply.buffer().extend_from_slice(b"|1\r\n");
                reply.bulk(b"key-popularity");
                reply.array_header(2);
                reply.bulk(b"key:123");
                reply.integer(90);
            }
            reply.bulk(b"Some real reply following the attribute");
        }
        b"push" if !is_newer => {
            return Err(CommandError::text("ERR RESP2 is not supported by this command"));
        }
        b"push" => {
            reply.push_header(2);
            reply.bulk(b"server-cpu-usage");
            reply.integer(42);
            reply.bulk(b"Some real reply following the push reply");
        }
        b"bignum" if is_newer => {
            let out = reply.buffer();
            out.push(b'(');
            out.extend_from_slice(NUMBER);
            out.extend_from_slice(b"\r\n");
        }
        b"bignum" => reply.bulk(NUMBER),
        b"true" => reply.boolean(true),
        b"false" => reply.boolean(false),
        b"verbatim" => reply.verbatim("This is a verbatim\nstring"),
        _ => {
            return Err(CommandError::text(
                "ERR Wrong protocol type name. Please use one of the following: \
                 string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
            ));
        }
    }
    Ok(())
}

const HELP: &[(&str, &str)] = &[
    ("ERROR <text>", "Replies with the text as an error"),
    ("LOG <text>", "Writes the text to the server's log"),
    ("OBJECT <key>", "Shows the encoding of a value, and its length in an RDB file"),
    (
        "POPULATE <count> [<prefix> [<size>]]",
        "Creates the strings key:0, key:1 and so on, unless they exist",
    ),
    (
        "PROTOCOL (ATTRIB | ARRAY | BIGNUM | DOUBLE | FALSE | INTEGER | MAP | NULL | PUSH | SET | \
         STRING | TRUE | VERBATIM)",
        "Sends an example of this kind of reply",
    ),
    ("RELOAD", "Writes a checkpoint, as SAVE does; the data is on disk already"),
    ("SET-ACTIVE-EXPIRE (0 | 1)", "With 0, expired keys stay in DBSIZE; 1 removes them again"),
    ("SLEEP <seconds>", "Delays only this connection, also for a fraction of a second"),
];
