//! Decides whether a user may run a request, and builds the error reply if not.

use std::fmt;

use aryavarth_resp::Arguments;
use aryavarth_topology::Database;

use super::databases::AllowedDatabases;
use super::log::DenialReason;
use super::selector::Selector;
use super::store::AclStore;
use super::user::{User, to_string_lossy};
use crate::spec::flags::{Categories, Flags, KeyFlags};
use crate::spec::keys::KeyPosition;
use crate::spec::{ChannelArguments, CommandList, CommandSpec, SpecialCommand};

/// The part of a request that the user lacks permission for.
///
/// The variants are in increasing order of precedence. If several selectors deny a request, the
/// denial with the highest precedence is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PermissionDenial {
    /// The user may not access the selected database, or a database named in the request.
    Database,
    /// The user may not run the command.
    Command,
    /// The command implicitly reads or writes every key, but the user does not have permission for
    /// all keys.
    AllValues,
    /// The user may not access the key at this argument index.
    Key(usize),
    /// The user may not access the channel at this argument index.
    Channel(usize),
}

impl PermissionDenial {
    /// Returns the error reply for this denial, including the `NOPERM` code.
    pub fn message(self, user: &User, spec: &CommandSpec) -> String {
        match self {
            PermissionDenial::Command => format!(
                "NOPERM User {} has no permissions to run the '{}' command",
                to_string_lossy(user.name()),
                spec.full_name
            ),
            PermissionDenial::AllValues => format!(
                "NOPERM '{}' needs permission for all keys in all databases",
                spec.full_name
            ),
            PermissionDenial::Database => "NOPERM No permissions to access database".to_owned(),
            PermissionDenial::Key(_) => "NOPERM No permissions to access a key".to_owned(),
            PermissionDenial::Channel(_) => "NOPERM No permissions to access a channel".to_owned(),
        }
    }

    /// Returns the explanation used by `ACL DRYRUN`, which has no error code and names the denied
    /// key or channel.
    pub fn dry_run_message<A: Arguments + ?Sized>(
        self,
        user: &User,
        spec: &CommandSpec,
        arguments: &A,
    ) -> String {
        let name = to_string_lossy(user.name());
        let object = to_string_lossy(self.denied_object(spec, arguments));
        match self {
            PermissionDenial::Command => {
                format!("User {name} has no permissions to run the '{object}' command")
            }
            PermissionDenial::Database => {
                format!("User {name} has no permissions to access the database of '{object}'")
            }
            PermissionDenial::AllValues => {
                format!("User {name} has no permissions to access all keys, as '{object}' does")
            }
            PermissionDenial::Key(_) => {
                format!("User {name} has no permissions to access the '{object}' key")
            }
            PermissionDenial::Channel(_) => {
                format!("User {name} has no permissions to access the '{object}' channel")
            }
        }
    }

    /// Returns the `object` field for `ACL LOG`: the denied command, key or channel.
    pub fn denied_object<'a, A: Arguments + ?Sized>(
        self,
        spec: &CommandSpec,
        arguments: &'a A,
    ) -> &'a [u8] {
        match self {
            PermissionDenial::Database
            | PermissionDenial::Command
            | PermissionDenial::AllValues => spec.full_name.as_bytes(),
            PermissionDenial::Key(index) | PermissionDenial::Channel(index) => {
                arguments.argument(index)
            }
        }
    }

    /// Returns the `reason` field for `ACL LOG`.
    pub fn reason(self) -> DenialReason {
        match self {
            PermissionDenial::Database => DenialReason::Database,
            PermissionDenial::Command | PermissionDenial::AllValues => DenialReason::Command,
            PermissionDenial::Key(_) => DenialReason::Key,
            PermissionDenial::Channel(_) => DenialReason::Channel,
        }
    }
}

/// Whether a command opens a key for reading or for writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOpenMode {
    Read,
    Write,
}

impl User {
    /// Checks whether the user may run a request. For a container command, `spec` must be that of
    /// the subcommand, although `arguments` still starts with the container's name.
    #[inline]
    pub fn check_permissions<A: Arguments + ?Sized>(
        &self,
        spec: &CommandSpec,
        arguments: &A,
        selected: Database,
    ) -> Result<(), PermissionDenial> {
        if self.is_unrestricted() {
            return Ok(());
        }
        self.examine(spec, arguments, selected)
    }

