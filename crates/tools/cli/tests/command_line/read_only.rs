//! Tests the CLI as a user who can read a store's files but not write them.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use assert_cmd::assert::Assert;
use predicates::prelude::PredicateBooleanExt as _;
use predicates::str::contains;

use crate::TestDir;

/// The unprivileged user id under which the CLI is run when the tests run as root, since root
/// bypasses file permissions.
const NOBODY: u32 = 65_534;

/// Returns a command that runs the CLI as a non-root user.
fn command(place: &TestDir) -> Command {
    set_mode(place.directory.path(), 0o755);
    if !rustix::process::geteuid().is_root() {
        return Command::new(crate::program());
    }
    // Run a copy of the binary, because other users may not have access to the build directory.
    let copy = place.path("aryavarth");
    if !copy.exists() {
        crate::copy_program(&copy);
    }
    let mut command = Command::new(copy);
    command.uid(NOBODY).gid(NOBODY);
    command
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// A guard that makes a test's store read-only for everyone but root until it is dropped.
struct Protected<'a>(&'a TestDir);

impl<'a> Protected<'a> {
    fn new(place: &'a TestDir) -> Protected<'a> {
        for file in place.path("store/segments").read_dir().unwrap() {
            set_mode(&file.unwrap().path(), 0o444);
        }
        set_mode(&place.path("store/segments"), 0o555);
        set_mode(&place.store(), 0o555);
        Protected(place)
    }

    fn run(&self, arguments: &[&str]) -> Assert {
        let mut command = command(self.0);
        command.env_clear().current_dir(self.0.directory.path()).args(["--dir", "store"]);
        command.args(arguments);
        assert_cmd::Command::from_std(command).assert()
    }
}

impl Drop for Protected<'_> {
    /// Restores write permission, so that the temporary directory can be deleted.
    fn drop(&mut self) {
        set_mode(&self.0.store(), 0o755);
        set_mode(&self.0.path("store/segments"), 0o755);
    }
}

/// Starts a process that writes one key and then kills it, leaving the store uncleanly closed.
fn kill_writer(place: &TestDir) {
    let mut child = Command::new(crate::program())
        .arg("--dir")
        .arg(place.store())
        .args(["import", "-", "--batch", "1", "--acknowledge"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let line = b"{\"cmd\":\"Set\",\"key\":\"k\",\"value\":\"v\"}\n";
    child.stdin.as_mut().unwrap().write_all(line).unwrap();
    let mut acknowledged = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut acknowledged).unwrap();
    assert_eq!(acknowledged, "1\n");
    child.kill().unwrap();
    child.wait().unwrap();
}

fn files(place: &TestDir) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = place.path("store/segments").read_dir().unwrap().map(|file| file.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

#[test]
fn creating_a_store_in_a_root_owned_directory_does_not_suggest_sudo() {
    let place = TestDir::new();
    let mut command = command(&place);
    command.env_clear().current_dir("/").args(["set", "a", "b"]);
    let refused = assert_cmd::Command::from_std(command).assert().code(6);
    refused.stderr(contains("name a directory of yours").and(contains("sudo").not()));
}

#[test]
fn reading_needs_no_permission_to_write() {
    let place = TestDir::new();
    kill_writer(&place);
    let before = files(&place);
    let backups = place.path("backups");
    fs::create_dir(&backups).unwrap();
    set_mode(&backups, 0o777);
    let store = Protected::new(&place);
    store.run(&["get", "k"]).success().stdout("v\n");
    store.run(&["list"]).success().stdout("k\n");
    store.run(&["count"]).success().stdout("1\n");
    store.run(&["export", "-"]).success().stdout(contains("\"k\""));
    store.run(&["stats"]).success().stdout(contains("keys"));
    store.run(&["log"]).success().stdout(contains("\"k\""));
    store.run(&["verify"]).success().stdout(contains("all intact"));
    store
        .run(&["backup", "--hard-links", "backups/one"])
        .success()
        .stdout(contains("backed up 1 segment"));
    for arguments in [&["set", "k", "w"][..], &["rm", "k"], &["compact"]] {
        let refused = store.run(arguments).code(6).stdout("");
        refused.stderr(contains("ermission denied").and(contains("belongs to")));
    }
    assert!(files(&place) == before, "a file of the store changed");
    drop(store);
    let copy = crate::aryavarth().arg("--dir").arg(backups.join("one")).args(["get", "k"]).assert();
    copy.success().stdout("v\n");
}

#[test]
fn reading_does_not_upgrade_an_old_store() {
    let place = TestDir::new();
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../engine/tests/fixtures");
    let segments = place.path("store/segments");
    fs::create_dir_all(&segments).unwrap();
    for file in fixtures.join("versions/10/segments").read_dir().unwrap().map(Result::unwrap) {
        fs::copy(file.path(), segments.join(file.file_name())).unwrap();
    }
    let before = files(&place);
    let export = ["export", "-", "--allow-loss"];
    for arguments in [&["get", "film"][..], &["list"], &["count"], &["stats"], &export] {
        place.run(arguments).success();
        assert!(files(&place) == before, "{arguments:?} changed a file of the store");
    }
}
