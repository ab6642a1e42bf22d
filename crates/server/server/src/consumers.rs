//! The thread that serves consumers of the [change stream](aryavarth_keyspace::changes). It reads
//! changes for each consumer in turn, and keeps blocked consumers until new changes arrive. It also
//! adds key expirations to the stream.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_base::progress::Progress;
use aryavarth_connections::notify::expired_keys;
use aryavarth_keyspace::bookkeeping::BookkeepingBatch;
use aryavarth_keyspace::changes::{
    ChangePage, ChangeQuery, ChangeQueryStart, ChangeStream, ReadError,
};
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::{Data, Shutdown};
use aryavarth_node::ClusterHandle;
use aryavarth_replication::Activity;
use aryavarth_resp::Reply;
use aryavarth_topology::ShardId;
use aryavarth_write_path::QueueId;
use parking_lot::Mutex;

use super::jobs::ReplyRecipient;
use crate::server::Server;

/// Interval at which the thread checks for disconnected consumers and lost leaderships.
const TICK: Duration = Duration::from_millis(100);
/// How long the thread pauses after a round in which a consumer found no changes. Without this
/// pause, every commit would wake the thread.
const PAUSE: Duration = Duration::from_millis(1);

const NOT_LED: CommandError =
    CommandError::retry("TRYAGAIN This node is not the leader now: send CHANGES again");

/// A client that is waiting for the reply to a `CHANGES` command.
pub(crate) struct ChangeConsumer {
    pub recipient: ReplyRecipient,
    pub query: ChangeQuery,
    /// The monotonic time at which the consumer times out with an empty page, or `None` to wait
    /// forever.
    pub until: Option<Duration>,
    pub reply: fn(&ChangePage, &mut Reply<'_>),
}

/// New `CHANGES` requests that the consumer thread has not picked up yet.
#[derive(Default)]
pub(crate) struct PendingChangeConsumers(Mutex<Vec<ChangeConsumer>>);

impl PendingChangeConsumers {
    /// Hands a consumer over to the change stream thread.
    ///
    /// # Errors
    /// Fails if the server is shutting down, because the thread may already have exited.
    pub fn add(
        &self,
        shutdown: &Shutdown,
        stream: &ChangeStream,
        consumer: ChangeConsumer,
    ) -> CommandResult {
        let mut consumers = self.0.lock();
        if shutdown.is_closing() {
            return Err(CommandError::retry("TRYAGAIN The server is stopping"));
        }
        consumers.push(consumer);
        stream.news.wake();
        Ok(())
    }
}

/// Starts the consumer thread if the change stream is enabled. It exits when the server closes its
/// connections at shutdown.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub(crate) fn start(server: &Arc<Server>) -> std::io::Result<Option<JoinHandle<()>>> {
    let Some(stream) = server.data.change_stream().cloned() else { return Ok(None) };
    let server = Arc::clone(server);
    let builder = std::thread::Builder::new().name("aryavarth-changes".to_owned());
    builder.spawn(move || run(&server, &stream)).map(Some)
}

fn run(server: &Arc<Server>, stream: &ChangeStream) {
    let mut waiting: Vec<ChangeConsumer> = Vec::new();
    let progress = Arc::<Progress>::default();
    let watched = Arc::downgrade(&progress);
    let commit_polls = Data::commit_wait_heartbeat();
    server.watchdog.watch(Activity::Changes, move || {
        Some(watched.upgrade()?.sample()? + commit_polls.load(Ordering::Relaxed))
    });
    loop {
        progress.advance();
        let is_last = server.data.shutdown_signal().is_closing();
        waiting.append(&mut server.consumers.0.lock());
        if !waiting.is_empty() {
            stream.news.wake_on_next_commit();
        }
        waiting.retain_mut(|consumer| {
            progress.advance();
            serve(server, stream, consumer) == Served::Waiting
        });
        if is_last {
            return;
        }
        if expired_keys::propagate_expirations(&server.data, &server.notifier) {
            stream.news.wake();
        }
        if !waiting.is_empty() {
            std::thread::sleep(PAUSE);
        }
        let now = clock::monotonic_now();
        let left = waiting.iter().filter_map(|it| Some(it.until?.saturating_sub(now)));
        stream.news.wait(left.fold(TICK, Duration::min));
    }
}

#[derive(PartialEq, Eq)]
enum Served {
    Answered,
    Waiting,
}

fn serve(server: &Arc<Server>, stream: &ChangeStream, consumer: &mut ChangeConsumer) -> Served {
    if server.clients.get(consumer.recipient.client).is_none() {
        return Served::Answered;
    }
    let is_over = consumer.until.is_some_and(|until| clock::monotonic_now() >= until)
        || server.data.shutdown_signal().is_closing();
    let page = match read(server.cluster.as_deref(), stream, &consumer.query).transpose() {
        Some(Ok(page)) if page.changes.is_empty() && !is_over => {
            consumer.query.start = ChangeQueryStart::After(page.position);
            if page.has_more {
                stream.news.wake();
            }
            return Served::Waiting;
        }
        Some(page) => page,
        None => match initialize_change_stream(&server.data, consumer.query.shard) {
            Ok(_) if !server.data.shutdown_signal().is_closing() => return Served::Waiting,
            begun => begun.and(Err(NOT_LED)),
        },
    };
    let write = consumer.reply;
    let job = |_: &Arc<Server>, reply: &mut Reply<'_>| -> CommandResult {
        page.map(|page| write(&page, reply))
    };
    consumer.recipient.run_and_reply(server, job, None);
    Served::Answered
}

fn read(
    cluster: Option<&ClusterHandle>,
    stream: &ChangeStream,
    query: &ChangeQuery,
) -> Result<Option<ChangePage>, CommandError> {
    let term = |shard: ShardId| match cluster {
        Some(cluster) => cluster.shards.get(shard).lease().map(|it| Some(it.term)).ok_or(NOT_LED),
        None => Ok(None),
    };
    let before = term(query.shard)?;
    let page = stream.read(query);
    // Discard the result if leadership changed during the read. This node may have been a follower
    // in the meantime, and a follower's change stream can be incomplete or be replaced by a
    // snapshot.
    if term(query.shard)? != before {
        return Err(NOT_LED);
    }
    page.map_err(|error| match error {
        ReadError::Store(error) => error.into(),
        error => CommandError::new(error.to_string()),
    })
}

/// Commits an initial record to a shard's change stream, so that consumers have a valid starting
/// position.
///
/// Returns `false` without committing if all keys are locked, as they are during `SWAPDB`. In
/// either case, a subsequent commit wakes the consumer thread.
pub(crate) fn initialize_change_stream(data: &Data, shard: ShardId) -> Result<bool, CommandError> {
    let mut state = data.lock_queue(QueueId::from_shard(shard));
    if state.locks().are_all_keys_locked() {
        return Ok(false);
    }
    if !data.prepare_write_if_leader(&mut state) {
        return Err(NOT_LED);
    }
    BookkeepingBatch::propose(data, state, |state| state.propose_change_stream_head(Vec::new()))
        .commit(data)?;
    Ok(true)
}
