//! `CONFIG`: reads and changes settings while the server runs.
//!
//! ```text
//!  CONFIG SET ─▶ validate all values ─▶ apply them (Server::reconfigure) ─▶ store them
//!                If any step fails, no setting changes.
//! ```
//!
//! On a replicated server, `SET` changes the cluster-wide settings.

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth_acl::spec::{CommandProperties, SpecialCommand, arg};
use aryavarth_commands::help;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_resp::{Args, Reply};
use aryavarth_settings::{Config, SetError, Switch, UserRewritePolicy};
use aryavarth_types::glob;

use super::{acl, cluster_wide};
use crate::cluster_wide::edit::ChangeAuthor;
use crate::cluster_wide::settings;
use crate::command::Command;
use crate::psync::primary::rewrite;
use crate::rdb_files::{names, schedule, stop_writes, transient};
use crate::run::ServerContext;
use crate::server::Server;

pub(crate) const COMMANDS: &[Command] = &[Command::container("config", SUBCOMMANDS)
    .property(CommandProperties::NEEDS_NO_KEY_LOCK)
    .docs("Reads and changes settings", "2.0.0", "See each subcommand")];

const SUBCOMMANDS: &[Command] = &[
    Command::new("config|get", get)
        .arity(-3)
        .server_scoped()
        .flags("admin noscript loading stale")
        .docs("Reads the settings whose names fit patterns", "2.0.0", "O(N) for N patterns")
        .arguments(&[arg::block("parameter", &[arg::string("parameter")]).multiple()]),
    Command::new("config|set", set)
        .special_case(SpecialCommand::ConfigSet)
        .property(CommandProperties::AUDITED)
        .property(CommandProperties::WAITS_FOR_NODES)
        .arity(-4)
        .flags("admin noscript loading stale")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs(
            "Changes all named settings, or none if one is refused",
            "2.0.0",
            "O(N) for N settings",
        )
        .arguments(&[arg::block(
            "parameter_value",
            &[arg::string("parameter"), arg::string("value")],
        )
        .multiple()]),
    Command::new("config|rewrite", rewrite)
        .property(CommandProperties::AUDITED)
        .arity(2)
        .flags("admin noscript loading stale")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs(
            "Saves the changed settings to the server's file, and keeps its comments",
            "2.8.0",
            "O(N) for N lines of the file",
        ),
    Command::new("config|resetstat", reset_stats)
        .arity(2)
        .flags("admin noscript loading stale")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Sets the counters of INFO to zero", "2.0.0", "O(N) for N known commands"),
    cluster_wide::SET,
    cluster_wide::UNSET,
    Command::new("config|help", |cx, _, reply| help::reply_with_help(cx.spec, SUBCOMMANDS, reply))
        .special_case(SpecialCommand::Help)
        .arity(2)
        .flags("loading stale")
        .docs("Lists the subcommands of CONFIG", "5.0.0", "O(1)"),
];

/// `CONFIG GET parameter [parameter …]`
fn get(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    for word in args.iter().skip(2) {
        // Compile the pattern once rather than for every setting name.
        let pattern = glob::Pattern::new_checked(&word.to_ascii_lowercase())?;
        let asked = if word.iter().any(|byte| b"*?[".contains(byte)) { b"*" } else { word };
        let named = cx.server().config.get(&[asked], |_, name| pattern.matches(name));
        found.extend(named.into_iter().filter(|(name, _)| seen.insert(name.to_ascii_lowercase())));
    }
    reply.map_header(found.len());
    for (name, value) in found {
        reply.bulk(name.as_bytes());
        let is_outdated =
            name.eq_ignore_ascii_case("requirepass") && is_password_outdated(cx.server());
        reply.bulk(if is_outdated { b"" } else { value.as_bytes() });
    }
    Ok(())
}

/// Returns whether a cluster-wide password has superseded this node's `requirepass`. The node only
/// knows the new password's digest.
fn is_password_outdated(server: &Server) -> bool {
    server.replicated.is_some()
        && server.acl.is_default_user_cluster_wide()
        && acl::is_requirepass_stale(server)
}

