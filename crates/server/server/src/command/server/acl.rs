//! `ACL`, which manages users and their permissions.
//!
//! ```text
//!  SETUSER         replaces the user; connections apply the new rules on their next request
//!  DELUSER, LOAD   close the connections of the users that were deleted
//! ```
//!
//! On a replicated server, these commands modify the cluster-wide users.

use aryavarth::UnixMillis;
use aryavarth_acl::spec::{CommandProperties, SpecialCommand, arg};
use aryavarth_acl::{
    LogEntry, SelectorDescription, UserUpdateBase, commands_in_category, dry_run as acl_dry_run,
    generate_password,
};
use aryavarth_commands::help;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer, truncate_for_error};
use aryavarth_resp::{Args, Reply};

use super::cluster_wide;
use crate::cluster_wide::edit::ChangeAuthor;
use crate::cluster_wide::users::AMBIGUOUS;
use crate::cluster_wide::{peer_port, users as shared_users};
use crate::command::{Command, registry};
use crate::run::ServerContext;
use crate::server::Server;

pub(crate) const COMMANDS: &[Command] = &[Command::container("acl", SUBCOMMANDS)
    .property(CommandProperties::NEEDS_NO_KEY_LOCK)
    .property(CommandProperties::MANAGES_USERS)
    .docs("Manages users and their permissions", "6.0.0", "See each subcommand")];

const SUBCOMMANDS: &[Command] = &[
    Command::new("acl|whoami", who_am_i)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(2)
        .flags("noscript loading stale")
        .docs("Names the user of this connection", "6.0.0", "O(1)"),
    Command::new("acl|list", list).arity(2).flags("admin noscript loading stale").docs(
        "Prints each user as a line of rules",
        "6.0.0",
        "O(N) for N rules of all users",
    ),
    Command::new("acl|users", users).arity(2).flags("admin noscript loading stale").docs(
        "Names all users",
        "6.0.0",
        "O(N) for N users",
    ),
    Command::new("acl|getuser", get_user)
        .arity(3)
        .flags("admin noscript loading stale")
        .docs(
            "Describes one user's flags, password hashes and permissions",
            "6.0.0",
            "O(N) for N rules of the user",
        )
        .arguments(&[arg::string("username")]),
    Command::new("acl|setuser", set_user)
        .special_case(SpecialCommand::AclSetUser)
        .property(CommandProperties::AUDITED)
        .property(CommandProperties::WAITS_FOR_NODES)
        .arity(-3)
        .flags("admin noscript loading stale")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs(
            "Applies rules to a user, who is created if missing",
            "6.0.0",
            "O(N) for N rules of the user",
        )
        .arguments(&[arg::string("username"), arg::string("rule").optional().multiple()]),
    Command::new("acl|deluser", delete_users)
        .property(CommandProperties::AUDITED)
        .property(CommandProperties::WAITS_FOR_NODES)
        .arity(-3)
        .flags("admin noscript loading stale")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs(
            "Removes users, and closes their connections",
            "6.0.0",
            "O(N) for N users and connections",
        )
        .arguments(&[arg::string("username").multiple()]),
    Command::new("acl|cat", categories)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .property(CommandProperties::HAS_NO_SECRETS)
        .arity(-2)
        .flags("noscript loading stale")
        .docs("Names all categories, or the commands of one", "6.0.0", "O(N) for N known commands")
        .arguments(&[arg::string("categoryname").optional()]),
    Command::new("acl|genpass", generate)
        .property(CommandProperties::HAS_NO_SECRETS)
        .arity(-2)
        .flags("noscript loading stale")
        .docs("Draws a random password in hexadecimal digits; 256 bits by default", "6.0.0", "O(1)")
        .arguments(&[arg::integer("bits").optional()]),
    Command::new("acl|log", log)
        .property(CommandProperties::HAS_NO_SECRETS)
        .arity(-2)
        .flags("admin noscript loading stale")
        .docs(
            "Lists or forgets the recent failed logins and denied requests",
            "6.0.0",
            "O(N) for N entries",
        )
        .arguments(&[arg::one_of(
            "operation",
            &[arg::integer("count"), arg::token("reset", "RESET")],
        )
        .optional()]),
    Command::new("acl|save", save)
        .property(CommandProperties::AUDITED)
        .property(CommandProperties::WAITS_FOR_NODES)
        .arity(2)
        .flags("admin noscript loading stale")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Writes the users to aclfile", "6.0.0", "O(N) for N rules of all users"),
    Command::new("acl|load", load)
        .property(CommandProperties::AUDITED)
        .property(CommandProperties::WAITS_FOR_NODES)
        .arity(2)
        .flags("admin noscript loading stale")
        .docs(
            "Replaces the users by those in aclfile, if all its lines are valid",
            "6.0.0",
            "O(N) for N rules of all users",
        ),
    Command::new("acl|dryrun", dry_run)
        .arity(-4)
        .server_scoped()
        .flags("admin noscript loading stale")
        .docs(
            "Checks a user's permissions for a request, and runs nothing",
            "7.0.0",
            "O(N*M) for N arguments and M patterns of the user",
        )
        .arguments(&[
            arg::string("username"),
            arg::string("command"),
            arg::string("arg").optional().multiple(),
        ]),
    cluster_wide::SET_USER,
    cluster_wide::DELETE_USERS,
    cluster_wide::UNSET_USERS,
    Command::new("acl|help", |cx, _, reply| help::reply_with_help(cx.spec, SUBCOMMANDS, reply))
        .special_case(SpecialCommand::Help)
        .arity(2)
        .flags("loading stale")
        .docs("Lists the subcommands of ACL", "6.0.0", "O(1)"),
];

