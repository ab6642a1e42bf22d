//! The registry of all commands, and the lookup from a name to its command.
//!
//! The command tables of all families are merged at compile time into one array, along with an
//! open-addressing hash table over their names:
//!
//! ```text
//!  whole::COMMANDS ────┐
//!  counters::COMMANDS ─┼─▶ ALL: every command, with its ID and ACL categories
//!  … ──────────────────┘
//!
//!  "GeT" ─▶ first 16 bytes, lowercased, as a u128 ─▶ multiplicative hash ─▶ index into SLOTS
//!  each entry of SLOTS: the name's leading bytes, the name's length, the index into ALL
//! ```
//!
//! Every request looks up its command here, so the lookup neither allocates nor locks. The first 16
//! bytes of a name are compared as a single integer, and only longer names need a byte-by-byte
//! comparison.

use std::ops::Deref;
use std::sync::LazyLock;

use aryavarth_acl::spec::flags::{Categories, Flags, range_equals};
use aryavarth_acl::spec::{CommandId, CommandList, CommandSpec};
use aryavarth_commands::FAMILIES as DATA_FAMILIES;
use aryavarth_commands::definition::{CommandGroup, Definition, family};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Arguments, Reply};

use super::connection::{self, client};
use super::scripting::{self, functions};
use super::server::{
    acl, changes, config, databases, debug, dump_data, flush, followers, info, introspection,
    latency, lifecycle, memory, modules, monitor, replace_data, replicaof, size, slowlog, sync,
};
use super::{cluster, pubsub, renamed, search, transactions};
use crate::command::wait;
use crate::run::{Handler, ResolvedCommand, Resolver, ServerHandler};

/// The groups of commands that need access to the session or the server. In the registry, they
/// follow the commands for the data types.
const FAMILIES: &[CommandGroup<ServerHandler>] = &[
    family("generic", "connection", wait::COMMANDS),
    family("transactions", "transaction", transactions::COMMANDS),
    family("scripting", "scripting", scripting::COMMANDS),
    family("scripting", "scripting", functions::COMMANDS),
    family("connection", "connection", connection::COMMANDS),
    family("connection", "connection", client::COMMANDS),
    family("pubsub", "", pubsub::COMMANDS),
    family("search", "search", search::definitions::COMMANDS),
    family("search", "search", search::queries::COMMANDS),
    family("search", "search", search::config::COMMANDS),
    family("search", "search", search::word_lists::COMMANDS),
    family("server", "keyspace", size::COMMANDS),
    family("server", "keyspace dangerous", flush::COMMANDS),
    family("server", "keyspace dangerous", databases::COMMANDS),
    family("server", "connection", introspection::COMMANDS),
    family("server", "", config::COMMANDS),
    family("server", "", info::COMMANDS),
    family("server", "", memory::COMMANDS),
    family("server", "", slowlog::COMMANDS),
    family("server", "", latency::COMMANDS),
    family("server", "", modules::COMMANDS),
    family("server", "", followers::COMMANDS),
    family("server", "", replace_data::COMMANDS),
    family("server", "", replicaof::COMMANDS),
    family("server", "", monitor::COMMANDS),
    family("server", "", lifecycle::COMMANDS),
    family("server", "", sync::COMMANDS),
    family("server", "", dump_data::COMMANDS),
    family("server", "", changes::COMMANDS),
    family("server", "", debug::COMMANDS),
    family("server", "", acl::COMMANDS),
    family("cluster", "", cluster::COMMANDS),
];

/// Total number of commands and subcommands.
pub const COUNT: usize = count(DATA_FAMILIES).0 + count(FAMILIES).0;

/// Number of top-level commands, excluding subcommands.
pub const COMMAND_COUNT: usize = count(DATA_FAMILIES).1 + count(FAMILIES).1;

/// A command or subcommand in the registry, with its assigned ID and complete set of ACL
/// categories.
#[derive(Clone, Copy, Debug)]
pub struct RegisteredCommand {
    pub spec: CommandSpec,
    handler: Handler,
    subcommand_count: usize,
}

#[expect(clippy::large_const_arrays, reason = "read by constants, which cannot read a static item")]
const ROWS: [RegisteredCommand; COUNT] = {
    let spec = CommandSpec::new("");
    let handler = Handler::Data(without_subcommand);
    let mut all = [RegisteredCommand { spec, handler, subcommand_count: 0 }; COUNT];
    let of_data = register_families(&mut all, 0, DATA_FAMILIES);
    let of_server = register_families(&mut all, count(DATA_FAMILIES).0, FAMILIES);
    let mut number = 0;
    while number < COUNT {
        all[number].handler = match (of_data[number], of_server[number]) {
            (Some(run), _) => Handler::Data(run),
            (_, Some(run)) => Handler::Server(run),
            (None, None) => handler,
        };
        number += 1;
    }
    all
};

