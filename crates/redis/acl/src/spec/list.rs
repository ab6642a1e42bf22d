//! The list of all commands. The command registry passes this list to the modules it depends on,
//! which avoids a circular dependency.

use std::fmt;

use aryavarth_resp::Args;

use super::CommandSpec;
use super::flags::Categories;

/// The specs of all commands, each directly followed by those of its subcommands.
#[derive(Clone, Copy)]
pub struct CommandList(&'static [&'static CommandSpec]);

impl CommandList {
    pub const fn new(all: &'static [&'static CommandSpec]) -> CommandList {
        CommandList(all)
    }

    /// Returns the total number of commands and subcommands.
    pub fn count(self) -> usize {
        self.0.len()
    }

    /// Returns the command with the given [index](super::CommandId::index).
    pub fn get(self, index: usize) -> Option<&'static CommandSpec> {
        self.0.get(index).copied()
    }

    /// Looks up a command by its full name, such as `get` or `config|get`, ignoring case.
    pub fn find(self, full_name: &[u8]) -> Option<&'static CommandSpec> {
        let mut all = self.0.iter().copied();
        all.find(|spec| spec.full_name.as_bytes().eq_ignore_ascii_case(full_name))
    }

    /// Returns the command or subcommand that a request invokes, looking it up by its original
    /// name.
    pub fn find_for_request(self, args: Args<'_>) -> Option<&'static CommandSpec> {
        let command = self.find(args.get(0)?)?;
        Some(
            self.subcommands(command)
                .find(|sub| args.matches_keyword(1, sub.name))
                .unwrap_or(command),
        )
    }

    /// Returns the subcommands of `spec`.
    pub fn subcommands(self, spec: &CommandSpec) -> impl Iterator<Item = &'static CommandSpec> {
        let following = self.0.iter().copied().skip(spec.id.index() + 1);
        let is_container = !spec.is_subcommand();
        following.take_while(move |next| is_container && next.is_subcommand())
    }

    /// Returns the names of the categories that contain at least one command.
    pub fn categories(self) -> impl Iterator<Item = &'static str> {
        self.0.iter().fold(Categories::NONE, |all, spec| all.with(spec.categories)).names()
    }

    /// Returns the commands and subcommands in `category`.
    pub fn in_category(self, category: Categories) -> impl Iterator<Item = &'static CommandSpec> {
        self.0.iter().copied().filter(move |spec| spec.categories.contains(category))
    }
}

impl fmt::Debug for CommandList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} commands", self.0.len())
    }
}
