//! Runs the commands of a backup, and keeps track of the keys whose commands fail.
//!
//! A key is restored completely or not at all. That takes some care, because a large value is
//! restored by many commands, and the log of a continuous backup may contain further commands for
//! the same key. Once a command has failed, its keys count as corrupt, and so do the keys to which
//! they are later renamed, moved or copied. A key no longer counts as corrupt once a command
//! overwrites or removes it. The keys that are still corrupt at the end are deleted and reported.

use std::collections::{BTreeMap, VecDeque};

use aryavarth_acl::spec::SpecialCommand;
use aryavarth_acl::spec::flags::KeyFlags;
use aryavarth_backup::{Error, Result};
use aryavarth_resp::{Args, Decoder, cmd};
use aryavarth_types::catalog::CatalogEntry;
use aryavarth_types::integer::parse_i64;
use aryavarth_types::rdb::{catalog_entry_from_library, is_fragment_command};
use aryavarth_types::validity::format_key_for_message;

use super::{decode_single_command, failed};
use crate::rdb_files::{CommandApplier, LIBRARY_BATCH_BYTES, RejectedCommand};
use crate::server::Server;

/// After sending a command of at least this many bytes, the writer waits for the reply immediately,
/// so that it can free its copy of the command.
const LONG_COMMAND: usize = 4 << 20;

/// What a restore does with a key that the server refuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectedKeyPolicy {
    Fail,
    /// Skip the key and restore the others.
    Skip,
}

/// A command whose reply has not been read yet.
struct Unanswered {
    number: u64,
    database: u16,
    command: Vec<u8>,
}

/// The number of a database, and the name of a key.
type Key = (u16, Vec<u8>);

/// A command that moves or copies a value from one key to another.
struct Transfer {
    source: Key,
    destination: Key,
    removes_source: bool,
}

impl Transfer {
    /// Parses `RENAME`, `MOVE` and `COPY` in the forms that the change stream uses.
    fn of(special: SpecialCommand, words: Args<'_>, selected: u16) -> Option<Transfer> {
        let (database, key) = match special {
            SpecialCommand::Rename => (selected, words.get(2)?),
            SpecialCommand::Move => (database_at(words, 2)?, words.get(1)?),
            SpecialCommand::Copy => (database_at(words, 4).unwrap_or(selected), words.get(2)?),
            _ => return None,
        };
        Some(Transfer {
            source: (selected, words.get(1)?.to_vec()),
            destination: (database, key.to_vec()),
            removes_source: special != SpecialCommand::Copy,
        })
    }
}

fn database_at(words: Args<'_>, index: usize) -> Option<u16> {
    u16::try_from(parse_i64(words.get(index)?)?).ok()
}

pub(super) struct RestoreWriter<'s> {
    server: &'s Server,
    applier: CommandApplier<'static>,
    on_refusal: RejectedKeyPolicy,
    /// The selected database.
    database: u16,
    /// Number of commands added so far, which is passed to the applier as the next command's
    /// offset.
    count: u64,
    /// Number of commands that have been sent.
    sent: u64,
    unanswered: VecDeque<Unanswered>,
    /// The first error for each corrupt key, by database and name.
    corrupt: BTreeMap<Key, String>,
    /// The libraries of consecutive `FUNCTION LOAD` commands, which are stored together.
    libraries: Vec<CatalogEntry>,
    library_bytes: usize,
}

