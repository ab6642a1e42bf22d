//! Commands that create, alter and drop search indexes. The internal `FT._*` commands include the
//! idempotent variants that Redis sends to its replicas.

use std::cell::Cell;
use std::sync::Arc;

use aryavarth_acl::spec::{CommandProperties, SpecialCommand};
use aryavarth_indexer::{IndexDefinition, command_error};
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_keyspace::read_allowance::ReadKind;
use aryavarth_query::{SearchError, field_separator_arguments};
use aryavarth_resp::{Args, OwnedRequest, Reply, cmd};
use aryavarth_topology::Database;
use aryavarth_types::catalog::ConflictPolicy;

use super::{IfMissing, UNKNOWN, check_index_exists, find, legacy_add};
use crate::catalog::{Catalog, INDEX_EXISTS, parse_index_entry};
use crate::command::Command;
use crate::proxy::replay;
use crate::run::{ServerContext, ServerHandler};
use crate::scripting::budget::CatalogBudget;
use crate::scripting::loading_host::NEVER_CANCELLED;
use crate::search::call::prepare_search_call;
use crate::search::permission::{IndexPermissions, check_access};
use crate::search::request::{IndexOperation, SearchPermit, SearchRequest};

const SCAN: &str = "O(1); the index then reads all keys in the background";

pub(crate) const COMMANDS: &[Command] = &[
    changing("ft.create", create, -5).flags("denyoom").docs(
        "Creates a search index",
        "8.0.0",
        SCAN,
    ),
    changing("ft.alter", alter, -6).flags("denyoom").docs("Adds fields to an index", "8.0.0", SCAN),
    changing("ft.dropindex", drop_index, -2)
        .special_case(SpecialCommand::DropIndex)
        .keyspace_wide()
        .docs("Removes an index; with DD also its keys", "8.0.0", "O(1), or O(N) for N keys"),
    changing("ft.drop", drop_with_keys, -2)
        .keyspace_wide()
        .docs("Removes an index, and its keys unless KEEPDOCS follows", "8.0.0", "O(N) for N keys")
        .deprecated("8.0.0", "`FT.DROPINDEX`"),
    Command::new("ft.add", legacy_add::add)
        .arity(-4)
        .flags("write denyoom")
        .key(2, "RW update")
        .docs("Writes a hash, if the index exists", "8.0.0", "O(N) for N fields")
        .deprecated("8.0.0", "`HSET`"),
    Command::new("ft.del", delete_key)
        .only_removes()
        .arity(-3)
        .flags("write")
        .key(2, "RM delete")
        .docs("Deletes a key, if the index exists", "8.0.0", "O(1)")
        .deprecated("8.0.0", "`DEL`"),
    changing("ft.aliasadd", add_alias, 3).docs("Gives an index another name", "8.0.0", "O(1)"),
    changing("ft.aliasupdate", update_alias, 3).docs("Moves an alias to an index", "8.0.0", "O(1)"),
    changing("ft.aliasdel", remove_alias, 2).docs("Removes an alias", "8.0.0", "O(1)"),
    Command::new("ft._list", list).arity(1).flags("readonly").docs(
        "Names all indexes",
        "8.0.0",
        "O(N) for N indexes",
    ),
    Command::new("ft._check", check).arity(-3).flags("readonly").docs(
        "For `aryavarth migrate`: fails if FT.CREATE would refuse the definition",
        "8.0.0",
        "O(1)",
    ),
    Command::new("ft._dump", dump).arity(1).flags("readonly noscript").docs(
        "For `aryavarth export`: the definitions of all indexes",
        "8.0.0",
        "O(N) for N indexes",
    ),
    changing("ft._restore", restore, -4)
        .special_case(SpecialCommand::RestoreIndex)
        .flags("denyoom no_multi")
        .docs("For `aryavarth import` and backups: adds a definition of FT._DUMP", "8.0.0", SCAN),
    changing("ft._createifnx", create, -5).property(CommandProperties::IDEMPOTENT).docs(
        "As FT.CREATE, for a replica",
        "8.0.0",
        SCAN,
    ),
    changing("ft._alterifnx", alter, -6).property(CommandProperties::IDEMPOTENT).docs(
        "As FT.ALTER, for a replica",
        "8.0.0",
        SCAN,
    ),
    changing("ft._dropindexifx", drop_index, -2)
        .property(CommandProperties::IDEMPOTENT)
        .keyspace_wide()
        .docs("As FT.DROPINDEX, for a replica", "8.0.0", "O(1)"),
    changing("ft._dropifx", drop_with_keys, -2)
        .property(CommandProperties::IDEMPOTENT)
        .keyspace_wide()
        .docs("As FT.DROP, for a replica", "8.0.0", "O(1)"),
    changing("ft._aliasaddifnx", update_alias, 3).property(CommandProperties::IDEMPOTENT).docs(
        "As FT.ALIASADD, for a replica",
        "8.0.0",
        "O(1)",
    ),
    changing("ft._aliasdelifx", remove_alias, 2).property(CommandProperties::IDEMPOTENT).docs(
        "As FT.ALIASDEL, for a replica",
        "8.0.0",
        "O(1)",
    ),
];

