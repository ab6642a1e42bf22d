//! Hints and warnings shared by several subcommands, tailored to the store that the user selected.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use aryavarth_client::Address;

use super::{Context, StoreLocation};
use crate::command_line::CommandLine;
use crate::exit::Exit;
use crate::failure::{Failure, OutputStyle, warn};
use crate::logical_backup;
use crate::remote::Endpoint;

/// Timeout when probing for a local server. It can be short, because a loopback connection succeeds
/// or fails immediately unless a firewall drops it.
const PROBE_TIMEOUT: Duration = Duration::from_millis(50);

impl Context {
    /// Starts a suggested command line that addresses the same store as the current command.
    pub fn command_line(&self) -> CommandLine {
        match &self.location {
            StoreLocation::Directory(directory) => CommandLine::in_directory(directory),
            StoreLocation::Server(endpoint) => endpoint.command_line(),
        }
    }

    /// Attaches a troubleshooting hint to `failure`, unless it already has one.
    pub fn add_hint(&self, failure: Failure) -> Failure {
        let directory = match (&self.location, self.command) {
            // For `restore`, a "no store" error refers to the backup rather than the destination.
            (_, "restore") => {
                let advice = "use a directory made by `backup`";
                return failure.with_default_hint_if_exit_code(Exit::NoStore, advice);
            }
            (StoreLocation::Server(_), _) | (_, "backups" | "cluster") => return failure,
            (StoreLocation::Directory(directory), _) => directory,
        };
        if failure.has_exit_code(Exit::NoStore) {
            return match logical_backup::reject_backup_directory(directory) {
                Err(refused) => refused,
                Ok(()) if self.may_write() => {
                    let set = self.command_line().append_unquoted("set KEY VALUE");
                    failure
                        .with_default_hint_if_exit_code(Exit::NoStore, format!("{set} creates one"))
                }
                Ok(()) => failure,
            };
        }
        if self.needs_directory() {
            return failure;
        }
        let advice =
            "if a server uses this store, connect to it: --addr HOST:PORT instead of --dir";
        failure.with_default_hint_if_exit_code(Exit::Locked, advice)
    }

    /// Prints a warning if the command uses a store directory while a server is listening at the
    /// default address. A user who passed neither `--dir` nor `--addr` may have meant to use that
    /// server.
    pub fn warn_if_local_server_running(&self, style: OutputStyle) {
        let StoreLocation::Directory(directory) = &self.location else { return };
        if self.needs_directory() {
            return;
        }
        let server = SocketAddr::from((Ipv4Addr::LOCALHOST, Address::local().port));
        if let Some(warning) = unused_server_warning(server, directory) {
            warn(style, Exit::Usage, &warning);
        }
    }

    /// Builds the error for an administrative command that was given neither `--dir` nor `--addr`.
    pub fn unnamed_store_error(&self) -> Failure {
        let server =
            if self.needs_directory() { "" } else { "a running server with --addr HOST:PORT, or " };
        let command = self.command;
        let text =
            format!("`{command}` has no default store: name {server}a directory with --dir DIR");
        Failure::new(Exit::Usage, text)
    }

    /// Returns whether the command works only on a store's files when no server address is given.
    fn needs_directory(&self) -> bool {
        matches!(self.command, "verify" | "compact" | "log" | "keyspaces" | "cluster")
    }

    /// Returns whether the command may write to the store.
    pub fn may_write(&self) -> bool {
        matches!(self.command, "set" | "rm" | "import" | "keyspaces")
    }

    /// Builds the error for a command that needs direct access to the store's files but was given a
    /// server address.
    pub fn local_store_required_error(&self, endpoint: &Endpoint) -> Failure {
        let command = self.command;
        let address = &endpoint.address;
        let message = format!(
            "`{command}` works on the files of a store, and cannot access those of {address}"
        );
        let arguments = match command {
            "backup" => "backup --hard-links NEW",
            "export" => "export FILE --skip-damaged",
            "cluster" => "cluster start",
            command => command,
        };
        let line = CommandLine::in_directory("DIR").append_unquoted(arguments);
        let advice = format!("run {line} on the server's machine while the server is stopped");
        Failure::new(Exit::Usage, message).with_hint_if_exit_code(Exit::Usage, advice)
    }
}

/// Returns a warning that `directory` is being used instead of `server`, or `None` if nothing is
/// listening at that address.
fn unused_server_warning(server: SocketAddr, directory: &Path) -> Option<String> {
    TcpStream::connect_timeout(&server, PROBE_TIMEOUT).ok()?;
    let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
    Some(format!(
        "using the store in {}, not the server at {server}; choose with --dir . or --addr {server}",
        directory.display()
    ))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn the_warning_appears_only_if_a_server_is_listening() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let warning = unused_server_warning(server, Path::new("/data")).unwrap();
        assert!(
            warning.starts_with(&format!("using the store in /data, not the server at {server}"))
        );
        // Port 0 stands in for an address without a server, because no socket can listen on it.
        assert_eq!(
            unused_server_warning((Ipv4Addr::LOCALHOST, 0).into(), Path::new("/data")),
            None
        );
    }
}
