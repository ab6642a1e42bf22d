//! Tests backups of clusters under load. A backup must be a consistent point-in-time snapshot of
//! all shards, wherever it is restored.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{
    Connection, Reply, TestCluster, TestServer, TimeoutPreset, eventually, wait_for_value,
};
use tempfile::TempDir;

use crate::replicated::{assert_replies, connect, run_command};

/// Number of account pairs. Each pair has its own hash slot.
const PAIRS: u64 = 12;
/// The combined balance of each account pair, which every transfer must preserve.
const SUM: u64 = 1_000_000;
/// Number of keys that no client modifies.
const UNCHANGED_KEYS: usize = 2_000;
/// Number of keys that the background workload deletes, in ascending order.
const KEYS_TO_DELETE: u64 = 4_000;

/// A background workload that transfers money between accounts and deletes keys until it is
/// stopped.
struct Traffic {
    stop: Arc<AtomicBool>,
    /// A lower bound on the number of keys deleted so far. Keys are deleted in order, starting with
    /// the first.
    removed: Arc<AtomicU64>,
    moved: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

impl Traffic {
    fn begin(cluster: &TestCluster) -> Traffic {
        let stop = Arc::new(AtomicBool::new(false));
        let removed = Arc::new(AtomicU64::new(0));
        let moved = Arc::new(AtomicU64::new(0));
        let addresses = cluster.addresses();
        let stopped = Arc::clone(&stop);
        let count = Arc::clone(&moved);
        let mover = std::thread::spawn(move || {
            let mut turn = 0_u64;
            while !stopped.load(Ordering::Relaxed) {
                turn += 1;
                let moved = move_money(&addresses, turn % PAIRS, turn * 7 % 1000);
                count.fetch_add(u64::from(moved), Ordering::Relaxed);
            }
        });
        let addresses = cluster.addresses();
        let stopped = Arc::clone(&stop);
        let count = Arc::clone(&removed);
        let remover = std::thread::spawn(move || {
            let mut client = Client::new(addresses);
            for number in 0..KEYS_TO_DELETE {
                let remove = ["DEL", &doomed(number)];
                while !matches!(client.send_request(&remove), Outcome::Answered(Reply::Integer(_)))
                {
                }
                count.store(number + 1, Ordering::SeqCst);
                if stopped.load(Ordering::Relaxed) {
                    return;
                }
            }
        });
        Traffic { stop, removed, moved, threads: vec![mover, remover] }
    }

    fn removed(&self) -> u64 {
        self.removed.load(Ordering::SeqCst)
    }

