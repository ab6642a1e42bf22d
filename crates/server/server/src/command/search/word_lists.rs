//! Commands for synonyms, spell checks and their dictionaries.

use aryavarth_indexer::{IndexDefinition, command_error};
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_query::check_word_list_size;
use aryavarth_query::spelling::write_misspellings;
use aryavarth_resp::{Args, OwnedRequest, Reply};
use aryavarth_types::catalog::DictionaryEntry;

use super::definitions::{change, change_and_reply, changing};
use super::queries::reading;
use super::{IfMissing, UNKNOWN, find};
use crate::catalog::Catalog;
use crate::command::Command;
use crate::run::ServerContext;
use crate::search::permission::IndexPermissions;
use crate::search::request::{IndexOperation, offload_search};

const TERMS: &str = "O(N) for N terms";
const REWRITE: &str = "O(N) for N bytes of functions, indexes, synonyms and dictionaries";

pub(crate) const COMMANDS: &[Command] = &[
    changing("ft.synupdate", update_synonyms, -4).flags("denyoom").docs(
        "Adds terms to a synonym group",
        "8.0.0",
        REWRITE,
    ),
    Command::new("ft.syndump", dump_synonyms).arity(2).flags("readonly").docs(
        "Lists the synonym groups of each term",
        "8.0.0",
        TERMS,
    ),
    reading("ft.spellcheck", spell_check, -3).docs(
        "Suggests corrections for the misspelled words of a query",
        "8.0.0",
        TERMS,
    ),
    changing("ft.dictadd", add_terms, -3).flags("denyoom").docs(
        "Adds terms to a dictionary",
        "8.0.0",
        REWRITE,
    ),
    changing("ft.dictdel", remove_terms, -3).docs(
        "Removes terms from a dictionary",
        "8.0.0",
        REWRITE,
    ),
    Command::new("ft.dictdump", dump_terms).arity(2).flags("readonly").docs(
        "Lists the terms of a dictionary",
        "8.0.0",
        TERMS,
    ),
];

/// Copies the terms of a command, after checking that they could fit into a word list.
fn copy_terms(terms: Args<'_>) -> Result<OwnedRequest, CommandError> {
    check_word_list_size(terms.len(), terms.total_bytes()).map_err(command_error)?;
    Ok(OwnedRequest::from_args(terms))
}

/// Copies the id of a synonym group or the name of a dictionary, after checking its length.
fn copy_name(name: &[u8]) -> Result<Vec<u8>, CommandError> {
    let too_long = CommandError::limit("ERR the name of the group or dictionary is too long");
    IndexDefinition::check_name_length(name).or(Err(too_long))?;
    Ok(name.to_vec())
}

/// `FT.SYNUPDATE index group [SKIPINITIALSCAN] term …`. The option has no effect, because synonyms
/// never require a scan.
fn update_synonyms(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let name = find(cx, &args[1], UNKNOWN)?.name.clone();
    let group = copy_name(&args[2])?;
    let first_term = 3 + usize::from(args.matches_keyword(3, "SKIPINITIALSCAN"));
    let terms = copy_terms(args.starting_at(first_term))?;
    let permissions = IndexPermissions::from_context(cx);
    change(cx, reply, move |catalog| {
        let old = catalog.find_index(&name).ok_or_else(|| UNKNOWN.error(&name))?;
        permissions.check_modify_permission(old)?;
        let mut synonyms = old.schema.synonyms.clone();
        for term in terms.args().iter() {
            synonyms.insert(term, &group).map_err(command_error)?;
        }
        let new = old.revised(old.words.clone(), synonyms).map_err(command_error)?;
        catalog.add_index(new)
    })
}

/// `FT.SYNDUMP index`
fn dump_synonyms(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let definition = find(cx, &args[1], UNKNOWN)?;
    cx.offload(reply, move |_, reply| {
        let terms = definition.schema.synonyms.groups_by_term();
        reply.map_header(terms.len());
        for (term, groups) in terms {
            reply.bulk(term);
            reply.bulk_array(groups.iter().map(Vec::as_slice));
        }
        Ok(())
    })
}

/// `FT.SPELLCHECK index query [DISTANCE distance] [TERMS INCLUDE|EXCLUDE dictionary] … [DIALECT n]`
fn spell_check(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let definition = find(cx, &args[1], IfMissing::Text("Unknown Index name"))?;
    let catalog = cx.catalog()?;
    let permissions = IndexPermissions::from_context(cx);
    let operation = IndexOperation::SpellCheck;
    offload_search(cx, operation, (definition, args), reply, move |search, server, reply| {
        let running = search.begin(server)?;
        let words = search.words.args();
        let permit = |name: &[u8]| permissions.check_dictionary_read(name);
        let check =
            search.parse_spell_check(words, server, &catalog.dictionaries, permit, &running)?;
        write_misspellings(&search.find_misspellings(server, &check, &running)?, reply);
        Ok(())
    })
}

/// `FT.DICTADD dictionary term …`
fn add_terms(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    change_dictionary(cx, args, reply, |catalog, mut entry, terms| {
        let before = entry.terms.len();
        entry.terms.extend(terms.iter().filter(|term| !term.is_empty()).map(Vec::from));
        let added = entry.terms.len() - before;
        catalog.add_dictionary(entry).map(|()| added)
    })
}

/// `FT.DICTDEL dictionary term …`. As in Redis Stack, a dictionary outlives its last term. Deleting
/// from an empty dictionary removes it, because it would otherwise use up the limits forever.
fn remove_terms(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    change_dictionary(cx, args, reply, |catalog, mut entry, terms| {
        if entry.terms.is_empty() {
            catalog.dictionaries.remove(&entry.name);
            return Ok(0);
        }
        let removed = terms.iter().filter(|term| entry.terms.remove(*term)).count();
        catalog.add_dictionary(entry).map(|()| removed)
    })
}

/// Calls `edit` with a copy of the command's dictionary and with its terms, and replies with the
/// count that `edit` returns.
fn change_dictionary(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    edit: impl Fn(&mut Catalog, DictionaryEntry, Args<'_>) -> Result<usize, CommandError>
    + Send
    + 'static,
) -> CommandResult {
    let name = copy_name(&args[1])?;
    IndexPermissions::from_context(cx).check_dictionary_change(&name)?;
    let terms = copy_terms(args.starting_at(2))?;
    // Fail if the stored catalog is invalid. Otherwise, applying the change would overwrite it.
    cx.catalog()?;
    let apply = move |catalog: &mut Catalog| {
        let known = catalog.dictionaries.get(&name).map(|it| it.entry().terms.clone());
        let entry = DictionaryEntry { name: name.clone(), terms: known.unwrap_or_default() };
        edit(catalog, entry, terms.args())
    };
    change_and_reply(cx, reply, apply, |reply, count| reply.unsigned_integer(count))
}

/// `FT.DICTDUMP dictionary`
fn dump_terms(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let name = copy_name(&args[1])?;
    IndexPermissions::from_context(cx).check_dictionary_read(&name)?;
    let dictionary = cx.catalog()?.dictionaries.get(&name).cloned();
    let dictionary = dictionary.ok_or(CommandError::text("could not open dict key"))?;
    cx.offload(reply, move |_, reply| {
        let terms = &dictionary.entry().terms;
        reply.set_header(terms.len());
        terms.iter().for_each(|term| reply.bulk(term));
        Ok(())
    })
}
