//! Logs which client has changed settings, users or the topology, and with which outcome.

use aryavarth_connections::stats::Outcome;
use aryavarth_connections::stats::event_log::Change;
use aryavarth_keyspace::handles::context::Deferred;
use aryavarth_resp::Args;
use aryavarth_settings::is_secret;

use crate::run::ServerContext;

/// All of them have the flag `admin`.
const AUDITED: &[&str] = &[
    "acl|cluster-deluser",
    "acl|cluster-setuser",
    "acl|cluster-unsetuser",
    "acl|deluser",
    "acl|load",
    "acl|save",
    "acl|setuser",
    "cluster|drain",
    "cluster|enable-sharding",
    "cluster|finalize",
    "cluster|init",
    "cluster|meet",
    "cluster|rebalance",
    "cluster|recover",
    "cluster|remove",
    "cluster|repair",
    "cluster|replication-factor",
    "cluster|set-address",
    "cluster|transfer",
    "cluster|undrain",
    "config|cluster-set",
    "config|cluster-unset",
    "config|rewrite",
    "config|set",
    "replicaof",
    "shutdown",
    "slaveof",
];

/// Maximum number of arguments in a line, and of bytes of each.
const MAX_ARGUMENTS: usize = 64;
const MAX_BYTES: usize = 128;

/// Called after a command with the flag `admin`. If a job does its work, the job writes the line.
#[cold]
pub(super) fn record(cx: &mut ServerContext<'_, '_>, args: Args<'_>, outcome: Outcome) {
    let command = cx.spec.full_name;
    if cx.session.sender().is_trusted() || !AUDITED.contains(&command) {
        return;
    }
    let client = cx.session.client();
    let change = Change {
        command,
        arguments: arguments(command, args),
        user: client.names().user.clone(),
        address: client.origin().peer(),
        client: client.id(),
    };
    match cx.after.take() {
        Some(Deferred::Job(job)) => {
            cx.after = Some(Deferred::Job(Box::new(move |server, reply| {
                let result = job(server, reply);
                server.diagnostics.event_log().change(&change, Outcome::from(&result));
                result
            })));
        }
        after => {
            cx.after = after;
            cx.server().diagnostics.event_log().change(&change, outcome);
        }
    }
}

/// The arguments after the name of the command, shortened and without secrets.
fn arguments(command: &str, args: Args<'_>) -> String {
    let shown = |number: usize| {
        let word = &args[number];
        let is_hidden = match command {
            // `SLOWLOG` hides all rules. An audit needs those that grant permissions.
            "acl|setuser" | "acl|cluster-setuser" if number > 2 => {
                matches!(word.first(), Some(b'>' | b'<' | b'#' | b'!'))
            }
            "config|set" | "config|cluster-set" => number % 2 == 1 && is_secret(&args[number - 1]),
            _ => false,
        };
        match word.split_at_checked(MAX_BYTES) {
            _ if is_hidden => "(redacted)".to_owned(),
            Some((start, [_, ..])) => format!("{}...", String::from_utf8_lossy(start)),
            _ => String::from_utf8_lossy(word).into_owned(),
        }
    };
    let all = command.split('|').count()..args.len();
    let mut words: Vec<String> = all.clone().take(MAX_ARGUMENTS).map(shown).collect();
    if all.len() > MAX_ARGUMENTS {
        words.push(format!("({} more)", all.len() - MAX_ARGUMENTS));
    }
    words.join(" ")
}