    /// Returns whether this user can still use the command in every way that `previous_user`, an
    /// earlier version of the same user, could. For `EXEC` and scripts, which can run any other
    /// command, the permissions for all commands are compared. Patterns are compared as text.
    pub fn covers_command_permissions(&self, previous_user: &User, spec: &CommandSpec) -> bool {
        let runs_others = spec.is_script() || spec.special == SpecialCommand::Exec;
        let is_kept = |old: &Selector| {
            self.all_selectors().any(|new| match runs_others {
                true => new.is_superset_of(old),
                false => new.covers_command(old, spec),
            })
        };
        previous_user
            .all_selectors()
            .filter(|old| runs_others || old.may_allow_command(spec))
            .all(is_kept)
    }

    /// Returns whether the user may open `key` with this command. Unlike
    /// [`check_permissions`](User::check_permissions), this does not depend on knowing which
    /// arguments are keys.
    pub fn permits_key_access(
        &self,
        spec: &CommandSpec,
        key: &[u8],
        open_mode: KeyOpenMode,
    ) -> bool {
        self.all_selectors().any(|selector| selector.permits_opening(spec, key, open_mode))
    }

    /// Returns whether a command may access every key in database 0 that starts with `prefix`. The
    /// command itself must already have passed the permission check.
    pub fn permits_prefix(&self, spec: &CommandSpec, prefix: &[u8], flags: KeyFlags) -> bool {
        let is_candidate = |it: &&Selector| {
            it.may_allow_command(spec) && it.databases.allows_database(Database::FIRST)
        };
        let candidates = || self.all_selectors().filter(is_candidate);
        let covers = |it: &Selector| it.allows_prefix(prefix, flags);
        // If a selector allows the command only with certain first arguments, we cannot tell which
        // selector permitted the request. In that case, require every selector that may have
        // permitted it to allow the prefix.
        let all_cover = || candidates().all(covers);
        candidates().any(|it| covers(it) && (it.allows_command(spec, None) || all_cover()))
    }

    /// Returns whether the user may subscribe to a channel or channel pattern.
    pub fn permits_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.all_selectors().any(|selector| selector.allows_channel(name, is_pattern))
    }

    /// Returns whether the user may run a request that also reads keys not named in its arguments.
    pub fn permits_reading_all_keys<A: Arguments + ?Sized>(
        &self,
        spec: &CommandSpec,
        arguments: &A,
        selected: Database,
    ) -> bool {
        self.all_selectors().any(|selector| {
            selector.allows_access_to_every_key(KeyFlags::ACCESS)
                && selector.permits(spec, arguments, selected).is_ok()
        })
    }

    /// Returns whether the user is allowed to see the values of all keys in the reply to this
    /// command.
    pub fn may_read_all_values(&self, spec: &CommandSpec) -> bool {
        self.all_selectors().any(|it| {
            it.may_allow_command(spec) && self.permits_all_values(it, spec, KeyFlags::ACCESS)
        })
    }

    fn permits_all_values(&self, selector: &Selector, spec: &CommandSpec, flags: KeyFlags) -> bool {
        // Accept a user that has no key patterns but is granted this command by name. Accounts for
        // replicas, Sentinels and exporters are commonly set up this way in Redis, for example with
        // `+psync +replconf +ping`.
        let is_dedicated = || {
            selector.explicitly_allows_command(spec)
                && !self.all_selectors().any(Selector::has_key_patterns)
        };
        selector.databases == AllowedDatabases::All
            && (selector.allows_access_to_every_key(flags) || is_dedicated())
    }

    fn examine<A: Arguments + ?Sized>(
        &self,
        spec: &CommandSpec,
        arguments: &A,
        selected: Database,
    ) -> Result<(), PermissionDenial> {
        let mut heaviest = PermissionDenial::Database;
        for selector in self.all_selectors() {
            let is_permitted = |flags| self.permits_all_values(selector, spec, flags);
            match selector.permits(spec, arguments, selected) {
                Ok(()) if spec.all_values.is_none_or(is_permitted) => return Ok(()),
                Ok(()) => heaviest = heaviest.max(PermissionDenial::AllValues),
                Err(denial) => heaviest = heaviest.max(denial),
            }
        }
        Err(heaviest)
    }
}

