//! Reports commands to their observers: `MONITOR` clients, `CLIENT TRACKING` for client-side
//! caching, and the sampler that finds hot keys.

use std::sync::Arc;

use aryavarth_acl::spec::flags::{Categories, Flags};
use aryavarth_acl::spec::{CommandProperties, SpecialCommand};
use aryavarth_connections::notify::monitors::CommandIssuer;
use aryavarth_keyspace::handles::context::{CommandMode, DeferredWork};
use aryavarth_resp::{Args, OwnedRequest};

use crate::run::ServerContext;

/// Maximum number of keys counted for one sampled command.
const MAX_SAMPLED_KEYS: usize = 16;

/// Records an access to each key of a sampled command. Commands sent by the console are excluded,
/// because they would distort the statistics that the console shows.
#[cold]
pub(crate) fn sample_keys(cx: &ServerContext<'_, '_>, args: Args<'_>) {
    let session = &cx.session;
    if !session.request_origin().is_trusted()
        && !session.is_console()
        && !cx.spec.flags.contains(Flags::PUBSUB)
    {
        let keys = cx.spec.key_names(&args).take(MAX_SAMPLED_KEYS);
        cx.turn.stats.record_sampled_keys(session.database(), keys);
    }
}

/// Reports a script to `MONITOR` before it runs, so that it appears ahead of its commands.
#[cold]
pub(crate) fn report_script_to_monitors(cx: &mut ServerContext<'_, '_>, args: Args<'_>) {
    if cx.spec.flags.contains(Flags::SKIP_MONITOR)
        && cx.spec.categories.contains(Categories::SCRIPTING)
    {
        send(cx, args);
    }
}

/// Reports a finished command to `MONITOR`. As in Redis, administrative commands are omitted.
#[cold]
pub(crate) fn report_to_monitors(cx: &mut ServerContext<'_, '_>, args: Args<'_>) {
    if !cx.spec.flags.intersects(Flags::ADMIN.with(Flags::SKIP_MONITOR)) {
        send(cx, args);
    }
}

fn send(cx: &mut ServerContext<'_, '_>, args: Args<'_>) {
    let notifier = &cx.server().notifier;
    let caller = if cx.turn.runs_script { CommandIssuer::Script } else { CommandIssuer::Client };
    // Drop `MONITOR` output while the workers cannot deliver messages fast enough.
    if cx.session.request_origin().is_trusted() || notifier.is_congested() {
        return;
    }
    let client = cx.session.client();
    let command = cx.spec;
    cx.after = match cx.after.take() {
        // Report `EXEC` when the job finishes, so that it appears after the transaction's commands.
        Some(DeferredWork::Job(job)) if cx.spec.special == SpecialCommand::Exec => {
            let client = Arc::clone(client);
            let request = OwnedRequest::from_args(args);
            Some(DeferredWork::Job(Box::new(move |server, reply| {
                let result = job(server, reply);
                let line = server.notifier.monitors().build_publication(
                    &client,
                    caller,
                    command,
                    request.args(),
                );
                server.notifier.send(line);
                result
            })))
        }
        other => {
            cx.turn.unit.defer_monitor_line(
                notifier,
                notifier.monitors().build_publication(client, caller, command, args),
            );
            other
        }
    };
}

/// Registers the keys that a tracking client is about to read. This happens before the read so that
/// no invalidation is missed.
#[cold]
pub(crate) fn track_reads(cx: &mut ServerContext<'_, '_>, args: Args<'_>) {
    let spec = cx.spec;
    let Some(mode) = cx.session.tracking_mode() else { return };
    if mode.tracks_next_read() && spec.flags.contains(Flags::READONLY) && !spec.key_specs.is_empty()
    {
        let server = cx.server();
        let client = cx.session.client().id();
        let most = server.config.hot_settings().max_tracked_keys();
        let keys = spec.key_names(&args);
        server.notifier.send(server.notifier.tracking().track_reads(client, keys, most));
    }
}

/// Resets the `CLIENT CACHING` override, which applies to a single command or transaction.
#[cold]
pub(crate) fn reset_caching_override(cx: &mut ServerContext<'_, '_>) {
    let is_over = cx.mode == CommandMode::Single && !cx.session.is_in_transaction();
    if is_over && !cx.spec.has_property(CommandProperties::KEEPS_CACHING_CHOICE) {
        cx.session.end_caching_override();
    }
}
