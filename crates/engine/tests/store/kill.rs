//! Kills a real process while it is writing, and checks that every acknowledged write survives.
//!
//! ```text
//!  parent ── starts ──▶ child: threads write, compact, take checkpoints
//!     ▲                   │
//!     └── "thread counter" for each acknowledged write, through a pipe
//!  parent ── kill -9 at a random time ─▶ open the store ─▶ check its contents ─▶ repeat
//! ```
//!
//! The child is this same test binary, configured through environment variables. The operating
//! system keeps everything that a killed process has written, so the guarantee holds in every
//! durability mode. Power failures are tested on the simulated disk instead.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use aryavarth::{Durability, Error, Keyspace, KvStore, Maintenance, Options, WriteBatch};

/// The environment variable that passes the store's directory to the child.
const DIRECTORY: &str = "ARYAVARTH_KILL_DIRECTORY";
/// The environment variable that passes each thread's last acknowledged counter to the child.
const STARTS: &str = "ARYAVARTH_KILL_STARTS";
/// The environment variable that passes the durability mode to the child.
const DURABILITY: &str = "ARYAVARTH_KILL_DURABILITY";
/// The environment variable that passes the keyspace name to the child: `default` or `ordered`.
const KEYSPACE: &str = "ARYAVARTH_KILL_KEYSPACE";
const THREADS: usize = 4;
/// Number of keys that each thread cycles through. It is not a multiple of the six-step operation
/// cycle, so every key is both set and removed.
const KEYS: u64 = 25;
/// Number of operations in each batch.
const BATCH: u64 = 5;

fn options(durability: Durability) -> Options {
    Options::default()
        .durability(durability)
        .maintenance(Maintenance::Background)
        .segment_size(16 << 10)
        .checkpoint_interval(16 << 10)
        .compaction_trigger(5)
}

fn keyspace(store: &KvStore, name: &str) -> Keyspace {
    match name {
        "ordered" => store.keyspace(name, Keyspace::ordered()).unwrap(),
        _ => Keyspace::clone(store),
    }
}

/// The operation performed for a counter value. Every third is a batch, every sixth is a remove,
/// and the rest are sets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Set,
    Remove,
    Batch,
}

fn step(counter: u64) -> Step {
    match counter % 6 {
        0 | 3 => Step::Batch,
        5 => Step::Remove,
        _ => Step::Set,
    }
}

fn key(thread: usize, counter: u64) -> String {
    format!("thread {thread} key {}", counter % KEYS)
}

fn batch_key(thread: usize, number: u64) -> String {
    format!("thread {thread} batch {number}")
}

fn value(counter: u64) -> String {
    format!("{counter} {}", "v".repeat((counter * 37 % 400) as usize))
}

fn counter_of(bytes: &[u8]) -> u64 {
    let text = std::str::from_utf8(bytes).expect("values are text");
    let counter = text.split(' ').next().and_then(|c| c.parse().ok()).expect("a counter leads");
    assert_eq!(text, value(counter), "the value is not whole");
    counter
}

// --- The child process ---

/// The body of the child, which runs until it is killed.
#[test]
#[ignore = "the process that the other tests start"]
fn child() {
    let directory = std::env::var(DIRECTORY).unwrap();
    let durability = match std::env::var(DURABILITY).as_deref() {
        Ok("always") => Durability::Always,
        Ok("os") => Durability::Os,
        other => panic!("{other:?} is no durability"),
    };
    let starts = std::env::var(STARTS).unwrap();
    let starts = starts.split(',').map(|start| start.parse().unwrap());
    let store = KvStore::open_with(directory, options(durability)).unwrap();
    let keyspace = keyspace(&store, &std::env::var(KEYSPACE).unwrap());
    std::thread::scope(|scope| {
        for (thread, start) in starts.enumerate() {
            let keyspace = &keyspace;
            scope.spawn(move || write_for_ever(keyspace, thread, start));
        }
        loop {
            store.checkpoint().unwrap();
            store.compact().unwrap();
            std::thread::sleep(Duration::from_millis(1));
        }
    });
}

fn write_for_ever(store: &Keyspace, thread: usize, done: u64) {
    for counter in done + 1.. {
        match step(counter) {
            Step::Set => store.set(key(thread, counter), value(counter)).unwrap(),
            Step::Remove => _ = store.remove(key(thread, counter)).unwrap(),
            Step::Batch => {
                let mut batch = WriteBatch::new();
                for number in 0..BATCH {
                    batch.set(batch_key(thread, number), value(counter));
                }
                _ = store.write(&batch).unwrap();
            }
        }
        let mut out = std::io::stdout().lock();
        writeln!(out, "ack {thread} {counter}").and_then(|()| out.flush()).unwrap();
    }
}

// --- The parent process ---

/// The last counter that each of the child's threads reported as acknowledged.
type Acknowledged = [u64; THREADS];

