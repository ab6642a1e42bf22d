//! Tests with multiple write queues whose batches are completed manually.

use aryavarth::{KeyspaceNumber, WriteEffect};
use aryavarth_resp::{Protocol, Reply};
use aryavarth_settings::KeyEvents;
use aryavarth_topology::Database;
use aryavarth_write_path::fake::fake_write_queues;
use aryavarth_write_path::{BatchAnnotation, BatchError};
use aryavarth_write_path::{BatchId, QueueGuard, QueueId, TouchedQueues, WriteQueues};

use crate::net::OutputBuffer;

const KEYSPACE: KeyspaceNumber = KeyspaceNumber::DEFAULT;
/// One key for each of the two write queues.
const KEYS: [&[u8]; 2] = [b"0", b"1"];

/// A test connection that stages writes and buffers their replies.
struct Client<'p>(OutputBuffer, &'p WriteQueues);

impl<'p> Client<'p> {
    fn new(write_queues: &'p WriteQueues) -> Client<'p> {
        Client(OutputBuffer::default(), write_queues)
    }

    /// Stages a write on the given queue, and appends `text` as a reply that depends on it.
    fn write(&mut self, queue_id: usize, text: &str) -> BatchId {
        let mut guard = QueueGuard::new(self.1);
        let state = guard.lock(self.1.queue_for_key(KEYS[queue_id]));
        state.stage_write(KEYSPACE, KEYS[queue_id], WriteEffect::Remove);
        let batch = state.open_batch_id();
        let start = self.0.end_offset();
        assert_eq!(batch.queue_id.index(), queue_id);
        Reply::new(self.0.buffer(), Protocol::Two).simple_string(text);
        self.0.finish_reply(start, Some(batch));
        batch
    }

    fn sendable(&mut self) -> String {
        let text =
            self.0.release_and_get_sendable_bytes(self.1, Protocol::Two).escape_ascii().to_string();
        text.replace("\\r\\n", " ")
    }
}

fn complete(write_queues: &WriteQueues, batch: BatchId) {
    write_queues.get(batch.queue_id).on_batches_completed(batch.number);
}

#[test]
fn a_batch_in_flight_does_not_hold_replies_of_another_queue() {
    let write_queues = fake_write_queues(2);
    let mut one = Client::new(&write_queues);
    let mut other = Client::new(&write_queues);
    let slow = one.write(0, "slow");
    let quick = other.write(1, "quick");
    assert_eq!(slow.number, quick.number, "each queue counts by itself");
    write_queues.flush();
    complete(&write_queues, quick);
    assert_eq!(other.sendable(), "+quick ");
    assert_eq!(one.sendable(), "");
    complete(&write_queues, slow);
    assert_eq!(one.sendable(), "+slow ");
}

#[test]
fn replies_of_one_connection_keep_their_order_across_queues() {
    let write_queues = fake_write_queues(2);
    let mut client = Client::new(&write_queues);
    let a = client.write(0, "a");
    let b = client.write(1, "b");
    write_queues.flush();
    let c = client.write(0, "c");
    write_queues.flush();
    complete(&write_queues, b);
    assert_eq!(client.sendable(), "", "the first still waits");
    complete(&write_queues, a);
    assert_eq!(client.sendable(), "+a +b ");
    complete(&write_queues, c);
    assert_eq!(client.sendable(), "+a +b +c ");
}

#[test]
fn a_failure_affects_only_its_own_queue() {
    let write_queues = fake_write_queues(2);
    let mut client = Client::new(&write_queues);
    client.write(0, "a");
    let b = client.write(1, "b");
    write_queues.flush();
    write_queues.get(QueueId::FIRST).fail_in_flight_batches(&BatchError::Refused("no".to_owned()));
    complete(&write_queues, b);
    assert_eq!(client.sendable(), "-ERR no +b ");
}

#[test]
fn locking_another_queue_releases_the_first() {
    let write_queues = fake_write_queues(2);
    let mut guard = QueueGuard::new(&write_queues);
    for queue_id in write_queues.queue_ids().chain(write_queues.queue_ids()) {
        assert_eq!(guard.lock(queue_id).queue_id(), queue_id);
        for other in write_queues.queue_ids() {
            assert_eq!(write_queues.get(other).is_locked(), other == queue_id);
        }
    }
    guard.release();
    assert!(guard.locked_queue().is_none());
    assert!(write_queues.queue_ids().all(|queue_id| !write_queues.get(queue_id).is_locked()));
}

#[test]
fn only_touched_queues_are_flushed() {
    let write_queues = fake_write_queues(130);
    let keys: [u8; 4] = [0, 1, 64, 65];
    keys.iter().for_each(|key| {
        QueueGuard::new(&write_queues).lock(write_queues.queue_for_key(&[*key])).stage_write(
            KEYSPACE,
            &[*key],
            WriteEffect::Remove,
        )
    });
    let gathered = || {
        let gathered = |key: &u8| {
            QueueGuard::new(&write_queues)
                .lock(write_queues.queue_for_key(&[*key]))
                .open_batch_size()
                .0
        };
        keys.iter().map(gathered).collect::<Vec<_>>()
    };
    let touched = TouchedQueues::default();
    write_queues.flush_touched_queues(&touched);
    assert_eq!(gathered(), [1, 1, 1, 1]);
    touched.add(write_queues.queue_for_key(&[65]));
    write_queues.flush_touched_queues(&touched);
    assert_eq!(gathered(), [1, 1, 1, 0]);
    QueueGuard::new(&write_queues).lock(write_queues.queue_for_key(&[65])).stage_write(
        KEYSPACE,
        &[65],
        WriteEffect::Remove,
    );
    write_queues.flush_touched_queues(&touched);
    assert_eq!(gathered(), [1, 1, 1, 1], "flushing empties the set");
}

#[test]
fn a_rolled_back_write_is_not_reported() {
    let write_queues = fake_write_queues(1);
    let mut guard = QueueGuard::new(&write_queues);
    let state = guard.lock(QueueId::FIRST);
    let note = |event| BatchAnnotation::Event {
        class: KeyEvents::STRING,
        event,
        database: Database::FIRST,
        key: KEYS[0].into(),
    };
    state.stage_write(KEYSPACE, KEYS[0], WriteEffect::Remove);
    state.add_annotations([note("first")]);
    let savepoint = state.savepoint();
    state.stage_write(KEYSPACE, KEYS[1], WriteEffect::Remove);
    state.add_annotations([note("second")]);
    state.roll_back(savepoint);
    let (batch, notes) = state.take_open_batch();
    assert_eq!((batch.len(), notes), (1, vec![note("first")]));
}

#[test]
fn a_change_of_an_element_replaces_an_earlier_one_unless_that_could_not_be_taken_back() {
    let write_queues = fake_write_queues(1);
    let mut guard = QueueGuard::new(&write_queues);
    let state = guard.lock(QueueId::FIRST);
    for (number, block) in [("1", "a"), ("2", "a b"), ("3", "a b c")] {
        state.stage_element(b"state", Some(number.as_bytes()));
        state.stage_element(b"block", Some(block.as_bytes()));
    }
    assert_eq!(state.open_batch_size().0, 2);
    let savepoint = state.savepoint();
    state.stage_element(b"block", Some(b"a b c d"));
    assert_eq!(state.open_batch_size().0, 3);
    state.roll_back(savepoint);
    let mut value = |key: &[u8]| state.find_element_change(key)?.value.map(<[u8]>::to_vec);
    assert_eq!(value(b"state"), Some(b"3".to_vec()));
    assert_eq!(value(b"block"), Some(b"a b c".to_vec()));
}
