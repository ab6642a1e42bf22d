//! Thread pools for commands that would take too long on a worker. The client's connection waits
//! while its job runs. Background work has a separate thread.
//!
//! Each [class](JobClass) of jobs has its own [pool], which users share fairly. When a connection
//! closes, its queued job is removed immediately, and a running job stops the next time it checks
//! on its client.

mod fetches;
mod open;
mod pool;
mod queued;

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::thread::JoinHandle;

use aryavarth_connections::clients::{ClientId, ConnectionEvent};
use aryavarth_connections::net::{JobCompletion, WorkerHandle, WorkerMessage};
use aryavarth_connections::session::Session;
use aryavarth_connections::stats::{CommandOutcome, PendingCommandStats};
use aryavarth_keyspace::error::{
    CommandError, CommandResult, DISCONNECTED, NO_MEMORY, REPLY_TOO_LONG,
};
use aryavarth_keyspace::{ClientFlags, Data, RequestOrigin};
use aryavarth_node::tasks;
use aryavarth_replication::{Activity, Watchdog};
use aryavarth_resp::{Protocol, Reply};

pub(crate) use self::fetches::PendingFetches;
use self::open::{ActiveJobGuard, ActiveJobs};
pub use self::open::{JobClass, JobDescription, PendingWriteJobs};
use self::pool::{Pool, PoolConfig, TaskOwner};
use self::queued::{QueuedRequest, QueuedRequests};
use crate::scripting::STACK_SIZE;
use crate::server::Server;

const fn kind(name: &'static str, shared: usize, most: usize) -> PoolConfig {
    PoolConfig { name, shared, most, stack_size: STACK_SIZE }
}

/// The pool for administrative jobs. It has many threads because these jobs mostly wait for the
/// disk, other nodes or earlier writes.
const ADMINISTRATION: PoolConfig = kind("aryavarth-op", 16, 32);
const LONG: PoolConfig = kind("aryavarth-job", 3, 16);
const SCRIPTS: PoolConfig = kind("aryavarth-lua", 4, 8);
/// The pool for searches, which may spend time waiting for an index or for other nodes.
const SEARCHES: PoolConfig = kind("aryavarth-search", 16, 32);
const BACKGROUND: PoolConfig = kind("aryavarth-alone", 1, 1);
/// The pool that fetches records from disk, so that commands can then run on their worker without
/// waiting for the disk. It has many threads because a cloud volume needs that many concurrent
/// reads to reach full throughput.
const FETCHING: PoolConfig = PoolConfig { stack_size: 512 << 10, ..kind("aryavarth-get", 32, 32) };

const STOPPING: CommandError =
    CommandError::retry("TRYAGAIN The server stops; the command has not run");

/// Long-running work that produces a reply on another thread. If it fails, the error replaces the
/// reply.
pub type Job = Box<dyn FnOnce(&Arc<Server>, &mut Reply<'_>) -> CommandResult + Send>;

/// A closure to run on a pool thread.
pub type PoolTask = Box<dyn FnOnce(&Arc<Server>) + Send>;

/// The client that gets the reply of a job.
pub(crate) struct ReplyRecipient {
    worker: usize,
    pub client: ClientId,
    protocol: Protocol,
    sender: RequestOrigin,
    /// Whether the client gets a reply.
    is_awaited: bool,
}

/// A job that finishes the command of a client.
struct ClientJob {
    recipient: ReplyRecipient,
    job: Job,
    unfinished: PendingCommandStats,
    /// The client's flags, present if the job should be cancelled when its connection closes.
    cancelled_by: Option<Arc<ClientFlags>>,
    entry: ActiveJobGuard,
    request: Option<QueuedRequest>,
}

impl ClientJob {
    /// Runs the job and sends its reply to the client. If `admitted` is an error, sends that error
    /// instead of running the job.
    fn finish(self, server: &Arc<Server>, admitted: CommandResult) {
        let ClientJob { recipient, job, unfinished, entry, request, .. } = self;
        let request = request.map(QueuedRequest::mark_started);
        let run = move |server: &Arc<Server>, reply: &mut Reply<'_>| {
            // Drop both guards before replying, because the client may start its next job as soon
            // as it has the reply.
            let _entry = entry;
            let _request = request;
            admitted.and_then(|()| job(server, reply))
        };
        recipient.run_and_reply(server, run, Some(unfinished));
    }
}

/// A client's job that has not been submitted to a pool yet.
#[must_use = "the client waits until the job is submitted"]
pub(crate) struct PreparedJob {
    job: Box<ClientJob>,
    owner: TaskOwner,
    class: JobClass,
    admitted: CommandResult,
}

enum Task {
    Work(PoolTask),
    OfClient(Box<ClientJob>),
}

impl Task {
    fn run(self, server: &Arc<Server>) {
        match self {
            Task::Work(work) => work(server),
            Task::OfClient(job) => {
                let flags = job.cancelled_by.as_ref();
                let is_gone = flags.is_some_and(|flags| flags.killed.load(Ordering::Relaxed));
                job.finish(server, if is_gone { Err(DISCONNECTED) } else { Ok(()) });
            }
        }
    }
}