impl<'s> RestoreWriter<'s> {
    pub fn open(
        server: &'s Server,
        rejected_key_policy: RejectedKeyPolicy,
    ) -> Result<RestoreWriter<'s>> {
        Ok(RestoreWriter {
            server,
            applier: CommandApplier::open(&server.workers).map_err(failed)?,
            on_refusal: rejected_key_policy,
            database: 0,
            count: 0,
            sent: 0,
            unanswered: VecDeque::new(),
            corrupt: BTreeMap::new(),
            libraries: Vec::new(),
            library_bytes: 0,
        })
    }

    /// Queues an encoded command. A returned error may come from an earlier command.
    pub fn enqueue_command(&mut self, database: u16, command: Vec<u8>) -> Result<()> {
        let mut decoder = Decoder::default();
        let words = decode_single_command(&mut decoder, &command)?;
        let spec = self.server.acl.commands.find_for_request(words);
        if spec.is_some_and(|it| it.special == SpecialCommand::FunctionLoad) {
            self.libraries.push(catalog_entry_from_library(words[words.len() - 1].to_vec()));
            self.library_bytes += command.len();
            let is_full = self.library_bytes >= LIBRARY_BATCH_BYTES;
            return if is_full { self.store_libraries() } else { Ok(()) };
        }
        self.store_libraries()?;
        if std::mem::replace(&mut self.database, database) != database {
            self.add(cmd("SELECT").number_arg(database.into()).to_resp_bytes())?;
        }
        let in_flight = usize::from(command.len() < LONG_COMMAND);
        self.add(command)?;
        if self.applier.is_full() { self.flush(in_flight) } else { Ok(()) }
    }

    /// Adds the collected libraries to the catalog, including any that fail to load.
    fn store_libraries(&mut self) -> Result<()> {
        if self.libraries.is_empty() {
            return Ok(());
        }
        self.flush(0)?;
        let libraries = std::mem::take(&mut self.libraries);
        self.library_bytes = 0;
        let server = self.server;
        let stored = server.catalog.apply_change(&server.data, &server.primary, |catalog| {
            let mut entries = catalog.entries();
            entries.extend_from_slice(&libraries);
            catalog.replace_entries(&server.data, entries)
        });
        stored.map_err(failed)
    }

    fn add(&mut self, command: Vec<u8>) -> Result<()> {
        self.applier.add_encoded_commands(self.count, |batch| {
            batch.extend_from_slice(&command);
            Ok::<u64, Error>(1)
        })?;
        let unanswered = Unanswered { number: self.count, database: self.database, command };
        self.unanswered.push_back(unanswered);
        self.count += 1;
        Ok(())
    }

    /// Sends the current batch and waits for all earlier batches to complete. If
    /// `max_batches_in_flight` is 0, also waits for the current batch.
    pub fn flush(&mut self, max_batches_in_flight: usize) -> Result<()> {
        let mut refusals =
            VecDeque::from(self.applier.flush(max_batches_in_flight).map_err(failed)?);
        let earlier = std::mem::replace(&mut self.sent, self.count);
        let answered = if max_batches_in_flight == 0 { self.count } else { earlier };
        while let Some(command) = pop_if(&mut self.unanswered, |it| it.number < answered) {
            let refused = pop_if(&mut refusals, |it| it.offset == command.number);
            if refused.is_some() || !self.corrupt.is_empty() {
                self.record_outcome(&command, refused)?;
            }
        }
        Ok(())
    }

    /// Waits for all pending commands to finish, and then deletes the corrupt keys. Returns one
    /// message per deleted key.
    pub fn delete_skipped_keys(&mut self) -> Result<Vec<String>> {
        self.store_libraries()?;
        self.flush(0)?;
        self.on_refusal = RejectedKeyPolicy::Fail;
        let mut messages = Vec::new();
        for ((database, key), error) in std::mem::take(&mut self.corrupt) {
            messages.push(message(database, &key, &error));
            self.enqueue_command(database, cmd("DEL").arg(key).to_resp_bytes())?;
        }
        self.flush(0).map(|()| messages)
    }

    fn record_outcome(
        &mut self,
        command: &Unanswered,
        refused: Option<RejectedCommand>,
    ) -> Result<()> {
        let mut decoder = Decoder::default();
        let words = decode_single_command(&mut decoder, &command.command)?;
        let spec = self.server.acl.commands.find_for_request(words);
        let keys = spec.into_iter().flat_map(|spec| spec.accessed_keys(&words));
        let keys: Vec<_> =
            keys.map(|it| ((command.database, words[it.index].to_vec()), it.flags)).collect();
        let error = match (refused, keys.first()) {
            (Some(refused), None) => return Err(failed(refused.error)),
            (Some(refused), _) if !refused.is_permanent() => return Err(failed(refused.error)),
            (Some(refused), Some(((database, key), _)))
                if self.on_refusal == RejectedKeyPolicy::Fail =>
            {
                return Err(Error::Key(message(*database, key, &refused.error)));
            }
            (refused, _) => refused.map(|it| it.error),
        };
        let special = spec.map_or(SpecialCommand::None, |it| it.special);
        if let Some(transfer) = Transfer::of(special, words, command.database) {
            self.follow_transfer(transfer, error);
            return Ok(());
        }
        self.follow_databases(special, words, command.database);
        for (key, flags) in keys {
            if let Some(error) = &error {
                self.corrupt.entry(key).or_insert_with(|| error.clone());
            } else if flags.intersects(KeyFlags::OW.with(KeyFlags::RM))
                && !is_fragment_command(words)
            {
                self.corrupt.remove(&key);
            }
        }
        Ok(())
    }

    /// Propagates a key's corruption state to the key that a command copies or moves it to. `error`
    /// is the error returned by that command, if any.
    fn follow_transfer(&mut self, transfer: Transfer, error: Option<String>) {
        let Transfer { source, destination, removes_source } = transfer;
        let inherited = self.corrupt.get(&source).cloned();
        match (&inherited, &error) {
            _ if !removes_source => {}
            // The source key was intact but the move failed. The source now exists when it should
            // not, so mark it as corrupt.
            (None, Some(error)) => _ = self.corrupt.insert(source, error.clone()),
            _ => _ = self.corrupt.remove(&source),
        }
        match inherited.or(error) {
            Some(error) => self.corrupt.insert(destination, error),
            None => self.corrupt.remove(&destination),
        };
    }

    /// Updates the set of corrupt keys after a command that flushes or swaps whole databases.
    fn follow_databases(&mut self, special: SpecialCommand, words: Args<'_>, selected: u16) {
        match (special, database_at(words, 1), database_at(words, 2)) {
            (SpecialCommand::FlushAll, ..) => self.corrupt.clear(),
            (SpecialCommand::FlushDb, ..) => {
                self.corrupt.retain(|(database, _), _| *database != selected)
            }
            (SpecialCommand::SwapDb, Some(one), Some(other)) => {
                let swapped = |database| match database {
                    _ if database == one => other,
                    _ if database == other => one,
                    _ => database,
                };
                let corrupt = std::mem::take(&mut self.corrupt).into_iter();
                self.corrupt = corrupt.map(|((at, key), why)| ((swapped(at), key), why)).collect();
            }
            _ => {}
        }
    }
}

