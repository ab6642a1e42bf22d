//! Converts a key of any size into a sequence of bounded-size commands that recreate it.

use std::io;

use aryavarth_resp::{Command, cmd};

use super::{
    ChunkedModuleValue, DumpedKey, DumpedValue, LargeValueReader, PIECE, StreamState,
    add_key_to_error, malformed,
};
use crate::hash::LATEST_DEADLINE;
use crate::rdb::{self, EntryId, ModuleField, Object, Stream};

/// A callback that receives each generated command.
type Add<'a> = dyn FnMut(Command) -> io::Result<()> + 'a;

impl DumpedKey<'_> {
    /// Calls `emit` with the commands that recreate this key, replacing any existing value. The key
    /// is the first argument of every command, and deadlines are absolute.
    ///
    /// # Errors
    /// Returns any error from reading the value or from `emit`.
    pub fn emit_restore_commands(&self, emit: &mut Add<'_>) -> io::Result<()> {
        let added = match &self.value {
            DumpedValue::Whole(object) => return emit(self.restore(object, self.expires_at)),
            DumpedValue::Large(large) => self.add_pieces(large, emit),
            DumpedValue::Chunked(chunked) => self.add_chunks(chunked, emit),
        };
        added.map_err(|error| add_key_to_error(&self.name, error))?;
        // Set the expiration last. Otherwise the key could expire midway and be recreated by the
        // next piece.
        self.expires_at.map_or(Ok(()), |at| emit(self.begin("PEXPIREAT").number_arg(at)))
    }

    fn add_chunks(&self, chunked: &ChunkedModuleValue<'_>, add: &mut Add<'_>) -> io::Result<()> {
        let header = chunked.header();
        let Some(loader) = header.module_type.functions().loader else {
            return add(self.restore(&chunked.read_object()?, None));
        };
        add(self.begin("DEL"))?;
        add((loader.create)(&self.name, header.state))?;
        let zeros = vec![0; PIECE];
        for field in rdb::module::rdb_fields(header) {
            let ModuleField::Body(range) = field else { continue };
            chunked.for_each_piece(range, |at, piece| match zeros.starts_with(piece) {
                true => Ok(()),
                false => add((loader.fill)(&self.name, at, piece)),
            })?;
        }
        Ok(())
    }

    fn add_pieces(&self, large: &LargeValueReader<'_>, add: &mut Add<'_>) -> io::Result<()> {
        let Some(state) = large.stream_state()? else {
            let mut offset = 0;
            for (number, piece) in large.pieces().enumerate() {
                let piece = piece?;
                match number {
                    0 => add(self.restore(&piece, None))?,
                    _ => emit_append_commands(&self.name, &piece, offset, add)?,
                }
                if let Object::String(bytes) = piece {
                    offset += bytes.len() as u64;
                }
            }
            return Ok(());
        };
        // Small consumer groups and producers are part of the payload that creates the key. Large
        // ones follow the entries, because a replica can claim only entries that exist.
        let (state, stored) = match state {
            StreamState::Loaded(state) => (state, None),
            StreamState::Stored(stored) => (stored.counters.clone(), Some(stored)),
        };
        let counters = xsetid_command(&self.name, &state);
        let Stream { groups, producers, .. } = state;
        add(self.restore(&Object::Stream(Stream { groups, producers, ..Stream::default() }), None))?;
        large.pieces().try_for_each(|piece| emit_append_commands(&self.name, &piece?, 0, add))?;
        if let Some(stored) = stored {
            stored.emit_fragments(&self.name, add)?;
        }
        add(counters)
    }

    fn restore(&self, object: &Object, expires_at: Option<u64>) -> Command {
        let restore = self.begin("RESTORE").number_arg(expires_at.unwrap_or(0));
        restore.arg(rdb::encode_lossless(object)).arg("REPLACE").arg("ABSTTL")
    }

    fn begin(&self, name: &str) -> Command {
        cmd(name).arg(&self.name)
    }
}

/// Calls `add` with the commands that append a piece to the value of `key`. For a string, `offset`
/// is the length written so far.
///
/// # Errors
/// Fails if `add` fails or the piece belongs to a module type.
pub fn emit_append_commands(
    key: &[u8],
    piece: &Object,
    offset: u64,
    add: &mut Add<'_>,
) -> io::Result<()> {
    let begin = |name: &str| cmd(name).arg(key);
    match piece {
        Object::String(bytes) => {
            // Skip leading zeros, which `SETRANGE` fills in, but keep the last byte because it
            // determines the length.
            let zeros = bytes.iter().take(bytes.len() - 1).take_while(|it| **it == 0).count();
            add(begin("SETRANGE").number_arg(offset + zeros as u64).arg(&bytes[zeros..]))
        }
        Object::List(items) => add(items.iter().fold(begin("RPUSH"), Command::arg)),
        Object::Set(members) => add(members.iter().fold(begin("SADD"), Command::arg)),
        Object::SortedSet(members) => {
            add(members.iter().fold(begin("ZADD"), |command, (member, score)| {
                command.arg(format!("{score:?}")).arg(member)
            }))
        }
        Object::Hash(fields) => {
            let set = begin("HSET");
            add(fields.iter().fold(set, |set, field| set.arg(&field.name).arg(&field.value)))?;
            fields.iter().try_for_each(|field| {
                let Some(at) = field.expires_at else { return Ok(()) };
                let expire = begin("HPEXPIREAT").number_arg(at.min(LATEST_DEADLINE));
                add(expire.arg("FIELDS").number_arg(1).arg(&field.name))
            })
        }
        Object::Stream(stream) => stream.entries.iter().try_for_each(|entry| {
            let command = begin("XADD").arg(text(entry.id));
            add(entry.fields.iter().fold(command, |it, (name, value)| it.arg(name).arg(value)))
        }),
        Object::Module(_) => Err(malformed()),
    }
}

/// Returns the `XSETID` command that restores the counters of `stream` at `key`. It must run after
/// the last entry has been added.
pub fn xsetid_command(key: &[u8], stream: &Stream) -> Command {
    let command = cmd("XSETID").arg(key).arg(text(stream.last_id)).arg("ENTRIESADDED");
    command.number_arg(stream.entries_added).arg("MAXDELETEDID").arg(text(stream.max_deleted_id))
}

fn text(id: EntryId) -> String {
    format!("{}-{}", id.millis, id.number)
}
