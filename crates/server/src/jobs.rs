//! Thread pools for long work, while the connection waits. Background work has its own thread.

use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth_cluster::tasks;
use aryavarth_connections::clients::ClientId;
use aryavarth_connections::net::{JobDone, Message, WorkerHandle};
use aryavarth_connections::session::{ReplyMode, Session};
use aryavarth_connections::stats::{Outcome, Unfinished};
use aryavarth_data::Sender;
use aryavarth_data::error::{CommandResult, LONG_REPLY};
use aryavarth_resp::{Protocol, Reply};
use parking_lot::Mutex;

use crate::scripting::STACK_SIZE;
use crate::server::Server;

/// Threads for jobs, so that a long job does not delay a short one.
const THREADS: usize = 3;
/// Threads that read keys from disk, for commands that then run on their worker. Jobs never delay
/// them.
const FETCHING_THREADS: usize = 2;
/// Threads for scripts that run for long. They never delay jobs.
const SCRIPT_THREADS: usize = 4;
/// Interval between checks whether jobs have ended.
const GLANCE: Duration = Duration::from_millis(1);

/// Long work on another thread. If it fails, the error replaces its reply.
pub type Job = Box<dyn FnOnce(&Arc<Server>, &mut Reply<'_>) -> CommandResult + Send>;

/// Background work.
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

struct Task {
    recipient: Recipient,
    job: Job,
    unfinished: Option<Unfinished>,
}

impl Task {
    fn new(worker: usize, session: &Session, job: Job, unfinished: Option<Unfinished>) -> Task {
        Task { recipient: Recipient::new(worker, session), job, unfinished }
    }
}

/// Running jobs that write.
pub struct Writers(Vec<Weak<()>>);

impl Writers {
    pub fn have_ended(&self) -> bool {
        self.0.iter().all(|writer| writer.strong_count() == 0)
    }

    /// Blocks until all of them have ended. Only for jobs that were queued later, so that none of
    /// them needs the caller's thread.
    pub fn await_end(&self) {
        while !self.have_ended() {
            std::thread::sleep(GLANCE);
        }
    }
}

#[derive(Default)]
pub struct Jobs {
    tasks: JobQueue<Task>,
    fetches: JobQueue<Task>,
    scripts: JobQueue<Task>,
    /// The threads for scripts; empty until the first long script, `None` before
    /// [`start`](Jobs::start).
    script_threads: Mutex<Option<Vec<JoinHandle<()>>>>,
    background: JobQueue<Work>,
    /// One entry for each running job that writes.
    writers: Mutex<Vec<Weak<()>>>,
}

/// A queue of work for a pool of threads.
struct JobQueue<T> {
    sender: Mutex<Option<mpsc::Sender<T>>>,
    receiver: Arc<Mutex<Receiver<T>>>,
}

impl<T> Default for JobQueue<T> {
    fn default() -> JobQueue<T> {
        let (sender, receiver) = channel();
        JobQueue { sender: Mutex::new(Some(sender)), receiver: Arc::new(Mutex::new(receiver)) }
    }
}

impl<T: Send + 'static> JobQueue<T> {
    fn send(&self, thing: T) {
        let sender = self.sender.lock();
        if let Some(sender) = &*sender {
            // Fails only after the threads have ended, and all connections with them.
            let _ = sender.send(thing);
        }
    }

    fn shutdown(&self) {
        *self.sender.lock() = None;
    }

    fn serve(
        &self,
        name: String,
        server: &Arc<Server>,
        perform: impl Fn(T, &Arc<Server>) + Send + 'static,
    ) -> std::io::Result<JoinHandle<()>> {
        let (receiver, server) = (Arc::clone(&self.receiver), Arc::downgrade(server));
        std::thread::Builder::new().name(name).stack_size(STACK_SIZE).spawn(move || {
            loop {
                let thing = receiver.lock().recv();
                let (Ok(thing), Some(server)) = (thing, Weak::upgrade(&server)) else { return };
                perform(thing, &server);
            }
        })
    }

    #[cfg(feature = "simulation")]
    fn try_next(&self) -> Option<T> {
        self.receiver.lock().try_recv().ok()
    }
}