pub(super) const fn changing(name: &'static str, run: ServerHandler, arity: i32) -> Command {
    Command::new(name, run).arity(arity).flags("write noscript")
}

/// Returns whether this is the idempotent variant of a command. Such variants are meant for
/// replicas, which may receive a command twice.
fn is_repeatable(cx: &ServerContext<'_, '_>) -> bool {
    cx.spec.has_property(CommandProperties::IDEMPOTENT)
}

/// Changes the index definitions on a background thread, and replies `OK` once the change is
/// durable. Inside a transaction, the change is instead made to a private copy of the catalog,
/// which is committed together with the transaction.
pub(super) fn change(
    cx: &mut ServerContext<'_, '_>,
    reply: &mut Reply<'_>,
    change: impl Fn(&mut Catalog) -> CommandResult + Send + 'static,
) -> CommandResult {
    change_and_reply(cx, reply, change, |reply, ()| reply.ok())
}

/// Like [`change`], but replies by passing the result of the change to `write`.
pub(super) fn change_and_reply<T: Default + 'static>(
    cx: &mut ServerContext<'_, '_>,
    reply: &mut Reply<'_>,
    change: impl Fn(&mut Catalog) -> Result<T, CommandError> + Send + 'static,
    write: fn(&mut Reply<'_>, T),
) -> CommandResult {
    let permissions = IndexPermissions::from_context(cx);
    let budget = CatalogBudget::for_sender(&cx.server().data, cx.session.request_origin());
    let change = move |catalog: &mut Catalog, result: &Cell<T>| {
        let before = catalog.memory_usage();
        permissions.apply_if_permitted(catalog, |it| change(it).map(|value| result.set(value)))?;
        budget.check_change(before, catalog.memory_usage())
    };
    if cx.mode == CommandMode::Single {
        return cx.offload(reply, move |server, reply| {
            let result = Cell::<T>::default();
            server.catalog.apply_change(&server.data, &server.primary, |it| change(it, &result))?;
            write(reply, result.take());
            Ok(())
        });
    }
    // Even a short command copies the catalog and a whole word list, while all writers wait.
    let client = Arc::clone(cx.session.caller_context().flags);
    client.read_allowance.charge(ReadKind::Other, || -> CommandResult {
        cx.data_context().work_budget().check_client_alive()?;
        let own = cx
            .turn
            .unit
            .catalog()
            .ok_or(CommandError::text("ERR an index cannot be changed here"))?;
        // Work on a copy, so that a failed command leaves the transaction's catalog unchanged.
        let mut changed = Catalog::clone(own);
        let result = Cell::<T>::default();
        change(&mut changed, &result)?;
        *own = Arc::new(changed);
        write(reply, result.take());
        Ok(())
    })
}

/// Parses the arguments of `FT.CREATE`.
fn parse(args: Args<'_>) -> Result<IndexDefinition, CommandError> {
    // Check the size limit before copying the arguments.
    IndexDefinition::check_definition_size(args).map_err(command_error)?;
    IndexDefinition::new(&args[1], OwnedRequest::from_args(args.starting_at(2)))
        .map_err(command_error)
}

/// `FT.CREATE index [option …] SCHEMA field …`
fn create(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let definition = parse(args)?;
    check_access(cx, &definition)?;
    // Fail if the stored catalog is invalid, because changing it would otherwise discard the stored
    // functions.
    cx.catalog()?;
    // Only requests from a trusted origin may replace an index. An ordinary client might not have
    // permission to access the existing index.
    let may_replace = cx.session.request_origin().is_trusted();
    let is_repeatable = is_repeatable(cx);
    let kept = cx.server().search.find(&definition);
    change(cx, reply, move |catalog| {
        match catalog.find_index(&definition.name) {
            Some(_) if !is_repeatable => return Err(INDEX_EXISTS),
            Some(known) if known.id == definition.id => return Ok(()),
            Some(_) if !may_replace => return Err(INDEX_EXISTS),
            _ => {}
        }
        kept.iter().for_each(|index| index.retry_failed_build());
        catalog.add_index(definition.clone())
    })
}