/// Every command, each followed by its subcommands. A command's ID is its index in this array.
static ALL: [RegisteredCommand; COUNT] = ROWS;

fn without_subcommand(cx: &mut Context<'_, '_>, _: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    Err(CommandError::WrongArguments(cx.spec.full_name))
}

/// Counts the commands in `families`. Returns two totals: the first includes subcommands, and the
/// second does not.
const fn count<H>(mut families: &[CommandGroup<H>]) -> (usize, usize) {
    let mut all = 0;
    let mut commands = 0;
    while let [family, later_families @ ..] = families {
        let mut declared = family.commands;
        while let [command, later @ ..] = declared {
            all += 1 + command.declared_subcommands.len();
            (commands, declared) = (commands + 1, later);
        }
        families = later_families;
    }
    (all, commands)
}

/// Fills `all` with the commands of `families`, starting at index `number`. Returns their handlers
/// at the same indexes.
const fn register_families<H: Copy>(
    all: &mut [RegisteredCommand; COUNT],
    mut number: usize,
    mut families: &[CommandGroup<H>],
) -> [Option<H>; COUNT] {
    let mut functions = [None; COUNT];
    while let [family, later_families @ ..] = families {
        let mut declared = family.commands;
        while let [command, later @ ..] = declared {
            let mut subcommands = command.declared_subcommands;
            all[number].subcommand_count = subcommands.len();
            (all[number].spec, functions[number]) =
                (complete(command, family, number), command.run);
            while let [sub, rest @ ..] = subcommands {
                (number, subcommands) = (number + 1, rest);
                (all[number].spec, functions[number]) = (complete(sub, family, number), sub.run);
                all[number].spec.properties = sub.spec.properties.with(command.spec.properties);
            }
            (number, declared) = (number + 1, later);
        }
        families = later_families;
    }
    functions
}

/// Builds a command's full specification by adding its ID and the properties that follow from its
/// flags and from the `CommandGroup` it belongs to.
const fn complete<H: Copy>(
    command: &Definition<H>,
    family: &CommandGroup<H>,
    number: usize,
) -> CommandSpec {
    assert!(number < CommandId::LIMIT, "there are too many commands");
    let own = match command.own_categories {
        Some(own) => own,
        None if command.has_subcommands() => Categories::NONE,
        None => family.categories,
    };
    let mut spec = command.spec;
    assert!(spec.arity != 0, "a command has no arity");
    assert!(!spec.docs.summary.is_empty(), "a command has no documentation");
    spec.id = CommandId(number as u16);
    spec.docs.group = family.group;
    spec.categories = implied(spec.flags, own).with(own);
    spec
}

/// Returns the ACL categories that follow from a command's flags. `own` holds the categories that
/// the command declares explicitly.
const fn implied(flags: Flags, own: Categories) -> Categories {
    let speed = if flags.contains(Flags::FAST) { Categories::FAST } else { Categories::SLOW };
    // As in Redis, `+@read` does not permit scripts, even if they only read.
    let is_script = own.contains(Categories::SCRIPTING);
    let read = if is_script { Categories::NONE } else { Categories::READ };
    speed
        .with(if_any(flags, Flags::WRITE, Categories::WRITE))
        .with(if_any(flags, Flags::READONLY, read))
        .with(if_any(flags, Flags::ADMIN, Categories::ADMIN.with(Categories::DANGEROUS)))
        .with(if_any(flags, Flags::PUBSUB, Categories::PUBSUB))
        .with(if_any(flags, Flags::BLOCKING, Categories::BLOCKING))
}

const fn if_any(flags: Flags, flag: Flags, then: Categories) -> Categories {
    if flags.contains(flag) { then } else { Categories::NONE }
}

/// Returns the specifications of all commands.
pub fn specs() -> CommandList {
    static SPECS: LazyLock<Vec<&'static CommandSpec>> =
        LazyLock::new(|| ALL.iter().map(|command| &command.spec).collect());
    CommandList::new(&SPECS)
}

/// Iterates over all commands, each followed by its subcommands.
pub fn all() -> std::slice::Iter<'static, RegisteredCommand> {
    ALL.iter()
}

