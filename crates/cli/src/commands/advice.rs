//! Hints for failures that several commands share. They name the store in use.

use super::{Context, Location};
use crate::command_line::CommandLine;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::logical_backup;
use crate::remote::Endpoint;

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
            (_, "restore") => {
                let advice = "use a directory made by `backup`";
                return failure.hinted_if_bare(Exit::NoStore, advice);
            }
            (Location::Server(_), _) | (_, "backups" | "cluster") => return failure,
            (Location::Directory(directory), _) => directory,
        };
        if failure.is(Exit::NoStore) {
            return match logical_backup::refuse(directory) {
                Err(refused) => refused,
                Ok(()) if self.may_write() => {
                    let set = self.command_line().words("set KEY VALUE");
                    failure.hinted_if_bare(Exit::NoStore, format!("{set} creates one"))
                }
                Ok(()) => failure,
            };
        }
        match self.command {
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
            "backup" => "backup --hard-links NEW",
            "export" => "export FILE --skip-damaged",
            "cluster" => "cluster start",
            command => command,
        };
        let line = CommandLine::in_directory("DIR").words(arguments);
        let advice = format!("run {line} on the machine of the server");
        Failure::new(Exit::Usage, message).hinted(Exit::Usage, advice)
    }
}
