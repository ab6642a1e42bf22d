//! Tests a server with two write queues whose batches are completed by another thread after a short
//! delay. Covers single-queue commands, keyspace-wide commands and transactions.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth::KvStore;
use aryavarth::disk::sim::SimDisk;
use aryavarth_connections::stats::TimedRequestKind;
use aryavarth_keyspace::write_lock::WriteLock;
use aryavarth_node::StartupMode;
use aryavarth_settings::{Config, ConfigSources};
use aryavarth_topology::ShardId;
use aryavarth_write_path::{
    BatchError, BatchNumber, LockedKeySet, Log, ProposalStatus, ProposedBatch, QueueId, QueueIds,
    QueueRouting, WriteQueues,
};

use crate::server::Server;
use crate::startup::build_server;
use crate::tls::{self, Tls};
use crate::worker::{IdleReason, ManualWorker};

/// How long a batch stays in flight.
const COMPLETION_DELAY: Duration = Duration::from_millis(2);

/// The in-flight batches of all queues.
type InFlightBatches = Arc<Mutex<VecDeque<(QueueId, Arc<ProposedBatch>)>>>;

struct SlowLog(QueueId, InFlightBatches);

impl Log for SlowLog {
    fn propose(&self, batch: &Arc<ProposedBatch>) -> Result<ProposalStatus, BatchError> {
        self.1.lock().unwrap().push_back((self.0, Arc::clone(batch)));
        Ok(ProposalStatus::InFlight)
    }

    fn complete_after(&self, number: BatchNumber) {
        unreachable!("batch {} was not refused", number.0);
    }
}

/// A thread that applies in-flight batches to the store and completes them.
struct CompletionThread(Arc<AtomicBool>, JoinHandle<()>);

impl CompletionThread {
    fn start(sky: InFlightBatches, store: KvStore, write_queues: WriteQueues) -> CompletionThread {
        let over = Arc::new(AtomicBool::new(false));
        let reported = Arc::clone(&over);
        let thread = std::thread::spawn(move || {
            while !reported.load(Ordering::Acquire) {
                std::thread::sleep(COMPLETION_DELAY);
                let landed = sky.lock().unwrap().pop_front();
                if let Some((queue_id, proposed)) = landed {
                    store.write_unsynced(&proposed.batch).unwrap();
                    write_queues.get(queue_id).on_batches_completed(proposed.number);
                }
            }
        });
        CompletionThread(over, thread)
    }

    fn end(self) {
        self.0.store(true, Ordering::Release);
        self.1.join().unwrap();
    }
}

/// Creates a server with two write queues, without starting its threads. Keys are assigned to a
/// queue according to whether their first byte is even or odd.
fn server(sky: &InFlightBatches) -> Arc<Server> {
    let mut config = Config::default();
    config.dir = PathBuf::from("/store");
    config.io_threads = 1;
    let tls = Tls::new(tls::load(&config).unwrap());
    let disk = Arc::new(SimDisk::new());
    let (mut server, _) =
        build_server(disk, config, &ConfigSources::default(), tls, &StartupMode::Resume).unwrap();
    let slow = |shard| {
        Arc::new(SlowLog(QueueId::from_shard(ShardId(shard)), Arc::clone(sky))) as Arc<dyn Log>
    };
    Arc::get_mut(&mut Arc::get_mut(&mut server).unwrap().data)
        .unwrap()
        .replace_queues(WriteQueues::new(QueueRouting::FirstByte { count: 2 }, [slow(1), slow(2)]));
    server
}

/// Sends `lines` as one pipeline to a server with two queues, and returns the reply lines.
fn answers(lines: &[&str]) -> Vec<String> {
    let sky = InFlightBatches::default();
    let server = server(&sky);
    let ground = CompletionThread::start(
        sky,
        server.data.store_for_tests().clone(),
        server.data.queues_for_tests().clone(),
    );
    let mut connection = ManualWorker::new(&server).unwrap();
    let script: String = lines.iter().map(|line| format!("{line}\r\n")).collect();
    assert_eq!(connection.send(script.as_bytes()), IdleReason::Listening);
    let (output, _) = connection.finish();
    ground.end();
    assert!(server.data.queue_ids().all(|queue_id| server.data.is_queue_idle(queue_id)));
    let text = String::from_utf8(output).unwrap();
    text.split_terminator("\r\n").map(str::to_owned).collect()
}

#[test]
fn replies_keep_their_order_and_a_pipeline_reads_its_own_writes() {
    let lines = ["SET 0 a", "SET 1 b", "GET 0", "APPEND 1 c", "GET 1", "MGET 0 2", "PING"];
    let expected = ["+OK", "+OK", "$1", "a", ":2", "$2", "bc", "*2", "$1", "a", "$-1", "+PONG"];
    assert_eq!(answers(&lines), expected);
}

