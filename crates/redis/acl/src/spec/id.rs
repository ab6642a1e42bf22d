//! Numeric identifiers for commands.

/// Identifies a command or subcommand in the registry.
///
/// The id is the command's index in ACL bitsets and in the command statistics. It is stable for the
/// lifetime of the process and is never persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CommandId(pub u16);

impl CommandId {
    /// Exclusive upper bound on command ids.
    pub const LIMIT: usize = 512;

    /// Placeholder id for a command that has not been registered yet.
    pub(super) const UNKNOWN: CommandId = CommandId(u16::MAX);

    /// Returns the id as an index below [`CommandId::LIMIT`].
    #[inline]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}
