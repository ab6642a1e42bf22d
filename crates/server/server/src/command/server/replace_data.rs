//! `REPLACEDATA`, which `aryavarth restore` uses to replace all keys and functions atomically.
//!
//! `ADD` loads encoded commands into the new dataset. If they exceed the request size limits, the
//! leading bytes can be sent first with `PART`. Any failed command aborts the replacement. `TRY`
//! works like `ADD`, except that it reports the database, key and error of each command that fails
//! permanently, so that the client can list or skip those keys.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_acl::spec::{CommandProperties, arg};
use aryavarth_base::clock;
use aryavarth_connections::session::staging::StagedDataset;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::{Data, RequestOrigin};
use aryavarth_resp::{Args, Reply};
use aryavarth_topology::Database;

use crate::command::Command;
use crate::replacement::{self, StagingLoader, step};
use crate::run::ServerContext;
use crate::server::Server;

pub(crate) const COMMANDS: &[Command] = &[Command::new("replacedata", replace_data)
    .property(CommandProperties::SENT_BY_NODES)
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
            arg::string("tried-commands").token("TRY"),
            arg::token("commit", "COMMIT"),
            arg::token("abort", "ABORT"),
        ],
    )])];

/// How long `REPLACEDATA BEGIN` waits for an earlier replacement to finish.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum size, in bytes, of one `REPLACEDATA ADD` together with the `PART`s that precede it. This
/// is enough for the largest possible value, plus its key and encoding overhead.
const MAX_COMMANDS: usize = aryavarth::limits::MAX_VALUE_LENGTH + (16 << 20);

const LONG_VALUE: CommandError = CommandError::text(
    "ERR A value of the new data needs more memory than is left for clients: raise maxmemory-clients",
);
const NOT_BEGUN: CommandError =
    CommandError::text("ERR No replacement is running on this connection: send REPLACEDATA BEGIN");

/// `REPLACEDATA BEGIN|PART bytes|ADD commands|TRY commands|COMMIT|ABORT`. Other nodes also send the
/// internal form `STEP phase shard …`.
fn replace_data(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let is = |word, length| args.matches_keyword(1, word) && args.len() == length;
    if cx.session.request_origin() == RequestOrigin::Node
        && args.matches_keyword(1, "STEP")
        && args.len() > 2
    {
        let name = args[2].to_vec();
        let shards: Vec<Vec<u8>> = args.iter().skip(3).map(<[u8]>::to_vec).collect();
        return cx.offload_and_reply_ok(reply, move |server| {
            step::run_requested_step(server, &name, &shards)
        });
    }
    if is("BEGIN", 2) {
        return begin(cx, reply);
    }
    for (word, action) in [("PART", Action::Part), ("ADD", Action::Add), ("TRY", Action::Try)] {
        if is(word, 3) {
            return receive(cx, action, args[2].to_vec(), reply);
        }
    }
    if !is("COMMIT", 2) && !is("ABORT", 2) {
        return Err(CommandError::Syntax);
    }
    let staging = cx.session.take_staged_dataset().ok_or(NOT_BEGUN)?;
    if args.matches_keyword(1, "ABORT") {
        return cx.offload_and_reply_ok(reply, move |server| {
            replacement::abort(server, &staging);
            Ok(())
        });
    }
    cx.offload_and_reply_ok(reply, move |server| {
        replacement::commit(server, &staging, || ())
            .map_err(CommandError::from)
            .inspect_err(|_| replacement::abort(server, &staging))
    })
}

/// The `REPLACEDATA` subcommands that carry a payload.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Part,
    Add,
    Try,
}

/// A key that could not be loaded into the new dataset, along with the error.
struct RefusedKey {
    database: Database,
    key: Vec<u8>,
    error: String,
}

fn receive(
    cx: &mut ServerContext<'_, '_>,
    action: Action,
    bytes: Vec<u8>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let staging = cx.session.staged_dataset().cloned().ok_or(NOT_BEGUN)?;
    cx.offload(reply, move |server, reply| {
        staging.stop_idle_timer();
        let outcome = keep_part(&server.data, &staging, &bytes).and_then(|()| match action {
            Action::Part => Ok(Vec::new()),
            Action::Add | Action::Try => add(server, &staging, action),
        });
        staging.start_idle_timer(clock::monotonic_now());
        let refused = outcome.inspect_err(|_| replacement::abort(server, &staging))?;
        if action != Action::Try {
            reply.ok();
            return Ok(());
        }
        reply.array_header(refused.len());
        for RefusedKey { database, key, error } in refused {
            reply.array_header(3);
            reply.integer(database.0.into());
            reply.bulk(&key);
            reply.bulk(error.as_bytes());
        }
        Ok(())
    })
}

fn begin(cx: &mut ServerContext<'_, '_>, reply: &mut Reply<'_>) -> CommandResult {
    if !cx.session.user().may_access_all_keys() {
        return Err(CommandError::text("NOPERM REPLACEDATA needs permission for all keys"));
    }
    if cx.server().replica.is_read_only() {
        return Err(CommandError::text(
            "READONLY The server is a replica: end that with `migrate finish` or REPLICAOF NO ONE",
        ));
    }
    if cx.session.staged_dataset().is_some_and(|staging| !staging.has_ended()) {
        return Err(CommandError::text("ERR A replacement is already running on this connection"));
    }
    let staging = replacement::new_staged_dataset();
    cx.session.begin_staging(Arc::clone(&staging));
    let deadline = clock::monotonic_now() + BUSY_TIMEOUT;
    let address = cx.session.client().origin().peer_address();
    cx.offload_and_reply_ok(reply, move |server| {
        replacement::begin(server, &staging, || clock::monotonic_now() < deadline)?;
        tracing::info!(address, "restore started: clients can only read");
        staging.start_idle_timer(clock::monotonic_now());
        Ok(())
    })
}

fn keep_part(data: &Data, staging: &StagedDataset, bytes: &[u8]) -> CommandResult {
    let kept = staging.buffered_bytes();
    if kept + bytes.len() > MAX_COMMANDS {
        return Err(CommandError::text("ERR the commands of one REPLACEDATA ADD exceed 528 MiB"));
    }
    let limit = data.client_memory().budget(data.config().hot_settings().max_client_memory()).limit;
    // Skip this check for the first part of the data, which was already checked against the memory
    // limit when its request was read.
    if kept > 0 && data.client_memory().total_bytes() + bytes.len() > limit {
        return Err(LONG_VALUE);
    }
    staging.buffer_part(bytes, data.client_memory());
    Ok(())
}

fn add(
    server: &Arc<Server>,
    staging: &StagedDataset,
    action: Action,
) -> Result<Vec<RefusedKey>, CommandError> {
    staging.load_buffered_parts(|bytes, database| {
        let mut loader = StagingLoader::open(server, staging, *database)?;
        let keys = loader.add_and_return_keys(&bytes)?;
        drop(bytes);
        let refused = loader.flush(0).map_err(CommandError::from_reason)?;
        *database = loader.database;
        let refused = refused.into_iter().map(|refused| {
            if action != Action::Try || !refused.is_permanent() {
                return Err(CommandError::new(refused.error));
            }
            let (database, key) = keys[refused.offset as usize].clone();
            Ok(RefusedKey { database, key, error: refused.error })
        });
        refused.collect()
    })
}
