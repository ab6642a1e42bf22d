//! Evaluates the requests of a turn.
//!
//! ```text
//!  request ─▶ known? ─▶ arguments? ─▶ logged in? ─▶ allowed? ─▶ led here? ─▶ queued by MULTI?
//!                                                                               │ no
//!                    paused? ─▶ may write now? ─▶ run ─▶ led here still? ─▶ reply, held for its batch
//! ```

use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_acl::spec::Special;
use aryavarth_acl::spec::flags::{Categories, Flags};
use aryavarth_cluster::clock;
use aryavarth_connections::net::Output;
use aryavarth_connections::session::waiting::{Leading, NeededLeadership};
use aryavarth_connections::session::{ReplyMode, Session};
use aryavarth_connections::stats::{Kind, Outcome};
use aryavarth_data::Sender;
use aryavarth_data::error::{
    CommandError, IN_TRANSACTION, LOADING, LOST, NO_REPLICAS, OUT_OF_MEMORY,
};
use aryavarth_data::eviction::limit::Storing;
use aryavarth_data::handles::access::Source;
use aryavarth_data::handles::context::{Mode, Visibility};
use aryavarth_resp::{Args, Reply};
use aryavarth_write_path::{BatchId, QueueId, QueueIds, State};

use super::confirm::{Confirmed, still_leading};
use super::fetch;
use super::locked_keys::is_locked_out;
use super::permit::takes_memory;
use super::route::{Route, RoutedRequest};
use crate::command::lookup::resolve;
use crate::command::{Registered, pubsub};
use crate::run::{After, ServerContext, Turn, timing};
use crate::scripting::running::{Kind as ScriptKind, busy};
use crate::search::backpressure;

/// How a connection continues after a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// With the next request.
    Next,
    /// With the same request, after a wait.
    Retry(Wait),
    /// With the next request, after a wait.
    Blocked(Wait),
}

/// What a connection waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The end of its job.
    Job,
    /// The records that its request has missed. The caller [takes](Turn::take_misses) and fetches them.
    Disk,
    /// This moment of the monotonic clock.
    Until(Duration),
    /// The release of a write lock.
    WriteLock,
    /// The end of `CLIENT PAUSE`: this moment, or earlier.
    Pause(Duration),
    /// A write to one of its keys, until this moment of the monotonic clock.
    Keys(Option<Duration>),
    /// The leader of its keys' shard, where the command may wait for a write.
    Leader,
    /// The end of the tunnel through which the leader serves the connection from now on.
    Tunnel,
}

/// Delay before retrying when too many writes are in flight.
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(1);

/// How to run a request.
struct Prepared {
    spec: &'static Registered,
    needed: NeededLeadership,
    queue_id: QueueId,
    visibility: Visibility,
    /// Whether its reads must not wait for the disk.
    is_attempt: bool,
}

/// Whether a write may be evaluated.
enum WriteAccess {
    Granted,
    /// Another thread has locked its keys.
    Locked,
    /// A script has locked all keys.
    LockedByScript,
    /// Too many bytes are in flight.
    Full,
}

/// Whether clients may send a command while a snapshot is loaded. Operators can still manage a cluster.
#[cold]
fn runs_while_loading(spec: &Registered) -> bool {
    let is_about_keys = spec.is_about_all_keys || spec.may_write();
    spec.flags.contains(Flags::LOADING) || spec.full_name.starts_with("cluster|") && !is_about_keys
}