/// The default `count` of `ACL LOG`.
const SHOWN: usize = 10;

/// `ACL WHOAMI`
fn who_am_i(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.bulk(cx.session.user().name());
    Ok(())
}

/// `ACL LIST`
fn list(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let lines = cx.server().acl.acl_lines();
    reply.bulk_array(&lines);
    Ok(())
}

/// `ACL USERS`
fn users(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let names = cx.server().acl.usernames();
    reply.bulk_array(&names);
    Ok(())
}

/// `ACL GETUSER username`
fn get_user(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let Some(user) = cx.server().acl.get(&args[2]) else {
        reply.null();
        return Ok(());
    };
    let description = user.description();
    reply.map_header(3 + pairs_of(&description.root));
    reply.map_key("flags").set_header(description.flags.len());
    description.flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.map_key("passwords").bulk_array(&description.passwords);
    write_selector(reply, &description.root);
    reply.map_key("selectors").array_header(description.selectors.len());
    for selector in &description.selectors {
        reply.map_header(pairs_of(selector));
        write_selector(reply, selector);
    }
    Ok(())
}

fn pairs_of(selector: &SelectorDescription) -> usize {
    3 + usize::from(selector.databases.is_some())
}

/// Writes a selector's fields into a reply map that the caller has started.
fn write_selector(reply: &mut Reply<'_>, selector: &SelectorDescription) {
    reply.map_key("commands").bulk(&selector.commands);
    reply.map_key("keys").bulk(&selector.keys);
    reply.map_key("channels").bulk(&selector.channels);
    if let Some(databases) = &selector.databases {
        reply.map_key("databases").bulk(databases);
    }
}

/// `ACL SETUSER username [rule …]`
fn set_user(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if cx.server().replicated.is_some() {
        return cluster_wide::set_user(cx, args, reply);
    }
    let rules: Vec<&[u8]> = args.iter().skip(3).collect();
    let acl = &cx.server().acl;
    let known = acl.get(&args[2]);
    let changed = acl.preview_user_with_rules(
        &args[2],
        known.clone().map_or(UserUpdateBase::New, UserUpdateBase::Existing),
        &rules,
    );
    let changed = changed.map_err(CommandError::from_reason)?;
    if known.is_some() {
        peer_port::check_default_user_restrictions(&cx.server().shared, &changed)?;
    }
    if !acl.can_round_trip_user(&changed) {
        return Err(AMBIGUOUS);
    }
    acl.set_user(&args[2], &rules).map_err(CommandError::from_reason)?;
    reply.ok();
    Ok(())
}

/// `ACL DELUSER username [username …]`
fn delete_users(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if cx.server().replicated.is_some() {
        return cluster_wide::delete_users(cx, args, reply);
    }
    let names: Vec<&[u8]> = args.iter().skip(2).collect();
    let server = cx.server();
    let deleted = server.acl.delete_users(&names).map_err(CommandError::from_reason)?;
    // A client that deletes its own user still gets the reply.
    if server.acl.get(cx.session.user().name()).is_none() {
        cx.session.close();
    }
    server.disconnect_deleted_users(Some(cx.session.client().id()));
    reply.unsigned_integer(deleted);
    Ok(())
}

/// `ACL CAT [categoryname]`
fn categories(
    _: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let names: Vec<&str> = match (args.get(2), args.len()) {
        (None, _) => registry::specs().categories().collect(),
        (Some(category), 3) => {
            commands_in_category(registry::specs(), category).ok_or_else(|| {
                let category = truncate_for_error(category);
                CommandError::from_reason(format!("Unknown category '{category}'"))
            })?
        }
        _ => return Err(CommandError::WrongArguments("acl|cat")),
    };
    reply.bulk_array(&names);
    Ok(())
}

