//! End-to-end tests that run the CLI binary and check its output and exit code.
#![allow(clippy::unwrap_used, reason = "a test may stop at the first surprise")]
#![allow(clippy::disallowed_methods, reason = "the tests look at files and clocks from outside")]

mod backups;
mod catalog;
mod crash;
mod exits;
mod failover;
mod fake;
mod following;
mod hostile_server;
mod large_collections;
mod limits;
mod listing;
mod pipes;
mod read_only;
mod scripts;
mod server;
mod server_kill;
mod transfer;
mod unreadable;
mod upkeep;
mod values;
mod ways_out;

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use aryavarth_testkit::TestServer;
use assert_cmd::Command;
use assert_cmd::assert::Assert;
use serde_json::Value;
use tempfile::TempDir;

/// Returns a command that runs the CLI under the name `redis-cli`.
fn redis_cli() -> Command {
    let mut command = std::process::Command::new(program());
    command.arg0("redis-cli");
    Command::from_std(command)
}

/// A temporary working directory for one test. The store lives in its `store` subdirectory, which
/// does not exist initially.
struct TestDir {
    directory: TempDir,
    /// Options passed to every server that is started on this directory.
    settings: &'static [&'static str],
}

impl TestDir {
    fn new() -> TestDir {
        TestDir::with(&[])
    }

    fn with(settings: &'static [&'static str]) -> TestDir {
        TestDir { directory: tempfile::tempdir().unwrap(), settings }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn store(&self) -> PathBuf {
        self.path("store")
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, bytes).unwrap();
        path
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap()
    }

    /// Returns a command that runs the CLI on this test's store.
    fn aryavarth(&self, arguments: &[&str]) -> Command {
        let mut command = aryavarth();
        command.current_dir(self.directory.path()).arg("--dir").arg(self.store()).args(arguments);
        command
    }

    /// Starts a server on this test's store.
    fn serve(&self, settings: &[&str]) -> TestServer {
        self.serve_on(0, settings)
    }

    /// Starts a server on this test's store, listening on the given TCP port.
    fn serve_on(&self, port: u16, settings: &[&str]) -> TestServer {
        let server = TestServer::new().set("dir", self.store().display()).set("port", port);
        server.set("io-threads", 2).start_with(&[self.settings, settings].concat())
    }

    fn run(&self, arguments: &[&str]) -> Assert {
        self.aryavarth(arguments).assert()
    }

    /// Runs the CLI, asserts that it succeeds without warnings, and returns its standard output.
    fn text(&self, arguments: &[&str]) -> String {
        let done = self.run(arguments).success().stderr("");
        String::from_utf8(done.get_output().stdout.clone()).unwrap()
    }

    /// Runs the CLI with `--json`, asserts that it succeeds, and parses the object that it prints.
    fn json(&self, arguments: &[&str]) -> Value {
        let mut all = vec!["--json"];
        all.extend_from_slice(arguments);
        serde_json::from_str(&self.text(&all)).unwrap()
    }
}

fn aryavarth() -> Command {
    let mut command = Command::from_std(std::process::Command::new(program()));
    for name in ["ADDR", "USER", "PASSWORD", "FROM_PASSWORD"] {
        command.env_remove(format!("ARYAVARTH_{name}"));
    }
    // Name the directory explicitly, because otherwise a Redis running on this machine would
    // trigger a warning.
    command.env("ARYAVARTH_DIR", ".");
    command.timeout(std::time::Duration::from_secs(300));
    command
}

fn program() -> &'static Path {
    static PROGRAM: LazyLock<PathBuf> =
        LazyLock::new(|| aryavarth_testkit::binary_path("aryavarth"));
    &PROGRAM
}

/// Copies the CLI binary using `cp`. An in-process copy could leak its writable descriptor to a
/// child process, and Linux refuses to execute a file that is open for writing.
fn copy_program(to: &Path) {
    Command::new("cp").arg(program()).arg(to).assert().success();
}

/// Parses the JSON error that the CLI printed to standard error.
fn error(assert: &Assert) -> Value {
    let value: Value = serde_json::from_slice(&assert.get_output().stderr).unwrap();
    value["error"].clone()
}
