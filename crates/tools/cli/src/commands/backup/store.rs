//! Converts a local store into the commands that recreate its keys and functions.

use std::io;

use aryavarth::{Keyspace, KvStore};
use aryavarth_resp::cmd;
use aryavarth_topology::reserved::FUNCTIONS;
use aryavarth_types::dump::DumpReader;
use aryavarth_types::types::ValueType;
use aryavarth_types::validity::InvalidKey;

use crate::commands::export::losses::DataLossReport;
use crate::commands::export::source::databases;
use crate::commands::unreadable::UnreadableKeys;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::json_encoding::format_key_for_message;
use crate::output::pluralize;
use crate::store::{
    Directory, belongs_to_cluster, catalog_entries, check_no_interrupted_restore,
    failure_from_dump_error, validate_index_definition,
};

/// Default value of the server's `databases` setting.
const DATABASES: u64 = 16;

pub struct StoreDump {
    store: KvStore,
    databases: Vec<(u64, Keyspace)>,
}

impl StoreDump {
    /// Prepares to dump `store`. Fails with [`Exit::Input`] if its contents cannot be fully
    /// expressed as commands.
    pub fn new(store: KvStore) -> Result<StoreDump> {
        let path = store.directory().display().to_string();
        if belongs_to_cluster(&store) {
            let text = format!(
                "{path} belongs to a node of a cluster, and may lack shards or writes: back up the \
                 running cluster with --addr"
            );
            return Err(Failure::new(Exit::Input, text));
        }
        check_no_interrupted_restore(&store)?;
        let advice = "replace it with `import --replace-definitions`, or back up the running server, which ignores it";
        let entries = catalog_entries(store.get(FUNCTIONS)?)?;
        entries
            .iter()
            .try_for_each(validate_index_definition)
            .map_err(|it| it.with_hint_if_exit_code(Exit::Input, advice))?;
        let directory = Directory::new(store, None)?;
        let mut lost = DataLossReport::default();
        let databases = databases(&directory, &mut lost)?;
        if lost.keyspaces > 0 {
            let others = pluralize(lost.keyspaces, "keyspace");
            let text = format!("{path} has {others} that no database of a server can hold");
            return Err(Failure::new(Exit::Input, text));
        }
        if lost.typed_keyspaces > 0 {
            let typed = pluralize(lost.typed_keyspaces, "keyspace");
            let text =
                format!("{path} has the recorded types of {typed}, which no server can hold");
            return Err(Failure::new(Exit::Input, text));
        }
        Ok(StoreDump { store: directory.store, databases })
    }

    /// Returns the configuration that a server needs in order to accept all of the store's keys.
    pub fn required_settings(&self) -> String {
        let needed = self.databases.last().map_or(0, |(highest, _)| highest + 1);
        format!("databases {}\n", needed.max(DATABASES))
    }

    /// Generates the commands that recreate the store, and calls `add` with the database number and
    /// RESP encoding of each. Returns the number of keys dumped. If `unreadable` is `None`, a key
    /// with an invalid value always causes an error.
    pub fn for_each_command(
        &self,
        mut unreadable: Option<&mut UnreadableKeys>,
        add: &mut dyn FnMut(u16, Vec<u8>) -> Result<()>,
    ) -> Result<u64> {
        for entry in catalog_entries(self.store.get(FUNCTIONS)?)? {
            add(0, entry.restore_command().to_resp_bytes())?;
        }
        let reader = DumpReader::new(&self.store)?;
        let mut keys = 0;
        for (database, keyspace) in &self.databases {
            for entry in keyspace.export()? {
                let entry = entry?;
                if ValueType::from_record(entry.tag, &entry.value).is_none() {
                    let text = format!(
                        "{} has a type that no server knows",
                        format_key_for_message(&entry.key)
                    );
                    return Err(Failure::new(Exit::Input, text));
                }
                let name = entry.key.clone();
                let mut added = Ok(());
                let read = reader.decode_key(entry).and_then(|key| {
                    let Some(key) = key else { return Ok(0) };
                    key.emit_restore_commands(&mut |command| {
                        added = add(*database as u16, command.to_resp_bytes());
                        if added.is_ok() { Ok(()) } else { Err(io::ErrorKind::Other.into()) }
                    })?;
                    Ok(1)
                });
                added?;
                match (read.map_err(io::Error::downcast::<InvalidKey>), &mut unreadable) {
                    (Ok(count), _) => keys += count,
                    (Err(Ok(invalid)), Some(unreadable)) => {
                        unreadable.skip_or_fail(&invalid.to_string())?;
                        // Delete the skipped key, because earlier pieces of a large value may
                        // already have been emitted.
                        add(*database as u16, cmd("DEL").arg(name).to_resp_bytes())?;
                    }
                    (Err(Ok(invalid)), None) => {
                        return Err(Failure::new(Exit::Input, invalid.to_string()));
                    }
                    (Err(Err(error)), _) => {
                        return Err(failure_from_dump_error(error)
                            .with_prefix(&format_key_for_message(&name)));
                    }
                }
            }
        }
        Ok(keys)
    }
}
