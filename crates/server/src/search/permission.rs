//! Who may read an index, and who may change its definition.

use std::sync::Arc;

use aryavarth_acl::User;
use aryavarth_acl::spec::Spec;
use aryavarth_acl::spec::flags::KeyFlags;
use aryavarth_data::error::{CommandError, CommandResult};
use aryavarth_indexer::Definition;
use aryavarth_topology::Database;

use crate::run::ServerContext;
use crate::scripting::functions::Libraries;

const OTHER_DATABASE: CommandError = CommandError::text("Cannot create index on db != 0");
const MAY_NOT_QUERY: CommandError =
    CommandError::text("NOPERM User does not have the required permissions to query the index");
const MAY_NOT_CHANGE: CommandError = CommandError::text(
    "NOPERM User must be allowed to read and write all keys of an index in order to change it",
);

/// The permissions with which a command runs.
pub(crate) struct Permissions {
    /// `None` if everything is allowed.
    user: Option<Arc<User>>,
    spec: &'static Spec,
}

impl Permissions {
    pub fn of(cx: &ServerContext<'_, '_>) -> Permissions {
        let is_limited = !cx.session.sender.is_trusted();
        let user = is_limited.then(|| Arc::clone(cx.session.login.last_seen()));
        Permissions { user, spec: cx.spec }
    }

    fn cover(&self, definition: &Definition, access: KeyFlags) -> bool {
        let mut prefixes = definition.schema.prefixes.iter();
        let user = self.user.as_ref();
        user.is_none_or(|user| prefixes.all(|it| user.permits_prefix(self.spec, it, access)))
    }

    /// Fails unless the user may read and write all keys that an index may have.
    pub fn check_change(&self, definition: &Definition) -> CommandResult {
        let needed = [KeyFlags::ACCESS, KeyFlags::DELETE];
        if needed.into_iter().all(|access| self.cover(definition, access)) {
            Ok(())
        } else {
            Err(MAY_NOT_CHANGE)
        }
    }

    /// Applies `change`. Fails unless the user may change each index whose names or schema differ.
    pub fn guard(
        &self,
        libraries: &mut Libraries,
        change: impl FnOnce(&mut Libraries) -> CommandResult,
    ) -> CommandResult {
        let before = libraries.clone();
        change(libraries)?;
        // A duplicate name would stay hidden, and take effect when the first index is dropped.
        let duplicates = &libraries.ambiguous_names() - &before.ambiguous_names();
        if let Some(name) = duplicates.first().filter(|_| self.user.is_some()) {
            let name = name.escape_ascii();
            return Err(CommandError::because(format!(
                "another index has the name or alias {name}"
            )));
        }
        for (one, other) in [(&before, &*libraries), (libraries, &before)] {
            for definition in one.indexes.values() {
                let mut names = definition.aliases.iter().chain([&definition.name]);
                if names.any(|name| other.find_index(name).is_none_or(|it| it.id != definition.id))
                {
                    self.check_change(definition)?;
                }
            }
        }
        Ok(())
    }
}

/// Fails unless the connection may search an index.
pub(crate) fn check_access(cx: &ServerContext<'_, '_>, definition: &Definition) -> CommandResult {
    if cx.session.database != Database::FIRST {
        return Err(OTHER_DATABASE);
    }
    if Permissions::of(cx).cover(definition, KeyFlags::ACCESS) {
        Ok(())
    } else {
        Err(MAY_NOT_QUERY)
    }
}
