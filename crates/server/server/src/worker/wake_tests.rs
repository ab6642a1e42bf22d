//! Tests that a blocked write needs no timer, because its worker is woken as soon as the write can
//! proceed.

use std::io::Write;
use std::sync::Barrier;

use aryavarth::WriteBatch;
use aryavarth_connections::clients::message::PushContent;
use aryavarth_connections::clients::{ConnectionOrigin, Publication, PushDelivery};
use aryavarth_connections::net::socket::Socket;
use aryavarth_keyspace::write_lock::WriteLock;
use aryavarth_settings::{Bytes, EvictionPolicy};
use aryavarth_write_path::{LockedKeySet, QueueId, QueueIds, fake};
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
        worker
            .connections
            .assign_to_worker(Socket::Unix(socket), ConnectionOrigin::File("peer".into()));
        let mut sleeper = Sleeper { worker, client };
        sleeper.send("CONFIG SET maxmemory-clients 16mb\r\n");
        sleeper
    }

    /// Runs a round. Returns whether another thread has woken the worker.
    fn round(&mut self) -> bool {
        let mut events = Events::with_capacity(16);
        self.worker.poll_once(&mut events, Duration::ZERO).unwrap();
        self.worker.server.jobs.run_queued_inline(&self.worker.server);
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
        assert!(wait.needs_polling() && wait.deadline().is_none(), "{wait:?}");
        self.worker.has_expired_keys = false;
        assert_eq!(self.worker.timeout(), TICK);
        end_obstacle();
        assert!(self.round());
        assert_eq!(self.worker.connections.slab[0].blocked_on, None);
    }
}

#[test]
fn a_lock_release_or_a_busy_script_wakes_the_worker() {
    let server = server();
    let mut sleeper = Sleeper::new(&server);
    let take = || {
        WriteLock::acquire(&server.data, QueueIds::single(QueueId::FIRST), LockedKeySet::All)
            .unwrap()
    };
    let lock = take();
    sleeper.assert_woken_by(|| server.data.mark_queue_busy(QueueId::FIRST));
    drop(lock);
    let lock = take();
    sleeper.assert_woken_by(|| drop(lock));
}

#[test]
fn a_long_proposal_does_not_block_the_worker_and_wakes_it_when_done() {
    let server = server();
    let mut sleeper = Sleeper::new(&server);
    let lock = WriteLock::acquire(
        &server.data,
        QueueIds::single(QueueId::FIRST),
        LockedKeySet::from_keys([]),
    );
    let lock = lock.unwrap();
    let steps = Barrier::new(2);
    std::thread::scope(|scope| {
        let job = scope.spawn(|| {
            lock.with_queue_for_proposal(QueueId::FIRST, u64::MAX, |_| {
                (0..2).for_each(|_| _ = steps.wait())
            });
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
    data.replace_queues(fake::fake_write_queues(1));
    let mut sleeper = Sleeper::new(&server);
    let queue = server.data.queues_for_tests().get(QueueId::FIRST);
    let mut batch = WriteBatch::new();
    batch.set("long", vec![0_u8; 5 << 20]);
    let proposed = queue.lock().propose(batch);
    sleeper.assert_woken_by(|| {
        queue.on_batches_completed(proposed.number);
        server.workers.all()[0].notify_batches_completed();
    });
}

#[test]
fn clearing_message_congestion_wakes_the_worker() {
    let server = server();
    let mut sleeper = Sleeper::new(&server);
    let delivery = || PushDelivery {
        to: Vec::new().into(),
        content: PushContent::Line(vec![0_u8; 5 << 20].into()),
    };
    let mut message = Publication::default();
    message.add(0, delivery());
    server.notifier.send(message);
    // Take the message out of the inbox, so that the test can deliver it in place of another
    // worker.
    server.workers.all()[0].take_messages();
    sleeper.assert_woken_by(|| server.notifier.mark_delivered(&delivery()));
}

#[test]
fn falling_below_the_data_limit_wakes_the_worker() {
    let server = server();
    let mut sleeper = Sleeper::new(&server);
    let data = &server.data;
    let limit_to =
        |bytes| data.set_limit_without_eviction(Bytes(bytes), EvictionPolicy::AllKeysRandom);
    limit_to(1 << 30);
    data.store_for_tests().set("long", vec![0_u8; 10_000]).unwrap();
    // Measure the data size explicitly, because this test has no background thread to do so. If the
    // size has not been measured, writes wait for only one second.
    data.store_for_tests().advance_meter_scan(usize::MAX);
    limit_to(1000);
    sleeper.assert_woken_by(|| limit_to(1 << 30));
}
