//! `REPLACEDATA`: replaces all keys and functions in one step, for `aryavarth restore`.
//!
//! `ADD` takes encoded commands. If they exceed the limits of a request, `PART` sends their first bytes.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_acl::spec::arg;
use aryavarth_cluster::clock;
use aryavarth_connections::session::staging::Staging;
use aryavarth_data::error::{CommandError, CommandResult};
use aryavarth_data::{Data, Sender};
use aryavarth_resp::{Args, Reply};

use crate::command::Command;
use crate::replacement::{self, Loader, step};
use crate::run::ServerContext;
use crate::server::Server;

pub(crate) const COMMANDS: &[Command] = &[Command::new("replacedata", replace_data)
    .arity(-2)
    .writes_all_values()
    .flags("admin noscript no_multi")
    .docs(
        "Loads new data beside the old, and then replaces all keys and functions in one step",
        "7.4.0",
        "O(N) for N old and new keys",
    )
    .arguments(&[arg::one_of(
        "action",
        &[
            arg::token("begin", "BEGIN"),
            arg::string("bytes").token("PART"),
            arg::string("commands").token("ADD"),
            arg::token("commit", "COMMIT"),
            arg::token("abort", "ABORT"),
        ],
    )])];

/// How long `BEGIN` waits for the end of an earlier replacement.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum bytes of one `ADD` with its parts: the longest value, with its key and its encoding.
const MAX_COMMANDS: usize = aryavarth::limits::MAX_VALUE_LENGTH + (16 << 20);

const LONG_VALUE: CommandError = CommandError::text(
    "ERR A value of the new data needs more memory than is left for clients: raise maxmemory-clients",
);
const NOT_BEGUN: CommandError =
    CommandError::text("ERR No replacement is running on this connection: send REPLACEDATA BEGIN");

/// `REPLACEDATA BEGIN|PART bytes|ADD commands|COMMIT|ABORT`, and `STEP phase shard …` of another node.
fn replace_data(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let is = |word, length| args.is(1, word) && args.len() == length;
    if cx.session.sender() == Sender::Node && args.is(1, "STEP") && args.len() > 2 {
        let name = args[2].to_vec();
        let shards: Vec<Vec<u8>> = args.iter().skip(3).map(<[u8]>::to_vec).collect();
        return cx.offload_ok(reply, move |server| step::run_named(server, &name, &shards));
    }
    if is("BEGIN", 2) {
        return begin(cx, reply);
    }
    if is("PART", 3) || is("ADD", 3) {
        let (staging, bytes) = (cx.session.staging().cloned().ok_or(NOT_BEGUN)?, args[2].to_vec());
        let is_last = args.is(1, "ADD");
        return cx.offload_ok(reply, move |server| {
            staging.end_idle();
            let kept = keep_part(&server.data, &staging, &bytes);
            let outcome = kept.and_then(|()| if is_last { add(server, &staging) } else { Ok(()) });
            staging.begin_idle(clock::monotonic());
            outcome.inspect_err(|_| replacement::abort(server, &staging))
        });
    }
    if !is("COMMIT", 2) && !is("ABORT", 2) {
        return Err(CommandError::Syntax);
    }
    let staging = cx.session.take_staging().ok_or(NOT_BEGUN)?;
    if args.is(1, "ABORT") {
        return cx.offload_ok(reply, move |server| {
            replacement::abort(server, &staging);
            Ok(())
        });
    }
    cx.offload_ok(reply, move |server| {
        replacement::commit(server, &staging, || ())
            .inspect_err(|_| replacement::abort(server, &staging))
    })
}

fn begin(cx: &mut ServerContext<'_, '_>, reply: &mut Reply<'_>) -> CommandResult {
    if !cx.session.user().opens_all_keys() {
        return Err(CommandError::text("NOPERM REPLACEDATA needs permission for all keys"));
    }
    if cx.server().replica.refuses_writes() {
        return Err(CommandError::text(
            "READONLY The server is a replica: end that with `migrate finish` or REPLICAOF NO ONE",
        ));
    }
    if cx.session.staging().is_some_and(|staging| !staging.has_ended()) {
        return Err(CommandError::text("ERR A replacement is already running on this connection"));
    }
    let staging = replacement::new_staging();
    cx.session.begin_staging(Arc::clone(&staging));
    let deadline = clock::monotonic() + BUSY_TIMEOUT;
    let address = cx.session.client().origin().peer();
    cx.offload_ok(reply, move |server| {
        replacement::begin(server, &staging, || clock::monotonic() < deadline)?;
        tracing::info!(address, "restore started: clients can only read");
        staging.begin_idle(clock::monotonic());
        Ok(())
    })
}

fn keep_part(data: &Data, staging: &Staging, bytes: &[u8]) -> CommandResult {
    let kept = staging.parts_length();
    if kept + bytes.len() > MAX_COMMANDS {
        return Err(CommandError::text("ERR the commands of one REPLACEDATA ADD exceed 528 MiB"));
    }
    let limit = data.memory().budget(data.config().hot().clients_memory()).limit;
    // The first part has already passed the memory limit as a request.
    if kept > 0 && data.memory().total() + bytes.len() > limit {
        return Err(LONG_VALUE);
    }
    staging.keep_part(bytes, data.memory());
    Ok(())
}

fn add(server: &Arc<Server>, staging: &Staging) -> CommandResult {
    staging.load_parts(|bytes, database| {
        let mut loader = Loader::open(server, staging, *database)?;
        loader.add(&bytes, 0)?;
        drop(bytes);
        let refused = loader.flush(0).map_err(CommandError::because)?;
        *database = loader.database;
        refused.into_iter().next().map_or(Ok(()), |refused| Err(CommandError::new(refused.error)))
    })
}
