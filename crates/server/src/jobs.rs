//! Thread pools for long work, while the connection waits. Background work has its own thread.

mod fetches;
mod queue;

use std::sync::{Arc, OnceLock};
use std::thread::{Builder, JoinHandle};

use aryavarth_cluster::tasks;
use aryavarth_connections::clients::{ClientId, ConnectionEvent};
use aryavarth_connections::net::{JobDone, Message, WorkerHandle};
use aryavarth_connections::session::Session;
use aryavarth_connections::stats::{Outcome, Unfinished};
use aryavarth_data::Sender;
use aryavarth_data::error::{CommandResult, LONG_REPLY};
use aryavarth_resp::{Protocol, Reply};
use parking_lot::Mutex;

pub(crate) use self::fetches::Fetches;
use self::queue::{JobQueue, Pool, PoolKind};
use crate::scripting::STACK_SIZE;
use crate::server::Server;

/// Threads for jobs, so that a long job does not delay a short one.
const THREADS: usize = 3;
/// Threads that read records from disk, for commands that then run on their worker. Jobs never delay
/// them. A cloud volume needs so many reads at a time for its full rate.
const FETCHING: PoolKind = PoolKind { name: "aryavarth-get", most: 32, stack_size: 512 << 10 };
/// Threads for scripts that run for long. They never delay jobs.
const SCRIPTS: PoolKind = PoolKind { name: "aryavarth-lua", most: 4, stack_size: STACK_SIZE };
/// Threads for searches, which may wait for an index or for other nodes.
const SEARCHES: PoolKind = PoolKind { name: "aryavarth-search", most: 16, stack_size: STACK_SIZE };

