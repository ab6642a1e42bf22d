//! Commands for stored Lua functions: `FCALL`, `FCALL_RO` and `FUNCTION`.
//!
//! All nodes of a sharded cluster share the same libraries, but cluster clients send each change to
//! every master. In a sharded cluster, repeating a change that has already been made therefore
//! succeeds.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_acl::spec::{CommandProperties, ExecutingNode, SpecialCommand, arg};
use aryavarth_base::clock;
use aryavarth_base::containment::contain_panic;
use aryavarth_commands::help;
use aryavarth_commands::keywords::is_valid_flush_mode;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult, NO_MEMORY, truncate_for_error};
use aryavarth_lua::{Library, MAX_CODE_LEN};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::catalog::{self, CatalogEntry, ConflictPolicy};
use aryavarth_types::{glob, integer, rdb};

use super::{FLAGS, check_not_closing, validate_key_count};
use crate::catalog::Catalog;
use crate::command::Command;
use crate::command::registry::RESOLVER;
use crate::run::ServerContext;
use crate::run::script::{Program, run};
use crate::scripting::budget::CatalogBudget;
use crate::scripting::functions::{Libraries, LoadedLibrary};
use crate::scripting::running::ScriptKind;
use crate::search::permission::IndexPermissions;
use crate::server::Server;

/// Flags of the commands that modify libraries. They are not allowed in a transaction because they
/// have to wait for the log.
const CHANGE: &str = "write noscript no_multi";
const TO_ALL: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];

/// How long a client's `FUNCTION RESTORE` may delay other changes of the catalog. There is no limit
/// while none is waiting, so that every dump can be restored.
const MAX_RESTORE_DELAY: Duration = Duration::from_secs(5);
const DELAYS_OTHERS: CommandError = CommandError::limit(
    "ERR FUNCTION RESTORE took more than 5 seconds while another change of functions or indexes \
     was waiting; nothing was restored",
);
/// A trusted payload may expand to `1 / INPUT_PART` of the memory for one input, which leaves room
/// for the copies that storing it requires.
const INPUT_PART: usize = 8;

pub(crate) const COMMANDS: &[Command] =
    &[
        Command::new("fcall", call)
            .special_case(SpecialCommand::Fcall)
            .arity(-3)
            .flags(FLAGS)
            .counted_keys(2, 1, "RW access update")
            .docs(
                "Runs a stored Lua function as one atomic step",
                "7.0.0",
                "That of the Lua code, and of the commands that it calls",
            )
            .arguments(ARGUMENTS),
        Command::new("fcall_ro", call)
            .special_case(SpecialCommand::Fcall)
            .arity(-3)
            .flags("readonly")
            .flags(FLAGS)
            .counted_keys(2, 1, "RO access")
            .docs(
                "Runs a stored Lua function that has the flag no-writes",
                "7.0.0",
                "That of the Lua code, and of the commands that it calls",
            )
            .arguments(ARGUMENTS),
        Command::container("function", SUBCOMMANDS)
            .property(CommandProperties::MAY_TAKE_LONG)
            .docs("Manages the stored libraries of Lua functions", "7.0.0", "See each subcommand"),
    ];

const ARGUMENTS: &[arg::Argument] = &[
    arg::string("function"),
    arg::NUMKEYS,
    arg::KEY.optional().multiple(),
    arg::string("arg").optional().multiple(),
];