impl Turn<'_> {
    /// The queue of a request's keys, or the first queue if it has none.
    #[inline]
    fn queue_of(
        &self,
        needed: NeededLeadership,
        session: &Session,
        spec: &'static Registered,
        args: Args<'_>,
    ) -> QueueId {
        if let NeededLeadership::Of(Leading { shard, .. }) = needed {
            return QueueId::of(shard);
        }
        let write_queues = &self.server.data.write_queues;
        if spec.special == Special::Exec {
            return self.queue_of_transaction(session);
        }
        let queue_id = write_queues.queue_by(|| args.get(spec.keys(&args).next()?));
        debug_assert!(
            // In a cluster, a shard may be split between the two lookups.
            self.server.cluster.is_some()
                || spec.keys(&args).all(|key| write_queues.queue_of(&args[key]) == queue_id),
            "all keys of a command are in one queue"
        );
        queue_id
    }

    /// The queue of a transaction's keys, or else of the watched keys.
    fn queue_of_transaction(&self, session: &Session) -> QueueId {
        let write_queues = &self.server.data.write_queues;
        let watched = || session.watched.iter().next().map(|(_, key, _)| key);
        let queue_id =
            write_queues.queue_by(|| session.queued_keys().first().copied().or_else(watched));
        debug_assert!(
            // A transaction that is refused may have keys in several queues.
            session.transaction.as_ref().is_none_or(|transaction| transaction.has_errors)
                || session.queued_keys().iter().all(|key| write_queues.queue_of(key) == queue_id),
            "all keys of a transaction are in one queue"
        );
        queue_id
    }

    /// Evaluates a request and writes its reply.
    pub fn evaluate(&mut self, session: &mut Session, output: &mut Output, args: Args<'_>) -> Flow {
        let Some(name) = args.get(0) else { return Flow::Next };
        if let Some(read_at) = session.read_at.take() {
            self.read_at = read_at;
        }
        let replies = session.replies;
        session.replies = match replies {
            ReplyMode::SkipNext => ReplyMode::Skip,
            ReplyMode::Skip => ReplyMode::On,
            other => other,
        };
        let prepared = self.prepare(session, output, name, args);
        let flow = prepared.map_or_else(|flow| flow, |it| self.run(session, output, args, it));
        (self.access.source, self.access.records_lock) = (Source::Single, None);
        match flow {
            // It will be evaluated again, and counts once.
            Flow::Retry(_) => {
                session.replies = replies;
                session.read_at = Some(self.read_at);
            }
            Flow::Next | Flow::Blocked(_) => session.waiting.end(),
        }
        flow
    }

    /// Decides whether and how a request runs now. If it does not, it is answered, queued, or
    /// waits.
    fn prepare(
        &mut self,
        session: &mut Session,
        output: &mut Output,
        name: &[u8],
        args: Args<'_>,
    ) -> Result<Prepared, Flow> {
        let spec = match resolve(name, args, session.sender) {
            Ok(spec) => spec,
            Err(error) => return Err(self.reject_unknown(session, output, name, &error)),
        };
        if let Some(paused) = self.paused(session, spec) {
            return Err(Flow::Retry(Wait::Pause(paused)));
        }
        if let Err(error) = self.permit(session, spec, args) {
            self.reject(session, output, Some(spec), &error);
            return Err(Flow::Next);
        }
        if let Some(held) = self.delay_login(session, spec, args) {
            return Err(Flow::Retry(Wait::Until(held)));
        }
        if self.server.loading.is_active()
            && !runs_while_loading(spec)
            && !session.sender.is_trusted()
        {
            self.reject(session, output, Some(spec), &LOADING);
            return Err(Flow::Next);
        }
        if spec.flags.contains(Flags::WRITE)
            && let Err(error) = self.server.check_writable(session.sender)
        {
            self.reject(session, output, Some(spec), &error);
            return Err(Flow::Next);
        }
        if self.server.lacks_replicas()
            && spec.flags.contains(Flags::WRITE)
            && !session.sender.is_trusted()
        {
            self.reject(session, output, Some(spec), &NO_REPLICAS);
            return Err(Flow::Next);
        }
        if spec.flags.contains(Flags::PUBSUB) && self.server.notifier.is_congested() {
            return Err(Flow::Retry(Wait::Until(clock::monotonic() + WRITE_RETRY_DELAY)));
        }
        if session.receiver.is_some()
            && let Some(error) = pubsub::refusal(session, spec)
        {
            self.reject(session, output, Some(spec), &error);
            return Err(Flow::Next);
        }
        let needed = match RoutedRequest::new(self, session, spec, args).route() {
            Route::Here(needed) => needed,
            Route::Later(wait) => return Err(Flow::Retry(wait)),
            Route::Forward(shard) => {
                if let Err(error) = self.permit_queued(session) {
                    self.reject(session, output, Some(spec), &error);
                    return Err(Flow::Next);
                }
                return Err(RoutedRequest::new(self, session, spec, args).forward(shard));
            }
            Route::Scatter(parts) => {
                return Err(RoutedRequest::new(self, session, spec, args).scatter(parts));
            }
            Route::Refused(error) => {
                self.reject_misplaced(session, output, spec, &error);
                return Err(Flow::Next);
            }
        };
        // Read once: the eviction changes it at any moment.
        let storing = self.server.data.limit.storing();
        if storing != Storing::Allowed && takes_memory(session, spec) {
            if storing == Storing::Waiting
                || !self.server.data.limit.refuses(&self.server.data, self.read_at)
            {
                return Err(Flow::Retry(Wait::Until(clock::monotonic() + WRITE_RETRY_DELAY)));
            }
            if !spec.runs_script() {
                self.reject(session, output, Some(spec), &OUT_OF_MEMORY);
                return Err(Flow::Next);
            }
        }
        if session.transaction.is_some() && !spec.runs_in_multi {
            self.enqueue(session, output, spec, args);
            return Err(Flow::Next);
        }
        let is_cold = self.is_cold();
        if is_cold && fetch::lacks_keys(&mut self.access, session, spec, args) {
            return Err(Flow::Retry(Wait::Disk));
        }
        let queue_id = self.queue_of(needed, session, spec, args);
        let writes = spec.needs_lock();
        if writes {
            if self.server.search.may_slow_writers()
                && backpressure::must_wait(&self.server.search, session, (spec, args), self.read_at)
            {
                return Err(Flow::Retry(Wait::Until(clock::monotonic() + WRITE_RETRY_DELAY)));
            }
            match self.lock_for_write(queue_id, session, spec, args) {
                Ok(WriteAccess::Granted) => {}
                Ok(WriteAccess::Locked) => return Err(Flow::Retry(Wait::WriteLock)),
                Ok(WriteAccess::Full | WriteAccess::LockedByScript) => {
                    return Err(Flow::Retry(Wait::Until(clock::monotonic() + WRITE_RETRY_DELAY)));
                }
                Err(error) => {
                    self.reject(session, output, Some(spec), &error);
                    return Err(Flow::Next);
                }
            }
            let are_interrupted = |state: &mut State| state.waiters().are_interrupted();
            if self.access.guard.locked().is_some_and(are_interrupted)
                && self.follows_waiters(session, spec, args)
            {
                self.access.guard.release();
                return Err(Flow::Retry(Wait::Until(clock::monotonic() + WRITE_RETRY_DELAY)));
            }
            // A pause that began meanwhile lets no further write through.
            if let Some(paused) = self.paused(session, spec) {
                return Err(Flow::Retry(Wait::Pause(paused)));
            }
        }
        // A forwarded request may follow a write of the same client that is not committed here yet.
        let follows = output.is_held() || session.sender != Sender::Client;
        let visibility =
            if writes || follows { Visibility::Uncommitted } else { Visibility::Committed };
        let is_attempt = is_cold && fetch::may_attempt(session, spec);
        Ok(Prepared { spec, needed, queue_id, visibility, is_attempt })
    }

    /// Runs a command and writes its reply.
    fn run(
        &mut self,
        session: &mut Session,
        output: &mut Output,
        args: Args<'_>,
        Prepared { spec, needed, queue_id, visibility, is_attempt }: Prepared,
    ) -> Flow {
        let (start, protocol) = (output.end(), session.protocol);
        let kind = timing::kind_of(session, spec);
        let has_script = spec.special == Special::Exec
            && session.transaction.as_ref().is_some_and(|transaction| transaction.has_script());
        if let NeededLeadership::Of(leading) = needed {
            self.access.source = Source::Leader(leading.term);
        }
        self.serve_waiters();
        // Both after the lock of the queue: other writes, or `SWAPDB`, may have run while this
        // command waited for it.
        self.access.reader.refresh_time();
        self.access.select(session.database);
        session.client.last_command.store(spec.id.index() + 1, Ordering::Relaxed);
        if is_attempt {
            self.access.attempt.begin();
        }
        let mut context =
            ServerContext::new(self, session, spec.entry(), queue_id, (Mode::Single, visibility));
        let server = context.server();
        let sender = context.session.sender;
        let most = start.saturating_add(server.data.longest_reply(sender));
        let mut reply = server.data.reply(output.buffer(), protocol, sender).up_to(most);
        let mut result = context.run(args, &mut reply);
        let is_cut = reply.is_cut();
        server.data.memory.hand_over(&reply);
        let (depends, after) = (context.call.depends, context.after);
        if is_attempt && self.has_missed(session) {
            output.truncate(start);
            return Flow::Retry(Wait::Disk);
        }
        if is_cut && result.is_ok() {
            output.truncate(start);
            result = session.end_with_long_reply();
        }
        session.uses_elements |= std::mem::take(&mut self.access.has_found_collection);
        let reads_elements = std::mem::take(&mut self.access.needs_records_lock);
        if reads_elements || matches!(after, After::Turn) {
            session.waiting.reads_elements |= reads_elements;
            output.truncate(start);
            self.published.clear();
            return Flow::Retry(Wait::Until(clock::monotonic()));
        }
        let mut request = RoutedRequest::new(self, session, spec, args);
        let confirmed = match depends {
            // It cannot be undone. The subscription ends if another node leads now.
            None if spec.subscribes => Confirmed::Yes,
            // The job has the transaction, and confirms the leadership itself.
            _ if spec.special == Special::Exec && matches!(after, After::Job(_)) => Confirmed::Yes,
            None => request.confirm(needed),
            Some(_) => request.confirm_uncommitted(needed, queue_id),
        };
        match confirmed {
            Confirmed::Yes => {}
            Confirmed::Later(wait) => {
                output.truncate(start);
                self.published.clear();
                return Flow::Retry(wait);
            }
            Confirmed::No => {
                self.published.clear();
                result = Err(LOST);
            }
        }
        let outcome = Outcome::from(&result);
        if let Err(error) = result {
            // Messages stay: an error does not undo what a script has done before it.
            output.truncate(start);
            if error.may_retry() {
                output.note_retry();
            }
            let text = error.to_string();
            self.stats.error(&text);
            Reply::new(output.buffer(), protocol).error(&text);
        }
        if session.replies != ReplyMode::On && !spec.subscribes {
            output.truncate(start);
        }
        self.hold_reply(output, start, depends);
        if !self.published.is_empty() {
            self.held_back.end();
            let published = self.published.drain(..);
            published.for_each(|message| output.publish(message, depends.is_some()));
        }
        match &after {
            After::Job(_) => {}
            After::Keys(_) if outcome != Outcome::Failed => {
                self.note_waiting(spec, outcome);
            }
            _ if depends.is_some() && kind == Some(Kind::Write) => {
                self.note_write(output, spec, args, outcome);
            }
            _ => self.note(session, spec, args, outcome),
        }
        if matches!(after, After::Nothing)
            && let Some(request) = self.awaited(session, kind)
        {
            output.note_wait(request);
        }
        self.serve_waiters();
        if let Some(state) = self.access.guard.locked().filter(|state| state.has_much_gathered()) {
            self.access.reader.interrupted(|| state.propose_gathered());
            self.held_back.end();
        }
        match after {
            After::Nothing | After::Turn => Flow::Next,
            After::Until(moment) => Flow::Blocked(Wait::Until(moment)),
            // The client got an error.
            After::Keys(_) if outcome == Outcome::Failed => Flow::Next,
            After::Keys(awaited) => {
                let place = (queue_id, needed);
                let until = self.begin_key_wait(session, args, place, *awaited);
                Flow::Blocked(Wait::Keys(until))
            }
            After::Task => Flow::Blocked(Wait::Job),
            After::Job(job) => {
                let writes = spec.may_write() || has_script || kind == Some(Kind::Write);
                let unfinished = self.unfinished(session, spec, args, outcome, kind);
                let job = match writes {
                    true => self.server.jobs.writer(job),
                    false => still_leading(needed, job),
                };
                if spec.is_script() || has_script {
                    self.server.jobs.run_script(self.server, self.worker, session, job, unfinished);
                } else if spec.categories.contains(Categories::SEARCH) {
                    self.server.jobs.run_search(self.server, self.worker, session, job, unfinished);
                } else {
                    self.server.jobs.run(self.worker, session, job, unfinished);
                }
                Flow::Blocked(Wait::Job)
            }
        }
    }

    /// Ends the attempt at a request. After a miss, takes back all but its reply.
    #[cold]
    fn has_missed(&mut self, session: &mut Session) -> bool {
        let access = &mut self.access;
        if access.attempt.is_abandoned() {
            session.waiting.end_attempts();
        }
        if !access.attempt.end(&mut access.guard) {
            self.cold_reads.found();
            return false;
        }
        let waiting = &mut session.waiting;
        waiting.counted_lookups = waiting.counted_lookups.max(access.element_reads.lookups);
        waiting.reads_elements |= std::mem::take(&mut access.needs_records_lock);
        self.published.clear();
        true
    }

    /// Holds the reply from `start` on until the batch on which it depends has completed.
    fn hold_reply(&self, output: &mut Output, start: usize, depends: Option<BatchId>) {
        if let Some(batch) = depends {
            self.touched.add(batch.queue_id);
        }
        if output.end() > start {
            output.replied(start, depends);
        } else if let Some(batch) = depends {
            output.depends_silently(batch);
        }
    }

    /// Locks the queues that a write needs, if it may run now.
    fn lock_for_write(
        &mut self,
        queue_id: QueueId,
        session: &Session,
        spec: &'static Registered,
        args: Args<'_>,
    ) -> Result<WriteAccess, CommandError> {
        let queue_ids = if spec.writes_all_keys() {
            self.server.data.write_queues.queue_ids()
        } else {
            QueueIds::only(queue_id)
        };
        let (server, is_congested) = (self.server, self.server.notifier.is_congested());
        let share =
            || server.data.memory_for_writes() / server.data.write_queues.queue_ids().count();
        for queue_id in queue_ids {
            let state = self.access.queue(queue_id);
            let locks = state.locks();
            if locks.are_held() && is_locked_out(locks, session, spec, args) {
                let script_since = locks.script_since();
                self.access.guard.release();
                let wait = |since| self.wait_for_script(since, session.sender);
                return script_since.map_or(Ok(WriteAccess::Locked), wait);
            }
            if state.is_full(share) || is_congested {
                // Batches can complete only while the queue is not locked.
                self.access.guard.release();
                return Ok(WriteAccess::Full);
            }
            if !spec.flags.contains(Flags::WRITE) {
                continue;
            }
            let refusal =
                if spec.flags.contains(Flags::DENYOOM) { state.refusal() } else { state.fence() };
            if let Some(error) = refusal {
                return Err(error.into());
            }
        }
        Ok(WriteAccess::Granted)
    }

    /// Whether to wait for a script that runs since then, or to refuse the command.
    fn wait_for_script(
        &self,
        since: Duration,
        sender: Sender,
    ) -> Result<WriteAccess, CommandError> {
        let longest = self.server.config.current().busy_reply_threshold.0;
        let took = clock::monotonic().saturating_sub(since).as_millis();
        if longest == 0 || sender.is_trusted() || took < u128::from(longest.unsigned_abs()) {
            return Ok(WriteAccess::LockedByScript);
        }
        let running = self.server.scripting.running.oldest();
        Err(busy(running.map_or(ScriptKind::Script, |running| running.kind)))
    }

    fn enqueue(
        &mut self,
        session: &mut Session,
        output: &mut Output,
        spec: &'static Registered,
        args: Args<'_>,
    ) {
        let limit = self.server.config.hot().max_queued_commands();
        let Some(transaction) = &mut session.transaction else { return };
        if spec.flags.contains(Flags::NO_MULTI) {
            return self.reject(session, output, Some(spec), &IN_TRANSACTION);
        }
        if limit != 0 && transaction.commands().len() >= limit && !session.sender.is_trusted() {
            let error = CommandError::new(format!(
                "ERR a transaction has at most {limit} commands (max-multi-commands)"
            ));
            return self.reject(session, output, Some(spec), &error);
        }
        transaction.push(spec, args);
        let queued = transaction.commands().len() as i64;
        session.client.queued.store(queued, Ordering::Relaxed);
        if session.replies == ReplyMode::On {
            let start = output.end();
            Reply::new(output.buffer(), session.protocol).simple("QUEUED");
            output.replied(start, None);
        }
    }
}