/// Long work on another thread. If it fails, the error replaces its reply.
pub type Job = Box<dyn FnOnce(&Arc<Server>, &mut Reply<'_>) -> CommandResult + Send>;

/// Work for another thread.
pub type Work = Box<dyn FnOnce(&Arc<Server>) + Send>;

/// The client that gets the reply of a job.
pub(crate) struct Recipient {
    worker: usize,
    pub client: ClientId,
    protocol: Protocol,
    sender: Sender,
    /// Whether the client gets a reply.
    is_awaited: bool,
}

/// The work that runs a job, and sends its reply to the session's client.
fn reply_work(worker: usize, session: &Session, job: Job, unfinished: Unfinished) -> Work {
    let recipient = Recipient::new(worker, session);
    Box::new(move |server| recipient.answer(server, job, Some(unfinished)))
}

/// Set when a job has ended.
type End = Arc<OnceLock<()>>;

/// Sets the end of its job, also if that is dropped before it runs.
struct Writer(End);

impl Drop for Writer {
    fn drop(&mut self) {
        let _ = self.0.set(());
    }
}

/// Running jobs that write.
pub struct Writers(Vec<End>);

impl Writers {
    pub fn have_ended(&self) -> bool {
        self.0.iter().all(|end| end.get().is_some())
    }

    /// Blocks until all of them have ended. Only for jobs that were queued later, so that none of
    /// them needs the caller's thread.
    pub fn await_end(&self) {
        for end in &self.0 {
            end.wait();
        }
    }
}

#[derive(Default)]
pub struct Jobs {
    tasks: JobQueue<Work>,
    fetches: Pool<Work>,
    scripts: Pool<Work>,
    searches: Pool<Work>,
    /// Counts queued and running searches: each holds a clone.
    open_searches: Arc<()>,
    background: JobQueue<Work>,
    /// One entry for each running job that writes.
    writers: Mutex<Vec<End>>,
}

impl Jobs {
    /// Starts the threads for jobs and for background work. The others start when they are needed.
    pub fn start(&self, server: &Arc<Server>) -> std::io::Result<Vec<JoinHandle<()>>> {
        let named = |name: String| Builder::new().name(name).stack_size(STACK_SIZE);
        let mut threads = Vec::new();
        for number in 0..THREADS {
            let thread = named(format!("aryavarth-job-{number}"));
            threads.push(self.tasks.serve(thread, with_server(server))?);
        }
        let background = with_server(server);
        threads.push(self.background.serve(named("aryavarth-alone".to_owned()), background)?);
        self.fetches.allow_threads();
        self.scripts.allow_threads();
        self.searches.allow_threads();
        Ok(threads)
    }

    /// Sends a task to a pool. Workers serve clients before [`start`](Jobs::start): the threads for
    /// other jobs get such tasks, and also do if no thread can start.
    fn send(&self, server: &Arc<Server>, (pool, kind): (&Pool<Work>, &PoolKind), task: Work) {
        let has_threads = pool.grow(kind, || with_server(server));
        let queue = if has_threads { &pool.queue } else { &self.tasks };
        queue.send(task);
    }

    /// Registers a job that writes until it has ended.
    pub fn writer(&self, job: Job) -> Job {
        let writer = Writer(End::default());
        let mut writers = self.writers.lock();
        writers.retain(|end| end.get().is_none());
        writers.push(Arc::clone(&writer.0));
        drop(writers);
        Box::new(move |server, reply| {
            let _writer = writer;
            job(server, reply)
        })
    }

    /// The running jobs that write, and possibly some that have ended.
    pub fn writers(&self) -> Writers {
        Writers(self.writers.lock().clone())
    }

    /// Runs a job that finishes a command. Its reply or its error goes to the session's client.
    pub fn run(&self, worker: usize, session: &Session, job: Job, unfinished: Unfinished) {
        self.tasks.send(reply_work(worker, session, job, unfinished));
    }

    /// As [`run`](Jobs::run), for a job that runs a script.
    pub fn run_script(
        &self,
        server: &Arc<Server>,
        worker: usize,
        session: &Session,
        job: Job,
        unfinished: Unfinished,
    ) {
        let task = reply_work(worker, session, job, unfinished);
        self.send(server, (&self.scripts, &SCRIPTS), task);
    }

    /// As [`run`](Jobs::run), for a job that uses a search index.
    pub fn run_search(
        &self,
        server: &Arc<Server>,
        worker: usize,
        session: &Session,
        job: Job,
        unfinished: Unfinished,
    ) {
        let open = Arc::clone(&self.open_searches);
        let job: Job = Box::new(move |server, reply| {
            let _open = open;
            job(server, reply)
        });
        let task = reply_work(worker, session, job, unfinished);
        self.send(server, (&self.searches, &SEARCHES), task);
    }

    /// Whether a search waits for a thread.
    pub fn has_waiting_searches(&self) -> bool {
        Arc::strong_count(&self.open_searches) - 1 > SEARCHES.most
    }

    /// Runs work that reads records from the disk.
    fn fetch(&self, server: &Arc<Server>, work: Work) {
        self.send(server, (&self.fetches, &FETCHING), work);
    }

    /// Blocks a connection until `work` is done, without occupying a thread. Then its command is
    /// retried.
    pub fn retry_after_task(
        &self,
        runtime: &tokio::runtime::Handle,
        worker: &Arc<WorkerHandle>,
        session: &Session,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        self.reply_from_task(runtime, worker, session, async move {
            work.await;
            Vec::new()
        });
    }

    /// Blocks a connection until its reply is ready, without occupying a thread.
    pub fn reply_from_task(
        &self,
        runtime: &tokio::runtime::Handle,
        worker: &Arc<WorkerHandle>,
        session: &Session,
        reply: impl Future<Output = Vec<u8>> + Send + 'static,
    ) {
        let (client, worker) = (session.client().id(), Arc::clone(worker));
        tasks::begin(runtime, async move {
            let reply = reply.await;
            let done = JobDone { client, reply, depends: None, unfinished: None, may_retry: false };
            worker.send(Message::Done(done));
        });
    }

    pub fn run_in_background(&self, work: Work) {
        self.background.send(work);
    }

    /// Runs all queued work on the calling thread, for a server without threads.
    #[cfg(feature = "simulation")]
    pub(crate) fn work_off(&self, server: &Arc<Server>) {
        while let Some(work) = self.tasks.try_next().or_else(|| self.background.try_next()) {
            work(server);
        }
    }

    /// Ends the threads once their queues are empty. Returns those that have started since
    /// [`start`](Jobs::start).
    pub fn stop(&self) -> Vec<JoinHandle<()>> {
        self.tasks.close();
        self.background.close();
        [&self.fetches, &self.scripts, &self.searches].into_iter().flat_map(Pool::close).collect()
    }
}

/// Runs work with the server, without keeping it alive.
fn with_server(server: &Arc<Server>) -> impl Fn(Work) + use<> {
    let server = Arc::downgrade(server);
    move |work| {
        if let Some(server) = server.upgrade() {
            work(&server);
        }
    }
}

impl Recipient {
    pub fn new(worker: usize, session: &Session) -> Recipient {
        let (client, protocol) = (session.client().id(), session.protocol());
        let (sender, is_awaited) = (session.sender(), session.wants_reply());
        Recipient { worker, client, protocol, sender, is_awaited }
    }

    /// Runs `job` on this thread, and sends the client its reply or its error.
    pub fn answer(
        &self,
        server: &Arc<Server>,
        job: impl FnOnce(&Arc<Server>, &mut Reply<'_>) -> CommandResult,
        mut unfinished: Option<Unfinished>,
    ) {
        let (mut bytes, mut may_retry) = (Vec::new(), false);
        let mut reply = server
            .data
            .reply(&mut bytes, self.protocol, self.sender)
            .up_to(server.data.longest_reply(self.sender));
        let mut outcome = job(server, &mut reply);
        let is_cut = reply.is_cut();
        // The worker counts the buffer as soon as it has it.
        server.data.memory().hand_over(&reply);
        let mut reply = bytes;
        if is_cut {
            outcome = Err(LONG_REPLY);
            if self.sender == Sender::Client && self.is_awaited {
                // The effects of the command stay, so this is no error of the command.
                tracing::warn!(client = self.client.0, "closed: output buffer limit (long reply)");
                server.clients.note(ConnectionEvent::OverOutputLimit);
                server
                    .clients
                    .get(self.client)
                    .iter()
                    .for_each(|client| server.workers.kill(client));
            }
        }
        if let Err(error) = outcome {
            may_retry = error.may_retry();
            let text = error.to_string();
            server.stats.worker(self.worker).error(&text);
            if let Some(unfinished) = &mut unfinished {
                unfinished.outcome = Outcome::Failed;
            }
            reply.clear();
            Reply::new(&mut reply, self.protocol).error(&text);
        }
        let client = self.client;
        let done = JobDone { client, reply, depends: None, unfinished, may_retry };
        server.workers.all()[self.worker].send(Message::Done(done));
    }
}
