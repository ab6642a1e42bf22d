//! Runs the commands that build the new dataset in the staging databases.

use std::io;
use std::sync::Arc;

use aryavarth_acl::spec::flags::{Flags, KeyFlags};
use aryavarth_acl::spec::{CommandSpec, SpecialCommand};
use aryavarth_connections::session::staging::StagedDataset;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, cmd};
use aryavarth_topology::Database;
use aryavarth_types::catalog::CatalogEntry;
use aryavarth_types::{integer, rdb};
use aryavarth_write_path::EncodedCommands;

use super::mark::{self, ReplacementMarker, ReplacementPhase};
use super::step::ReplacementWritePermit;
use crate::catalog::{check_size, parse_index_entry};
use crate::proxy::replay;
use crate::rdb_files::{CommandApplier, RejectedCommand};
use crate::scripting::budget::CatalogBudget;
use crate::server::Server;

pub(crate) struct StagingLoader<'s> {
    server: &'s Arc<Server>,
    staging: &'s StagedDataset,
    mark: ReplacementMarker,
    applier: CommandApplier<'s>,
    /// The database chosen by the last `SELECT`.
    pub database: Database,
}

impl<'s> StagingLoader<'s> {
    /// Creates a loader that writes to the staged dataset, with `database` initially selected.
    ///
    /// # Errors
    /// Fails if the replacement has ended, or if the process has too many open files.
    pub fn open(
        server: &'s Arc<Server>,
        staging: &'s StagedDataset,
        database: Database,
    ) -> Result<StagingLoader<'s>, CommandError> {
        if staging.has_ended() {
            return Err(super::ENDED);
        }
        let mark = ReplacementMarker::for_this_node(
            server.cluster.as_deref(),
            staging,
            ReplacementPhase::Staging,
        );
        let duty = ReplacementWritePermit { server, mark: mark.clone() };
        let applier = replay::open_command_applier(server, database.staged(), duty);
        Ok(StagingLoader {
            server,
            staging,
            mark,
            applier: applier.map_err(CommandError::from_reason)?,
            database,
        })
    }

    /// Adds encoded commands, which may be `SELECT`, `FUNCTION LOAD`, `FT._RESTORE`, or writes to
    /// keys in the selected database. `offset` is their position in a file or stream.
    ///
    /// # Errors
    /// Fails if a command is malformed or not allowed.
    pub fn add(&mut self, encoded_commands: &[u8], offset: u64) -> CommandResult {
        self.add_each(encoded_commands, |_, _| offset)
    }

    /// Adds encoded commands like [`add`](StagingLoader::add), and returns a list with each
    /// command's database and first key. The key is empty for a command that has no keys. If a
    /// command is rejected, its index in this list is reported as its offset.
    ///
    /// # Errors
    /// Fails if a command is malformed or not allowed.
    pub fn add_and_return_keys(
        &mut self,
        packed: &[u8],
    ) -> Result<Vec<(Database, Vec<u8>)>, CommandError> {
        let mut keys = Vec::new();
        self.add_each(packed, |loader, words| {
            let spec = loader.server.acl.commands.find_for_request(words);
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
        EncodedCommands::for_each_command(packed, |words, packed| {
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
        let spec = self.server.acl.commands.find_for_request(words);
        match spec.map(|spec| (spec.special, spec)) {
            Some((SpecialCommand::Select, _)) if words.len() == 2 => self.select(&words[1], offset),
            Some((SpecialCommand::FunctionLoad, _)) if words.len() > 2 => {
                self.add_entry(rdb::catalog_entry_from_library(words[words.len() - 1].to_vec()))
            }
            Some((SpecialCommand::RestoreIndex, _)) if words.len() > 2 => {
                self.add_entry(parse_index_entry(words.starting_at(2))?)
            }
            Some((_, spec)) if only_writes_keys(spec, words) => {
                self.staging.record_command_size(packed.len());
                self.applier.add_encoded_commands(offset, |batch| {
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
        self.server.data.open_staging_keyspace(self.database)?;
        self.applier.add(&cmd("SELECT").number_arg(self.database.0.into()), offset);
        Ok(())
    }

    fn add_entry(&self, entry: CatalogEntry) -> CommandResult {
        let budget = CatalogBudget::for_stored(&self.server.data);
        self.staging.add_entry(entry, |count, encoded_bytes| {
            check_size(encoded_bytes)?;
            // The entries are measured at the commit. Until then, only their text takes memory.
            budget.check_change(0, encoded_bytes + count * size_of::<CatalogEntry>())
        })
    }

    /// Returns whether enough commands are buffered to warrant a [`flush`](StagingLoader::flush).
    pub fn is_full(&self) -> bool {
        self.applier.is_full()
    }

    /// Confirms that the replacement is still running, then sends the buffered commands with
    /// [`CommandApplier::flush`].
    ///
    /// # Errors
    /// Fails if the replacement has ended, or if it is unknown which commands were applied.
    pub fn flush(&mut self, max_in_flight: usize) -> io::Result<Vec<RejectedCommand>> {
        mark::check_marker_is_current(
            self.server.cluster.as_deref(),
            &self.server.loading,
            &self.mark,
        )
        .map_err(|error| io::Error::other(error.to_string()))?;
        self.applier.flush(max_in_flight)
    }
}

/// Returns whether a command writes keys without reading them. Reads are not allowed because their
/// replies could be large, and replies are consumed only after each batch.
fn only_writes_keys(spec: &CommandSpec, words: Args<'_>) -> bool {
    let mut keys = spec.accessed_keys(&words).peekable();
    spec.flags.contains(Flags::WRITE)
        && keys.peek().is_some()
        && keys.all(|key| !key.flags.contains(KeyFlags::ACCESS))
}

impl Drop for StagingLoader<'_> {
    fn drop(&mut self) {
        // Wait for in-flight writes, so that none arrives after the staged keys have been
        // discarded.
        self.applier.discard_unsent();
    }
}