/// `CONFIG SET parameter value [parameter value …]`
pub(crate) fn set(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    let pairs: Vec<(&[u8], &[u8])> = args.starting_at(2).pairs().collect();
    let server = cx.server();
    let config = server.config.snapshot();
    let client = cx.session.client().origin();
    pairs.iter().try_for_each(|pair| names::validate_config_set(&config, client, *pair))?;
    stop_writes::validate_config_set(server, &pairs)?;
    if server.replicated.is_some() {
        let values = config.preview_assignments(&pairs)?;
        if !values.shared.is_empty() || values.password.is_some() {
            let author = ChangeAuthor::new(cx.session, cx.spec);
            return cx.offload_and_reply_ok(reply, move |server| {
                settings::apply_config_set(server, &author, &values)
            });
        }
    }
    if server.transience.is_transient()
        && !config.preview_config_set(&pairs)?.disables_persistence()
    {
        let pairs = pairs.iter().map(|(name, value)| (name.to_vec(), value.to_vec())).collect();
        return set_persistence(cx, pairs, reply);
    }
    server.config.set(&pairs, |changes| server.reconfigure(changes))?;
    rewrite_if_expected(server, &config, &pairs);
    let is_renamed = server.config.snapshot().dbfilename.as_str() != config.dbfilename.as_str();
    if is_renamed
        && server.checkpoints.is_file_saving_enabled()
        && cx.mode != CommandMode::Transaction
    {
        // Record the new `dbfilename` now, so that the next startup finds the store under that
        // name.
        return cx.offload_and_reply_ok(reply, |server| {
            schedule::refresh_known_files(server);
            Ok(())
        });
    }
    reply.ok();
    Ok(())
}

/// Handles a `CONFIG SET` that enables persistence. The settings only change once the data is
/// durable.
fn set_persistence(
    cx: &mut ServerContext<'_, '_>,
    pairs: Vec<(Vec<u8>, Vec<u8>)>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if cx.mode == CommandMode::Transaction {
        // Copying the data to disk can take a long time, and inside a transaction it would block
        // all other writers.
        return Err(CommandError::text("ERR persistence cannot be turned on inside a transaction"));
    }
    cx.offload_and_reply_ok(reply, move |server| {
        let pairs: Vec<_> = pairs.iter().map(|(name, value)| (&name[..], &value[..])).collect();
        let before = server.config.snapshot();
        let next = before.preview_config_set(&pairs)?;
        transient::make_durable(server, &next).map_err(|error| SetError::Failed {
            name: if next.save.is_empty() { "appendonly" } else { "save" }.to_owned(),
            why: format!("cannot keep the data in {}: {error}", next.dir.display()),
        })?;
        server.config.set(&pairs, |changes| server.reconfigure(changes))?;
        rewrite_if_expected(server, &before, &pairs);
        Ok(())
    })
}

/// Starts an append-only file rewrite if Redis users would expect the files to be complete after
/// this configuration change. That applies to two changes: enabling `appendonly`, and setting
/// `auto-aof-rewrite-percentage` to 0, which operators do before backing up the files.
fn rewrite_if_expected(server: &Arc<Server>, before: &Config, pairs: &[(&[u8], &[u8])]) {
    let is_on = |config: &Config| config.configured_appendonly() == Some(Switch::Yes);
    let begins_backup = |(name, value): &(&[u8], &[u8])| {
        name.eq_ignore_ascii_case(b"auto-aof-rewrite-percentage") && *value == b"0"
    };
    if server.cluster.is_none()
        && is_on(&server.config.snapshot())
        && (!is_on(before) || pairs.iter().any(begins_backup))
        && let Err(error) = rewrite::start(server)
    {
        tracing::info!(%error, "append-only file rewrite not started");
    }
}

/// `CONFIG REWRITE`
fn rewrite(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.offload_and_reply_ok(reply, |server| {
        let _writing = server.acl.lock_for_saving();
        let rewritten = server.config.rewrite(&users(server)?);
        rewritten.map_err(|error| CommandError::new(error.to_string()))
    })
}

const NO_TEXT: CommandError = CommandError::text(
    "ERR the rules of a user have bytes that are no text, which the file cannot hold: keep users in an `aclfile`",
);

/// Returns the users that `CONFIG REWRITE` should write, or `Keep` if they are stored in an ACL
/// file or need no `user` lines.
fn users(server: &Server) -> Result<UserRewritePolicy, CommandError> {
    let config = server.config.snapshot();
    let plain = config.user.is_empty() && server.acl.generation() == server.instance.users_at_start;
    if config.aclfile.is_some() || plain {
        return Ok(UserRewritePolicy::Keep);
    }
    if acl::is_requirepass_stale(server) {
        if server.config.password_overrides_file() && !is_password_outdated(server) {
            return Err(acl::STALE_REQUIREPASS_ERROR);
        }
        // Clear the stale `requirepass`, since the `user` lines contain the current passwords.
        server.config.set(&[(b"requirepass", b"")], |_| Ok(()))?;
    }
    let lines = server.acl.acl_lines_to_save(server.users_to_save()).into_iter().map(|line| {
        let line = String::from_utf8(line).map_err(|_| NO_TEXT)?;
        Ok(line.strip_prefix("user ").map(str::to_owned).unwrap_or(line))
    });
    Ok(UserRewritePolicy::Replace(lines.collect::<Result<_, CommandError>>()?))
}

/// `CONFIG RESETSTAT`
fn reset_stats(
    cx: &mut ServerContext<'_, '_>,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    cx.server().reset_stats();
    reply.ok();
    Ok(())
}
