//! Builds the canonical Redis command for each kind of change to a key. [Streams](super::stream)
//! are handled separately.

use aryavarth::{KvStore, UnixMillis, WriteEffect};
use aryavarth_resp::{Command, cmd};
use aryavarth_topology::Database;
use aryavarth_types::hash::Field;
use aryavarth_types::list::ListEnd;
use aryavarth_types::types;
use aryavarth_write_path::EncodedCommands;

use crate::Context;
use crate::changes::records;
use crate::error::{CommandError, NO_MEMORY};

/// Collects the commands that describe a change to one key. Each command contains its own copy of
/// the key, so every command after the first is charged to the client memory budget.
pub(in crate::handles) struct ChangeDescription<'d> {
    pub(super) store: &'d KvStore,
    pub(super) key: &'d [u8],
    /// The commands collected so far, or `None` if the change cannot be described.
    commands: Option<EncodedCommands>,
    /// Charges bytes to the client memory budget, and returns `false` if they do not fit.
    charge: &'d mut dyn FnMut(usize) -> bool,
}

/// Each change may produce this many bytes of replication commands without being charged to the
/// memory budget, so that ordinary changes can always be replicated.
const UNCHARGED_BYTES: usize = 256 << 10;

impl ChangeDescription<'_> {
    /// Calls `describe` to express a change as commands. Returns those commands, or `None` if
    /// `describe` could not express the change.
    ///
    /// # Errors
    /// Fails if the commands exceed the remaining client memory budget.
    pub(super) fn build(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        describe: impl FnOnce(&mut ChangeDescription<'_>),
    ) -> Result<Option<EncodedCommands>, CommandError> {
        let store = &cx.data().store;
        let mut fits = true;
        let mut described = 0;
        // The memory of the description itself is already counted by the allocator. Reserve memory
        // only for the copy that the change stream or replication feed makes later.
        let charge = &mut |bytes: usize| {
            described += bytes;
            fits = fits
                && (described < UNCHARGED_BYTES || cx.access.memory_meter().reserve(described));
            fits
        };
        let mut description =
            ChangeDescription { store, key, commands: Some(EncodedCommands::default()), charge };
        describe(&mut description);
        let commands = description.commands;
        if fits { Ok(commands) } else { Err(NO_MEMORY) }
    }

    /// Returns whether the description has been abandoned, so that further commands are discarded.
    pub(super) fn is_abandoned(&self) -> bool {
        self.commands.is_none()
    }

    /// Abandons the description, so that the change is replicated as a whole value instead.
    pub fn abandon(&mut self) {
        self.commands = None;
    }

    /// Starts building the command `name` with the key as its first argument.
    pub(super) fn begin_command(&self, name: &str) -> Command {
        cmd(name).arg(if self.is_abandoned() { &[] } else { self.key })
    }

    pub fn add(&mut self, command: Command) {
        let Some(commands) = &mut self.commands else { return };
        let before = commands.packed.len();
        commands.add(&command);
        if before > 0 && !(self.charge)(commands.packed.len() - before) {
            self.abandon();
        }
    }

    /// Adds `command` with `words` as additional arguments. Does nothing if `words` is empty.
    pub(super) fn add_with_arguments<W: AsRef<[u8]>>(
        &mut self,
        command: Command,
        words: impl IntoIterator<Item = W>,
    ) {
        let mut words = words.into_iter().peekable();
        if words.peek().is_some() {
            self.add(words.fold(command, Command::arg));
        }
    }

    // --- any type ---

    /// Describes the change as overwriting the key with a packed value, and discards any commands
    /// added so far. The `expires_at` in `packed` is the deadline of the key itself.
    pub(super) fn replace(&mut self, packed: WriteEffect<'_>) {
        let WriteEffect::Set { value, tag, expires_at } = packed else { return self.abandon() };
        // If every field of a hash has a deadline, the key's own deadline is stored inside the
        // record's value.
        let record = types::encode_expiring_hash(tag, value, expires_at);
        let record = record.as_ref().map_or(packed, |(value, end)| WriteEffect::Set {
            value,
            tag,
            expires_at: Some(*end),
        });
        self.replace_record(record);
    }

    /// Like [`replace`](ChangeDescription::replace), but takes the record exactly as it is stored.
    pub(super) fn replace_record(&mut self, record: WriteEffect<'_>) {
        // Charge the memory twice: once for the commands that are about to be built, and once for
        // the copy that is made of them later.
        let fits = (self.charge)(2 * records::repeated_key_overhead(self.store, self.key, record));
        self.commands =
            fits.then(|| records::overwrite_commands(self.store, self.key, record)).flatten();
    }

    pub fn set_deadline(&mut self, deadline: Option<UnixMillis>) {
        self.add(match deadline {
            Some(at) => {
                self.begin_command("PEXPIREAT").number_arg(records::to_unix_millis(self.store, at))
            }
            None => self.begin_command("PERSIST"),
        });
    }

    pub(super) fn rename(&mut self, to: &[u8]) {
        self.add(self.begin_command("RENAME").arg(to));
    }

    pub(super) fn move_to(&mut self, database: Database) {
        self.add(self.begin_command("MOVE").number_arg(database.0.into()));
    }

    pub(super) fn copy(&mut self, (database, to): (Database, &[u8])) {
        self.add(
            self.begin_command("COPY")
                .arg(to)
                .arg("DB")
                .number_arg(database.0.into())
                .arg("REPLACE"),
        );
    }

    // --- strings ---

    pub fn set_range(&mut self, offset: usize, bytes: &[u8]) {
        self.add(self.begin_command("SETRANGE").number_arg(offset as u64).arg(bytes));
    }

    // --- lists ---

    pub fn push(&mut self, end: ListEnd, items: &[impl AsRef<[u8]>]) {
        self.add_with_arguments(
            self.begin_command(if end == ListEnd::Left { "LPUSH" } else { "RPUSH" }),
            items,
        );
    }

    pub fn pop(&mut self, end: ListEnd, count: usize) {
        let pop = self.begin_command(if end == ListEnd::Left { "LPOP" } else { "RPOP" });
        self.add(if count == 1 { pop } else { pop.arg(signed(count).to_string()) });
    }

    /// Generates the replication commands for popping items and pushing them back onto the same
    /// list. The commands never empty the list, even temporarily, because that would delete the key
    /// and lose its deadline.
    pub fn rotate(&mut self, (from, to): (ListEnd, ListEnd), items: &[&[u8]]) {
        if from != to {
            self.push(to, items);
            return self.pop(from, items.len());
        }
        for (place, item) in (0..).zip(items.iter().rev()) {
            self.set_item(if to == ListEnd::Left { place } else { -1 - place }, item);
        }
    }

    pub fn set_item(&mut self, index: i64, item: &[u8]) {
        self.add(self.begin_command("LSET").arg(index.to_string()).arg(item));
    }

    pub fn remove_items(&mut self, item: &[u8], end: ListEnd, max_count: usize) {
        let count = if end == ListEnd::Left { signed(max_count) } else { -signed(max_count) };
        self.add(self.begin_command("LREM").arg(count.to_string()).arg(item));
    }

    pub fn trim(&mut self, start: i64, stop: i64) {
        self.add(self.begin_command("LTRIM").arg(start.to_string()).arg(stop.to_string()));
    }

    pub fn insert(&mut self, side: ListEnd, pivot: &[u8], item: &[u8]) {
        let side = if side == ListEnd::Left { "BEFORE" } else { "AFTER" };
        self.add(self.begin_command("LINSERT").arg(side).arg(pivot).arg(item));
    }

    // --- hashes ---

    pub fn set_fields<'f>(&mut self, fields: impl Iterator<Item = Field<'f>> + Clone) {
        self.add_with_arguments(
            self.begin_command("HSET"),
            fields.clone().flat_map(|it| [it.name, it.value]),
        );
        let deadlines = fields.map(|field| (field.name, field.deadline));
        records::field_deadline_commands(self.store, self.key, deadlines)
            .for_each(|it| self.add(it));
    }

    /// Describes the removal of hash fields. Call this after
    /// [`set_fields`](ChangeDescription::set_fields), because a hash that is briefly empty would
    /// lose its deadline.
    pub fn remove_fields(&mut self, names: impl IntoIterator<Item: AsRef<[u8]>>) {
        self.add_with_arguments(self.begin_command("HDEL"), names);
    }

    // --- sets ---

    pub fn add_members(&mut self, members: impl IntoIterator<Item: AsRef<[u8]>>) {
        self.add_with_arguments(self.begin_command("SADD"), members);
    }

    pub fn remove_members(&mut self, members: impl IntoIterator<Item: AsRef<[u8]>>) {
        self.add_with_arguments(self.begin_command("SREM"), members);
    }

    // --- sorted sets ---

    pub fn set_scores<'m>(&mut self, members: impl IntoIterator<Item = (&'m [u8], f64)>) {
        // Debug formatting produces the shortest text that parses back to the same score.
        let words = |(member, score): (&[u8], f64)| [format!("{score:?}").into(), member.to_vec()];
        self.add_with_arguments(self.begin_command("ZADD"), members.into_iter().flat_map(words));
    }

    pub fn remove_sorted_set_members(&mut self, members: impl IntoIterator<Item: AsRef<[u8]>>) {
        self.add_with_arguments(self.begin_command("ZREM"), members);
    }
}

fn signed(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
