//! A server with two queues, whose batches are completed a little later by another thread: commands on
//! keys of either, on all keys, and in transactions.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth::KvStore;
use aryavarth::disk::sim::SimDisk;
use aryavarth_topology::Database;

use super::{QueueId, Routing, WriteQueues};
use crate::cluster::Start;
use crate::config::{Config, Sources};
use crate::server::Server;
use crate::startup::assemble;
use crate::stats::Kind;
use crate::tls::{self, Tls};
use crate::worker::{IdleState, ManualWorker};
use crate::write_path::{Accepted, Access, BatchError, BatchNumber, Change, Log, Proposed};

/// How long a batch stays in flight.
const FLIGHT: Duration = Duration::from_millis(2);

/// The batches in flight of all queues.
type Sky = Arc<Mutex<VecDeque<(QueueId, Arc<Proposed>)>>>;

struct SlowLog(QueueId, Sky);

impl Log for SlowLog {
    fn propose(&self, batch: &Arc<Proposed>) -> Result<Accepted, BatchError> {
        self.1.lock().unwrap().push_back((self.0, Arc::clone(batch)));
        Ok(Accepted::InFlight)
    }

    fn complete_after(&self, number: BatchNumber) {
        unreachable!("batch {} was not refused", number.0);
    }
}

/// The thread that applies and completes.
struct Ground(Arc<AtomicBool>, JoinHandle<()>);

impl Ground {
    fn start(sky: Sky, store: KvStore, write_queues: WriteQueues) -> Ground {
        let over = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&over);
        let thread = std::thread::spawn(move || {
            while !told.load(Ordering::Acquire) {
                std::thread::sleep(FLIGHT);
                let landed = sky.lock().unwrap().pop_front();
                if let Some((queue_id, proposed)) = landed {
                    store.write_unsynced(&proposed.batch).unwrap();
                    write_queues.of(queue_id).completed(proposed.number);
                }
            }
        });
        Ground(over, thread)
    }

    fn end(self) {
        self.0.store(true, Ordering::Release);
        self.1.join().unwrap();
    }
}

/// A server without threads, with two queues: of keys that begin with an even byte, and with an odd one.
fn server(sky: &Sky) -> Arc<Server> {
    let mut config = Config::default();
    config.dir = PathBuf::from("/store");
    config.io_threads = 1;
    let tls = Tls::new(tls::load(&config).unwrap());
    let disk = Arc::new(SimDisk::new());
    let (mut server, _) = assemble(disk, config, &Sources::default(), tls, &Start::Resume).unwrap();
    let slow = |queue_id| Arc::new(SlowLog(QueueId(queue_id), Arc::clone(sky))) as Arc<dyn Log>;
    Arc::get_mut(&mut server).unwrap().write_queues =
        WriteQueues::new(Routing::FirstByte { count: 2 }, [slow(0), slow(1)]);
    server
}

/// What a server with two queues answers to these lines, all sent at once.
fn answers(lines: &[&str]) -> Vec<String> {
    let sky = Sky::default();
    let server = server(&sky);
    let ground = Ground::start(sky, server.store.clone(), server.write_queues.clone());
    let mut connection = ManualWorker::new(&server).unwrap();
    let script: String = lines.iter().map(|line| format!("{line}\r\n")).collect();
    assert_eq!(connection.send(script.as_bytes()), IdleState::Listening);
    let (output, _) = connection.finish();
    ground.end();
    assert!(
        server.write_queues.queue_ids().all(|queue_id| server
            .write_queues
            .of(queue_id)
            .lock()
            .is_quiet())
    );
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
    let (sky, wait) = (Sky::default(), Duration::from_millis(30));
    let server = server(&sky);
    let mut connection = ManualWorker::new(&server).unwrap();
    connection.ask(b"SET 0 a\r\n");
    assert_eq!(server.stats.waits(Kind::Write).count(), 0);
    std::thread::sleep(wait);
    let ground = Ground::start(sky, server.store.clone(), server.write_queues.clone());
    assert_eq!(connection.send(b"GET 0\r\n"), IdleState::Listening);
    ground.end();
    let (writes, reads) = (server.stats.waits(Kind::Write), server.stats.waits(Kind::Read));
    assert_eq!((writes.count(), reads.count()), (1, 1));
    assert!(u128::from(writes.sum()) >= wait.as_nanos(), "{} ns", writes.sum());
    let slow = server.slow_log.newest(10);
    let write = slow.iter().find(|command| command.args.args().is(0, "SET")).unwrap();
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
    let (first, rest) = (answers(&lines), ["+OK", "+OK", "+OK", queued, queued, queued, "*3"]);
    assert_eq!(first[..7], rest);
    // Of the other queue it sees what is completed, which may or may not be the case by then.
    assert_eq!((&*first[7], &*first[9], &*first[11]), (":1", ":2", "2"));
    assert!(first[8] == ":1" || first[8] == ":2", "{first:?}");
    let lines = ["SET 1 a", "WATCH 1", "SET 1 b", "MULTI", "SET 1 c", "EXEC", "GET 1"];
    let expected = ["+OK", "+OK", "+OK", "+OK", queued, "*-1", "$1", "b"];
    assert_eq!(answers(&lines), expected);
    let refused = answers(&["MULTI", "SET 1 a", "FLUSHALL", "EXEC"]);
    assert!(refused[5].starts_with("-ERR a transaction removes keys of one shard"), "{refused:?}");
}

/// Raises the watches on key `1` all the time, as if others wrote it. Returns which queues were
/// closed for others meanwhile.
fn disturb(server: &Server, is_over: &AtomicBool) -> [bool; 2] {
    let (mut closed, key) = ([false; 2], b"1");
    let keyspace = server.databases.keyspace(Database::FIRST).number();
    while !is_over.load(Ordering::Acquire) {
        for (queue_id, closed) in server.write_queues.queue_ids().zip(&mut closed) {
            let mut state = server.write_queues.of(queue_id).lock();
            state.touched(keyspace, key, Change::Any);
            *closed |= state.access() == Access::Exclusive;
        }
        std::thread::yield_now();
    }
    closed
}

#[test]
fn a_long_read_that_is_always_disturbed_closes_no_queue() {
    let (sky, is_over) = (Sky::default(), Arc::new(AtomicBool::new(false)));
    let server = server(&sky);
    let ground = Ground::start(sky, server.store.clone(), server.write_queues.clone());
    let mut connection = ManualWorker::new(&server).unwrap();
    let push = format!("RPUSH 1{}\r\n", " item".repeat(1_000));
    (0..20).for_each(|_| _ = connection.send(push.as_bytes()));
    let disturbing = std::thread::spawn({
        let (server, is_over) = (Arc::clone(&server), Arc::clone(&is_over));
        move || disturb(&server, &is_over)
    });
    (0..20).for_each(|_| _ = connection.send(b"LRANGE 1 0 -1\r\n"));
    is_over.store(true, Ordering::Release);
    assert_eq!(disturbing.join().unwrap(), [false, false]);
    let (output, _) = connection.finish();
    ground.end();
    let replies = String::from_utf8(output).unwrap();
    assert_eq!(replies.matches("*20000\r\n").count(), 20);
}