/// Returns the ID of the command that is declared as `full_name`, regardless of `rename-command`.
///
/// # Panics
/// If there is no such command. Assign the result to a constant, so that this fails the build.
pub(crate) const fn command_id(full_name: &str) -> CommandId {
    let rows = &ROWS;
    let mut number = 0;
    while number < COUNT {
        let spec = &rows[number].spec;
        if range_equals(full_name.as_bytes(), 0, full_name.len(), spec.full_name.as_bytes()) {
            return spec.id;
        }
        number += 1;
    }
    panic!("no command has this name")
}

/// Returns the command with an ID that [`command_id`] has returned.
pub(crate) fn get(id: CommandId) -> &'static RegisteredCommand {
    &ALL[id.index()]
}

/// Iterates over the top-level commands, skipping subcommands.
pub fn commands() -> impl Iterator<Item = &'static RegisteredCommand> {
    all().filter(|command| !command.is_subcommand())
}

impl Deref for RegisteredCommand {
    type Target = CommandSpec;

    #[inline]
    fn deref(&self) -> &CommandSpec {
        &self.spec
    }
}

impl RegisteredCommand {
    #[inline]
    pub fn has_subcommands(&self) -> bool {
        self.subcommand_count > 0
    }

    /// Returns the command's specification and handler.
    pub(crate) fn as_resolved(&'static self) -> ResolvedCommand {
        (&self.spec, self.handler)
    }

    pub fn subcommands(&self) -> &'static [RegisteredCommand] {
        let first = self.id.index() + 1;
        &ALL[first..first + self.subcommand_count]
    }
}

/// Looks up a command by name, ignoring case and honoring `rename-command`.
#[inline]
pub fn find(name: &[u8]) -> Option<&'static RegisteredCommand> {
    renamed::lookup_override(name).unwrap_or_else(|| find_by_original_name(name))
}

/// Looks up a command by its original name, ignoring `rename-command`.
#[inline]
pub(super) fn find_by_original_name(name: &[u8]) -> Option<&'static RegisteredCommand> {
    let head = head_of(name);
    let mut slot = slot_of(head);
    loop {
        let Slot { head: known, length, place } = SLOTS[slot];
        if length == 0 {
            return None;
        }
        if known == head && usize::from(length) == name.len() {
            let command = &ALL[usize::from(place)];
            if name.len() <= HEAD || command.name.as_bytes().eq_ignore_ascii_case(name) {
                return Some(command);
            }
        }
        slot = (slot + 1) % SLOT_COUNT;
    }
}

/// Looks up a subcommand of `command` by name, ignoring case.
pub fn find_subcommand(
    command: &RegisteredCommand,
    name: &[u8],
) -> Option<&'static RegisteredCommand> {
    command.subcommands().iter().find(|sub| sub.name.as_bytes().eq_ignore_ascii_case(name))
}

/// Looks up a command by its full name as used in ACL rules and `COMMAND INFO`, such as `get` or
/// `config|get`.
pub fn find_by_full_name(name: &[u8]) -> Option<&'static RegisteredCommand> {
    match name.iter().position(|byte| *byte == b'|') {
        None => find(name),
        Some(bar) => find_subcommand(find(&name[..bar])?, &name[bar + 1..]),
    }
}

/// Resolves a request to its command, or to its subcommand if it names one. Returns `None` if
/// either name is unknown.
pub fn resolve<A: Arguments + ?Sized>(arguments: &A) -> Option<&'static RegisteredCommand> {
    let command = (arguments.count() > 0).then(|| find(arguments.argument(0))).flatten()?;
    with_subcommand(command, arguments)
}

fn with_subcommand<A: Arguments + ?Sized>(
    command: &'static RegisteredCommand,
    arguments: &A,
) -> Option<&'static RegisteredCommand> {
    if !command.has_subcommands() || arguments.count() == 1 {
        return Some(command);
    }
    find_subcommand(command, arguments.argument(1))
}

/// Resolves the queued commands for `EXEC`. Unlike [`resolve`], it also accepts the original name
/// of a renamed command, which a file or replication source may have used.
pub(super) const QUEUED_RESOLVER: Resolver = |args| {
    let name = args.get(0)?;
    with_subcommand(find(name).or_else(|| find_by_original_name(name))?, &args)
        .map(RegisteredCommand::as_resolved)
};

/// Resolves the commands that scripts call, using [`resolve`].
pub(super) const RESOLVER: Resolver = |args| resolve(&args).map(RegisteredCommand::as_resolved);

/// Number of leading bytes of a command name that are compared as a single integer.
const HEAD: usize = 16;

/// Size of the lookup table: a power of two that keeps the load factor at or below 25%.
const SLOT_COUNT: usize = (4 * COMMAND_COUNT).next_power_of_two();