impl Jobs {
    /// Starts the threads, except those for scripts: they start with the first long script.
    pub fn start(&self, server: &Arc<Server>) -> std::io::Result<Vec<JoinHandle<()>>> {
        let mut threads = Vec::new();
        for number in 0..THREADS {
            threads.push(self.tasks.serve(format!("aryavarth-job-{number}"), server, perform)?);
        }
        for number in 0..FETCHING_THREADS {
            threads.push(self.fetches.serve(format!("aryavarth-get-{number}"), server, perform)?);
        }
        let background = |work: Work, server: &Arc<Server>| work(server);
        threads.push(self.background.serve("aryavarth-alone".to_owned(), server, background)?);
        *self.script_threads.lock() = Some(Vec::new());
        Ok(threads)
    }

    /// The queue for a long script. Starts the threads for scripts if there are none yet. Workers
    /// serve clients before [`start`](Jobs::start): the threads for other jobs run such scripts, and
    /// also do if no thread can start.
    fn script_queue(&self, server: &Arc<Server>) -> &JobQueue<Task> {
        let mut threads = self.script_threads.lock();
        let Some(threads) = &mut *threads else { return &self.tasks };
        if threads.is_empty() {
            for number in 0..SCRIPT_THREADS {
                match self.scripts.serve(format!("aryavarth-lua-{number}"), server, perform) {
                    Ok(thread) => threads.push(thread),
                    Err(error) => tracing::warn!(%error, "cannot start a thread for scripts"),
                }
            }
        }
        if threads.is_empty() { &self.tasks } else { &self.scripts }
    }

    /// Registers a job that writes until it has ended.
    pub fn writer(&self, job: Job) -> Job {
        let writer = Arc::new(());
        let mut writers = self.writers.lock();
        writers.retain(|other| other.strong_count() > 0);
        writers.push(Arc::downgrade(&writer));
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
        self.tasks.send(Task::new(worker, session, job, Some(unfinished)));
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
        let task = Task::new(worker, session, job, Some(unfinished));
        self.script_queue(server).send(task);
    }

    /// Runs a job that reads the keys of a command from disk. The command is retried afterwards.
    pub fn fetch(&self, worker: usize, session: &Session, job: Job) {
        self.fetches.send(Task::new(worker, session, job, None));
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
        let (client, worker) = (session.client.id, Arc::clone(worker));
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
        loop {
            if let Some(task) = self.tasks.try_next().or_else(|| self.fetches.try_next()) {
                perform(task, server);
            } else if let Some(work) = self.background.try_next() {
                work(server);
            } else {
                return;
            }
        }
    }

    /// Ends the threads once their queues are empty. Returns those for scripts.
    pub fn stop(&self) -> Vec<JoinHandle<()>> {
        self.tasks.shutdown();
        self.fetches.shutdown();
        self.scripts.shutdown();
        self.background.shutdown();
        self.script_threads.lock().take().unwrap_or_default()
    }
}

fn perform(Task { recipient, job, unfinished }: Task, server: &Arc<Server>) {
    recipient.answer(server, job, unfinished);
}

impl Recipient {
    pub fn new(worker: usize, session: &Session) -> Recipient {
        let (client, protocol) = (session.client.id, session.protocol);
        let (sender, is_awaited) = (session.sender, session.replies == ReplyMode::On);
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
        server.data.memory.hand_over(&reply);
        let mut reply = bytes;
        if is_cut {
            outcome = Err(LONG_REPLY);
            if self.sender == Sender::Client && self.is_awaited {
                // The effects of the command stay, so this is no error of the command.
                tracing::warn!(client = self.client.0, "closed: output buffer limit (long reply)");
                server.clients.over_output_limit.fetch_add(1, Ordering::Relaxed);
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
