//! Tests that a write held up by an obstacle needs no timer, because clearing the obstacle wakes
//! its worker.

use std::io::Write;
use std::sync::Barrier;

use aryavarth::WriteBatch;
use aryavarth_connections::clients::message::Content;
use aryavarth_connections::clients::{Delivery, Origin, Publication};
use aryavarth_connections::net::socket::Socket;
use aryavarth_keyspace::write_lock::WriteLock;
use aryavarth_settings::{Bytes, EvictionPolicy};
use aryavarth_write_path::{Locked, QueueId, QueueIds, fake};
use mio::net::UnixStream;

use super::tests::server;
use super::*;

/// A worker without a thread, and its only client.
struct Sleeper {
    worker: Worker,
    client: UnixStream,
}

impl Sleeper {
    fn new(server: &Arc<Server>) -> Sleeper {
        let (poll, handle) = prepare_workers(&server.workers, 1).unwrap().remove(0);
        let mut worker = Worker::new(0, Arc::clone(server), poll, handle, Vec::new()).unwrap();
        let (client, socket) = UnixStream::pair().unwrap();
        worker.connections.place(Socket::Unix(socket), Origin::File("peer".into()));
        let mut sleeper = Sleeper { worker, client };
        sleeper.send("CONFIG SET maxmemory-clients 16mb\r\n");
        sleeper
    }

    /// Runs a round. Returns whether another thread has woken the worker.
    fn round(&mut self) -> bool {
        let mut events = Events::with_capacity(16);
        self.worker.poll_once(&mut events, Duration::ZERO).unwrap();
        self.worker.server.jobs.work_off(&self.worker.server);
        events.iter().any(|event| event.token() == WAKER)
    }

    fn send(&mut self, line: &str) {
        self.client.write_all(line.as_bytes()).unwrap();
        (0..8).for_each(|_| _ = self.round());
    }

    #[track_caller]
    fn assert_woken_by(&mut self, end_obstacle: impl FnOnce()) {
        self.send("SET key value\r\n");
        assert!(!self.round());
        let wait = self.worker.connections.slab[0].blocked_on.unwrap();
        assert!(wait.is_polled() && wait.deadline().is_none(), "{wait:?}");
        self.worker.has_expired_keys = false;
        assert_eq!(self.worker.timeout(), TICK);
        end_obstacle();
        assert!(self.round());
        assert_eq!(self.worker.connections.slab[0].blocked_on, None);
    }
}

#[test]
fn the_release_of_a_lock_wakes_and_so_does_a_busy_script() {
    let server = server();
    let mut sleeper = Sleeper::new(&server);
    let take =
        || WriteLock::take(&server.data, QueueIds::only(QueueId::FIRST), Locked::All).unwrap();
    let lock = take();
    sleeper.assert_woken_by(|| server.data.declare_busy(QueueId::FIRST));
    drop(lock);
    let lock = take();
    sleeper.assert_woken_by(|| drop(lock));
}

#[test]
fn a_long_proposal_blocks_no_worker_and_its_end_wakes() {
    let server = server();
    let mut sleeper = Sleeper::new(&server);
    let lock = WriteLock::take(&server.data, QueueIds::only(QueueId::FIRST), Locked::keys([]));
    let lock = lock.unwrap();
    let steps = Barrier::new(2);
    std::thread::scope(|scope| {
        let job = scope.spawn(|| {
            lock.proposing(QueueId::FIRST, u64::MAX, |_| (0..2).for_each(|_| _ = steps.wait()));
        });
        steps.wait();
        sleeper.assert_woken_by(|| {
            steps.wait();
            job.join().unwrap();
        });
    });
}

#[test]
fn a_completed_batch_wakes_the_writers_of_a_full_queue() {
    let mut server = server();
    let data = Arc::get_mut(&mut Arc::get_mut(&mut server).unwrap().data).unwrap();
    data.replace_queues(fake::write_queues(1));
    let mut sleeper = Sleeper::new(&server);
    let queue = server.data.queues_for_tests().of(QueueId::FIRST);
    let mut batch = WriteBatch::new();
    batch.set("long", vec![0_u8; 5 << 20]);
    let proposed = queue.lock().propose(batch);
    sleeper.assert_woken_by(|| {
        queue.completed(proposed.number);
        server.workers.all()[0].completed();
    });
}

#[test]
fn the_end_of_a_congestion_wakes() {
    let server = server();
    let mut sleeper = Sleeper::new(&server);
    let delivery =
        || Delivery { to: Vec::new().into(), content: Content::Line(vec![0_u8; 5 << 20].into()) };
    let mut message = Publication::default();
    message.add(0, delivery());
    server.notifier.send(message);
    // Take the message out of the inbox, so that the test can deliver it in place of another
    // worker.
    server.workers.all()[0].take();
    sleeper.assert_woken_by(|| server.notifier.delivered(&delivery()));
}

#[test]
fn the_end_of_an_excess_of_data_wakes() {
    let server = server();
    let mut sleeper = Sleeper::new(&server);
    let data = &server.data;
    let limit_to = |bytes| data.set_only_limit(Bytes(bytes), EvictionPolicy::AllKeysRandom);
    limit_to(1 << 30);
    data.store_for_tests().set("long", vec![0_u8; 10_000]).unwrap();
    // Count the data by hand, because no thread does so here and uncounted data delays writes for
    // only a second.
    data.store_for_tests().count_some(usize::MAX);
    limit_to(1000);
    sleeper.assert_woken_by(|| limit_to(1 << 30));
}
