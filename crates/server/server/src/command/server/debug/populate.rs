//! `DEBUG POPULATE`, which creates many string keys. A background job writes them in batches of
//! ordinary commands, so they are durable and replicated, and other clients continue to be served.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth_keyspace::error::{
    CommandError, CommandResult, DISCONNECTED, IN_TRANSACTION, LOADING, NO_REPLICAS, OUT_OF_MEMORY,
};
use aryavarth_keyspace::eviction::limit::WriteAdmission;
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_keyspace::{ClientFlags, RequestOrigin};
use aryavarth_resp::{Args, Reply, cmd};
use aryavarth_topology::Database;
use aryavarth_types::integer;

use crate::proxy::replay::{self, WritePermit};
use crate::run::ServerContext;
use crate::server::Server;

const PAUSED: CommandError = CommandError::text(
    "TRYAGAIN Writes are paused; DEBUG POPULATE may have created some of its keys",
);
const TOO_LONG: CommandError = CommandError::text(
    "ERR the size exceeds max-value-length, or the memory that is left for clients",
);

/// `DEBUG POPULATE count [prefix [size]]`
pub(super) fn run(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let strings = Strings {
        count: parse_amount(&args[2])?,
        prefix: args.get(3).unwrap_or(b"key").to_vec(),
        size: args.get(4).map_or(Ok(0), parse_amount)?,
    };
    if cx.mode == CommandMode::Transaction {
        return Err(IN_TRANSACTION);
    }
    let server = cx.server();
    let longest = server.config.hot_settings().max_value_length();
    if strings.size > longest.min(server.data.max_queued_write_bytes()) {
        return Err(TOO_LONG);
    }
    let client = Arc::clone(cx.session.client().flags());
    let sender = cx.session.request_origin();
    let database = cx.session.database();
    cx.offload_and_reply_ok(reply, move |server| {
        strings.write(Requester { server, client: &client, sender }, database)
    })
}

fn parse_amount(text: &[u8]) -> Result<usize, CommandError> {
    let amount = integer::parse_i64(text).and_then(|number| usize::try_from(number).ok());
    amount.ok_or(CommandError::text("ERR value is out of range, must be positive"))
}

struct Strings {
    count: usize,
    prefix: Vec<u8>,
    /// The length to which each value is truncated or padded, or 0 to leave it unchanged.
    size: usize,
}

impl Strings {
    fn write(&self, asker: Requester<'_>, database: Database) -> CommandResult {
        let failed = |error: io::Error| {
            CommandError::new(format!(
                "ERR DEBUG POPULATE stopped, and some keys may exist: {error}"
            ))
        };
        let mut applier =
            replay::open_command_applier(asker.server, database, asker).map_err(failed)?;
        for number in 0..self.count {
            let key = [&self.prefix, format!(":{number}").as_bytes()].concat();
            let mut value = format!("value:{number}").into_bytes();
            if self.size > 0 {
                value.resize(self.size, 0);
            }
            applier.add(&cmd("SET").arg(key).arg(value).arg("NX"), number as u64);
            if applier.is_full() || number + 1 == self.count {
                asker.check_may_write()?;
                if let Some(refused) = applier.flush(0).map_err(failed)?.into_iter().next() {
                    return Err(CommandError::new(refused.error));
                }
            }
        }
        Ok(())
    }
}

/// The client that issued `DEBUG POPULATE`.
#[derive(Clone, Copy)]
struct Requester<'a> {
    server: &'a Arc<Server>,
    client: &'a ClientFlags,
    sender: RequestOrigin,
}

impl Requester<'_> {
    /// Enforces the restrictions on client writes, which the job's internal commands would
    /// otherwise bypass.
    fn check_may_write(&self) -> CommandResult {
        self.server.check_writable(self.sender)?;
        if self.has_ended() {
            Err(DISCONNECTED)
        } else if self.server.clients.pause_state().paused_until(|| true).is_some() {
            // Waiting here would deadlock, because the command that paused writes is waiting for
            // this job.
            Err(PAUSED)
        } else if self.server.has_too_few_replicas() {
            Err(NO_REPLICAS)
        } else if self.server.loading.is_active() {
            Err(LOADING)
        } else if self.server.data.write_admission() == WriteAdmission::Refused {
            Err(OUT_OF_MEMORY)
        } else {
            Ok(())
        }
    }
}

impl WritePermit for Requester<'_> {
    fn check(&self) -> Result<(), String> {
        self.check_may_write().map_err(|error| error.to_string())
    }

    fn has_ended(&self) -> bool {
        self.client.killed.load(Ordering::Relaxed)
            || self.server.data.shutdown_signal().is_requested()
    }
}
