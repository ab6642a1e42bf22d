//! Hints for failures that several commands share. They name the store in use.

use std::path::Path;

use aryavarth::KvStore;
use aryavarth::disk::OsDisk;

use super::{Context, Location};
use crate::command_line::CommandLine;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::remote::{Endpoint, ServerKind};
use crate::{backup_set, cluster_backup};

impl Context {
    /// The beginning of a command line for the store in use.
    pub fn command_line(&self) -> CommandLine {
        match &self.location {
            Location::Directory(directory) => CommandLine::in_directory(directory),
            Location::Server(endpoint) => endpoint.command_line(),
        }
    }

    /// Adds a hint to the failure of the command, unless it has one.
    pub fn advise(&self, failure: Failure) -> Failure {
        let directory = match (&self.location, self.command) {
            // The backup is missing, not the store in use.
            (_, "restore" | "cluster") => {
                let advice = "use a directory made by `backup` or `cluster backup`";
                return failure.hinted_if_bare(Exit::NoStore, advice);
            }
            (Location::Server(_), _) | (_, "backups") => return failure,
            (Location::Directory(directory), _) => directory,
        };
        if failure.is(Exit::NoStore) {
            return match cluster_backup::refuse(directory) {
                Err(refused) => refused,
                Ok(()) if self.may_write() => {
                    let set = self.command_line().words("set KEY VALUE");
                    failure.hinted_if_bare(Exit::NoStore, format!("{set} creates one"))
                }
                Ok(()) => failure,
            };
        }
        match self.command {
            "backup" => {
                let backup = CommandLine::at_server("HOST:PORT").words("cli BGSAVE TO /DIR");
                let advice = format!(
                    "if a server uses this store, {backup} makes a backup on the server's machine"
                );
                failure.hinted_if_bare(Exit::Locked, advice)
            }
            // These need the files of the store.
            "verify" | "compact" | "log" | "bench" | "keyspaces" => failure,
            _ => {
                let advice =
                    "if a server uses this store, connect to it: --addr HOST:PORT instead of --dir";
                failure.hinted_if_bare(Exit::Locked, advice)
            }
        }
    }

    /// Whether the command writes to the store.
    pub fn may_write(&self) -> bool {
        matches!(self.command, "set" | "rm" | "import" | "keyspaces")
    }

    /// The failure of a command that needs the files of a store, if the store is behind a server.
    pub fn needs_files(&self, endpoint: &Endpoint) -> Failure {
        let (command, address) = (self.command, &endpoint.address);
        let message = format!(
            "`{command}` works on the files of a store, and cannot access those of {address}"
        );
        let arguments = match command {
            "backup" => return misplaced(message, backup_advice(endpoint)),
            "export" => "export FILE --skip-damaged",
            "cluster" => "cluster start",
            command => command,
        };
        let line = CommandLine::in_directory("DIR").words(arguments);
        misplaced(message, format!("run {line} on the machine of the server"))
    }
}

/// The failure of `restore` with `--addr`.
pub fn not_to_server(backup: &Path, endpoint: &Endpoint) -> Failure {
    let message = format!(
        "`restore` works on the files of a store, and cannot access those of {}",
        endpoint.address
    );
    misplaced(message, restore_advice(backup, endpoint))
}

fn misplaced(message: String, advice: String) -> Failure {
    Failure::new(Exit::Usage, message).hinted(Exit::Usage, advice)
}

/// How to make a backup of the store behind a server.
pub fn backup_advice(endpoint: &Endpoint) -> String {
    let line = endpoint.command_line();
    let on_server = line.clone().words("cli BGSAVE TO /DIR");
    let of_cluster = line.words("cluster backup DIR");
    match ServerKind::of(endpoint) {
        Some(ServerKind::Cluster) => format!("{of_cluster} copies the cluster to this machine"),
        Some(ServerKind::Standalone) => {
            format!("{on_server} makes a backup on the machine of the server")
        }
        Some(ServerKind::Redis) => {
            let import = CommandLine::in_directory("DIR").words("import --from");
            let import = import.argument(endpoint.url());
            format!("the server is a Redis: {import} copies its strings to a store")
        }
        None => format!(
            "{on_server} makes a backup on the machine of the server, and {of_cluster} copies a \
             cluster to this machine"
        ),
    }
}

/// How to load a backup into the store behind a server.
pub fn restore_advice(backup: &Path, endpoint: &Endpoint) -> String {
    let line = endpoint.command_line();
    let import = line.clone().words("import all.jsonl");
    if !backup_set::is_there(backup) {
        let export = CommandLine::in_directory(backup).words("export all.jsonl");
        return format!("export the backup, and import that: {export}, then {import}");
    }
    if ServerKind::of(endpoint) == Some(ServerKind::Cluster) {
        return format!("{} restores it", line.words("cluster restore").argument(backup));
    }
    let new = CommandLine::in_directory("NEW");
    let restore = new.clone().words("restore").argument(backup);
    let export = new.words("export all.jsonl");
    format!(
        "create a store from the backup, and copy that: {restore}, then {export}, then {import}"
    )
}

/// Fails if the backup for a cluster is that of a store.
pub fn refuse_store(backup: &Path, endpoint: &Endpoint) -> Result<()> {
    let is_store = matches!(KvStore::folder(&OsDisk::new(), backup), Ok(Some(_)));
    if backup_set::is_there(backup) || !is_store {
        return Ok(());
    }
    let text = format!("{} is the backup of a store, not of a cluster", backup.display());
    let advice = restore_advice(backup, endpoint);
    Err(Failure::new(Exit::NoStore, text).hinted(Exit::NoStore, advice))
}
