//! Runs the commands that build the new dataset in the staging databases.

use std::io;
use std::sync::Arc;

use aryavarth_acl::spec::flags::{Flags, KeyFlags};
use aryavarth_acl::spec::{Spec, Special};
use aryavarth_connections::session::staging::Staging;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, cmd};
use aryavarth_topology::Database;
use aryavarth_types::catalog::Entry;
use aryavarth_types::{integer, rdb};
use aryavarth_write_path::Commands;

use super::mark::{self, Mark, Phase};
use super::step::InPhase;
use crate::catalog::{check_size, index_of_arguments};
use crate::proxy::replay;
use crate::rdb_files::{Applier, Refused};
use crate::server::Server;

pub(crate) struct Loader<'s> {
    server: &'s Arc<Server>,
    staging: &'s Staging,
    mark: Mark,
    applier: Applier<'s>,
    /// The database chosen by the last `SELECT`.
    pub database: Database,
}

impl<'s> Loader<'s> {
    /// Creates a loader that starts in the staging counterpart of `database`.
    ///
    /// # Errors
    /// Fails if the replacement has ended, or if the process has too many open files.
    pub fn open(
        server: &'s Arc<Server>,
        staging: &'s Staging,
        database: Database,
    ) -> Result<Loader<'s>, CommandError> {
        if staging.has_ended() {
            return Err(super::ENDED);
        }
        let mark = Mark::own(server.cluster.as_deref(), staging, Phase::Staging);
        let duty = InPhase { server, mark: mark.clone() };
        let applier = replay::applier(server, database.staged(), duty);
        Ok(Loader {
            server,
            staging,
            mark,
            applier: applier.map_err(CommandError::because)?,
            database,
        })
    }

    /// Adds encoded commands, which may be `SELECT`, `FUNCTION LOAD`, `FT._RESTORE`, or writes to
    /// keys in the selected database. `offset` is their position in a file or stream.
    ///
    /// # Errors
    /// Fails if a command is malformed or not allowed.
    pub fn add(&mut self, packed: &[u8], offset: u64) -> CommandResult {
        self.add_each(packed, |_, _| offset)
    }

    /// Adds encoded commands like [`add`](Loader::add), and returns each command's database and
    /// first key, which is empty if it has none. The offset reported for a rejected command is its
    /// index in this list.
    ///
    /// # Errors
    /// Fails if a command is malformed or not allowed.
    pub fn add_listing_keys(
        &mut self,
        packed: &[u8],
    ) -> Result<Vec<(Database, Vec<u8>)>, CommandError> {
        let mut keys = Vec::new();
        self.add_each(packed, |loader, words| {
            let spec = loader.server.acl.commands.of_request(words);
            let key = spec.and_then(|spec| spec.accessed_keys(&words).next());
            keys.push((loader.database, key.map_or(Vec::new(), |key| words[key.index].to_vec())));
            keys.len() as u64 - 1
        })?;
        Ok(keys)
    }

    fn add_each(
        &mut self,
        packed: &[u8],
        mut offset_of: impl FnMut(&Self, Args<'_>) -> u64,
    ) -> CommandResult {
        let mut outcome = Ok(());
        let mut length = 0;
        Commands::each(packed, |words, packed| {
            length += packed.len();
            if outcome.is_ok() {
                let offset = offset_of(self, words);
                outcome = self.add_one(words, packed, offset);
            }
        });
        match length == packed.len() {
            true => outcome,
            false => Err(CommandError::text("ERR a command of the new data is malformed")),
        }
    }

    fn add_one(&mut self, words: Args<'_>, packed: &[u8], offset: u64) -> CommandResult {
        let spec = self.server.acl.commands.of_request(words);
        match spec.map(|spec| (spec.special, spec)) {
            Some((Special::Select, _)) if words.len() == 2 => self.select(&words[1], offset),
            Some((Special::FunctionLoad, _)) if words.len() > 2 => {
                self.add_entry(rdb::entry_of_library(words[words.len() - 1].to_vec()))
            }
            Some((Special::RestoreIndex, _)) if words.len() > 2 => {
                self.add_entry(index_of_arguments(words.from(2))?)
            }
            Some((_, spec)) if only_writes_keys(spec, words) => {
                self.staging.note_command(packed.len());
                self.applier.add_packed(offset, |batch| {
                    batch.extend_from_slice(packed);
                    Ok::<_, CommandError>(1)
                })?;
                Ok(())
            }
            _ => Err(CommandError::new(format!(
                "ERR command '{}' is not allowed in REPLACEDATA ADD",
                spec.map_or("?", |spec| spec.full_name)
            ))),
        }
    }

    fn select(&mut self, number: &[u8], offset: u64) -> CommandResult {
        let databases = self.server.data.databases();
        let number = integer::parse_i64(number);
        self.database = number.and_then(|number| databases.find(number)).ok_or_else(|| {
            CommandError::new(format!(
                "ERR the new data has database {}, which this server lacks: raise `databases`",
                number.unwrap_or(-1)
            ))
        })?;
        self.server.data.open_staged(self.database)?;
        self.applier.add(&cmd("SELECT").number(self.database.0.into()), offset);
        Ok(())
    }

    fn add_entry(&self, entry: Entry) -> CommandResult {
        self.staging.add_entry(entry, |others, entry| check_size(others.iter().chain([entry])))
    }

    /// Returns whether enough commands are buffered to warrant a [`flush`](Loader::flush).
    pub fn is_full(&self) -> bool {
        self.applier.is_full()
    }

    /// Confirms that the replacement is still running, then sends the buffered commands with
    /// [`Applier::flush`].
    ///
    /// # Errors
    /// Fails if the replacement has ended, or if it is unknown which commands were applied.
    pub fn flush(&mut self, in_flight: usize) -> io::Result<Vec<Refused>> {
        mark::confirm(self.server.cluster.as_deref(), &self.server.loading, &self.mark)
            .map_err(|error| io::Error::other(error.to_string()))?;
        self.applier.flush(in_flight)
    }
}

/// Returns whether a command writes keys without reading them. Reads are not allowed because their
/// replies could be large, and replies are consumed only after each batch.
fn only_writes_keys(spec: &Spec, words: Args<'_>) -> bool {
    let mut keys = spec.accessed_keys(&words).peekable();
    spec.flags.contains(Flags::WRITE)
        && keys.peek().is_some()
        && keys.all(|key| !key.flags.contains(KeyFlags::ACCESS))
}

impl Drop for Loader<'_> {
    fn drop(&mut self) {
        // Wait for in-flight writes, so that none arrives after the staged keys have been
        // discarded.
        self.applier.abandon();
    }
}