/// A lookup table entry, holding a name's leading bytes, its length, and the command's index. An
/// empty slot has length 0.
#[derive(Clone, Copy)]
struct Slot {
    head: u128,
    length: u8,
    place: u16,
}

static SLOTS: [Slot; SLOT_COUNT] = fill();

const fn fill() -> [Slot; SLOT_COUNT] {
    let rows = &ROWS;
    let mut slots = [Slot { head: 0, length: 0, place: 0 }; SLOT_COUNT];
    let mut number = 0;
    while number < rows.len() {
        if !rows[number].spec.is_subcommand() {
            let name = rows[number].spec.name.as_bytes();
            assert!(!name.is_empty() && name.len() < 256, "a name is empty or too long");
            let head = head_of(name);
            let mut slot = slot_of(head);
            while slots[slot].length != 0 {
                let other = rows[slots[slot].place as usize].spec.name.as_bytes();
                assert!(!range_equals(name, 0, name.len(), other), "two commands of one name");
                slot = (slot + 1) % SLOT_COUNT;
            }
            slots[slot] = Slot { head, length: name.len() as u8, place: number as u16 };
        }
        number += 1;
    }
    slots
}

const fn slot_of(head: u128) -> usize {
    const MIX: u64 = 0x9e37_79b9_7f4a_7c15;
    let folded = (head as u64) ^ ((head >> 64) as u64).rotate_left(31);
    (folded.wrapping_mul(MIX) >> (u64::BITS - SLOT_COUNT.trailing_zeros())) as usize
}

/// Packs the lowercased leading bytes of a name into an integer. Names are short, so a loop is
/// faster than a copy.
#[inline]
const fn head_of(name: &[u8]) -> u128 {
    let mut head = 0;
    let mut index = if name.len() < HEAD { name.len() } else { HEAD };
    while index > 0 {
        index -= 1;
        head = head << 8 | name[index].to_ascii_lowercase() as u128;
    }
    head
}

#[cfg(test)]
mod tests {
    use aryavarth_acl::spec::absent::missing_feature_for_command;
    use aryavarth_acl::spec::arg::{Argument, ArgumentKind};
    use aryavarth_acl::spec::{CommandProperties, SpecialCommand};

    use super::*;

    #[test]
    fn every_command_is_found_in_any_case() {
        for command in commands() {
            let upper = command.name.to_uppercase();
            assert_eq!(find(command.name.as_bytes()).map(|found| found.id), Some(command.id));
            assert_eq!(find(upper.as_bytes()).map(|found| found.id), Some(command.id));
            for sub in command.subcommands() {
                let found = find_by_full_name(sub.full_name.to_uppercase().as_bytes());
                assert_eq!(found.map(|found| found.id), Some(sub.id));
                assert_eq!(sub.full_name, format!("{}|{}", command.name, sub.name));
            }
        }
    }

    #[test]
    fn unknown_names_are_not_found() {
        let names: [&[u8]; 9] = [
            b"",
            b"ge",
            b"getx",
            b"get\0",
            b"\0",
            b"\x07et",
            b"g\xc5t",
            b"0123456789abcdef",
            b"a-name-longer-than-sixteen-bytes",
        ];
        for name in names {
            assert!(find(name).is_none(), "{name:?}");
        }
        assert!(find_by_full_name(b"config|nothing").is_none());
        assert!(find_by_full_name(b"get|nothing").is_none());
    }

    #[test]
    fn no_command_is_absent() {
        assert!(
            commands()
                .all(|command| missing_feature_for_command(command.name.as_bytes()).is_none())
        );
        // No implemented command may also be on the list of unsupported commands, because an ACL
        // rule that denies it would then have no effect.
        assert!(all().all(|it| !aryavarth_acl::spec::absent::refers_to_unsupported_command(
            it.full_name.as_bytes(),
            specs()
        )));
    }

    #[test]
    fn name_heads_are_case_insensitive() {
        for name in ["get", "zrevrangebyscore", "georadiusbymember", "georadiusbymember_ro"] {
            let upper = name.to_uppercase();
            assert_eq!(head_of(upper.as_bytes()), head_of(name.as_bytes()), "{name}");
        }
    }

    #[test]
    fn command_ids_are_registry_indexes() {
        assert!(all().enumerate().all(|(place, command)| command.id.index() == place));
        assert_eq!(all().len(), COUNT);
        assert_eq!(commands().count(), COMMAND_COUNT);
    }

    #[test]
    fn subcommands_inherit_the_properties_of_their_container() {
        for command in commands() {
            assert!(command.subcommands().iter().all(|sub| sub.has_property(command.properties)));
        }
        assert!(find_by_full_name(b"client|setname").unwrap().changes_session());
    }

