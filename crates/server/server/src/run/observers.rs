//! What a command does for other clients and for the cache of its own: `MONITOR` shows it, and
//! `CLIENT TRACKING` remembers the keys that it reads. A sample of all commands shows the busiest keys.

use std::sync::Arc;

use aryavarth_acl::spec::flags::{Categories, Flags};
use aryavarth_acl::spec::{Properties, Special};
use aryavarth_connections::notify::monitors::Caller;
use aryavarth_keyspace::handles::context::{Deferred, Mode};
use aryavarth_resp::{Args, OwnedRequest};

use crate::run::ServerContext;

/// Maximum number of keys of one command that are counted.
const MAX_SAMPLED_KEYS: usize = 16;

/// Counts the keys of a sampled command. The console's own commands would distort what it shows.
#[cold]
pub(crate) fn sample_keys(cx: &ServerContext<'_, '_>, args: Args<'_>) {
    let session = &cx.session;
    if !session.sender().is_trusted()
        && !session.is_console()
        && !cx.spec.flags.contains(Flags::PUBSUB)
    {
        let keys = cx.spec.key_names(&args).take(MAX_SAMPLED_KEYS);
        cx.turn.stats.used_keys(session.database(), keys);
    }
}

/// Shows a script that will run, before its commands.
#[cold]
pub(crate) fn show_script(cx: &mut ServerContext<'_, '_>, args: Args<'_>) {
    if cx.spec.flags.contains(Flags::SKIP_MONITOR)
        && cx.spec.categories.contains(Categories::SCRIPTING)
    {
        send(cx, args);
    }
}

/// Shows a command that has run. Commands of operators are not shown, as in Redis.
#[cold]
pub(crate) fn show(cx: &mut ServerContext<'_, '_>, args: Args<'_>) {
    if !cx.spec.flags.intersects(Flags::ADMIN.with(Flags::SKIP_MONITOR)) {
        send(cx, args);
    }
}

fn send(cx: &mut ServerContext<'_, '_>, args: Args<'_>) {
    let notifier = &cx.server().notifier;
    let caller = if cx.turn.runs_script { Caller::Script } else { Caller::Client };
    // What workers cannot deliver in time is not shown.
    if cx.session.sender().is_trusted() || notifier.is_congested() {
        return;
    }
    let client = cx.session.client();
    let command = cx.spec;
    cx.after = match cx.after.take() {
        // `EXEC` follows its commands, which the job has yet to run.
        Some(Deferred::Job(job)) if cx.spec.special == Special::Exec => {
            let client = Arc::clone(client);
            let request = OwnedRequest::copy(args);
            Some(Deferred::Job(Box::new(move |server, reply| {
                let result = job(server, reply);
                let line =
                    server.notifier.monitors().show(&client, caller, command, request.args());
                server.notifier.send(line);
                result
            })))
        }
        other => {
            cx.turn.unit.show(notifier, notifier.monitors().show(client, caller, command, args));
            other
        }
    };
}

/// Called before a command of a client that may cache what it reads. The keys are remembered before
/// the read, so that no write is missed.
#[cold]
pub(crate) fn remember_reads(cx: &mut ServerContext<'_, '_>, args: Args<'_>) {
    let spec = cx.spec;
    let Some(mode) = cx.session.tracking() else { return };
    if mode.remembers() && spec.flags.contains(Flags::READONLY) && !spec.key_specs.is_empty() {
        let server = cx.server();
        let client = cx.session.client().id();
        let most = server.config.hot().tracked_keys();
        let keys = spec.key_names(&args);
        server.notifier.send(server.notifier.tracking().remember(client, keys, most));
    }
}

/// Ends the effect of `CLIENT CACHING`, which is for one command or one transaction.
#[cold]
pub(crate) fn end_exception(cx: &mut ServerContext<'_, '_>) {
    let is_over = cx.mode == Mode::Single && !cx.session.is_in_transaction();
    if is_over && !cx.spec.has(Properties::KEEPS_CACHING_CHOICE) {
        cx.session.end_caching_exception();
    }
}