const SUBCOMMANDS: &[Command] = &[
    Command::new("function|load", load)
        .special_case(SpecialCommand::FunctionLoad)
        .arity(-3)
        .flags(CHANGE)
        .flags("denyoom")
        .tips(TO_ALL)
        .docs(
            "Compiles and stores a library; REPLACE overwrites one of the same name",
            "7.0.0",
            "O(N) for N bytes of all libraries",
        )
        .arguments(&[arg::token("replace", "REPLACE").optional(), arg::string("function-code")]),
    Command::new("function|delete", delete)
        .arity(3)
        .flags(CHANGE)
        .tips(TO_ALL)
        .docs("Removes one library", "7.0.0", "O(N) for N bytes of all libraries")
        .arguments(&[arg::string("library-name")]),
    Command::new("function|flush", flush)
        .arity(-2)
        .flags(CHANGE)
        .tips(TO_ALL)
        .docs("Removes every library", "7.0.0", "O(N) for N bytes of all libraries")
        .arguments(&[arg::one_of(
            "async",
            &[arg::token("async", "ASYNC"), arg::token("sync", "SYNC")],
        )
        .optional()]),
    Command::new("function|list", list)
        .arity(-2)
        .flags("noscript")
        .tips(&["nondeterministic_output_order"])
        .docs(
            "Describes the libraries and their functions; WITHCODE adds the source",
            "7.0.0",
            "O(N) for N bytes of all libraries",
        )
        .arguments(&[
            arg::string("library-name-pattern").token("LIBRARYNAME").optional(),
            arg::token("withcode", "WITHCODE").optional(),
        ]),
    Command::new("function|dump", dump_all).arity(2).flags("noscript").docs(
        "Encodes all libraries as a payload for FUNCTION RESTORE",
        "7.0.0",
        "O(N) for N bytes of all libraries",
    ),
    Command::new("function|restore", restore)
        .arity(-3)
        .flags(CHANGE)
        .flags("denyoom")
        .tips(TO_ALL)
        .docs(
            "Stores the libraries of a payload; by default, a name in use is an error",
            "7.0.0",
            "O(N) for N bytes of all libraries",
        )
        .arguments(&[
            arg::string("serialized-value"),
            arg::one_of(
                "policy",
                &[
                    arg::token("flush", "FLUSH"),
                    arg::token("append", "APPEND"),
                    arg::token("replace", "REPLACE"),
                ],
            )
            .optional(),
        ]),
    Command::new("function|stats", stats)
        .runs_on(ExecutingNode::NodeWithScript)
        .arity(2)
        .flags("noscript allow_busy")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs(
            "Names the running function, and counts libraries and functions",
            "7.0.0",
            "O(N) for N libraries",
        ),
    Command::new("function|kill", kill)
        .runs_on(ExecutingNode::NodeWithScript)
        .arity(2)
        .flags("noscript allow_busy")
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
        .docs("Stops a running function that has not written yet", "7.0.0", "O(1)"),
    Command::new("function|help", |cx, _, reply| {
        help::reply_with_help(cx.spec, SUBCOMMANDS, reply)
    })
    .special_case(SpecialCommand::Help)
    .arity(2)
    .flags("loading stale")
    .docs("Lists the subcommands of FUNCTION", "7.0.0", "O(1)"),
];

/// `FCALL function numkeys [key …] [arg …]`, `FCALL_RO …`
fn call(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let libraries = &cx.catalog()?.libraries;
    let Some((library, number)) = libraries.find(&args[1]) else {
        return Err(libraries.unknown_function_error());
    };
    let keys = integer::parse_i64(&args[2])
        .ok_or(CommandError::text("ERR Bad number of keys provided"))?;
    let keys = validate_key_count(keys, args)?;
    run(cx, Program::Function(Arc::clone(library), number), (args, keys), RESOLVER, reply)
}

/// Changes the libraries on another thread, while the connection waits.
fn change(
    cx: &mut ServerContext<'_, '_>,
    reply: &mut Reply<'_>,
    change: impl Fn(&Server, &mut Catalog) -> CommandResult + Send + 'static,
    name: Option<String>,
) -> CommandResult {
    let permissions = IndexPermissions::from_context(cx);
    cx.offload(reply, move |server, reply| {
        let change = |all: &mut Catalog| {
            permissions.apply_entries_if_permitted(all, |all| change(server, all))
        };
        server.catalog.apply_change(&server.data, &server.primary, change)?;
        match name {
            Some(name) => reply.bulk(name.as_bytes()),
            None => reply.ok(),
        }
        Ok(())
    })
}

/// `FUNCTION LOAD [REPLACE] code`
fn load(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let last = args.len() - 1;
    if let Some(unknown) = (2..last).find(|number| !args.matches_keyword(*number, "REPLACE")) {
        let unknown = truncate_for_error(&args[unknown]);
        return Err(CommandError::from_reason(format!("Unknown option given: {unknown}")));
    }
    if args[last].len() >= MAX_CODE_LEN {
        return Err(CommandError::text("ERR The code has 16 MiB or more"));
    }
    let code = args[last].to_vec();
    let wanted = if last > 2 { ConflictPolicy::Replace } else { ConflictPolicy::Refuse };
    let library = Library::new(&code).map_err(CommandError::from_reason)?;
    let name = library.name().to_owned();
    let budget = CatalogBudget::for_sender(&cx.server().data, cx.session.request_origin());
    let check_client = cx.data_context().work_budget().disconnect_checker();
    let add = move |server: &Server, catalog: &mut Catalog| {
        let check_cancelled = || check_client().and_then(|()| check_not_closing(&server.data));
        let entry = rdb::catalog_entry_from_library(code.clone());
        let if_exists = policy(&server.data, &catalog.libraries, &entry, wanted);
        catalog.add(&entry, if_exists, budget, &check_cancelled)
    };
    change(cx, reply, add, Some(name))
}

