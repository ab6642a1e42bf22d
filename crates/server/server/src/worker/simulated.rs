//! A worker as a task of a simulated machine. It polls its connections whenever it is woken.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_connections::net::handle::{Waker, WorkerHandle};
use aryavarth_connections::net::socket::Socket;
use aryavarth_replication::Activity;
use aryavarth_replication::simulation::Host;
use mio::Poll;
use tokio::sync::Notify;

use super::Worker;
use crate::dispatch::WaitCondition;
use crate::server::Server;

/// One in this many rounds starts late, to simulate the thread being descheduled.
const LATE: u64 = 4;
/// Upper bound on the simulated scheduling delay, in milliseconds.
const LATER: u64 = 3;

/// Starts the only worker of `server`, on the current machine. Returns its waker.
pub(crate) fn start_simulated_worker(server: &Arc<Server>, host: &Host) -> io::Result<Arc<Notify>> {
    let waker = Arc::new(Notify::new());
    let handle = Arc::new(WorkerHandle::new(Waker::Task(Arc::clone(&waker))));
    server.workers.set(vec![Arc::clone(&handle)]);
    let worker = Worker::new(0, Arc::clone(server), Poll::new()?, handle, Vec::new())?;
    host.spawn(worker.run_simulated(host.clone(), Arc::clone(&waker)));
    Ok(waker)
}

impl Worker {
    async fn run_simulated(mut self, host: Host, waker: Arc<Notify>) {
        loop {
            if host.random().is_multiple_of(LATE) {
                tokio::time::sleep(Duration::from_millis(host.random() % LATER)).await;
            }
            host.wait_while_frozen(Activity::Worker).await;
            self.inbox.extend(self.connections.handle.take_messages());
            self.handle_messages();
            self.look_for_requests();
            self.round();
            self.server.jobs.run_queued_inline(&self.server);
            match self.timeout() {
                Duration::ZERO => tokio::task::yield_now().await,
                // Start the next round when the worker is woken or the timeout expires.
                wait => drop(
                    tokio::time::timeout(host.to_global_duration(wait), waker.notified()).await,
                ),
            }
        }
    }

    fn look_for_requests(&mut self) {
        let mut readable = Vec::new();
        for (token, connection) in &mut self.connections.slab {
            if let Socket::Wire(wire) = &connection.socket
                && wire.is_readable()
                && !connection.half_closed
            {
                connection.readable = true;
                // A command must not stay blocked after its client has disconnected.
                let waits = matches!(
                    connection.blocked_on,
                    Some(WaitCondition::Keys(_) | WaitCondition::Leader)
                );
                connection.peer_closed |= waits && wire.is_client_disconnected();
                readable.push(token);
            }
        }
        readable.into_iter().for_each(|token| self.connections.mark_ready(token));
    }
}
