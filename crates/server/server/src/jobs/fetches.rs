//! Reads uncached records from disk on other threads, so that the requests that need them can be
//! retried.
//!
//! Waking a thread costs more CPU time than a short read. Requests from the same event loop
//! iteration that each need a single record therefore share a thread, which submits all their reads
//! together. Every other request gets its own thread, so that no client waits for another client's
//! long reads.

use std::sync::Arc;

use aryavarth::CacheMisses;
use aryavarth_connections::clients::ClientId;
use aryavarth_connections::net::{WorkerHandle, WorkerMessage};

use crate::server::Server;

/// Maximum number of requests whose disk fetches are handled together by one thread.
const MAX_SHARED: usize = 16;

/// One worker's requests whose disk fetches have not been started yet.
#[derive(Default)]
pub(crate) struct PendingFetches(Vec<(ClientId, CacheMisses)>);

impl PendingFetches {
    pub fn add(&mut self, client: ClientId, misses: CacheMisses) {
        self.0.push((client, misses));
    }

    /// Starts all pending disk reads. As soon as a client's records have been loaded into memory,
    /// `worker` is sent a message for that client.
    #[inline]
    pub fn start(&mut self, server: &Arc<Server>, worker: &Arc<WorkerHandle>) {
        if self.0.is_empty() {
            return;
        }
        let reads_directly = server.data.uses_direct_io();
        let needs_own_thread =
            |(_, misses): &mut (_, CacheMisses)| !reads_directly || !misses.is_single_record();
        self.0
            .extract_if(.., needs_own_thread)
            .for_each(|request| start_alone(server, worker, request));
        while !self.0.is_empty() {
            start_shared(server, worker, self.0.drain(..self.0.len().min(MAX_SHARED)).collect());
        }
    }
}

fn start_alone(
    server: &Arc<Server>,
    worker: &Arc<WorkerHandle>,
    (client, misses): (ClientId, CacheMisses),
) {
    let worker = Arc::clone(worker);
    let fetch = move |server: &Arc<Server>| {
        server.data.load_cache_misses(misses);
        worker.send(WorkerMessage::Fetched(vec![client]));
    };
    server.jobs.fetch(Box::new(fetch));
}

fn start_shared(
    server: &Arc<Server>,
    worker: &Arc<WorkerHandle>,
    mut requests: Vec<(ClientId, CacheMisses)>,
) {
    let worker = Arc::clone(worker);
    let fetch = move |server: &Arc<Server>| {
        server.data.load_cache_misses_with_direct_io(requests.iter_mut().map(|(_, misses)| misses));
        let done = requests.extract_if(.., |(_, misses)| misses.is_empty());
        worker.send(WorkerMessage::Fetched(done.map(|(client, _)| client).collect()));
        requests.into_iter().for_each(|request| start_alone(server, &worker, request));
    };
    server.jobs.fetch(Box::new(fetch));
}
