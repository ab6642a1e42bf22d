//! The numbers of commands.

/// A command or subcommand of the registry.
///
/// Its number is its bit in the rules of an access list, and where its statistics are. It is the
/// same as long as the process runs, and is never stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CommandId(pub u16);

impl CommandId {
    /// There are fewer commands and subcommands than this.
    pub const LIMIT: usize = 512;

    /// That of a command which the registry does not have yet.
    pub(super) const UNKNOWN: CommandId = CommandId(u16::MAX);

    /// Its number, below [`CommandId::LIMIT`].
    #[inline]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}
