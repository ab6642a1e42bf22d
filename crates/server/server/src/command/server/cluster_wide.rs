//! Commands that change settings and users on all nodes: `CONFIG CLUSTER-SET`,
//! `CONFIG CLUSTER-UNSET`, `ACL CLUSTER-SETUSER`, `ACL CLUSTER-DELUSER` and
//! `ACL CLUSTER-UNSETUSER`. They reply once all reachable nodes have applied the change.

use aryavarth_acl::spec::{CommandId, CommandProperties, SpecialCommand, arg};
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Reply};
use aryavarth_settings::{SetError, cluster_setting_name};

use crate::cluster_wide::edit::ChangeAuthor;
use crate::cluster_wide::{settings, users};
use crate::command::{Command, registry};
use crate::run::ServerContext;

const FLAGS: &str = "admin noscript stale no_multi";

const CONFIG_SET: CommandId = registry::command_id("config|set");
const ACL_SETUSER: CommandId = registry::command_id("acl|setuser");
const ACL_DELUSER: CommandId = registry::command_id("acl|deluser");

pub(super) const SET: Command = Command::new("config|cluster-set", set)
    .special_case(SpecialCommand::ConfigSet)
    .property(CommandProperties::AUDITED)
    .arity(-4)
    .flags(FLAGS)
    .docs("Changes settings on all nodes", "7.2.0", "O(N) for N cluster-wide settings and users")
    .arguments(&[
        arg::block("parameter_value", &[arg::string("parameter"), arg::string("value")]).multiple()
    ]);

/// `CONFIG CLUSTER-SET parameter value [parameter value …]`
fn set(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    require(cx, CONFIG_SET)?;
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    let pairs: Vec<(&[u8], &[u8])> = args.starting_at(2).pairs().collect();
    let values = cx.server().config.snapshot().to_cluster_settings(&pairs)?;
    let author = ChangeAuthor::new(cx.session, cx.spec);
    cx.offload_and_reply_ok(reply, move |server| settings::set(server, &author, &values))
}

pub(super) const UNSET: Command = Command::new("config|cluster-unset", unset)
    .property(CommandProperties::AUDITED)
    .arity(-3)
    .flags(FLAGS)
    .docs(
        "Lets each node use its own values of these settings again",
        "7.2.0",
        "O(N) for N cluster-wide settings and users",
    )
    .arguments(&[arg::string("parameter").multiple()]);

/// `CONFIG CLUSTER-UNSET parameter [parameter …]`
fn unset(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    require(cx, CONFIG_SET)?;
    let names: Result<Vec<&str>, SetError> =
        args.iter().skip(2).map(cluster_setting_name).collect();
    let names = names?;
    let author = ChangeAuthor::new(cx.session, cx.spec);
    cx.offload(reply, move |server, reply| {
        reply.unsigned_integer(settings::unset(server, &author, &names)?);
        Ok(())
    })
}

pub(super) const SET_USER: Command = Command::new("acl|cluster-setuser", set_user)
    .special_case(SpecialCommand::AclSetUser)
    .property(CommandProperties::AUDITED)
    .arity(-3)
    .flags(FLAGS)
    .docs(
        "Applies rules to a user on all nodes",
        "7.2.0",
        "O(N) for N cluster-wide settings and users",
    )
    .arguments(&[arg::string("username"), arg::string("rule").optional().multiple()]);

/// `ACL CLUSTER-SETUSER username [rule …]`
pub(super) fn set_user(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    require(cx, ACL_SETUSER)?;
    let name = users::to_utf8_string(&args[2])?;
    let rules: Vec<Vec<u8>> = args.iter().skip(3).map(<[u8]>::to_vec).collect();
    let author = ChangeAuthor::new(cx.session, cx.spec);
    cx.offload_and_reply_ok(reply, move |server| users::set(server, &author, &name, &rules))
}

pub(super) const DELETE_USERS: Command = Command::new("acl|cluster-deluser", delete_users)
    .property(CommandProperties::AUDITED)
    .arity(-3)
    .flags(FLAGS)
    .docs("Removes users on all nodes", "7.2.0", "O(N) for N cluster-wide settings and users")
    .arguments(&[arg::string("username").multiple()]);

/// `ACL CLUSTER-DELUSER username [username …]`
pub(super) fn delete_users(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    require(cx, ACL_DELUSER)?;
    let names = user_names(args)?;
    let author = ChangeAuthor::new(cx.session, cx.spec);
    cx.offload(reply, move |server, reply| {
        reply.unsigned_integer(users::delete(server, &author, &names)?);
        Ok(())
    })
}

pub(super) const UNSET_USERS: Command = Command::new("acl|cluster-unsetuser", unset_users)
    .property(CommandProperties::AUDITED)
    .arity(-3)
    .flags(FLAGS)
    .docs(
        "Lets each node use its own users of these names again",
        "7.2.0",
        "O(N) for N cluster-wide settings and users",
    )
    .arguments(&[arg::string("username").multiple()]);

/// `ACL CLUSTER-UNSETUSER username [username …]`
fn unset_users(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    require(cx, ACL_SETUSER)?;
    let names = user_names(args)?;
    let author = ChangeAuthor::new(cx.session, cx.spec);
    cx.offload(reply, move |server, reply| {
        reply.unsigned_integer(users::unset(server, &author, &names)?);
        Ok(())
    })
}

fn user_names(args: Args<'_>) -> Result<Vec<String>, CommandError> {
    args.iter().skip(2).map(users::to_utf8_string).collect()
}

/// Requires permission for the equivalent node-local command as well. Otherwise, rules written for
/// Redis, such as `+@all -acl|setuser`, would allow more than intended.
fn require(cx: &ServerContext<'_, '_>, local: CommandId) -> CommandResult {
    let command = registry::get(local);
    let name = command.full_name;
    let words: Vec<&str> = name.split('|').collect();
    if cx.session.user().check_permissions(command, &words[..], cx.session.database()).is_ok() {
        return Ok(());
    }
    Err(CommandError::new(format!("NOPERM This command also needs the permission '{name}'")))
}
