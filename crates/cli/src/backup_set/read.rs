//! Reads and checks the backup of a cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use aryavarth::{Effect, Error, WriteBatch};
use aryavarth_topology::{Database, ELEMENTS, block};
use aryavarth_values::elements::{CollectionId, causes_removals, renumbered_key};
use aryavarth_values::types;

use super::directory::{self, Source};
use super::{MAGIC, MANIFEST, Manifest, ShardFile, corrupt, hexadecimal, is_there};
use crate::command_line::CommandLine;
use crate::exit::Exit;
use crate::failure::{Failure, Result, finding};
use crate::formats::Operation;

/// A backup whose manifest is valid.
pub struct Set {
    path: PathBuf,
    pub manifest: Manifest,
    /// Random. Restored collections get [other numbers](CollectionId::renumbered), because the target may
    /// still contain elements with the old ones.
    difference: u64,
}

/// The contents of a shard's file.
#[derive(Debug, Default)]
pub struct Contents {
    /// The databases of its keys.
    pub databases: BTreeSet<Database>,
    /// The turns in which its elements of large collections are restored. Empty if there are none.
    pub turns: BTreeSet<Turn>,
}

/// When an element of a large collection is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Turn {
    First,
    /// After all elements of the first turn. Because of this element, the server
    /// [removes some of them](causes_removals), and would miss those that arrive later.
    Last,
}

impl Turn {
    fn of(key: &[u8]) -> Turn {
        if causes_removals(key) { Turn::Last } else { Turn::First }
    }
}

/// What has been read of a file.
#[derive(Default)]
struct Sum {
    bytes: u64,
    records: u64,
    checksum: u32,
}

impl Set {
    /// Opens the backup in a directory. Reads only the manifest. Fails with [`Exit::NoStore`] if
    /// there is no backup, and with [`Exit::Damage`] if it is incomplete or its manifest is
    /// corrupt.
    pub fn open(path: &Path) -> Result<Set> {
        let name = path.join(MANIFEST);
        let Some(bytes) = directory::read(&name)? else {
            return Err(match is_there(path) {
                true => corrupt(path, "the backup is incomplete")
                    .hinted(Exit::Damage, format!("make a new one with {}", new_backup())),
                false => {
                    let text = format!("no backup of a cluster in {}", path.display());
                    Failure::new(Exit::NoStore, text)
                }
            });
        };
        let manifest = Manifest::open(&bytes).map_err(|detail| corrupt(&name, &detail))?;
        Ok(Set { path: path.to_owned(), manifest, difference: fastrand::u64(..) })
    }

    /// Reads all files and returns what is corrupt. `progress` receives the number of bytes that
    /// were read.
    pub fn verify(&self, mut progress: impl FnMut(u64)) -> Result<Vec<Error>> {
        let (mut found, mut before) = (Vec::new(), 0);
        for shard in &self.manifest.shards {
            let read = self.read(shard, |_, at| {
                progress(before + at);
                Ok(())
            })?;
            found.extend(read.err());
            before += shard.bytes;
        }
        Ok(found)
    }

    /// Calls `show` with the operations that restore a database of a shard in an empty store, in
    /// their order, and the number of bytes read. Keys keep their deadlines.
    /// The elements of large collections are not included, see
    /// [`replay_elements`](Set::replay_elements).
    pub fn replay(
        &self,
        shard: &ShardFile,
        database: Database,
        mut show: impl FnMut(Operation, u64) -> Result<()>,
    ) -> Result<Contents> {
        let (time, mut found) = (shard.moment.time, Contents::default());
        let read = self.read(shard, |effects, at| {
            effects.operations().try_for_each(|it| {
                if it.keyspace == ELEMENTS.number {
                    found.turns.insert(Turn::of(it.key));
                    return Ok(());
                }
                found.databases.insert(Database(it.keyspace.0));
                match it.keyspace == database.keyspace_number() {
                    true => show(self.operation(it.key, it.effect, time), at),
                    false => Ok(()),
                }
            })
        })?;
        read.map_err(|damage| Failure::new(Exit::Damage, finding(&damage)))?;
        Ok(found)
    }

