//! Tests that while a restore replaces all data, each reader sees first the old data and then the
//! new data, and never an error.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use aryavarth_testkit::{Connection, TestCluster, TestServer, eventually};

use crate::replicated::{self, assert_replies, connect, reply_text, run_command};

const KEYS: usize = 20_000;
const KEYS_PER_COMMAND: usize = 100;
const ELEMENTS: usize = 12_000;

/// Returns the commands that create the given version of the test dataset. All keys in one `MSET`
/// hash to the same slot.
fn data(generation: usize) -> String {
    let mut commands = redis::pipe();
    for tag in 0..KEYS / KEYS_PER_COMMAND {
        let pairs = (0..KEYS_PER_COMMAND).map(|key| (format!("{{{tag}}}{key}"), generation));
        commands.mset(&Vec::from_iter(pairs));
    }
    // Make the generations distinguishable: each has one unique key and a different key count.
    commands.set(format!("{{0}}only{generation}"), generation);
    (0..generation).for_each(|key| _ = commands.set(format!("more{key}"), 1));
    commands.rpush("large", vec![generation; ELEMENTS]);
    String::from_utf8(commands.get_packed_pipeline()).unwrap()
}

fn replace(loader: &mut Connection, generation: usize) {
    assert_replies(loader, &[("REPLACEDATA BEGIN", "OK")]);
    assert_eq!(
        reply_text(&loader.query(&["REPLACEDATA", "ADD", &data(generation)]).unwrap()),
        "OK"
    );
    assert_replies(loader, &[("REPLACEDATA COMMIT", "OK")]);
}

/// A read request and its expected replies for generations 1 and 2 of the data.
type Read = (String, [String; 2]);

fn reads_of_named_keys() -> Vec<Read> {
    let repeated = |count| ["1", "2"].map(|it| format!("[{}]", vec![it; count].join(" ")));
    let of_tag = |tag| {
        let keys = (0..KEYS_PER_COMMAND).map(|key| format!(" {{{tag}}}{key}"));
        (format!("MGET{}", String::from_iter(keys)), repeated(KEYS_PER_COMMAND))
    };
    let mut reads = Vec::from_iter((0..8).map(of_tag));
    reads.extend((8..40).map(|tag| (format!("GET {{{tag}}}7"), ["1".into(), "2".into()])));
    reads.push(("MGET {0}only1 {0}only2".into(), ["[1 nil]".into(), "[nil 2]".into()]));
    reads.push(("LINDEX large -1".into(), ["1".into(), "2".into()]));
    reads.push(("LRANGE large 0 -1".into(), repeated(ELEMENTS)));
    reads
}

fn reads_of_all_keys() -> Vec<Read> {
    vec![
        ("DBSIZE".into(), [1, 2].map(|generation| (KEYS + 2 + generation).to_string())),
        ("KEYS *only*".into(), ["[{0}only1]".into(), "[{0}only2]".into()]),
        ("EVAL_RO return(redis.call('get',KEYS[1])) 1 {1}1".into(), ["1".into(), "2".into()]),
    ]
}

/// Replaces generation 1 of the data with generation 2 while each reader repeats its requests.
///
/// If `shares_order` is set, no reader may see the old data after any reader has seen the new data.
/// Returns the number of full rounds of requests that readers completed between the commit and the
/// end of the replacement.
fn check(
    mut loader: Connection,
    readers: Vec<(Connection, Vec<Read>)>,
    shares_order: bool,
) -> usize {
    let is_done = AtomicBool::new(false);
    let newest = AtomicUsize::new(0);
    let started = AtomicUsize::new(0);
    let rounds_after_commit = AtomicUsize::new(0);
    let count = readers.len();
    let read_on = |mut connection: Connection, reads: Vec<Read>| {
        let own_newest = AtomicUsize::new(0);
        let newest = if shares_order { &newest } else { &own_newest };
        started.fetch_add(1, Ordering::SeqCst);
        let is_swapping =
            |it: &mut Connection| run_command(it, "INFO persistence").contains("async_loading:1");
        while !is_done.load(Ordering::SeqCst) {
            let was_swapping = is_swapping(&mut connection);
            for (line, expected) in &reads {
                let least = newest.load(Ordering::SeqCst);
                let reply = run_command(&mut connection, line);
                let found = expected.iter().position(|it| *it == reply);
                let found = found.unwrap_or_else(|| panic!("{line:.40}: {reply:.400}"));
                assert!(found >= least, "{line:.40}: the old data after the new data");
                newest.fetch_max(found, Ordering::SeqCst);
            }
            assert_replies(&mut connection, &[("PING", "PONG")]);
            if was_swapping && is_swapping(&mut connection) {
                rounds_after_commit.fetch_add(1, Ordering::SeqCst);
            }
        }
        let (line, [_, new]) = &reads[0];
        eventually("the new data is not shown", || run_command(&mut connection, line) == *new);
    };
    std::thread::scope(|scope| {
        for (connection, reads) in readers {
            scope.spawn(|| read_on(connection, reads));
        }
        eventually("the readers do not start", || started.load(Ordering::SeqCst) == count);
        let replaced = scope.spawn(move || replace(&mut loader, 2)).join();
        is_done.store(true, Ordering::SeqCst);
        replaced.unwrap();
    });
    rounds_after_commit.into_inner()
}

/// Loads generation 1 of the data and waits until all nodes accept writes again. Returns the
/// connection used for loading.
fn prepare(cluster: &TestCluster) -> Connection {
    let mut loader = connect(cluster, 0);
    replace(&mut loader, 1);
    for node in 0..3 {
        let mut client = connect(cluster, node);
        eventually("clients cannot write", || run_command(&mut client, "DEL missing") == "0");
    }
    loader
}

#[test]
fn a_single_server_answers_all_reads() {
    let server = TestServer::new().start();
    let mut loader = server.client();
    replace(&mut loader, 1);
    let readers = [reads_of_named_keys(), reads_of_all_keys()].map(|it| (server.client(), it));
    check(loader, readers.into(), true);
}

#[test]
fn a_replicated_server_answers_all_reads_through_every_node() {
    let cluster = replicated::start();
    let loader = prepare(&cluster);
    let mut readers =
        Vec::from_iter((0..3).map(|it| (connect(&cluster, it), reads_of_named_keys())));
    readers.push((connect(&cluster, 1), reads_of_all_keys()));
    readers.push((connect(&cluster, 2), vec![("GET {0}0".into(), ["1".into(), "2".into()])]));
    assert!(check(loader, readers, true) > 0, "reads have waited for the end of the replacement");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn followers_answer_all_reads_from_their_own_copies() {
    let cluster = replicated::start();
    let loader = prepare(&cluster);
    let reader = |node| {
        let mut connection = connect(&cluster, node);
        assert_replies(&mut connection, &[("READONLY", "OK")]);
        (connection, reads_of_named_keys())
    };
    check(loader, (0..3).map(reader).collect(), false);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_sharded_cluster_answers_all_reads() {
    let cluster = TestCluster::new_unstarted(3, 3).with_args(&["--routing", "forward"]).start_all();
    cluster.await_balanced_leaders();
    let loader = prepare(&cluster);
    let mut readers =
        Vec::from_iter((0..3).map(|it| (connect(&cluster, it), reads_of_named_keys())));
    readers.push((connect(&cluster, 1), reads_of_all_keys()));
    check(loader, readers, true);
}
