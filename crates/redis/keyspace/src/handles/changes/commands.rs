//! The canonical command for each change of a key, except those of [streams](super::stream).

use aryavarth::{Effect, KvStore, UnixMillis};
use aryavarth_resp::{Command, cmd};
use aryavarth_topology::Database;
use aryavarth_types::hash::Field;
use aryavarth_types::list::End;
use aryavarth_types::types;
use aryavarth_write_path::Commands;

use crate::Context;
use crate::changes::records;
use crate::error::{CommandError, NO_MEMORY};

/// The commands for a change of one key. Each repeats the key, so all but the first are charged.
pub(in crate::handles) struct Description<'d> {
    pub(super) store: &'d KvStore,
    pub(super) key: &'d [u8],
    /// `None` if the change cannot be described.
    commands: Option<Commands>,
    /// Counts bytes. Returns `false` if clients may not use them.
    charge: &'d mut dyn FnMut(usize) -> bool,
}

/// Bytes that are not charged, so that ordinary changes are always described.
const FREE: usize = 256 << 10;

impl Description<'_> {
    /// The commands that `describe` adds. `None` if it gives up.
    ///
    /// # Errors
    /// If they need more memory than is left for clients.
    pub(super) fn of(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        describe: impl FnOnce(&mut Description<'_>),
    ) -> Result<Option<Commands>, CommandError> {
        let store = &cx.data().store;
        let mut fits = true;
        let mut described = 0;
        // The description itself is measured. The change stream or the feed copies it later.
        let charge = &mut |bytes: usize| {
            described += bytes;
            fits = fits && (described < FREE || cx.access.memory.reserve(described));
            fits
        };
        let mut description =
            Description { store, key, commands: Some(Commands::default()), charge };
        describe(&mut description);
        let commands = description.commands;
        if fits { Ok(commands) } else { Err(NO_MEMORY) }
    }

    /// Whether further commands would be dropped.
    pub(super) fn has_given_up(&self) -> bool {
        self.commands.is_none()
    }

    /// The whole value must describe the change.
    pub fn give_up(&mut self) {
        self.commands = None;
    }

    /// Begins a command on the key.
    pub(super) fn begin(&self, name: &str) -> Command {
        cmd(name).arg(if self.has_given_up() { &[] } else { self.key })
    }

    pub fn add(&mut self, command: Command) {
        let Some(commands) = &mut self.commands else { return };
        let before = commands.packed.len();
        commands.add(&command);
        if before > 0 && !(self.charge)(commands.packed.len() - before) {
            self.give_up();
        }
    }

    /// Adds `command` with these further arguments, unless there are none.
    pub(super) fn add_with<W: AsRef<[u8]>>(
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

    /// The key gets a packed value. `expires_at` is the deadline of the key. Discards the commands so far.
    pub(super) fn replace(&mut self, packed: Effect<'_>) {
        let Effect::Set { value, tag, expires_at } = packed else { return self.give_up() };
        // The record of a hash whose fields all expire contains the deadline.
        let record = types::expiring_hash(tag, value, expires_at);
        let record = record.as_ref().map_or(packed, |(value, end)| Effect::Set {
            value,
            tag,
            expires_at: Some(*end),
        });
        self.replace_record(record);
    }

    /// As [`replace`](Description::replace), with the record as it is stored.
    pub(super) fn replace_record(&mut self, record: Effect<'_>) {
        // The commands do not exist yet, so they count beside their later copy.
        let fits = (self.charge)(2 * records::repeated_bytes(self.store, self.key, record));
        self.commands = fits.then(|| records::whole(self.store, self.key, record)).flatten();
    }

    pub fn set_deadline(&mut self, deadline: Option<UnixMillis>) {
        self.add(match deadline {
            Some(at) => self.begin("PEXPIREAT").number(records::time_of_day(self.store, at)),
            None => self.begin("PERSIST"),
        });
    }

    pub(super) fn rename(&mut self, to: &[u8]) {
        self.add(self.begin("RENAME").arg(to));
    }

    pub(super) fn move_to(&mut self, database: Database) {
        self.add(self.begin("MOVE").number(database.0.into()));
    }

    pub(super) fn copy(&mut self, (database, to): (Database, &[u8])) {
        self.add(self.begin("COPY").arg(to).arg("DB").number(database.0.into()).arg("REPLACE"));
    }

    // --- strings ---

    pub fn set_range(&mut self, at: usize, bytes: &[u8]) {
        self.add(self.begin("SETRANGE").number(at as u64).arg(bytes));
    }

    // --- lists ---

    pub fn push(&mut self, end: End, items: &[&[u8]]) {
        self.add_with(self.begin(if end == End::Left { "LPUSH" } else { "RPUSH" }), items);
    }

    pub fn pop(&mut self, end: End, count: usize) {
        let pop = self.begin(if end == End::Left { "LPOP" } else { "RPOP" });
        self.add(if count == 1 { pop } else { pop.arg(signed(count).to_string()) });
    }

    /// As many items are popped as pushed. The list is never empty in between: it would lose its deadline.
    pub fn rotate(&mut self, (from, to): (End, End), items: &[&[u8]]) {
        if from != to {
            self.push(to, items);
            return self.pop(from, items.len());
        }
        for (place, item) in (0..).zip(items.iter().rev()) {
            self.set_item(if to == End::Left { place } else { -1 - place }, item);
        }
    }

    pub fn set_item(&mut self, index: i64, item: &[u8]) {
        self.add(self.begin("LSET").arg(index.to_string()).arg(item));
    }

    pub fn remove_items(&mut self, item: &[u8], end: End, most: usize) {
        let count = if end == End::Left { signed(most) } else { -signed(most) };
        self.add(self.begin("LREM").arg(count.to_string()).arg(item));
    }

    pub fn trim(&mut self, start: i64, stop: i64) {
        self.add(self.begin("LTRIM").arg(start.to_string()).arg(stop.to_string()));
    }

    pub fn insert(&mut self, side: End, pivot: &[u8], item: &[u8]) {
        let side = if side == End::Left { "BEFORE" } else { "AFTER" };
        self.add(self.begin("LINSERT").arg(side).arg(pivot).arg(item));
    }

    // --- hashes ---

    pub fn set_fields<'f>(&mut self, fields: impl Iterator<Item = Field<'f>> + Clone) {
        self.add_with(self.begin("HSET"), fields.clone().flat_map(|it| [it.name, it.value]));
        let deadlines = fields.map(|field| (field.name, field.deadline));
        records::field_deadlines(self.store, self.key, deadlines).for_each(|it| self.add(it));
    }

    /// Must follow [`set_fields`](Description::set_fields): an empty hash would lose its deadline.
    pub fn remove_fields(&mut self, names: impl IntoIterator<Item: AsRef<[u8]>>) {
        self.add_with(self.begin("HDEL"), names);
    }

    // --- sets ---

    pub fn add_members(&mut self, members: impl IntoIterator<Item: AsRef<[u8]>>) {
        self.add_with(self.begin("SADD"), members);
    }

    pub fn remove_members(&mut self, members: impl IntoIterator<Item: AsRef<[u8]>>) {
        self.add_with(self.begin("SREM"), members);
    }

    // --- sorted sets ---

    pub fn set_scores<'m>(&mut self, members: impl IntoIterator<Item = (&'m [u8], f64)>) {
        // The shortest text from which the same number is read.
        let words = |(member, score): (&[u8], f64)| [format!("{score:?}").into(), member.to_vec()];
        self.add_with(self.begin("ZADD"), members.into_iter().flat_map(words));
    }

    pub fn remove_scores(&mut self, members: impl IntoIterator<Item: AsRef<[u8]>>) {
        self.add_with(self.begin("ZREM"), members);
    }
}

fn signed(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
