//! Selectors, the sets of rules that grant access to commands, keys and channels. Every user has a
//! root selector and may have others. A request is permitted if a single selector allows all of it.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_types::glob::{self, Pattern};

use super::databases::AllowedDatabases;
use super::error::RuleError;
use crate::spec::flags::{Categories, KeyFlags};
use crate::spec::{ChannelArguments, CommandId, CommandList, CommandSpec, absent};

const WORDS: usize = CommandId::LIMIT.div_ceil(64);

/// A bitset with one bit per command and subcommand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CommandBits([u64; WORDS]);

impl CommandBits {
    fn contains(&self, id: CommandId) -> bool {
        self.0[id.index() / 64] >> (id.index() % 64) & 1 == 1
    }

    fn includes(&self, other: &CommandBits) -> bool {
        self.0.iter().zip(other.0).all(|(own, other)| own & other == other)
    }

    fn set(&mut self, id: CommandId, permission: Permission) {
        let word = &mut self.0[id.index() / 64];
        let bit = 1 << (id.index() % 64);
        match permission {
            Permission::Allow => *word |= bit,
            Permission::Deny => *word &= !bit,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Permission {
    Allow,
    Deny,
}

/// A command rule as the client wrote it, in lowercase. It is kept so that the selector can be
/// described later.
#[derive(Clone, Debug, PartialEq, Eq)]
struct CommandRule {
    permission: Permission,
    /// The rule without its leading `+` or `-`, such as `get`, `config|get` or `@read`.
    text: Box<[u8]>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyPattern {
    pattern: Pattern,
    access: Access,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    Read,
    Write,
    ReadWrite,
}

impl Access {
    fn and(self, other: Access) -> Access {
        if self == other { self } else { Access::ReadWrite }
    }

    fn covers(self, flags: KeyFlags) -> bool {
        match self {
            Access::Read => !flags.writes(),
            Access::Write => !flags.reads(),
            Access::ReadWrite => true,
        }
    }

    fn prefix(self) -> &'static [u8] {
        match self {
            Access::Read => b"%R~",
            Access::Write => b"%W~",
            Access::ReadWrite => b"~",
        }
    }
}

/// A set of ACL rules that grants access to commands, keys, channels and databases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    commands: CommandBits,
    /// Whether all commands are allowed, with no denial after the last `+@all`.
    all_commands: bool,
    /// Whether the rules start with `+@all`, which also allows commands added in later releases.
    begins_with_all: bool,
    /// The command rules in their original order, excluding those superseded by a later rule.
    rules: Vec<CommandRule>,
    /// Allowed first arguments of commands that are otherwise denied (`+select|0`).
    first_arguments: Vec<(CommandId, Box<[u8]>)>,
    all_keys: bool,
    patterns: Vec<KeyPattern>,
    all_channels: bool,
    channels: Vec<Pattern>,
    pub(super) databases: AllowedDatabases,
}

impl Selector {
    /// Creates a selector that allows nothing.
    pub fn new() -> Selector {
        Selector {
            commands: CommandBits([0; WORDS]),
            all_commands: false,
            begins_with_all: false,
            rules: Vec::new(),
            first_arguments: Vec::new(),
            all_keys: false,
            patterns: Vec::new(),
            all_channels: false,
            channels: Vec::new(),
            databases: AllowedDatabases::All,
        }
    }

    /// Applies a whitespace-separated list of rules, as written between a selector's parentheses.
    pub fn parse(mut self, rules: &[u8], commands: CommandList) -> Result<Selector, RuleError> {
        let words = rules.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        for word in words {
            self.apply(word, commands)?;
        }
        Ok(self)
    }

    /// Applies one rule, leaving the selector unchanged on error. `commands` lists the commands
    /// that rules can refer to.
    pub fn apply(&mut self, rule: &[u8], commands: CommandList) -> Result<(), RuleError> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        if is("allkeys") || is("~*") {
            self.set_all_keys(Permission::Allow);
        } else if is("resetkeys") {
            self.set_all_keys(Permission::Deny);
        } else if is("allchannels") || is("&*") {
            self.set_all_channels(Permission::Allow);
        } else if is("resetchannels") {
            self.set_all_channels(Permission::Deny);
        } else if is("allcommands") || is("+@all") {
            self.set_all_commands(Permission::Allow);
        } else if is("nocommands") || is("-@all") {
            self.set_all_commands(Permission::Deny);
        } else if let Some(databases) = AllowedDatabases::from_rule(rule) {
            self.databases = databases?;
        } else {
            return self.apply_named(rule, commands);
        }
        Ok(())
    }

    fn apply_named(&mut self, rule: &[u8], commands: CommandList) -> Result<(), RuleError> {
        match rule {
            [b'~', pattern @ ..] => self.add_key_pattern(pattern, Access::ReadWrite),
            [b'%', ..] if self.all_keys => Err(RuleError::AfterAllKeys),
            [b'%', rest @ ..] => {
                let (access, pattern) = split_access(rest).ok_or(RuleError::Syntax)?;
                self.add_key_pattern(pattern, access)
            }
            [b'&', pattern @ ..] => self.add_channel_pattern(pattern),
            [b'+', name @ ..]
                if absent::refers_to_unsupported_command(name, commands) && !has_spaces(name) =>
            {
                self.record_rule(name, Permission::Allow);
                Ok(())
            }
            [b'-', name @ ..]
                if absent::refers_to_unsupported_command(name, commands) && !has_spaces(name) =>
            {
                self.record_rule(name, Permission::Deny);
                Ok(())
            }
            [b'+', b'@', category @ ..] => self.set_category(category, Permission::Allow, commands),
            [b'-', b'@', category @ ..] => self.set_category(category, Permission::Deny, commands),
            [b'+', name @ ..] => self.allow_command(name, commands),
            [b'-', name @ ..] => {
                let spec = commands.find(name).ok_or(RuleError::Unknown)?;
                self.set_command(spec, Permission::Deny, commands);
                self.record_rule(spec.full_name.as_bytes(), Permission::Deny);
                Ok(())
            }
            _ => Err(RuleError::Syntax),
        }
    }

    fn set_all_keys(&mut self, permission: Permission) {
        self.all_keys = permission == Permission::Allow;
        self.patterns.clear();
    }

    /// Allows every channel, like the `allchannels` rule.
    pub fn allow_all_channels(&mut self) {
        self.set_all_channels(Permission::Allow);
    }

    fn set_all_channels(&mut self, permission: Permission) {
        self.all_channels = permission == Permission::Allow;
        self.channels.clear();
    }

    fn set_all_commands(&mut self, permission: Permission) {
        self.all_commands = permission == Permission::Allow;
        self.begins_with_all = self.all_commands;
        self.commands.0 = [if self.all_commands { u64::MAX } else { 0 }; WORDS];
        self.rules.clear();
        self.first_arguments.clear();
    }

    fn add_key_pattern(&mut self, pattern: &[u8], access: Access) -> Result<(), RuleError> {
        if self.all_keys {
            return Err(RuleError::AfterAllKeys);
        }
        if has_spaces(pattern) {
            return Err(RuleError::Syntax);
        }
        match self.patterns.iter_mut().find(|known| known.pattern.text() == pattern) {
            Some(known) => known.access = known.access.and(access),
            None => self.patterns.push(KeyPattern { pattern: parse(pattern)?, access }),
        }
        Ok(())
    }

    fn add_channel_pattern(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        if self.all_channels {
            return Err(RuleError::AfterAllChannels);
        }
        if has_spaces(pattern) {
            return Err(RuleError::Syntax);
        }
        if !self.channels.iter().any(|known| known.text() == pattern) {
            self.channels.push(parse(pattern)?);
        }
        Ok(())
    }

    fn set_category(
        &mut self,
        name: &[u8],
        permission: Permission,
        commands: CommandList,
    ) -> Result<(), RuleError> {
        let category = Categories::from_name(name).ok_or(RuleError::Unknown)?;
        for spec in commands.in_category(category) {
            self.set_command(spec, permission, commands);
        }
        self.record_rule(&[b"@", name].concat(), permission);
        Ok(())
    }

    fn allow_command(&mut self, name: &[u8], commands: CommandList) -> Result<(), RuleError> {
        let Some(bar) = name.iter().rposition(|byte| *byte == b'|') else {
            let spec = commands.find(name).ok_or(RuleError::Unknown)?;
            self.set_command(spec, Permission::Allow, commands);
            self.record_rule(spec.full_name.as_bytes(), Permission::Allow);
            return Ok(());
        };
        let container = &name[..bar];
        let argument = &name[bar + 1..];
        let spec = commands.find(container).ok_or(RuleError::Unknown)?;
        if container.contains(&b'|') {
            return Err(RuleError::FirstArgument);
        }
        if argument.is_empty() || has_spaces(argument) {
            return Err(RuleError::Syntax);
        }
        if commands.subcommands(spec).next().is_none() {
            self.allow_first_argument(spec, argument);
            self.record_rule(name, Permission::Allow);
        } else {
            let sub = commands.find(name).ok_or(RuleError::Unknown)?;
            self.set_command(sub, Permission::Allow, commands);
            self.record_rule(sub.full_name.as_bytes(), Permission::Allow);
        }
        Ok(())
    }

    fn allow_first_argument(&mut self, spec: &CommandSpec, argument: &[u8]) {
        let known = |(id, known): &(CommandId, Box<[u8]>)| {
            *id == spec.id && known.eq_ignore_ascii_case(argument)
        };
        if !self.first_arguments.iter().any(known) {
            self.first_arguments.push((spec.id, argument.into()));
        }
    }

    /// Allows or denies a command and its subcommands.
    fn set_command(&mut self, spec: &CommandSpec, permission: Permission, commands: CommandList) {
        self.first_arguments.retain(|(id, _)| *id != spec.id);
        self.all_commands &= permission == Permission::Allow;
        self.commands.set(spec.id, permission);
        for sub in commands.subcommands(spec) {
            self.commands.set(sub.id, permission);
        }
    }

    /// Records a command rule so that it appears when the selector is described. Drops any earlier
    /// rules that it supersedes.
    fn record_rule(&mut self, text: &[u8], permission: Permission) {
        let text = text.to_ascii_lowercase();
        self.rules.retain(|rule| match rule.text.strip_prefix(text.as_slice()) {
            Some(rest) => !(rest.is_empty() || rest[0] == b'|'),
            None => true,
        });
        self.rules.push(CommandRule { permission, text: text.into() });
    }

    /// Returns whether the selector allows every command, key, channel and database.
    pub fn allows_everything(&self) -> bool {
        self.all_commands
            && self.all_keys
            && self.all_channels
            && self.databases == AllowedDatabases::All
    }

    /// Returns whether the selector allows the command, where `first_argument` is the argument
    /// after the command name.
    pub fn allows_command(&self, spec: &CommandSpec, first_argument: Option<&[u8]>) -> bool {
        self.all_commands
            || self.commands.contains(spec.id)
            || first_argument.is_some_and(|first_argument| {
                let mut allowed = self.first_arguments.iter();
                allowed
                    .any(|(id, word)| *id == spec.id && word.eq_ignore_ascii_case(first_argument))
            })
    }

    /// Returns whether the selector allows the command, at least with certain first arguments.
    pub fn may_allow_command(&self, spec: &CommandSpec) -> bool {
        self.allows_command(spec, None) || self.first_arguments.iter().any(|(id, _)| *id == spec.id)
    }

    /// Returns whether this selector allows everything that `other` allows.
    pub fn is_superset_of(&self, other: &Selector) -> bool {
        self.commands.includes(&other.commands)
            && other.first_arguments.iter().all(|rule| self.has_first_argument(rule))
            && self.covers_channels(other)
            && self.covers_keys(other)
    }

    /// Returns whether this selector allows every use of the given command that `other` allows.
    pub fn covers_command(&self, other: &Selector, spec: &CommandSpec) -> bool {
        let mut rules = other.first_arguments.iter().filter(|(id, _)| *id == spec.id);
        (self.allows_command(spec, None) || !other.allows_command(spec, None))
            && rules.all(|rule| self.has_first_argument(rule))
            && match spec.channels {
                ChannelArguments::None => self.covers_keys(other),
                _ => self.covers_channels(other),
            }
    }

    fn covers_channels(&self, other: &Selector) -> bool {
        let channels: BTreeSet<&[u8]> = self.channels.iter().map(Pattern::text).collect();
        let is_kept = |old: &Pattern| channels.contains(old.text());
        self.all_channels || !other.all_channels && other.channels.iter().all(is_kept)
    }

    fn has_first_argument(&self, rule: &(CommandId, Box<[u8]>)) -> bool {
        self.commands.contains(rule.0) || self.first_arguments.contains(rule)
    }

    fn covers_keys(&self, other: &Selector) -> bool {
        let patterns: BTreeMap<&[u8], Access> =
            self.patterns.iter().map(|it| (it.pattern.text(), it.access)).collect();
        let is_kept = |old: &KeyPattern| {
            patterns.get(old.pattern.text()).is_some_and(|new| new.and(old.access) == *new)
        };
        (self.all_keys || !other.all_keys && other.patterns.iter().all(is_kept))
            && self.databases.is_superset_of(&other.databases)
    }

    /// Returns the cost, in [steps](Pattern::estimated_match_cost), of matching a name of
    /// `name_length` bytes against all key and channel patterns.
    pub fn match_cost(&self, name_length: usize) -> usize {
        let patterns = self.patterns.iter().map(|it| &it.pattern).chain(&self.channels);
        patterns.map(|pattern| pattern.estimated_match_cost(name_length)).sum()
    }

    pub(super) fn command_rule_count(&self) -> usize {
        self.rules.len()
    }

    pub fn has_key_patterns(&self) -> bool {
        !self.patterns.is_empty()
    }

    /// Returns whether a rule allows the command explicitly by name, rather than through a
    /// category.
    pub fn explicitly_allows_command(&self, spec: &CommandSpec) -> bool {
        let container = spec.full_name.split('|').next().unwrap_or_default();
        let grants = |rule: &CommandRule| {
            rule.permission == Permission::Allow
                && [spec.full_name, container].iter().any(|name| *name.as_bytes() == *rule.text)
        };
        self.rules.iter().any(grants)
    }

    /// Returns whether the selector grants full access to every key.
    pub fn allows_all_keys(&self) -> bool {
        self.all_keys
    }

    /// Returns whether the selector grants the permissions in `flags` for every key.
    pub fn allows_access_to_every_key(&self, flags: KeyFlags) -> bool {
        self.all_keys
            || self.patterns.iter().any(|KeyPattern { pattern, access }| {
                access.covers(flags) && pattern.text() == b"*"
            })
    }

    /// Returns whether the selector allows the access described by `flags` on `key`.
    pub fn allows_key(&self, key: &[u8], flags: KeyFlags) -> bool {
        self.all_keys
            || self
                .patterns
                .iter()
                .any(|pattern| pattern.access.covers(flags) && pattern.pattern.matches(key))
    }

    /// Returns whether a single pattern allows the access described by `flags` on every key that
    /// starts with `prefix`.
    pub fn allows_prefix(&self, prefix: &[u8], flags: KeyFlags) -> bool {
        // Also match a longer key, which proves that the pattern's trailing `*` is neither escaped
        // nor inside brackets.
        let longer = [prefix, b"\0\0"].concat();
        self.all_keys
            || self.patterns.iter().any(|KeyPattern { pattern, access }| {
                access.covers(flags)
                    && pattern.text().ends_with(b"*")
                    && (pattern.text() == b"*"
                        || pattern.matches(prefix) && pattern.matches(&longer))
            })
    }

    /// Returns whether the selector allows a channel. A channel pattern is allowed only if a rule
    /// contains the identical pattern.
    pub fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let allows = |rule: &Pattern| match is_pattern {
            true => rule.text() == name,
            false => rule.matches(name),
        };
        self.all_channels || self.channels.iter().any(allows)
    }