/// `FT._CHECK index [option …] SCHEMA field …`
fn check(_: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    parse(args)?;
    reply.ok();
    Ok(())
}

/// `FT.ALTER index SCHEMA ADD field …`
fn alter(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let name = find(cx, &args[1], UNKNOWN)?.name.clone();
    let is_repeatable = is_repeatable(cx);
    if args.matches_keyword(2, "SKIPINITIALSCAN") {
        return Err(CommandError::text("ERR SKIPINITIALSCAN is not supported"));
    }
    if !args.matches_keyword(2, "SCHEMA") || !args.matches_keyword(3, "ADD") {
        return Err(CommandError::text("ALTER must be followed by SCHEMA ADD"));
    }
    IndexDefinition::check_definition_size(args).map_err(command_error)?;
    let separator = field_separator_arguments(&args[4]).iter().map(|word| word.as_bytes());
    let fields = OwnedRequest::from_arguments(separator.chain(args.starting_at(4).iter()));
    change(cx, reply, move |catalog| {
        let old = catalog.find_index(&name).ok_or_else(|| UNKNOWN.error(&name))?;
        let words =
            OwnedRequest::from_arguments(old.words.args().iter().chain(fields.args().iter()));
        match old.revised(words, old.schema.synonyms.clone()) {
            Ok(new) => catalog.add_index(new),
            Err(SearchError::DuplicateField(_)) if is_repeatable => Ok(()),
            Err(why) => Err(command_error(why)),
        }
    })
}

/// `FT.DROPINDEX index [DD]`
fn drop_index(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    remove_index(cx, args, reply, false)
}

/// `FT.DROP index [KEEPDOCS]`
fn drop_with_keys(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    remove_index(cx, args, reply, true)
}

fn remove_index(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    removes_keys_by_default: bool,
) -> CommandResult {
    let removes_keys = match args.get(2).map(<[u8]>::to_ascii_uppercase).as_deref() {
        _ if args.len() > 3 => return Err(CommandError::Syntax),
        None | Some(b"") => removes_keys_by_default,
        Some(b"DD") => true,
        Some(b"KEEPDOCS" | b"_FORCEKEEPDOCS") => false,
        Some(_) => return Err(CommandError::Syntax),
    };
    if is_repeatable(cx) && cx.catalog()?.find_index(&args[1]).is_none() {
        reply.ok();
        return Ok(());
    }
    let definition = find(cx, &args[1], IfMissing::Text("Unknown Index name"))?;
    let name = definition.name.clone();
    let forget = move |catalog: &mut Catalog| {
        catalog.indexes.remove(&name);
        Ok(())
    };
    // A replica does not delete the keys itself, because Redis replicates each deletion separately.
    if !removes_keys || is_repeatable(cx) && cx.session.request_origin().is_trusted() {
        return change(cx, reply, forget);
    }
    let permissions = IndexPermissions::from_context(cx);
    permissions.check_modify_permission(&definition)?;
    let call = prepare_search_call(cx, &definition)?;
    let words = OwnedRequest::from_arguments([&b"FT.DROPINDEX"[..], b""]);
    let search = SearchRequest { operation: IndexOperation::Keys, call, definition, words };
    if cx.mode == CommandMode::Transaction {
        let keys = search.list_tags_or_keys(cx.server(), &search.begin(cx.server())?)?;
        cx.data_context().batch_limits().check_writes_fit(keys.iter().map(|key| (&**key, 0)))?;
        change(cx, reply, forget)?;
        keys.iter().for_each(|key| cx.data_context().remove(key));
        return Ok(());
    }
    // Delete the keys before the index, so that the command can be retried after a failure.
    cx.offload_and_reply_ok(reply, move |server| {
        let keys = search.list_tags_or_keys(server, &search.begin(server)?)?;
        let running = search.begin(server)?.without_limits();
        let host = running.post_processing_host();
        let applier = replay::open_command_applier(server, Database::FIRST, SearchPermit(&host));
        let mut applier = applier.map_err(CommandError::from_reason)?;
        for batch in keys.chunks(1000) {
            batch.iter().for_each(|key| applier.add(&cmd("DEL").arg(key), 0));
            if let Some(refused) = applier.flush(0).map_err(CommandError::from_reason)?.pop() {
                return Err(CommandError::new(refused.error));
            }
        }
        let forget = |catalog: &mut Catalog| permissions.apply_if_permitted(catalog, &forget);
        server.catalog.apply_change(&server.data, &server.primary, forget)
    })
}