pub struct JobScheduler {
    administration: Pool<Task>,
    long: Pool<Task>,
    scripts: Pool<Task>,
    searches: Pool<Task>,
    fetches: Pool<Task>,
    background: Pool<Task>,
    /// A weak reference for the pool threads, which must not keep the server alive.
    server: OnceLock<Weak<Server>>,
    open: ActiveJobs,
    queued: QueuedRequests,
}

impl Default for JobScheduler {
    fn default() -> JobScheduler {
        JobScheduler {
            administration: Pool::new(&ADMINISTRATION),
            long: Pool::new(&LONG),
            scripts: Pool::new(&SCRIPTS),
            searches: Pool::new(&SEARCHES),
            fetches: Pool::new(&FETCHING),
            background: Pool::new(&BACKGROUND),
            server: OnceLock::new(),
            open: ActiveJobs::default(),
            queued: QueuedRequests::default(),
        }
    }
}

impl JobScheduler {
    /// Starts the threads for long-running and background work. The other pools start threads on
    /// demand.
    pub fn start(&self, server: &Arc<Server>) -> std::io::Result<()> {
        self.server.get_or_init(|| Arc::downgrade(server));
        self.long.spawn_shared_threads(|| self.runner())?;
        self.background.spawn_shared_threads(|| self.runner())?;
        self.pools().into_iter().for_each(Pool::enable_thread_spawning);
        Ok(())
    }

    /// Registers the pools with `watchdog`, which checks that ready tasks get started. It does not
    /// limit how long a task runs.
    pub(crate) fn register_pools_with_watchdog(&self, watchdog: &Watchdog) {
        for pool in self.pools() {
            watchdog.watch(Activity::Jobs, pool.progress_sampler());
        }
    }

    fn pools(&self) -> [&Pool<Task>; 6] {
        let JobScheduler { administration, long, scripts, searches, fetches, background, .. } =
            self;
        [administration, long, scripts, searches, fetches, background]
    }

    /// Returns the closure with which a pool thread runs each task.
    fn runner(&self) -> impl Fn(Task) + use<> {
        let server = self.server.get().cloned().unwrap_or_default();
        move |task| {
            if let Some(server) = server.upgrade() {
                task.run(&server);
            }
        }
    }

    /// Sends a task to `pool`, or to the pool for long-running work if `pool` has no thread. A pool
    /// has no thread if spawning one has failed, or if workers are serving clients before
    /// [`start`](JobScheduler::start) has been called.
    fn send(&self, pool: &Pool<Task>, owner: TaskOwner, task: Task) {
        let pool = if pool.ensure_thread(|| self.runner()) { pool } else { &self.long };
        pool.submit(owner, task, || self.runner());
    }

    /// Returns the unfinished jobs that may write.
    pub fn pending_write_jobs(&self) -> PendingWriteJobs {
        self.open.pending_write_jobs()
    }

    /// Describes a client's queued or running job, or returns `None` if it has no job.
    pub fn describe_client_job(&self, client: ClientId) -> Option<JobDescription> {
        self.open.latest_for_client(client)
    }

    /// Prepares a background job that completes a command and sends the reply or error to the
    /// session's client. `bytes` is the size of the request.
    pub(crate) fn prepare(
        &self,
        data: &Data,
        (worker, session): (usize, &Session),
        purpose: JobDescription,
        (job, bytes): (Job, usize),
        unfinished: PendingCommandStats,
    ) -> PreparedJob {
        let owner = match session.request_origin() {
            RequestOrigin::Server => TaskOwner::Server,
            RequestOrigin::Node => TaskOwner::Nodes,
            RequestOrigin::Client | RequestOrigin::ForwardingNode => {
                TaskOwner::User(session.user().name().into())
            }
        };
        let may_cancel =
            purpose.class != JobClass::Administration && !session.request_origin().is_trusted();
        let is_refused = may_cancel && !self.queued.may_queue_request(data, bytes);
        let job = ClientJob {
            recipient: ReplyRecipient::new(worker, session),
            job,
            unfinished,
            cancelled_by: may_cancel.then(|| Arc::clone(session.client().flags())),
            entry: self.open.add(session.client().id(), purpose),
            request: self.queued.add(data, bytes),
        };
        let admitted = if is_refused { Err(NO_MEMORY) } else { Ok(()) };
        PreparedJob { job: Box::new(job), owner, class: purpose.class, admitted }
    }

    /// Queues a job for the threads of its class.
    pub(crate) fn submit(&self, PreparedJob { job, owner, class, admitted }: PreparedJob) {
        let pool = match class {
            JobClass::Administration => &self.administration,
            JobClass::Long => &self.long,
            JobClass::Script => &self.scripts,
            JobClass::Search => &self.searches,
        };
        match admitted {
            Ok(()) => self.send(pool, owner, Task::OfClient(job)),
            Err(error) => self.refuse(job, error),
        }
    }