    /// Formats the command rules for `ACL GETUSER`.
    pub fn describe_commands(&self) -> Vec<u8> {
        let mut text = if self.begins_with_all { b"+@all".to_vec() } else { b"-@all".to_vec() };
        for rule in &self.rules {
            text.extend_from_slice(match rule.permission {
                Permission::Allow => b" +",
                Permission::Deny => b" -",
            });
            text.extend_from_slice(&rule.text);
        }
        text
    }

    /// Formats the key rules for `ACL GETUSER`.
    pub fn describe_keys(&self) -> Vec<u8> {
        if self.all_keys {
            return b"~*".to_vec();
        }
        let patterns = self.patterns.iter();
        let texts =
            patterns.map(|pattern| [pattern.access.prefix(), pattern.pattern.text()].concat());
        texts.collect::<Vec<_>>().join(&b' ')
    }

    /// Formats the channel rules for `ACL GETUSER`.
    pub fn describe_channels(&self) -> Vec<u8> {
        if self.all_channels {
            return b"&*".to_vec();
        }
        let texts = self.channels.iter().map(|channel| [b"&", channel.text()].concat());
        texts.collect::<Vec<_>>().join(&b' ')
    }

    /// Formats all rules as they appear in `ACL LIST` and in ACL files.
    pub fn describe(&self) -> Vec<u8> {
        let mut parts = vec![self.describe_keys()];
        if !self.all_channels {
            parts.push(b"resetchannels".to_vec());
        }
        let databases = self.databases.describe().unwrap_or_default();
        parts.extend([self.describe_channels(), databases, self.describe_commands()]);
        parts.retain(|part| !part.is_empty());
        parts.join(&b' ')
    }
}

impl Default for Selector {
    fn default() -> Selector {
        Selector::new()
    }
}

fn parse(pattern: &[u8]) -> Result<Pattern, RuleError> {
    Pattern::new_checked(pattern).map_err(|glob::PatternTooComplex| RuleError::Cost)
}

/// Splits a `%RW~pattern` rule into its access mode and pattern. `rest` is the text after the `%`.
fn split_access(rest: &[u8]) -> Option<(Access, &[u8])> {
    let tilde = rest.iter().position(|byte| *byte == b'~')?;
    let access = match rest[..tilde].to_ascii_uppercase().as_slice() {
        b"R" => Access::Read,
        b"W" => Access::Write,
        b"RW" | b"WR" => Access::ReadWrite,
        _ => return None,
    };
    Some((access, &rest[tilde + 1..]))
}

/// Returns whether a name or pattern contains whitespace or NUL, which are separators in ACL files.
pub fn has_spaces(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(byte, 0 | b' ' | b'\t'..=b'\r'))
}