    #[test]
    fn properties_agree_with_flags_and_keys() {
        for command in all() {
            let name = command.full_name;
            if command.has_property(CommandProperties::REPLICATES_AS_MODULE) {
                assert!(name.contains('.'), "{name}");
            }
            if command.has_property(CommandProperties::AUDITED) {
                assert!(command.flags.contains(Flags::ADMIN), "{name}");
            }
            if command.has_property(CommandProperties::ALLOWED_IN_CONSOLE)
                || command.has_property(CommandProperties::NEEDS_NO_KEY_LOCK)
            {
                assert!(command.key_specs.is_empty() && !command.may_write(), "{name}");
            }
            assert_eq!(command.special == SpecialCommand::Help, command.name == "help", "{name}");
        }
    }

    #[test]
    fn arity_is_a_number_or_a_minimum() {
        let accepts = |name: &str, count| find(name.as_bytes()).unwrap().accepts_arg_count(count);
        assert!(accepts("get", 2) && !accepts("get", 1) && !accepts("get", 3));
        assert!(accepts("set", 3) && accepts("set", 9) && !accepts("set", 2));
    }

    #[test]
    fn command_metadata_matches_redis() {
        let expected = [
            ("get", 2, "readonly fast", "read string fast"),
            ("set", -3, "write denyoom", "write string slow"),
            ("keys", 2, "readonly", "keyspace read slow dangerous"),
            ("flushall", -1, "write", "keyspace write slow dangerous"),
            ("config", -2, "", "slow"),
            ("config|set", -4, "admin noscript loading stale", "admin slow dangerous"),
            ("exec", 1, "noscript loading stale skip_slowlog", "slow transaction"),
            ("object|encoding", 3, "readonly", "keyspace read slow"),
            ("delex", -2, "write fast", "write string fast"),
            ("lmovem", -5, "write denyoom", "write list slow"),
            ("blmovem", -6, "write denyoom blocking", "write list slow blocking"),
            ("sunioncard", -3, "readonly movablekeys", "read set slow"),
            ("bzmove", -5, "write denyoom blocking", "write sortedset slow blocking"),
            ("xackdel", -6, "write fast", "write stream fast"),
            ("command", -1, "loading stale", "slow connection"),
            (
                "eval_ro",
                -3,
                "readonly noscript stale skip_monitor movablekeys no_mandatory_keys",
                "slow scripting",
            ),
        ];
        for (name, arity, flags, categories) in expected {
            let command = find_by_full_name(name.as_bytes()).unwrap();
            let words = command.categories.names().collect::<Vec<_>>().join(" ");
            assert_eq!(command.arity, arity, "{name}");
            assert_eq!(command.flags.names().collect::<Vec<_>>().join(" "), flags, "{name}");
            assert_eq!(words, categories, "{name}");
        }
    }

    #[test]
    fn a_documented_key_is_one_of_the_keys() {
        fn visit(arguments: &[Argument], keys: usize) {
            for argument in arguments {
                if let ArgumentKind::Key(spec) | ArgumentKind::KeyPattern(spec) = argument.kind {
                    assert!(spec < keys, "{}", argument.name);
                }
                visit(argument.kind.nested_arguments(), keys);
            }
        }
        for command in all() {
            visit(command.docs.arguments, command.key_specs.as_slice().len());
        }
    }

    #[test]
    fn the_documented_arguments_are_those_of_redis() {
        let set = find(b"set").unwrap().docs;
        assert_eq!((set.group, set.since), ("string", "1.0.0"));
        let names: Vec<_> = set.arguments.iter().map(|argument| argument.name).collect();
        assert_eq!(names, ["key", "value", "condition", "get", "expiration"]);
        let condition = set.arguments[2];
        assert_eq!(condition.kind.name(), "oneof");
        assert_eq!(condition.flags.names().collect::<Vec<_>>(), ["optional"]);
        let tokens = |argument: &Argument| -> Vec<&str> {
            argument.kind.nested_arguments().iter().filter_map(|part| part.token).collect()
        };
        assert_eq!(tokens(&condition), ["NX", "XX", "IFEQ", "IFNE", "IFDEQ", "IFDNE"]);
        let operation = find(b"bitop").unwrap().docs.arguments[0];
        let operations = ["AND", "OR", "XOR", "NOT", "DIFF", "DIFF1", "ANDOR", "ONE"];
        assert_eq!(tokens(&operation), operations);
        let substr = find(b"substr").unwrap().docs;
        assert_eq!(substr.deprecated, Some(("2.0.0", "`GETRANGE`")));
    }
}