/// `FT.DEL index key [DD]`. As in Redis, the key is deleted even without `DD`.
fn delete_key(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if args.len() > 3 + usize::from(args.matches_keyword(3, "DD")) {
        return Err(CommandError::Syntax);
    }
    check_index_exists(cx, &args[1])?;
    let exists = cx.data_context().exists(&args[2])?;
    if exists {
        cx.data_context().remove(&args[2]);
    }
    reply.integer(i64::from(exists));
    Ok(())
}

/// `FT.ALIASADD alias index`
fn add_alias(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    set_alias(cx, args, reply, false)
}

/// `FT.ALIASUPDATE alias index`
fn update_alias(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    set_alias(cx, args, reply, true)
}

fn set_alias(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    may_move: bool,
) -> CommandResult {
    const MISSING: IfMissing = IfMissing::Text("Unknown index name (or name is an alias itself)");
    if find(cx, &args[2], MISSING)?.name != args[2] {
        return Err(MISSING.error(b""));
    }
    IndexDefinition::check_name_length(&args[1]).map_err(command_error)?;
    let alias = args[1].to_vec();
    let name = args[2].to_vec();
    change(cx, reply, move |catalog| {
        if catalog.indexes.contains_key(&alias) {
            return Err(CommandError::text("Alias conflicts with an existing index name"));
        }
        if take_alias(catalog, &alias) && !may_move {
            return Err(CommandError::text("Alias already exists"));
        }
        let definition = catalog.indexes.get_mut(&name).ok_or_else(|| MISSING.error(&name))?;
        Arc::make_mut(definition).aliases.insert(alias.clone());
        catalog.check_index_limits()
    })
}

/// `FT.ALIASDEL alias`
fn remove_alias(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    const MISSING: IfMissing = IfMissing::Text("Alias does not exist");
    let alias = args[1].to_vec();
    let is_repeatable = is_repeatable(cx);
    if !(is_repeatable && cx.session.request_origin().is_trusted()) {
        find(cx, &alias, MISSING)?;
    }
    change(cx, reply, move |catalog| match take_alias(catalog, &alias) || is_repeatable {
        true => Ok(()),
        false => Err(MISSING.error(&alias)),
    })
}

/// Removes an alias and returns whether it existed.
fn take_alias(catalog: &mut Catalog, alias: &[u8]) -> bool {
    let owner = catalog.indexes.values_mut().find(|it| it.aliases.contains(alias));
    owner.is_some_and(|definition| Arc::make_mut(definition).aliases.remove(alias))
}

/// `FT._DUMP`
fn dump(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let catalog = cx.catalog()?;
    let permissions = IndexPermissions::from_context(cx);
    cx.offload(reply, move |_, reply| {
        // Require access to every index, because a partial dump would be mistaken for a complete
        // one.
        catalog.indexes.values().try_for_each(|index| permissions.check_read_permission(index))?;
        catalog.dictionaries.keys().try_for_each(|name| permissions.check_dictionary_read(name))?;
        reply.array_header(catalog.indexes.len() + catalog.dictionaries.len());
        for index in catalog.indexes.values() {
            reply.bulk_array(index.to_entry().to_arguments().iter().map(Vec::as_slice));
        }
        for dictionary in catalog.dictionaries.values() {
            reply.bulk_array(dictionary.entry().to_arguments().iter().map(Vec::as_slice));
        }
        Ok(())
    })
}

/// `FT._RESTORE APPEND|REPLACE argument …`, with the arguments of one element of `FT._DUMP`.
fn restore(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut policies = [ConflictPolicy::Refuse, ConflictPolicy::Replace].into_iter();
    let if_exists =
        policies.find(|it| args.matches_keyword(1, it.keyword())).ok_or(CommandError::Syntax)?;
    let entry = parse_index_entry(args.starting_at(2))?;
    let budget = CatalogBudget::for_sender(&cx.server().data, cx.session.request_origin());
    let permissions = IndexPermissions::from_context(cx);
    cx.offload_and_reply_ok(reply, move |server| {
        // Fail if the stored catalog is invalid. Otherwise, applying the change would overwrite it.
        server.catalog.current_catalog(&server.data)?;
        server.catalog.apply_change(&server.data, &server.primary, |catalog| {
            permissions.apply_entries_if_permitted(catalog, |it| {
                it.add(&entry, if_exists, budget, NEVER_CANCELLED)
            })
        })
    })
}

/// `FT._LIST`
fn list(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let catalog = cx.catalog()?;
    reply.set_header(catalog.indexes.len());
    for name in catalog.indexes.keys() {
        match str::from_utf8(name) {
            Ok(text) if !text.contains(['\r', '\n']) => reply.simple_string(text),
            _ => reply.bulk(name),
        }
    }
    Ok(())
}