#[test]
fn a_write_that_waits_for_its_log_is_slow() {
    let sky = InFlightBatches::default();
    let wait = Duration::from_millis(30);
    let server = server(&sky);
    let mut connection = ManualWorker::new(&server).unwrap();
    connection.send_without_waiting(b"SET 0 a\r\n");
    assert_eq!(server.stats.reply_latencies(TimedRequestKind::Write).count(), 0);
    std::thread::sleep(wait);
    let ground = CompletionThread::start(
        sky,
        server.data.store_for_tests().clone(),
        server.data.queues_for_tests().clone(),
    );
    assert_eq!(connection.send(b"GET 0\r\n"), IdleReason::Listening);
    ground.end();
    let writes = server.stats.reply_latencies(TimedRequestKind::Write);
    let reads = server.stats.reply_latencies(TimedRequestKind::Read);
    assert_eq!((writes.count(), reads.count()), (1, 1));
    assert!(u128::from(writes.sum()) >= wait.as_nanos(), "{} ns", writes.sum());
    let slow = server.diagnostics.slow_log().latest_entries(10);
    let write = slow.iter().find(|command| command.args.args().matches_keyword(0, "SET")).unwrap();
    assert!(write.took >= wait, "{write:?}");
}

#[test]
fn commands_on_all_keys_see_what_was_written_to_every_queue() {
    let lines = ["SET 0 a", "SET 1 b", "DBSIZE", "DEL 0", "KEYS *", "RANDOMKEY", "KEYS 1"];
    let expected = ["+OK", "+OK", ":2", ":1", "*1", "$1", "1", "$1", "1", "*1", "$1", "1"];
    assert_eq!(answers(&lines), expected);
    let lines = ["SET 0 a", "SET 1 b", "SCAN 0 COUNT 100 MATCH 1", "FLUSHALL", "DBSIZE"];
    let expected = ["+OK", "+OK", "*2", "$1", "0", "*1", "$1", "1", "+OK", ":0"];
    assert_eq!(answers(&lines), expected);
}

#[test]
fn a_transaction_stays_with_its_queue() {
    let lines = ["SET 0 a", "WATCH 1", "MULTI", "INCR 1", "DBSIZE", "INCR 1", "EXEC", "GET 1"];
    let queued = "+QUEUED";
    let first = answers(&lines);
    let rest = ["+OK", "+OK", "+OK", queued, queued, queued, "*3"];
    assert_eq!(first[..7], rest);
    // `DBSIZE` sees only completed writes of the other queue, and the first `SET` may or may not
    // have completed.
    assert_eq!((&*first[7], &*first[9], &*first[11]), (":1", ":2", "2"));
    assert!(first[8] == ":1" || first[8] == ":2", "{first:?}");
    let lines = ["SET 1 a", "WATCH 1", "SET 1 b", "MULTI", "SET 1 c", "EXEC", "GET 1"];
    let expected = ["+OK", "+OK", "+OK", "+OK", queued, "*-1", "$1", "b"];
    assert_eq!(answers(&lines), expected);
    let refused = answers(&["MULTI", "SET 1 a", "FLUSHALL", "EXEC"]);
    assert!(
        refused[3].contains("discarded because of: a transaction removes keys of one"),
        "{refused:?}"
    );
}

#[test]
fn only_commands_that_write_a_locked_key_wait() {
    let sky = InFlightBatches::default();
    let server = server(&sky);
    let ground = CompletionThread::start(
        sky,
        server.data.store_for_tests().clone(),
        server.data.queues_for_tests().clone(),
    );
    let mut connection = ManualWorker::new(&server).unwrap();
    let push = format!("RPUSH 1{}\r\n", " item".repeat(1_000));
    (0..20).for_each(|_| _ = connection.send(push.as_bytes()));
    let lock = || {
        let queue_ids = QueueIds::single(server.data.queue_for_key(b"1"));
        WriteLock::acquire(&server.data, queue_ids, LockedKeySet::from_keys([&b"1"[..]])).unwrap()
    };
    let held = lock();
    let free = ["SET 3 a", "LRANGE 1 0 -1", "WATCH 1", "MULTI", "LLEN 1", "INCR 5", "EXEC"];
    for line in free.into_iter().chain(["EVAL return(redis.call([[LLEN]],1)) 1 3"]) {
        assert_eq!(connection.send(format!("{line}\r\n").as_bytes()), IdleReason::Listening);
    }
    assert!(connection.take_output().ends_with(b"*2\r\n:20000\r\n:1\r\n:20000\r\n"));
    drop(held);
    for (lines, queued) in [
        ("LPOP 1", ""),
        ("LMOVE 7 1 LEFT LEFT", ""),
        ("EVAL return(1) 1 1", ""),
        ("MULTI\r\nLPOP 1\r\nEXEC", "+OK\r\n+QUEUED\r\n"),
        ("MULTI\r\nEVAL return(1) 1 3\r\nEXEC", "+OK\r\n+QUEUED\r\n"),
    ] {
        let held = lock();
        connection.send_without_waiting(format!("{lines}\r\n").as_bytes());
        std::thread::sleep(COMPLETION_DELAY * 5);
        assert_eq!(connection.take_output(), queued.as_bytes(), "{lines}");
        drop(held);
        assert_eq!(connection.send(b""), IdleReason::Listening);
        let reply = connection.take_output();
        assert!(reply.first().is_some_and(|first| *first != b'-'), "{lines}");
    }
    ground.end();
}