fn start(directory: &Path, [durability, keyspace]: [&str; 2], done: &Acknowledged) -> Child {
    let starts: Vec<_> = done.iter().map(u64::to_string).collect();
    Command::new(std::env::current_exe().unwrap())
        .args(["kill::child", "--exact", "--ignored", "--nocapture", "--test-threads=1"])
        .env(DIRECTORY, directory)
        .env(DURABILITY, durability)
        .env(KEYSPACE, keyspace)
        .env(STARTS, starts.join(","))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Kills the child after `count` acknowledgments, and then reads the rest of its output.
fn kill_after(mut child: Child, count: u64, acknowledged: &mut Acknowledged) {
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut seen = 0;
    while seen < count {
        let line = lines.next().expect("the child runs until it is killed").unwrap();
        seen += u64::from(record_ack(&line, acknowledged));
    }
    child.kill().unwrap();
    child.wait().unwrap();
    // The last line may be truncated, in which case its write does not count as acknowledged.
    for line in lines.map_while(std::result::Result::ok) {
        record_ack(&line, acknowledged);
    }
}

fn record_ack(line: &str, acknowledged: &mut Acknowledged) -> bool {
    // Search within the line, because the test harness prints "test child ..." before the first
    // acknowledgment.
    let Some((_, words)) = line.split_once("ack ") else { return false };
    let Some((thread, counter)) = words.split_once(' ') else { return false };
    let (Ok(thread), Ok(counter)) = (thread.parse::<usize>(), counter.parse::<u64>()) else {
        return false;
    };
    // Keep the highest counter seen, because killing the child may cut off its last line in the
    // middle of the number.
    acknowledged[thread] = acknowledged[thread].max(counter);
    true
}

/// Checks that every acknowledged write is present, that each thread has at most one further write,
/// and that batches are atomic.
fn check(store: &Keyspace, acknowledged: &Acknowledged) {
    for (thread, last) in acknowledged.iter().enumerate() {
        let batch: Vec<_> = (0..BATCH).map(|n| store.get(batch_key(thread, n)).unwrap()).collect();
        assert!(batch.iter().all(|value| *value == batch[0]), "thread {thread}: a torn batch");
        let found = batch[0].as_ref().map_or(0, |value| counter_of(value));
        let newest = |up_to: u64| up_to - up_to % 3;
        assert!(
            found == newest(*last) || found == newest(last + 1),
            "thread {thread}: batch {found}, but {last} was acknowledged"
        );
        (0..KEYS).for_each(|slot| check_key(store, thread, slot, *last));
    }
}

fn check_key(store: &Keyspace, thread: usize, slot: u64, last: u64) {
    let found = store.get(key(thread, slot)).unwrap().map(|value| counter_of(&value));
    let newest =
        |up_to: u64| (1..=up_to).rev().find(|c| c % KEYS == slot && step(*c) != Step::Batch);
    let state = |counter: Option<u64>| counter.filter(|c| step(*c) == Step::Set);
    let now = state(newest(last));
    let next = state(newest(last + 1));
    assert!(
        found == now || found == next,
        "thread {thread} key {slot}: {found:?}, but {last} was acknowledged: {now:?} or {next:?}"
    );
}

fn kill_again_and_again(durability: Durability, names: [&str; 2], rounds: u64) {
    let directory = tempfile::tempdir().unwrap();
    let mut acknowledged = Acknowledged::default();
    for round in 0..rounds {
        let child = start(directory.path(), names, &acknowledged);
        kill_after(child, 1 + round * 397 % 1200, &mut acknowledged);
        let store = KvStore::open_with(directory.path(), options(durability)).unwrap();
        let keyspace = keyspace(&store, names[1]);
        check(&keyspace, &acknowledged);
        let report = store.verify(|_| {}).unwrap();
        assert!(report.is_intact(), "round {round}: {report:?}");
        // Compact only in even rounds. In odd rounds, the next child process has to compact the
        // data left by the killed one.
        if round % 2 == 0 {
            store.compact().unwrap();
            check(&keyspace, &acknowledged);
        }
        store.close().unwrap();
    }
}

#[test]
fn a_killed_process_loses_nothing_it_had_synced() {
    kill_again_and_again(Durability::Always, ["always", "default"], 8);
}

#[test]
fn a_killed_process_loses_nothing_it_had_written() {
    kill_again_and_again(Durability::Os, ["os", "default"], 8);
}

#[test]
fn a_killed_process_loses_nothing_of_an_ordered_keyspace() {
    kill_again_and_again(Durability::Always, ["always", "ordered"], 4);
    kill_again_and_again(Durability::Os, ["os", "ordered"], 4);
}

#[test]
fn a_running_child_keeps_others_out() {
    let directory = tempfile::tempdir().unwrap();
    let mut child = start(directory.path(), ["os", "default"], &Acknowledged::default());
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut acknowledged = Acknowledged::default();
    while !record_ack(&lines.next().unwrap().unwrap(), &mut acknowledged) {}
    match KvStore::open(directory.path()) {
        Err(Error::Locked { pid, .. }) => assert_eq!(pid, Some(child.id())),
        other => panic!("{other:?}"),
    }
    child.kill().unwrap();
    child.wait().unwrap();
    KvStore::open(directory.path()).unwrap();
}