    fn end(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.into_iter().for_each(|thread| thread.join().unwrap());
        self.moved.load(Ordering::Relaxed)
    }
}

fn doomed(number: u64) -> String {
    format!("doomed:{number}")
}

/// Transfers money between two accounts in a transaction. Returns whether the transaction is known
/// to have committed.
fn move_money(addresses: &[String], pair: u64, amount: u64) -> bool {
    let from = format!("{{pair:{pair}}}:a");
    let to = format!("{{pair:{pair}}}:b");
    let mut address = addresses[0].clone();
    for _ in 0..5 {
        let Ok(mut node) = Connection::open(&address) else { return false };
        match node.query(&["GET", &from]) {
            Ok(Reply::Error(error)) if error.starts_with("MOVED") => {
                address = error.rsplit(' ').next().unwrap().to_owned();
            }
            Ok(Reply::Bulk(_)) => {
                let amount = amount.to_string();
                let steps: [&[&str]; 4] =
                    [&["MULTI"], &["DECRBY", &from, &amount], &["INCRBY", &to, &amount], &["EXEC"]];
                let done = steps.map(|words| node.query(words));
                return matches!(done[3], Ok(Reply::Array(_)));
            }
            _ => return false,
        }
    }
    false
}

fn run(mut command: Command) -> String {
    let output = command.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a command that is expected to fail, and returns its exit code and output.
fn refused(mut command: Command) -> (i32, String) {
    let output = command.output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8(said).unwrap();
    assert!(!output.status.success(), "{said}");
    (output.status.code().unwrap(), said)
}

/// Builds an `aryavarth` command that operates directly on a local directory.
fn local(directory: &Path, words: &[&str]) -> Command {
    let mut command = Command::new(crate::program());
    command.arg("--dir").arg(directory).args(words).env_remove("ARYAVARTH_ADDR");
    command
}

/// Parses a TSV export into a map from keys to values.
fn records(exported: &str) -> BTreeMap<String, String> {
    let records = exported.lines().map(|line| line.split_once('\t').unwrap());
    records.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Imports the initial data into a cluster: the accounts, the unchanging keys and the keys to be
/// deleted.
fn fill(cluster: &TestCluster, scratch: &Path) {
    let still =
        (0..UNCHANGED_KEYS).map(|number| format!("still:{number}\t{number} {}\n", "x".repeat(300)));
    let doomed = (0..KEYS_TO_DELETE).map(|number| format!("{}\tx\n", doomed(number)));
    let accounts = (0..PAIRS).map(|it| format!("{{pair:{it}}}:a\t{SUM}\n{{pair:{it}}}:b\t0\n"));
    let file = scratch.join("filling.tsv");
    std::fs::write(&file, still.chain(doomed).chain(accounts).collect::<String>()).unwrap();
    run(cluster.cli_command(0, &["import", file.to_str().unwrap()]));
}

/// Restores a backup taken under [`Traffic`], checks that it is consistent, and returns its
/// contents. `removed` is the number of keys deleted before the backup began.
fn check(backup: &Path, removed: u64) -> BTreeMap<String, String> {
    run(local(backup, &["verify"]));
    let store = backup.with_extension("store");
    run(local(&store, &["restore", backup.to_str().unwrap()]));
    let records = records(&run(local(&store, &["export", "-", "--format", "tsv"])));
    for number in 0..removed {
        assert!(
            !records.contains_key(&doomed(number)),
            "removed key {number} of {removed} is back"
        );
    }
    let exist = (0..KEYS_TO_DELETE).map(|number| records.contains_key(&doomed(number)));
    assert!(exist.is_sorted(), "the backup has a removal, but not an earlier one in another shard");
    assert_eq!(records.keys().filter(|key| key.starts_with("still:")).count(), UNCHANGED_KEYS);
    for pair in 0..PAIRS {
        let amount = |name| records[&format!("{{pair:{pair}}}:{name}")].parse::<i64>().unwrap();
        assert_eq!(amount("a") + amount("b"), SUM.cast_signed(), "pair {pair}");
    }
    records
}

fn back_up(cluster: &TestCluster, node: usize, to: &Path) -> String {
    run(cluster.cli_command(node, &["backup", to.to_str().unwrap()]))
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn each_shard_of_a_backup_is_consistent_and_deleted_keys_stay_deleted() {
    let scratch = TempDir::new().unwrap();
    let path = |name: &str| -> PathBuf { scratch.path().join(name) };
    let cluster = TestCluster::new_unstarted(4, 5).with_timeouts(TimeoutPreset::Short).start_all();
    fill(&cluster, scratch.path());
    let traffic = Traffic::begin(&cluster);
    let mut last = BTreeMap::new();
    for round in 0..3 {
        std::thread::sleep(Duration::from_millis(300));
        let removed = traffic.removed();
        let to = path(&format!("backup-{round}"));
        back_up(&cluster, round, &to);
        assert_eq!(run(local(&to, &["verify"])).matches("complete").count(), 5);
        last = check(&to, removed);
    }
    assert!(traffic.end() > 0, "no money was moved");
    // Restoring into a cluster with a different number of nodes and shards yields the same data.
    let other = TestCluster::start(1, 2);
    let backup = path("backup-2");
    let backup = backup.to_str().unwrap();
    run(other.cli_command(0, &["restore", backup]));
    let restored = run(other.cli_command(0, &["export", "-", "--format", "tsv"]));
    assert!(records(&restored) == last, "the cluster has something else than the store");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_backup_survives_leader_changes_node_crashes_and_shard_splits() {
    let scratch = TempDir::new().unwrap();
    let mut cluster =
        TestCluster::new_unstarted(3, None).with_timeouts(TimeoutPreset::Short).start_all();
    fill(&cluster, scratch.path());
    let traffic = Traffic::begin(&cluster);
    let ids: Vec<String> = (0..3).map(|node| cluster.node_id(node).to_string()).collect();
    // Skip the first node, because it is already the leader.
    let mut leaders = ids.iter().skip(1);
    for round in 0..4 {
        let removed = traffic.removed();
        let to = scratch.path().join(format!("backup-{round}"));
        let words = ["backup", to.to_str().unwrap()];
        let backup = cluster.cli_command(1, &words).spawn().unwrap();
        match round {
            0 | 1 => {
                drop(cluster.run_cluster_command(1, &["transfer", "all", leaders.next().unwrap()]))
            }
            // Adding a node causes shards to be split.
            2 => _ = cluster.add_node(),
            _ => cluster.kill(0),
        }
        let output = backup.wait_with_output().unwrap();
        assert!(output.status.success(), "round {round}");
        check(&to, removed);
    }
    traffic.end();
}

#[test]
fn only_a_whole_backup_is_restored_and_only_where_it_overwrites_nothing() {
    let scratch = TempDir::new().unwrap();
    let backup = scratch.path().join("backup");
    let cluster = TestCluster::start(1, 2);
    let ask = |words: &[&str]| run(cluster.cli_command(0, words));
    for number in 0..50 {
        ask(&["set", &format!("key:{number}"), "value"]);
    }
    ask(&["set", "soon", "gone", "--ttl", "1h"]);
    back_up(&cluster, 0, &backup);
    let restore = |words: &[&str]| {
        let all = [&["restore", backup.to_str().unwrap()], words].concat();
        cluster.cli_command(0, &all)
    };
    // Neither a backup nor a restore overwrites existing data.
    let again = cluster.cli_command(0, &["backup", backup.to_str().unwrap()]);
    let (code, said) = refused(again);
    assert!(code == 10 && said.contains("is not empty"), "{said}");
    let (code, said) = refused(restore(&[]));
    assert!(code == 10 && said.contains("--replace"), "{said}");

    let first = |folder: PathBuf| folder.read_dir().unwrap().next().unwrap().unwrap().path();
    let shard = first(backup.clone()).join("shard-2");
    let file = first(shard.join("piece"));
    let whole = std::fs::read(&file).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 4;
    ask(&["set", "later", "x"]);
    for corrupt in [&flipped[..], &whole[..whole.len() - 9]] {
        std::fs::write(&file, corrupt).unwrap();
        let (code, said) = refused(restore(&["--replace"]));
        assert!(code == 3 && said.contains("shard-2/piece"), "{said}");
        assert_eq!(refused(local(&backup, &["verify"])).0, 3);
    }
    std::fs::write(&file, &whole).unwrap();
    std::fs::rename(&shard, scratch.path().join("elsewhere")).unwrap();
    let (code, said) = refused(restore(&["--replace"]));
    assert!(code == 3 && said.contains("incomplete"), "{said}");
    std::fs::rename(scratch.path().join("elsewhere"), &shard).unwrap();
    assert_eq!(ask(&["count"]), "52\n", "nothing was written so far");

    ask(&["rm", "key:7"]);
    run(restore(&["--replace"]));
    assert_eq!((ask(&["count"]), ask(&["get", "key:7"])), ("51\n".into(), "value\n".into()));
    let lasting = ask(&["cli", "PTTL", "soon"]).trim().parse::<u64>().unwrap();
    assert!((3_000_000..=3_600_000).contains(&lasting), "{lasting}");
}

#[test]
fn a_node_reads_a_copy_of_its_store_if_writes_outrun_a_snapshot() {
    let scratch = TempDir::new().unwrap();
    let cluster =
        TestCluster::new_unstarted(1, 2).with_args(&["--snapshot-memory", "1"]).start_all();
    fill(&cluster, scratch.path());
    let traffic = Traffic::begin(&cluster);
    let outrun = (0..20).find_map(|round| {
        let removed = traffic.removed();
        let to = scratch.path().join(format!("backup-{round}"));
        let ended = cluster.cli_command(0, &["backup", to.to_str().unwrap()]).output().unwrap();
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.success(), "{said}");
        said.contains("limits of a snapshot").then_some((removed, to))
    });
    traffic.end();
    let (removed, to) = outrun.expect("no snapshot has ended");
    check(&to, removed);
    cluster
        .store_path(0)
        .read_dir()
        .unwrap()
        .for_each(|it| assert_ne!(it.unwrap().file_name(), "backup-copy"));
}

#[test]
fn backups_include_function_libraries() {
    let scratch = TempDir::new().unwrap();
    let cluster = TestCluster::start(1, 2);
    let code =
        "#!lua name=greetings\nredis.register_function('greet', function() return 'hello' end)";
    run(cluster.cli_command(0, &["cli", "FUNCTION", "LOAD", code]));
    run(cluster.cli_command(0, &["set", "key", "value"]));
    let path = |name: &str| -> PathBuf { scratch.path().join(name) };
    back_up(&cluster, 0, &path("backup"));
    // Restore the backup to another cluster and to a standalone server, then restore a copy of that
    // server to a second one.
    let other = TestCluster::start(1, 2);
    run(other.cli_command(0, &["restore", path("backup").to_str().unwrap()]));
    let greet = ["cli", "FCALL", "greet", "0"];
    assert!(run(other.cli_command(0, &greet)).contains("hello"));
    for from in ["backup", "copy"] {
        let store = path(&format!("store-{from}"));
        run(local(&store, &["restore", path(from).to_str().unwrap()]));
        assert_eq!(run(local(&store, &["count"])), "1\n");
        let server = TestServer::new().set("dir", store.display()).start();
        let reply = server.client().call(&[b"FCALL", b"greet", b"0"]);
        assert_eq!(reply, Reply::Bulk(b"hello".to_vec()), "{from}");
        if from == "backup" {
            let saved = server.client().query(&["BGSAVE", "TO", path("copy").to_str().unwrap()]);
            assert_eq!(saved.unwrap(), Reply::Simple("OK".to_owned()));
        }
    }
}

#[test]
fn a_node_without_all_shards_refuses_to_save_a_partial_copy() {
    let cluster = TestCluster::start(4, 5);
    let scratch = TempDir::new().unwrap();
    let refusals = (0..4).filter(|node| {
        let to = scratch.path().join(node.to_string());
        let mut node = Connection::open(cluster.address(*node)).unwrap();
        let reply = node.query(&["BGSAVE", "TO", to.to_str().unwrap()]).unwrap();
        matches!(reply, Reply::Error(error) if error.contains("backup DIR"))
    });
    assert!(refusals.count() >= 1);
}

#[test]
fn a_large_list_is_restored_with_the_items_that_it_had() {
    let scratch = TempDir::new().unwrap();
    let cluster = TestCluster::start(1, 2);
    let mut client = Client::new(cluster.addresses());
    let mut push = |first: usize| {
        let items = (first..first + 500).map(|item| format!("{item} {}", "x".repeat(50)));
        let items: Vec<String> = items.collect();
        let words = ["RPUSH", "queue"].into_iter().chain(items.iter().map(String::as_str));
        client.send_request(&words.collect::<Vec<_>>())
    };
    assert!(matches!(push(0), Outcome::Answered(Reply::Integer(500))));
    let backup = scratch.path().join("backup");
    back_up(&cluster, 0, &backup);
    assert!(matches!(push(500), Outcome::Answered(Reply::Integer(1000))));
    let store = scratch.path().join("store");
    let backup = backup.to_str().unwrap();
    run(local(&store, &["restore", backup]));
    run(cluster.cli_command(0, &["restore", "--replace", backup]));
    let restored = run(cluster.cli_command(0, &["get", "--json", "queue"]));
    assert!(restored.contains("\"499 xxx") && !restored.contains("\"500 xxx"), "{restored}");
    let items = |json: &str| json.matches(" xxx").count();
    assert_eq!(
        (items(&restored), items(&run(local(&store, &["get", "--json", "queue"])))),
        (500, 500)
    );
}

#[test]
fn a_backup_captures_all_shards_at_the_same_point_in_time() {
    let scratch = TempDir::new().unwrap();
    let cluster = TestCluster::start(3, 6);
    fill(&cluster, scratch.path());
    let traffic = Traffic::begin(&cluster);
    eventually("no key is removed", || traffic.removed() > 0);
    let backup = scratch.path().join("backup");
    back_up(&cluster, 0, &backup);
    traffic.end();
    check(&backup, 1);
}

#[test]
fn writes_continue_if_a_backup_does_not_release_them() {
    let cluster = TestCluster::start(1, 2);
    // This read waits until the leader of shard 1 has taken over. Before that, `DUMPDATA HOLD`
    // would omit the shard.
    assert_replies(&mut connect(&cluster, 0), &[("GET b", "nil")]);
    let hold = || {
        let mut backup = connect(&cluster, 0);
        assert!(run_command(&mut backup, "DUMPDATA HOLD").starts_with("[[1 0 8191 "));
        backup
    };
    drop(hold());
    assert_replies(&mut connect(&cluster, 0), &[("SET a 1", "OK")]);
    let mut late = hold();
    assert_replies(&mut connect(&cluster, 0), &[("SET a 2", "OK")]);
    assert_replies(&mut late, &[("DUMPDATA RELEASE", "OK")]);
    let said = wait_for_value("a part", || {
        Some(run_command(&mut late, "DUMPDATA NEXT")).filter(|it| it != "[]")
    });
    assert!(said.starts_with("TRYAGAIN the writes have continued"), "{said}");
}
