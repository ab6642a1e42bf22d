//! Sends this node's own requests to the shard leaders, and retries those that had no effect.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_node::ClusterHandle;
use aryavarth_resp::{Command, ReplyDecoder, Value};
use aryavarth_topology::{Database, ShardSlots};
use tokio::task::JoinSet;

use crate::proxy::{ForwardedRequests, RetrySafety, forward_blocking};
use crate::rdb_files::first_error;
use crate::server::Server;

/// How long to keep retrying requests without any of them succeeding.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long this node waits for outstanding replies after losing its `WritePermit`. The next node
/// to get the permit delays its first write for longer than this timeout.
const LAST_WAIT: Duration = Duration::from_millis(500);

/// The permission of this node to write to all shards. At most one node holds it at a time.
pub(crate) trait WritePermit {
    /// Checks that this node may write now.
    ///
    /// # Errors
    /// Returns the reason if it may not.
    fn check(&self) -> Result<(), String>;

    /// Returns whether the permission to write has ended, in which case this node should stop
    /// retrying.
    fn has_ended(&self) -> bool;
}

pub(crate) struct ShardLeaders<'s> {
    server: &'s Arc<Server>,
    pub(super) cluster: &'s ClusterHandle,
    duty: Box<dyn WritePermit + 's>,
}

impl<'s> ShardLeaders<'s> {
    /// Creates a handle for reaching the shard leaders, or returns `None` if the server is not part
    /// of a sharded cluster.
    pub fn for_server(
        server: &'s Arc<Server>,
        duty: impl WritePermit + 's,
    ) -> Option<ShardLeaders<'s>> {
        let cluster = server.cluster.as_deref().filter(|_| server.data.is_sharded())?;
        Some(ShardLeaders { server, cluster, duty: Box::new(duty) })
    }

    /// Sends `command` to each leader with its [`ShardSlots`] appended as arguments, retrying until
    /// every slot is covered.
    ///
    /// # Errors
    /// Returns the last rejection if this node loses its permission to write, or if no leader
    /// accepts the command within the timeout.
    pub fn send_to_each_leader(&self, command: &Command, database: Database) -> io::Result<()> {
        let mut done = Vec::new();
        let mut deadline = clock::monotonic_now() + TIMEOUT;
        loop {
            let replies = self.ask_others(command, database, &done, RetrySafety::Twice)?;
            if replies.is_empty() {
                return Ok(());
            }
            for (shards, reply) in replies {
                match first_error(&reply) {
                    Some(why) => self.wait_before_retry(deadline, why)?,
                    None => {
                        done.extend(shards);
                        deadline = clock::monotonic_now() + TIMEOUT;
                    }
                }
            }
        }
    }

    /// Sends a read to each leader once, as
    /// [`send_to_each_leader`](ShardLeaders::send_to_each_leader) does. Returns their replies.
    pub fn query_each_leader_once(
        &self,
        command: &Command,
        database: Database,
    ) -> io::Result<Vec<Value>> {
        let replies = self.ask_others(command, database, &[], RetrySafety::None)?;
        Ok(replies.into_iter().map(|(_, reply)| reply).collect())
    }

    /// Sends `command` to the leaders of the shards that are not in `done`. Returns each leader's
    /// shards together with its reply.
    fn ask_others(
        &self,
        command: &Command,
        database: Database,
        done: &[ShardSlots],
        harm: RetrySafety,
    ) -> io::Result<Vec<(Vec<ShardSlots>, Value)>> {
        let view = self.cluster.views.latest_view();
        let map = self.cluster.shards.slots().shard_map();
        let map = map.ok_or_else(|| io::Error::other("the shards are not known yet"))?;
        let mut by_leader: BTreeMap<_, Vec<ShardSlots>> = BTreeMap::new();
        for shard in ShardSlots::all(map).filter(|it| !done.contains(it)) {
            by_leader.entry(view.leaders.get(&shard.shard)).or_default().push(shard);
        }
        if by_leader.is_empty() {
            return Ok(Vec::new());
        }
        let requests = by_leader.values().map(|shards| {
            let request = shards.iter().fold(command.clone(), |it, of| it.arg(of.to_string()));
            let requests = ForwardedRequests::from_node(database, harm, request.to_resp_bytes());
            forward_blocking(Arc::clone(self.server), shards[0].shard, requests)
        });
        let replies = self.send_concurrently(requests)?;
        Ok(by_leader.into_values().zip(replies).collect())
    }

    /// Sends all requests concurrently and returns their replies in order.
    pub(super) fn send_concurrently<F: Future<Output = Vec<u8>> + Send + 'static>(
        &self,
        requests: impl Iterator<Item = F>,
    ) -> io::Result<Vec<Value>> {
        let deadline = clock::monotonic_now() + TIMEOUT;
        while let Err(why) = self.duty.check() {
            self.wait_before_retry(deadline, why)?;
        }
        let mut tasks = JoinSet::new();
        for (number, request) in requests.enumerate() {
            tasks.spawn_on(async move { (number, request.await) }, &self.cluster.runtime);
        }
        let mut replies = vec![Value::Null; tasks.len()];
        let mut last_chance = None;
        while !tasks.is_empty() {
            let next = async { tokio::time::timeout(RETRY_DELAY, tasks.join_next()).await };
            if let Ok(Some(joined)) = self.cluster.runtime.block_on(next) {
                let (number, bytes) = joined.map_err(io::Error::other)?;
                // This buffer was allocated by another thread but will be freed by this one. Charge
                // it to this thread first, so that freeing it does not make the thread's memory
                // usage look too low.
                aryavarth_base::heap::charge_to_current_thread(bytes.capacity());
                replies[number] = ReplyDecoder::default().read(&mut &bytes[..])?;
            } else if self.duty.has_ended()
                && *last_chance.get_or_insert(clock::monotonic_now() + LAST_WAIT)
                    < clock::monotonic_now()
            {
                return Err(io::Error::other(
                    "this node has stopped waiting for the other leaders",
                ));
            }
        }
        Ok(replies)
    }

    /// Waits before the next attempt. Fails with `error_message` if the deadline has passed or this
    /// node has lost its permission to write.
    pub(super) fn wait_before_retry(
        &self,
        deadline: Duration,
        error_message: String,
    ) -> io::Result<()> {
        std::thread::sleep(RETRY_DELAY);
        match self.duty.has_ended() || clock::monotonic_now() >= deadline {
            true => Err(io::Error::other(error_message)),
            false => Ok(()),
        }
    }
}