impl Selector {
    fn permits<A: Arguments + ?Sized>(
        &self,
        spec: &CommandSpec,
        arguments: &A,
        selected: Database,
    ) -> Result<(), PermissionDenial> {
        if !self.databases.allows_request(spec, arguments, selected) {
            return Err(PermissionDenial::Database);
        }
        let first = (arguments.count() > 1).then(|| arguments.argument(1));
        if !spec.flags.contains(Flags::NOAUTH) && !self.allows_command(spec, first) {
            return Err(PermissionDenial::Command);
        }
        if !self.allows_all_keys() {
            let mut keys = spec.accessed_keys(arguments);
            let denied =
                |key: &KeyPosition| !self.allows_key(arguments.argument(key.index), key.flags);
            if let Some(key) = keys.find(denied) {
                return Err(PermissionDenial::Key(key.index));
            }
        }
        let is_pattern = spec.channels == ChannelArguments::Patterns;
        let mut channels = spec.channels.positions(arguments.count());
        match channels.find(|index| !self.allows_channel(arguments.argument(*index), is_pattern)) {
            Some(index) => Err(PermissionDenial::Channel(index)),
            None => Ok(()),
        }
    }

    fn permits_opening(&self, spec: &CommandSpec, key: &[u8], opening: KeyOpenMode) -> bool {
        let specs = spec.key_specs.as_slice();
        // `XREADGROUP` changes the stream, but only needs permission to read it.
        let only_reads = specs.iter().all(|keys| keys.flags.contains(KeyFlags::RO));
        let allows = |flags: KeyFlags| match opening {
            // A read-only key spec does not authorize a write. Any spec authorizes a read, because
            // commands also inspect the keys that they write.
            KeyOpenMode::Write if flags.contains(KeyFlags::RO) && !only_reads => false,
            _ => self.allows_key(key, minimum_access(flags, opening)),
        };
        let allows_key = match specs {
            [] => self.allows_key(key, KeyFlags::NONE),
            specs => specs.iter().any(|keys| allows(keys.flags)),
        };
        allows_key && self.may_allow_command(spec)
    }
}

/// Returns the minimum permissions needed to open a key. If the command's key flags vary with its
/// options, the result depends on whether the key is opened for reading or writing.
fn minimum_access(flags: KeyFlags, opening: KeyOpenMode) -> KeyFlags {
    match opening {
        _ if !flags.contains(KeyFlags::VARIABLE_FLAGS) => flags,
        KeyOpenMode::Read => KeyFlags::NONE,
        KeyOpenMode::Write => KeyFlags::UPDATE,
    }
}

/// An error from `ACL DRYRUN`. The reply is its message prefixed with `ERR `.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DryRunError {
    /// There is no such user.
    User(String),
    /// There is no such command.
    Command(String),
    /// The command was given the wrong number of arguments.
    Arity(&'static str),
}

impl fmt::Display for DryRunError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DryRunError::User(name) => write!(f, "User '{name}' not found"),
            DryRunError::Command(name) => write!(f, "Command '{name}' not found"),
            DryRunError::Arity(name) => {
                write!(f, "wrong number of arguments for '{name}' command")
            }
        }
    }
}

impl std::error::Error for DryRunError {}

/// Implements `ACL DRYRUN`. Returns `None` if the user may run `arguments`, or else an explanation
/// to send as a normal reply. `spec` is `None` if the command is unknown.
pub fn dry_run<A: Arguments + ?Sized>(
    store: &AclStore,
    user: &[u8],
    spec: Option<&CommandSpec>,
    arguments: &A,
    selected: Database,
) -> Result<Option<String>, DryRunError> {
    let user = store.get(user).ok_or_else(|| DryRunError::User(to_string_lossy(user)))?;
    let spec = spec.ok_or_else(|| DryRunError::Command(to_string_lossy(arguments.argument(0))))?;
    if !spec.accepts_arg_count(arguments.count()) {
        return Err(DryRunError::Arity(spec.full_name));
    }
    let denial = user.check_permissions(spec, arguments, selected).err();
    Ok(denial.map(|denial| denial.dry_run_message(&user, spec, arguments)))
}

/// Returns the full names of the commands in `category` for `ACL CAT`, or `None` if the category is
/// unknown or empty.
pub fn commands_in_category(commands: CommandList, category: &[u8]) -> Option<Vec<&'static str>> {
    let found = commands.in_category(Categories::from_name(category)?).map(|spec| spec.full_name);
    Some(Vec::from_iter(found)).filter(|names| !names.is_empty())
}