/// Returns the conflict policy to use for `entry`. In a sharded cluster, loading a library that is
/// identical to an existing one is not a conflict, because the client may already have loaded it
/// through another master.
fn policy(
    data: &Data,
    libraries: &Libraries,
    entry: &CatalogEntry,
    wanted: ConflictPolicy,
) -> ConflictPolicy {
    let CatalogEntry::Library(code) = entry else { return wanted };
    let is_repeated = data.is_sharded() && libraries.iter().any(|it| it.library.code() == code);
    if is_repeated { ConflictPolicy::Replace } else { wanted }
}

/// `FUNCTION DELETE library`
fn delete(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let name = String::from_utf8_lossy(&args[2]).into_owned();
    let remove = move |server: &Server, catalog: &mut Catalog| {
        let removed = catalog.libraries.remove(&name) || server.data.is_sharded();
        if removed { Ok(()) } else { Err(CommandError::text("ERR Library not found")) }
    };
    change(cx, reply, remove, None)
}

/// `FUNCTION FLUSH [ASYNC|SYNC]`
fn flush(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::wrong_subcommand("FUNCTION", &args[1]));
    }
    if !is_valid_flush_mode(args.starting_at(2)) {
        return Err(CommandError::text("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    let clear = |_: &Server, catalog: &mut Catalog| {
        catalog.libraries = Libraries::default();
        Ok::<_, CommandError>(())
    };
    change(cx, reply, clear, None)
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
fn list(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut pattern = None;
    let mut with_code = false;
    let mut number = 2;
    while number < args.len() {
        if !with_code && args.matches_keyword(number, "WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && args.matches_keyword(number, "LIBRARYNAME") {
            number += 1;
            let missing = CommandError::text("ERR library name argument was not given");
            let name = args.get(number).ok_or(missing)?;
            pattern = Some(glob::Pattern::new_checked(&name.to_ascii_lowercase())?);
        } else {
            let unknown = truncate_for_error(&args[number]);
            return Err(CommandError::from_reason(format!("Unknown argument {unknown}")));
        }
        number += 1;
    }
    let libraries = &cx.catalog()?.libraries;
    let is_shown = |loaded: &&Arc<LoadedLibrary>| {
        let name = loaded.library.name().to_ascii_lowercase();
        pattern.as_ref().is_none_or(|pattern| pattern.matches(name.as_bytes()))
    };
    let shown: Vec<&Arc<LoadedLibrary>> = libraries.iter().filter(is_shown).collect();
    reply.array_header(shown.len());
    shown.into_iter().for_each(|loaded| write_library(reply, loaded, with_code));
    Ok(())
}

fn write_library(reply: &mut Reply<'_>, loaded: &LoadedLibrary, with_code: bool) {
    reply.map_header(if with_code { 4 } else { 3 });
    reply.map_key("library_name").bulk(loaded.library.name().as_bytes());
    reply.map_key("engine").bulk(b"LUA");
    reply.map_key("functions").array_header(loaded.functions.len());
    for function in &loaded.functions {
        reply.map_header(3);
        reply.map_key("name").bulk(function.name.as_bytes());
        reply
            .map_key("description")
            .bulk_or_null(function.description.as_deref().map(str::as_bytes));
        reply.map_key("flags").set_header(function.flags.names().count());
        function.flags.names().for_each(|name| reply.simple_string(name));
    }
    if with_code {
        reply.map_key("library_code").bulk(loaded.library.code());
    }
}

/// `FUNCTION DUMP`
fn dump_all(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let catalog = cx.catalog()?;
    let sender = cx.session.request_origin();
    cx.offload(reply, move |server, reply| {
        // The code is copied into the entries and into the payload before it reaches the reply.
        let code_bytes: usize = catalog.libraries.source_code().map(<[u8]>::len).sum();
        let mut charge = server.data.new_memory_charge(sender);
        if !charge.try_charge(2 * code_bytes) {
            return Err(NO_MEMORY);
        }
        let entries: Vec<CatalogEntry> = catalog.libraries.entries().collect();
        reply.bulk(&rdb::encode_functions(&entries));
        Ok(())
    })
}

/// `FUNCTION RESTORE payload [FLUSH|APPEND|REPLACE]`
fn restore(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let flushes = args.matches_keyword(3, "FLUSH");
    let replaces = args.matches_keyword(3, "REPLACE");
    if args.len() > 4 {
        return Err(CommandError::wrong_subcommand("FUNCTION", &args[1]));
    }
    if args.len() == 4 && !flushes && !replaces && !args.matches_keyword(3, "APPEND") {
        return Err(CommandError::text(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
        ));
    }
    let payload = args[2].to_vec();
    // A payload from a backup or a replication stream restores the entire catalog, whereas a
    // payload from a client restores only the function libraries.
    let budget = CatalogBudget::for_sender(&cx.server().data, cx.session.request_origin());
    let is_whole = cx.session.request_origin().is_trusted();
    let wanted = if replaces { ConflictPolicy::Replace } else { ConflictPolicy::Refuse };
    let check_client = cx.data_context().work_budget().disconnect_checker();
    // Time spent waiting counts too, so that the delays of queued commands do not add up.
    let deadline = clock::monotonic_now() + MAX_RESTORE_DELAY;
    let add = move |server: &Server, catalog: &mut Catalog| {
        let check_cancelled = || {
            if !is_whole && server.catalog.has_waiting_change() && clock::monotonic_now() > deadline
            {
                return Err(DELAYS_OTHERS);
            }
            check_client().and_then(|()| check_not_closing(&server.data))
        };
        let trusted_limit = server.data.client_memory().input_limit() as usize / INPUT_PART;
        let entries = contain_panic("payload of FUNCTION RESTORE", || match is_whole {
            true => catalog::decode_with_limit(&payload, trusted_limit),
            false => rdb::decode_functions(&payload, budget.max_code_bytes()),
        })?;
        let entries = entries.map_err(|error| match error {
            rdb::DumpError::Unsupported => budget.exceeded(),
            error => CommandError::from_reason(error),
        })?;
        match (flushes, is_whole) {
            (true, true) => return catalog.replace_entries(&server.data, entries),
            (true, false) => catalog.libraries = Libraries::default(),
            (false, _) => {}
        }
        for entry in entries {
            let wanted =
                if flushes && entry.is_for_search() { ConflictPolicy::Replace } else { wanted };
            let if_exists = policy(&server.data, &catalog.libraries, &entry, wanted);
            if let CatalogEntry::Library(code) = &entry {
                let library = Library::new(code).map_err(CommandError::from_reason)?;
                let name = library.name();
                if if_exists == ConflictPolicy::Refuse && catalog.libraries.has_library(name) {
                    return Err(CommandError::from_reason(format!(
                        "Library {name} already exists"
                    )));
                }
            }
            catalog.add(&entry, if_exists, budget, &check_cancelled).inspect_err(|error| {
                if is_whole {
                    let name = entry.name().escape_ascii();
                    tracing::error!(%error, %name, "failed to restore a library or search index");
                }
            })?;
        }
        Ok(())
    };
    change(cx, reply, add, None)
}

/// `FUNCTION STATS`
fn stats(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let libraries = &cx.catalog()?.libraries;
    reply.map_header(2);
    reply.bulk(b"running_script");
    match cx.server().scripting.running.longest_running() {
        None => reply.null(),
        Some(running) => {
            let words = running.request.args();
            reply.map_header(3);
            reply.map_key("name").bulk(running.name.as_bytes());
            reply.map_key("command").bulk_array(words.iter());
            reply.bulk(b"duration_ms");
            let took = clock::monotonic_now().saturating_sub(running.since);
            reply.integer(took.as_millis() as i64);
        }
    }
    reply.map_key("engines").map_header(1);
    reply.map_key("LUA").map_header(2);
    reply.map_key("libraries_count").unsigned_integer(libraries.iter().len());
    reply
        .map_key("functions_count")
        .unsigned_integer(libraries.iter().map(|loaded| loaded.functions.len()).sum());
    Ok(())
}

/// `FUNCTION KILL`
fn kill(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.server().scripting.running.kill(ScriptKind::Function)?;
    reply.ok();
    Ok(())
}
