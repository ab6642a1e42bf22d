//! Backward compatibility tests. Each release records samples of everything it stores on disk, and
//! every later build must be able to read them.
//!
//! ```text
//!  tests/samples/RELEASE/contents.txt        read commands and that release's replies
//!                        server.tar.gz       a killed server's data directory and ACL file
//!                        replicated.tar.gz   a killed three-node replicated server's directories
//!                        sharded.tar.gz      a killed sharded cluster's directories
//!                        backups.tar.gz      a logical backup, a continuous backup, and an export
//! ```
//!
//! All samples of a release contain the same data. Existing samples are never modified; `make.rs`
//! generates the samples for a new release.

mod make;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use aryavarth::KvStore;
use aryavarth_testkit::cluster::Client;
use aryavarth_testkit::{Connection, TestCluster, TimeoutPreset};
use xxhash_rust::xxh3::xxh3_64;

use crate::all_types::{mask_expiry_times, run_command};
use crate::replicated;

const NODES: usize = 3;
/// Maximum number of characters of a reply recorded in `contents.txt`. A longer reply is truncated
/// and followed by its hash.
const SHOWN_CHARACTERS: usize = 100;

#[derive(Clone, Copy, PartialEq)]
enum Shape {
    Single,
    Replicated,
    Sharded,
}

impl Shape {
    fn sample(self) -> &'static str {
        match self {
            Shape::Single => "server.tar.gz",
            Shape::Replicated => "replicated.tar.gz",
            Shape::Sharded => "sharded.tar.gz",
        }
    }

    fn plan(self) -> TestCluster {
        match self {
            Shape::Single => TestCluster::new_unstarted(1, None),
            Shape::Replicated => TestCluster::new_unstarted(NODES, None)
                .with_timeouts(TimeoutPreset::Medium)
                .with_args(&["--replicated"]),
            Shape::Sharded => {
                TestCluster::new_unstarted(NODES, 2).with_timeouts(TimeoutPreset::Medium)
            }
        }
    }

    /// Returns whether this kind of deployment can run `command`. The sharded sample uses only
    /// database 0, so it skips `SELECT`.
    fn accepts(self, command: &str) -> bool {
        self != Shape::Sharded || !command.contains("SELECT")
    }
}

fn samples() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/samples")
}

fn releases() -> impl Iterator<Item = PathBuf> {
    assert!(samples().join("0.1.0").is_dir());
    fs::read_dir(samples()).unwrap().map(|entry| entry.unwrap().path())
}

/// Returns the path of `name` in the directory that contains the nodes' data directories.
fn beside(site: &TestCluster, name: &str) -> String {
    site.store_path(0).with_file_name(name).display().to_string()
}

fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a CLI command directly on the data directory of the first node.
fn on_store(site: &TestCluster, words: &[&str]) {
    succeed(Command::new(crate::program()).arg("--dir").arg(site.store_path(0)).args(words));
}

fn unpack(sample: &Path, site: &TestCluster) {
    succeed(Command::new("tar").arg("-xzf").arg(sample).args(["-C", &beside(site, ".")]));
}

/// Runs a read command and formats it, together with its reply, as a line of `contents.txt`.
fn answer(client: &mut Client, read: &str) -> String {
    let reply = mask_expiry_times(&run_command(client, read));
    let beginning: String = reply.chars().take(SHOWN_CHARACTERS).collect();
    let beginning = beginning.escape_debug();
    match reply.chars().count() > SHOWN_CHARACTERS {
        true => format!("{read}: {beginning}… {:016x}", xxh3_64(reply.as_bytes())),
        false => format!("{read}: {beginning}"),
    }
}

fn check_contents(release: &Path, site: &TestCluster, shape: Shape) {
    let mut client = Client::new(site.addresses());
    let contents = fs::read_to_string(release.join("contents.txt")).unwrap();
    for line in contents.lines().filter(|line| shape.accepts(line)) {
        assert_eq!(answer(&mut client, line.split_once(": ").unwrap().0), line, "{release:?}");
    }
}

fn check_user(address: &str) {
    let mut connection = Connection::open(address).unwrap();
    assert_eq!(replicated::run_command(&mut connection, "AUTH reader secret"), "OK");
    assert!(replicated::run_command(&mut connection, "SET key value").starts_with("NOPERM"));
}

#[test]
fn the_directory_of_a_server_is_opened() {
    for release in releases() {
        let site = Shape::Single.plan();
        unpack(&release.join(Shape::Single.sample()), &site);
        // Check the store twice, the second time after compaction has rewritten it.
        for _ in 0..2 {
            let server = site.start_standalone(0, &["--aclfile", &beside(&site, "users.acl")]);
            check_contents(&release, &site, Shape::Single);
            check_user(site.address(0));
            drop(server);
            on_store(&site, &["compact"]);
        }
    }
}

/// A store silently ignores a checkpoint that it cannot read, so correct contents alone do not
/// prove that the checkpoint was used.
#[test]
fn the_library_reads_the_checkpoint_and_the_dictionaries() {
    for release in releases() {
        let site = Shape::Single.plan();
        unpack(&release.join(Shape::Single.sample()), &site);
        let store = KvStore::open(site.store_path(0)).unwrap();
        assert!(store.recovery_report().keys_from_checkpoint > 0);
        assert!(store.stats().compressed_bytes > 0);
        assert!(store.verify(|_| {}).unwrap().is_intact());
    }
}

fn check_nodes(shape: Shape) {
    for release in releases() {
        let mut site = shape.plan();
        unpack(&release.join(shape.sample()), &site);
        // Start all nodes concurrently, because each waits for the others before it serves clients.
        (0..NODES).for_each(|node| site.start_process(node));
        site.await_healthy();
        check_contents(&release, &site, shape);
        for address in site.addresses() {
            check_user(&address);
            let mut connection = Connection::open(&address).unwrap();
            let setting = replicated::run_command(&mut connection, "CONFIG GET slowlog-max-len");
            assert_eq!(setting, "[slowlog-max-len 77]");
        }
        assert_eq!(run_command(&mut Client::new(site.addresses()), "SET later 1"), "OK");
    }
}

#[test]
fn the_nodes_of_a_replicated_server_continue() {
    check_nodes(Shape::Replicated);
}

#[test]
fn the_nodes_of_a_sharded_cluster_continue() {
    check_nodes(Shape::Sharded);
}

#[test]
fn backups_are_restored_and_exports_imported() {
    let ways = [
        ("restore", "", "logical"),
        ("restore", "file://", "continuous"),
        ("import", "", "all.jsonl"),
    ];
    for release in releases() {
        for (command, scheme, name) in ways {
            let site = Shape::Single.plan();
            unpack(&release.join("backups.tar.gz"), &site);
            on_store(&site, &[command, &format!("{scheme}{}", beside(&site, name))]);
            let _server = site.start_standalone(0, &[]);
            check_contents(&release, &site, Shape::Single);
        }
    }
}
