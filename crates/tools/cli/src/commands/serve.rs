//! `serve`: replaces this process with the program `aryavarth-server`.
//!
//! The process id stays the same, so signals and the service manager reach the server.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use aryavarth_settings::ServerArguments;

use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::OutputStyle;

const PROGRAM: &str = "aryavarth-server";

/// Runs `serve`. Returns only if the server binary cannot be executed.
pub fn run(arguments: &ServerArguments, style: OutputStyle) -> Result<()> {
    // Set `argv[0]`, from which the server derives the program name in its messages.
    let mut name = std::env::args_os().next().unwrap_or_else(|| "aryavarth".into());
    name.push("-server");
    let mut server = Command::new(server_binary());
    server.arg0(name).args(arguments.to_args());
    if style == OutputStyle::Json {
        server.arg("--json");
    }
    Err(server_launch_error(&server.exec()))
}

/// Returns the path of the server binary, preferring the one next to this executable and falling
/// back to `PATH`.
pub fn server_binary() -> PathBuf {
    beside_this_one().unwrap_or_else(|| PathBuf::from(PROGRAM))
}

fn beside_this_one() -> Option<PathBuf> {
    let own = std::env::current_exe().ok()?;
    let directory = own.parent()?;
    // Also search the parent directory, because Cargo puts test executables in `deps`, one level
    // below the binaries.
    let above = directory.parent().filter(|_| directory.ends_with("deps"));
    let directories = [Some(directory), above].into_iter().flatten();
    directories.map(|directory| directory.join(PROGRAM)).find(|program| program.is_file())
}

/// Builds the error for a server binary that cannot be executed, with installation instructions if
/// it is missing.
pub fn server_launch_error(error: &io::Error) -> Failure {
    if error.kind() != io::ErrorKind::NotFound {
        return Failure::new(Exit::Io, format!("cannot start {PROGRAM}: {error}"));
    }
    let version = env!("CARGO_PKG_VERSION");
    let message = format!(
        "the server is not installed: {PROGRAM} {version} is neither in the directory of this program nor in PATH"
    );
    let advice = "in a checkout of Aryavarth, `cargo build --release -p aryavarth-server` builds it and `cargo install \
                  --path crates/server/server` installs it";
    Failure::new(Exit::Io, message).with_hint_if_exit_code(Exit::Io, advice)
}
