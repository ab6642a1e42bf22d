//! The audit log, which records each command that changes settings, users or the topology, along
//! with the client that sent it and its outcome.

use aryavarth_acl::spec::{CommandProperties, CommandSpec, SpecialCommand};
use aryavarth_connections::stats::CommandOutcome;
use aryavarth_connections::stats::event_log::AuditedCommand;
use aryavarth_keyspace::handles::context::DeferredWork;
use aryavarth_resp::Args;
use aryavarth_settings::is_secret;

use crate::run::ServerContext;

/// Maximum number of arguments in an audit entry. Each is truncated to `MAX_BYTES`.
const MAX_ARGUMENTS: usize = 64;
const MAX_BYTES: usize = 128;

/// Writes the audit entry after an `admin` command has run. If the command started a job, the entry
/// is written when the job finishes.
#[cold]
pub(super) fn record(cx: &mut ServerContext<'_, '_>, args: Args<'_>, outcome: CommandOutcome) {
    let command = cx.spec.full_name;
    if cx.session.request_origin().is_trusted() || !cx.spec.has_property(CommandProperties::AUDITED)
    {
        return;
    }
    let client = cx.session.client();
    let change = AuditedCommand {
        command,
        arguments: arguments(cx.spec, args),
        user: client.names().user.clone(),
        address: client.origin().peer_address(),
        client: client.id(),
    };
    match cx.after.take() {
        Some(DeferredWork::Job(job)) => {
            cx.after = Some(DeferredWork::Job(Box::new(move |server, reply| {
                let result = job(server, reply);
                server
                    .diagnostics
                    .event_log()
                    .log_admin_command(&change, CommandOutcome::from(&result));
                result
            })));
        }
        after => {
            cx.after = after;
            cx.server().diagnostics.event_log().log_admin_command(&change, outcome);
        }
    }
}

/// Formats a command's arguments for the audit log, truncating long ones and redacting secrets.
fn arguments(spec: &CommandSpec, args: Args<'_>) -> String {
    let shown = |number: usize| {
        let word = &args[number];
        let is_hidden = match spec.special {
            // Redact only passwords. Unlike `SLOWLOG`, which hides all ACL rules, an audit needs
            // the rules that grant permissions.
            SpecialCommand::AclSetUser if number > 2 => {
                matches!(word.first(), Some(b'>' | b'<' | b'#' | b'!'))
            }
            SpecialCommand::ConfigSet => number % 2 == 1 && is_secret(&args[number - 1]),
            _ => false,
        };
        match word.split_at_checked(MAX_BYTES) {
            _ if is_hidden => "(redacted)".to_owned(),
            Some((start, [_, ..])) => format!("{}...", String::from_utf8_lossy(start)),
            _ => String::from_utf8_lossy(word).into_owned(),
        }
    };
    let all = 1 + usize::from(spec.is_subcommand())..args.len();
    let mut words: Vec<String> = all.clone().take(MAX_ARGUMENTS).map(shown).collect();
    if all.len() > MAX_ARGUMENTS {
        words.push(format!("({} more)", all.len() - MAX_ARGUMENTS));
    }
    words.join(" ")
}