    /// Runs long internal work without queueing it after users' jobs.
    pub fn run_internal_job(&self, work: PoolTask) {
        self.send(&self.administration, TaskOwner::Server, Task::Work(work));
    }

    /// Removes the job of a closed connection from its queue.
    pub fn cancel(&self, client: ClientId) {
        if self.open.latest_for_client(client).is_some() {
            self.refuse_waiting(|job| job.recipient.client == client, &DISCONNECTED);
        }
    }

    /// Rejects the jobs that are still waiting for a thread, so that they do not delay shutdown.
    pub fn reject_queued_jobs(&self) {
        self.refuse_waiting(|_| true, &STOPPING);
    }

    fn refuse_waiting(&self, is_refused: impl Fn(&ClientJob) -> bool, error: &CommandError) {
        let is_removed = |task: &Task| matches!(task, Task::OfClient(job) if job.cancelled_by.is_some() && is_refused(job));
        for pool in [&self.long, &self.scripts, &self.searches] {
            for task in pool.remove_waiting_tasks(is_removed) {
                let Task::OfClient(job) = task else { continue };
                self.refuse(job, error.clone());
            }
        }
    }

    fn refuse(&self, job: Box<ClientJob>, error: CommandError) {
        // Reject the job on the background thread, because dropping the job may free a lot of
        // memory.
        self.run_in_background(Box::new(move |server| job.finish(server, Err(error))));
    }

    /// Returns whether any search is waiting for a thread.
    pub fn has_waiting_searches(&self) -> bool {
        self.searches.has_waiting_tasks()
    }

    /// Runs work that reads records from the disk.
    fn fetch(&self, work: PoolTask) {
        self.send(&self.fetches, TaskOwner::Server, Task::Work(work));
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
        let client = session.client().id();
        let worker = Arc::clone(worker);
        tasks::spawn_on(runtime, async move {
            let reply = reply.await;
            let done =
                JobCompletion { client, reply, depends: None, unfinished: None, may_retry: false };
            worker.send(WorkerMessage::Done(done));
        });
    }

    pub fn run_in_background(&self, work: PoolTask) {
        self.background.submit(TaskOwner::Server, Task::Work(work), || self.runner());
    }

    /// Runs all queued work on the calling thread, for a server without threads.
    #[cfg(feature = "simulation")]
    pub(crate) fn run_queued_inline(&self, server: &Arc<Server>) {
        let run = |task: Task| task.run(server);
        while self.long.run_next(run) || self.background.run_next(run) {}
    }

    /// Tells the threads to exit once their queues are empty, and returns their join handles.
    pub fn stop(&self) -> Vec<JoinHandle<()>> {
        self.pools().into_iter().flat_map(Pool::close).collect()
    }
}

impl ReplyRecipient {
    pub fn new(worker: usize, session: &Session) -> ReplyRecipient {
        let client = session.client().id();
        let protocol = session.protocol();
        let sender = session.request_origin();
        let is_awaited = session.wants_reply();
        ReplyRecipient { worker, client, protocol, sender, is_awaited }
    }

    /// Runs `job` on this thread, and sends the client its reply or its error.
    pub fn run_and_reply(
        &self,
        server: &Arc<Server>,
        job: impl FnOnce(&Arc<Server>, &mut Reply<'_>) -> CommandResult,
        mut unfinished: Option<PendingCommandStats>,
    ) {
        let mut bytes = Vec::new();
        let mut may_retry = false;
        let mut reply = server
            .data
            .new_reply(&mut bytes, self.protocol, self.sender)
            .with_max_length(server.data.max_reply_len(self.sender));
        let mut outcome = job(server, &mut reply);
        let is_cut = reply.is_truncated();
        // The worker takes over the memory accounting for this buffer when it receives it.
        server.data.client_memory().release_reply_charge(&reply);
        let mut reply = bytes;
        if is_cut {
            outcome = Err(REPLY_TOO_LONG);
            if self.sender == RequestOrigin::Client && self.is_awaited {
                // Disconnect the client for exceeding its output limit, as Redis does. This does
                // not apply to a command that made writes, which has been rolled back instead.
                tracing::warn!(
                    client = self.client.0,
                    "connection closed: output buffer limit exceeded (long reply)"
                );
                server.clients.record_event(ConnectionEvent::OverOutputLimit);
                server
                    .clients
                    .get(self.client)
                    .iter()
                    .for_each(|client| server.workers.kill_client(client));
            }
        }
        if let Err(error) = outcome {
            may_retry = error.is_retryable();
            let text = error.to_string();
            server.stats.worker(self.worker).record_error(&text);
            server.record_error(self.sender, &error);
            if let Some(unfinished) = &mut unfinished {
                unfinished.outcome = CommandOutcome::Failed;
            }
            reply = Vec::new();
            Reply::new(&mut reply, self.protocol).error(&text);
        }
        let client = self.client;
        let done = JobCompletion { client, reply, depends: None, unfinished, may_retry };
        server.workers.all()[self.worker].send(WorkerMessage::Done(done));
    }
}
