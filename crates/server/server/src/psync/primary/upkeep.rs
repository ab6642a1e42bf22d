//! The replication maintenance thread, which answers `WAIT`, sends `PING`, replicates key
//! expirations and disconnects failed replicas. It starts when the first replica connects or a
//! client first waits for one.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::net::{JobCompletion, WorkerMessage};
use aryavarth_connections::notify::expired_keys;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::bookkeeping::BookkeepingBatch;
use aryavarth_resp::cmd;
use aryavarth_write_path::BatchId;

use super::{TICK, led_term};
use crate::psync::primary::feed::{PendingWaitCommand, ReplicationFeed};
use crate::server::Server;

/// Polling interval for the two events that send no notification: a batch being committed, and more
/// keys expiring.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Starts the maintenance thread if it is not already running.
pub(crate) fn start_maintenance_thread(server: &Arc<Server>) -> io::Result<()> {
    let mut thread = server.primary.upkeep.lock();
    if thread.is_none() {
        let server = Arc::clone(server);
        let builder = std::thread::Builder::new().name("aryavarth-feed".to_owned());
        *thread = Some(builder.spawn(move || run(&server))?);
    }
    Ok(())
}

fn run(server: &Server) {
    let now = clock::monotonic_now();
    let mut checks = Checks { last_check: now, last_ping: now, charged: 0 };
    let mut waits = Vec::new();
    let mut timeout = TICK;
    while !server.data.shutdown_signal().is_closing() {
        waits.extend(server.primary.feed.wait_for_activity(timeout));
        answer_waits(server, &mut waits);
        checks.run_if_due(server);
        store_messages(&server.data, &server.primary.feed);
        let has_more = expired_keys::propagate_expirations(&server.data, &server.notifier);
        let now = clock::monotonic_now();
        let pauses = waits.iter().map(|wait| match wait.offset {
            None => POLL_INTERVAL,
            Some(_) => wait.until.map_or(TICK, |until| until.saturating_sub(now)),
        });
        timeout = pauses.fold(if has_more { POLL_INTERVAL } else { TICK }, Duration::min);
    }
    waits.extend(server.primary.feed.wait_for_activity(Duration::ZERO));
    answer_waits(server, &mut waits);
}

/// Commits queued non-writing commands, such as `PING` and `PUBLISH`, to the change stream.
/// Commands that arrive during the commit go into the next batch.
fn store_messages(data: &Data, feed: &ReplicationFeed) {
    if feed.has_messages()
        && let Some(mut state) = feed.lock_queue(data)
        // Postpone the write if all keys are locked, because the head of the change stream must not
        // be written while `SWAPDB` is running.
        && !state.locks().are_all_keys_locked()
        && let Some(note) = feed.take_messages()
    {
        let batch =
            BookkeepingBatch::propose(data, state, |it| it.propose_change_stream_head(vec![note]));
        if let Err(error) = batch.commit(data) {
            tracing::debug!(%error, "messages for replicas lost");
        }
    }
}

/// Replies to the `WAIT` commands that have completed, and removes them from `waits`.
fn answer_waits(server: &Server, waits: &mut Vec<PendingWaitCommand>) {
    let is_complete = |batch: &BatchId| server.data.is_complete(*batch);
    let now = clock::monotonic_now();
    let mut must_ask = false;
    waits.retain_mut(|wait| {
        let is_new = wait.offset.is_none() && wait.written.iter().all(is_complete);
        if is_new {
            wait.offset = Some(server.primary.feed.last_change_offset());
        }
        // If `REPLICAOF` has turned this server into a replica, report that no replicas have the
        // writes. A snapshot may now overwrite those writes, even if they were acknowledged.
        let is_demoted = server.replica.is_read_only();
        let offset = wait.offset.filter(|_| !is_demoted);
        let count = offset.map(|offset| server.primary.feed.count_acked_replicas(offset));
        let is_over = is_demoted
            || count.is_some_and(|count| count >= wait.wanted)
            || wait.until.is_some_and(|until| now >= until)
            || server.data.shutdown_signal().is_closing();
        if is_over {
            let client = wait.client.id();
            let reply = format!(":{}\r\n", count.unwrap_or(0)).into();
            let done =
                JobCompletion { client, reply, depends: None, unfinished: None, may_retry: false };
            server.workers.all()[wait.client.worker_index()].send(WorkerMessage::Done(done));
        }
        must_ask |= is_new && !is_over;
        !is_over && server.clients.get(wait.client.id()).is_some()
    });
    if must_ask {
        server.primary.feed.request_acks();
    }
}

/// The state of the periodic checks that run several times a second. Timestamps use the monotonic
/// clock.
struct Checks {
    last_check: Duration,
    last_ping: Duration,
    /// Bytes of the backlog that are currently charged as client memory.
    charged: usize,
}

impl Checks {
    fn run_if_due(&mut self, server: &Server) {
        let now = clock::monotonic_now();
        if now.saturating_sub(self.last_check) < TICK {
            return;
        }
        self.last_check = now;
        let was_on = server.primary.feed.is_enabled();
        server.primary.feed.set_term(led_term(server.replicated.as_ref()));
        server.catalog.publish_to_feed(&server.data, &server.primary);
        let budget =
            server.data.client_memory().budget(server.config.hot_settings().max_client_memory());
        let checked = server.primary.feed.check_replica_timeouts(budget.limit);
        if was_on && !server.primary.feed.is_enabled() {
            server.notifier.refresh_write_observer();
        }
        // Disconnect dropped replicas on this thread. A replica's own sender thread cannot be
        // relied on to do so, because it may be blocked until the replica reads more data.
        for (client, why) in checked.dropped {
            if !client.flags().killed.load(Ordering::Relaxed) {
                tracing::warn!(replica = client.origin().peer_address(), why, "replica dropped");
                server.workers.kill_client(&client);
            }
        }
        server.data.client_memory().update_usage(self.charged, checked.excess);
        self.charged = checked.excess;
        let is_due =
            now.saturating_sub(self.last_ping) >= server.primary.feed.settings().ping_period;
        if is_due || !checked.has_replicas {
            self.last_ping = now;
        }
        if is_due && checked.has_replicas {
            server.primary.feed.append_message(&cmd("PING").to_resp_bytes());
        }
    }
}