/// `ACL GENPASS [bits]`
fn generate(_: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let bits = match (args.get(2), args.len()) {
        (None, _) => None,
        (Some(bits), 3) => Some(parse_integer(bits)?),
        _ => return Err(CommandError::WrongArguments("acl|genpass")),
    };
    reply.bulk(generate_password(bits).map_err(CommandError::from_reason)?.as_bytes());
    Ok(())
}

/// `ACL LOG [count | RESET]`
fn log(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let server = cx.server();
    if args.len() > 3 {
        return Err(CommandError::WrongArguments("acl|log"));
    }
    if args.matches_keyword(2, "RESET") {
        server.acl.log().reset();
        reply.ok();
        return Ok(());
    }
    let count = match args.get(2) {
        None => SHOWN,
        Some(count) => {
            let count = parse_integer(count)?;
            usize::try_from(count).unwrap_or(0)
        }
    };
    let log = server.acl.log();
    let entries = log.entries();
    let now = UnixMillis(aryavarth_base::clock::unix_millis());
    reply.array_header(entries.len().min(count));
    entries.take(count).for_each(|entry| write_entry(reply, entry, now));
    Ok(())
}

fn write_entry(reply: &mut Reply<'_>, entry: &LogEntry, now: aryavarth::UnixMillis) {
    reply.map_header(10);
    reply.map_key("count").integer(entry.count as i64);
    reply.map_key("reason").bulk(entry.reason.name().as_bytes());
    reply.map_key("context").bulk(entry.context.name().as_bytes());
    reply.map_key("object").bulk(&entry.object);
    reply.map_key("username").bulk(&entry.username);
    reply.map_key("age-seconds").double(entry.age_seconds(now));
    reply.map_key("client-info").bulk(&entry.client_info);
    reply.map_key("entry-id").integer(entry.id as i64);
    reply.map_key("timestamp-created").integer(entry.created.0 as i64);
    reply.map_key("timestamp-last-updated").integer(entry.updated.0 as i64);
}

const NO_FILE: CommandError = CommandError::text(
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users \
     via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis \
     configuration file set) in order to store users in the Redis configuration.",
);

const NOT_SAVED: CommandError = CommandError::text(
    "ERR There was an error trying to save the ACLs. Please check the server logs for more \
     information",
);

/// Returns whether `ACL SETUSER` has changed the passwords of `default` so that they no longer
/// match `requirepass`.
pub(crate) fn is_requirepass_stale(server: &Server) -> bool {
    let config = server.config.snapshot();
    let old = config.requirepass.reveal();
    old.is_some_and(|old| !server.acl.is_default_password(server.users_to_save(), old.as_bytes()))
}

/// The error returned when users cannot be saved, because `requirepass` would override the saved
/// password at the next startup.
pub(crate) const STALE_REQUIREPASS_ERROR: CommandError = CommandError::text(
    "ERR `requirepass` would be the password of `default` again at the next start: change it where it is set, and \
     here with CONFIG SET",
);

/// `ACL SAVE`
fn save(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let path = cx.server().config.snapshot().aclfile.clone().ok_or(NO_FILE)?;
    if cx.server().replicated.is_none() && is_requirepass_stale(cx.server()) {
        return Err(STALE_REQUIREPASS_ERROR);
    }
    let author = ChangeAuthor::new(cx.session, cx.spec);
    cx.offload_and_reply_ok(reply, move |server| {
        if server.replicated.is_some() {
            // The cluster-wide save only logs failures, so this node also saves its file directly
            // in order to report any error to the client.
            shared_users::save(server, &author)?;
        }
        server.acl.save(&path, server.users_to_save()).map_err(|error| {
            tracing::warn!(%error, "cannot save users");
            NOT_SAVED
        })
    })
}

/// `ACL LOAD`
fn load(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let path = cx.server().config.snapshot().aclfile.clone().ok_or(NO_FILE)?;
    if cx.server().replicated.is_some() {
        let author = ChangeAuthor::new(cx.session, cx.spec);
        return cx
            .offload_and_reply_ok(reply, move |server| shared_users::load(server, &author, &path));
    }
    cx.offload_and_reply_ok(reply, |server| {
        server.reload_users().map_err(CommandError::from_reason)
    })
}

/// `ACL DRYRUN username command [arg …]`
fn dry_run(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let request = args.starting_at(3);
    let spec = registry::resolve(&request).map(|command| &command.spec);
    let answer = acl_dry_run(&cx.server().acl, &args[2], spec, &request, cx.session.database());
    match answer.map_err(CommandError::from_reason)? {
        None => reply.ok(),
        Some(denial) => reply.bulk(denial.as_bytes()),
    }
    Ok(())
}