fn pop_if<T>(queue: &mut VecDeque<T>, condition: impl FnOnce(&T) -> bool) -> Option<T> {
    if queue.front().is_some_and(condition) { queue.pop_front() } else { None }
}

fn message(database: u16, key: &[u8], error: &str) -> String {
    format!("{} of database {database} cannot be restored: {error}", format_key_for_message(key))
}

#[cfg(test)]
mod tests {
    use aryavarth_resp::Command;
    use aryavarth_settings::{Config, ConfigSources};
    use aryavarth_types::catalog::replace_catalog_command;
    use aryavarth_types::rdb::{self, Object, Stream};

    use super::*;
    use crate::startup::start_without_listeners;

    /// Restores `commands` into a new server, and calls `check` with the skipped keys.
    fn restore(commands: &[Command], check: impl FnOnce(&Server, Vec<String>)) {
        let directory = tempfile::tempdir().unwrap();
        let sources = ConfigSources::default();
        let mut config = Config::load(&sources).unwrap();
        config.dir = directory.path().to_owned();
        let running = start_without_listeners(config, &sources).unwrap();
        let mut writer = RestoreWriter::open(running.server(), RejectedKeyPolicy::Skip).unwrap();
        for command in commands {
            writer.enqueue_command(0, command.to_resp_bytes()).unwrap();
        }
        check(running.server(), writer.delete_skipped_keys().unwrap());
        drop(writer);
        running.server().shutdown();
        running.wait().unwrap();
    }

    #[test]
    fn a_library_that_fails_to_load_is_restored_and_backed_up_again() {
        let entries = [CatalogEntry::Library(b"#!lua name=broken\nretur".to_vec())];
        for command in [entries[0].restore_command(), replace_catalog_command(&entries)] {
            restore(&[command], |server, _| {
                let catalog = server.catalog.current_catalog(&server.data).unwrap();
                assert_eq!(catalog.entries(), entries);
                assert!(catalog.libraries.unknown_function_error().to_string().contains("broken"));
            });
        }
    }

    #[test]
    fn a_fragment_does_not_hide_the_loss_of_a_stream_entry() {
        let add = |id: &str| cmd("XADD").arg("s").arg(id).arg("f").arg("v");
        let payload = rdb::encode(&Object::Stream(Stream::default()));
        let merge = cmd("RESTORE").arg("s").arg("0").arg(payload).arg("MERGEGROUPS");
        restore(&[add("2"), merge.clone()], |_, skipped| assert!(skipped.is_empty()));
        restore(&[add("2"), add("1"), merge], |_, skipped| assert_eq!(skipped.len(), 1));
    }
}