    /// As [`replay`](Set::replay), for the elements of large collections that are restored in this
    /// turn. All databases of the shard must be restored before, because a server removes elements
    /// of collections that do not exist.
    pub fn replay_elements(
        &self,
        shard: &ShardFile,
        turn: Turn,
        mut show: impl FnMut(Operation, u64) -> Result<()>,
    ) -> Result<()> {
        let read = self.read(shard, |effects, at| {
            let elements = effects.operations().filter(|it| it.keyspace == ELEMENTS.number);
            elements.filter(|it| Turn::of(it.key) == turn).try_for_each(|it| {
                let Some(key) = renumbered_key(it.key, self.difference) else { return Ok(()) };
                let value = match it.effect {
                    Effect::Set { value, .. } => Some(value.to_vec()),
                    Effect::Remove => None,
                };
                show(Operation::Element { key, value }, at)
            })
        })?;
        read.map_err(|damage| Failure::new(Exit::Damage, finding(&damage)))
    }

    /// Converts an effect to an operation for a restore. `time` is the shard's expiry clock at the
    /// moment of the backup.
    fn operation(&self, key: &[u8], effect: Effect<'_>, time: u64) -> Operation {
        let Effect::Set { value, tag, expires_at } = effect else {
            return operation(key, effect, time);
        };
        if expires_at.is_some_and(|at| at.0 <= time) {
            return operation(key, effect, time);
        }
        // The record of a hash may expire with its last field.
        let expires_at = types::key_deadline(tag, value, expires_at);
        let id = CollectionId::of_record(tag, value);
        let root = id.map(|id| id.renumbered(self.difference).root_like(value));
        let value = root.as_deref().unwrap_or(value);
        operation(key, Effect::Set { value, tag, expires_at }, time)
    }

    /// Calls `show` with each block of a file and the offset of its end. Checks the whole file.
    fn read(
        &self,
        shard: &ShardFile,
        mut show: impl FnMut(WriteBatch, u64) -> Result<()>,
    ) -> Result<std::result::Result<(), Error>> {
        let path = self.path.join(&shard.file);
        let damage = |offset, detail: &str| {
            Ok(Err(Error::Corrupt { path: path.clone(), offset, detail: detail.to_owned() }))
        };
        let Some(mut source) = Source::open(&path)? else {
            return damage(0, "the file is missing");
        };
        if source.left != shard.bytes {
            let detail = format!("the file has {} bytes, not {}", source.left, shard.bytes);
            return damage(source.left.min(shard.bytes), &detail);
        }
        let unreadable = |error: std::io::Error| Failure::file("read", &path, &error);
        let (mut sum, mut magic) = (Sum::default(), MAGIC);
        if source.left >= MAGIC.len() as u64 {
            source.fill(&mut magic).map_err(unreadable)?;
        }
        sum.add(&magic, 0);
        if magic != MAGIC {
            return damage(0, "this is not the file of a shard");
        }
        while source.left > 0 {
            let mut header = [0; block::HEADER];
            if source.left < header.len() as u64 {
                return damage(sum.bytes, "the last block is incomplete");
            }
            source.fill(&mut header).map_err(unreadable)?;
            let length = block::length(header);
            if u64::from(length) > source.left {
                return damage(sum.bytes, "the block is longer than the file");
            }
            let mut bytes = header.to_vec();
            bytes.resize(block::HEADER + length as usize, 0);
            source.fill(&mut bytes[block::HEADER..]).map_err(unreadable)?;
            let effects = match block::decode(&bytes) {
                Ok(effects) => effects,
                Err(why) => return damage(sum.bytes, &why.to_string()),
            };
            sum.add(&bytes, effects.len() as u64);
            show(effects, sum.bytes)?;
        }
        match (hexadecimal(sum.checksum) == shard.checksum, sum.records == shard.records) {
            (true, true) => Ok(Ok(())),
            _ => damage(0, "the checksum of the file does not match"),
        }
    }
}

impl Sum {
    fn add(&mut self, bytes: &[u8], records: u64) {
        self.bytes += bytes.len() as u64;
        self.records += records;
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
    }
}

fn new_backup() -> CommandLine {
    CommandLine::at_server("HOST:PORT").words("cluster backup DIR")
}

/// As [`Set::operation`], for values that are restored as they are.
fn operation(key: &[u8], effect: Effect<'_>, time: u64) -> Operation {
    let key = key.to_vec();
    match effect {
        Effect::Set { value, tag, expires_at } if expires_at.is_none_or(|at| at.0 > time) => {
            Operation::Set { key, value: value.to_vec(), tag, expires_at }
        }
        // The key had expired. An older value may exist, so it is removed.
        Effect::Set { .. } | Effect::Remove => Operation::Remove { key },
    }
}
