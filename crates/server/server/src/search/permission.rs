//! Checks a user's permission to query a search index or change its definition.

use std::sync::Arc;

use aryavarth_acl::User;
use aryavarth_acl::spec::flags::KeyFlags;
use aryavarth_acl::spec::{CommandList, CommandSpec};
use aryavarth_indexer::IndexDefinition;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_topology::Database;

use crate::catalog::Catalog;
use crate::run::ServerContext;

const OTHER_DATABASE: CommandError = CommandError::text("Cannot create index on db != 0");
const MAY_NOT_QUERY: CommandError =
    CommandError::text("NOPERM User does not have the required permissions to query the index");
const MAY_NOT_CHANGE: CommandError = CommandError::text(
    "NOPERM User must be allowed to read and write all keys of an index in order to change it",
);
const MAY_NOT_USE_DICTIONARY: CommandError = CommandError::text(
    "NOPERM User must have access to all keys that start with the name of the dictionary",
);

/// The permissions with which a command runs.
pub(crate) struct IndexPermissions {
    /// The user whose permissions apply, or `None` if everything is allowed.
    user: Option<Arc<User>>,
    spec: &'static CommandSpec,
    commands: CommandList,
}

impl IndexPermissions {
    pub fn from_context(cx: &ServerContext<'_, '_>) -> IndexPermissions {
        let is_limited = !cx.session.request_origin().is_trusted();
        let user = is_limited.then(|| Arc::clone(cx.session.user()));
        IndexPermissions { user, spec: cx.spec, commands: cx.server().acl.commands }
    }

    fn cover(&self, definition: &IndexDefinition, access: KeyFlags) -> bool {
        let mut prefixes = definition.schema.prefixes.iter();
        let user = self.user.as_ref();
        user.is_none_or(|user| prefixes.all(|it| user.permits_prefix(self.spec, it, access)))
    }

    /// Checks that the user may read all keys that the index could cover.
    pub fn check_read_permission(&self, definition: &IndexDefinition) -> CommandResult {
        if self.cover(definition, KeyFlags::ACCESS) { Ok(()) } else { Err(MAY_NOT_QUERY) }
    }

    /// Checks that the user may read and write all keys that the index could cover.
    pub fn check_modify_permission(&self, definition: &IndexDefinition) -> CommandResult {
        let needed = [KeyFlags::ACCESS, KeyFlags::DELETE];
        if needed.into_iter().all(|access| self.cover(definition, access)) {
            Ok(())
        } else {
            Err(MAY_NOT_CHANGE)
        }
    }

    /// Checks that the user may read a dictionary, whose name is treated as a key prefix.
    pub fn check_dictionary_read(&self, name: &[u8]) -> CommandResult {
        self.check_dictionary(name, KeyFlags::ACCESS)
    }

    /// Checks that the user may read and change a dictionary.
    pub fn check_dictionary_change(&self, name: &[u8]) -> CommandResult {
        self.check_dictionary_read(name)?;
        self.check_dictionary(name, KeyFlags::DELETE)
    }

    fn check_dictionary(&self, name: &[u8], access: KeyFlags) -> CommandResult {
        let is_permitted =
            self.user.as_ref().is_none_or(|user| user.permits_prefix(self.spec, name, access));
        if is_permitted { Ok(()) } else { Err(MAY_NOT_USE_DICTIONARY) }
    }

    /// Applies `change` to the catalog, and fails unless the user may modify every index whose
    /// names or schema changed.
    pub fn apply_if_permitted(
        &self,
        catalog: &mut Catalog,
        change: impl FnOnce(&mut Catalog) -> CommandResult,
    ) -> CommandResult {
        let before = catalog.clone();
        change(catalog)?;
        // Reject a name that another index already uses. The duplicate would be shadowed at first,
        // and would unexpectedly take effect when the other index is dropped.
        let duplicates = &catalog.ambiguous_names() - &before.ambiguous_names();
        if let Some(name) = duplicates.first().filter(|_| self.user.is_some()) {
            let name = name.escape_ascii();
            return Err(CommandError::from_reason(format!(
                "another index has the name or alias {name}"
            )));
        }
        for (one, other) in [(&before, &*catalog), (catalog, &before)] {
            for definition in one.indexes.values() {
                let mut names = definition.aliases.iter().chain([&definition.name]);
                if names.any(|name| other.find_index(name).is_none_or(|it| it.id != definition.id))
                {
                    self.check_modify_permission(definition)?;
                }
            }
        }
        Ok(())
    }

    /// Like [`apply_if_permitted`](IndexPermissions::apply_if_permitted), for a command that
    /// supplies whole catalog entries. The user must also be allowed to run the command that would
    /// normally make each change.
    pub fn apply_entries_if_permitted(
        &self,
        catalog: &mut Catalog,
        change: impl FnOnce(&mut Catalog) -> CommandResult,
    ) -> CommandResult {
        let before = catalog.indexes.clone();
        let dictionaries = catalog.dictionaries.clone();
        self.apply_if_permitted(catalog, change)?;
        for (one, other, command) in [
            (&catalog.dictionaries, &dictionaries, "ft.dictadd"),
            (&dictionaries, &catalog.dictionaries, "ft.dictdel"),
        ] {
            for (name, dictionary) in one {
                let terms = &dictionary.entry().terms;
                if other.get(name).is_none_or(|it| !terms.is_subset(&it.entry().terms)) {
                    self.for_command(command).check_dictionary_change(name)?;
                }
            }
        }
        for (one, other, of_index, of_alias) in [
            (&catalog.indexes, &before, "ft.create", "ft.aliasadd"),
            (&before, &catalog.indexes, "ft.dropindex", "ft.aliasdel"),
        ] {
            for (name, definition) in one {
                let other = other.get(name);
                if other.is_none_or(|it| it.id != definition.id) {
                    self.check_command(of_index, definition)?;
                }
                let synonyms = &definition.schema.synonyms;
                if !synonyms.groups_by_term().is_empty()
                    && other.is_none_or(|it| it.schema.synonyms != *synonyms)
                {
                    self.check_command("ft.synupdate", definition)?;
                }
                let is_in_both =
                    |alias: &Vec<u8>| other.is_some_and(|it| it.aliases.contains(alias));
                if !definition.aliases.iter().all(is_in_both) {
                    self.check_command(of_alias, definition)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the permissions that the same user has for another command.
    fn for_command(&self, name: &str) -> IndexPermissions {
        let spec = self.commands.find(name.as_bytes()).expect("the command exists");
        IndexPermissions { user: self.user.clone(), spec, commands: self.commands }
    }

    fn check_command(&self, name: &str, definition: &IndexDefinition) -> CommandResult {
        self.for_command(name).check_modify_permission(definition).map_err(|_| {
            let index = definition.name.escape_ascii();
            CommandError::new(format!(
                "NOPERM User must be allowed to run '{name}' for the index {index}"
            ))
        })
    }
}

/// Fails unless the connection has selected the only database that has indexes.
pub(crate) fn check_database(cx: &ServerContext<'_, '_>) -> CommandResult {
    if cx.session.database() == Database::FIRST { Ok(()) } else { Err(OTHER_DATABASE) }
}

/// Fails unless the connection may search an index.
pub(crate) fn check_access(
    cx: &ServerContext<'_, '_>,
    definition: &IndexDefinition,
) -> CommandResult {
    check_database(cx)?;
    IndexPermissions::from_context(cx).check_read_permission(definition)
}
