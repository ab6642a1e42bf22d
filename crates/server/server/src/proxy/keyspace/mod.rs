//! Runs a keyspace-wide command on the leaders of all shards, for a client that is not
//! cluster-aware.
//!
//! ```text
//!  group shards by leader ─▶ each leader runs the command on its shards ─▶ merge the replies
//!            ▲                              │ leadership changed during the command
//!            └──────────── retry ───────────┘
//! ```
//!
//! # Invariant
//! - A reply covers each slot exactly once. If that is not possible, the client gets an error.

mod combine;
mod scan;
pub(super) mod shards;

use std::collections::BTreeMap;
use std::sync::Arc;

use aryavarth_keyspace::RequestOrigin;
use aryavarth_keyspace::error::{CommandError, REPLY_TOO_LONG};
use aryavarth_node::Member;
use aryavarth_replication::Timeout;
use aryavarth_resp::{ErrorKind, OwnedRequest, Reply, cmd};
use aryavarth_topology::{Database, NodeId};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

pub(crate) use self::scan::is_cluster_cursor;
use self::shards::ShardWithSlots;
use super::client::{ForwardOutcome, LEADER_TIMEOUT, RETRY_DELAY, send_to_leader};
use super::requests::{CallPrecondition, ForwardedRequests, RetrySafety, encode};
use crate::server::Server;

/// This node stops waiting for a leader's reply after this many consecutive checks have found that
/// the leader was deposed.
const DEPOSED_CHECKS: u32 = 10;

const INCOMPLETE: CommandError =
    CommandError::text("CLUSTERDOWN The command needs all shards, and a leader does not answer");
const MALFORMED: CommandError = CommandError::text("ERR another node has sent a malformed reply");

/// A command that covers all shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyspaceCommand {
    Count,
    /// `INFO keyspace`
    Info,
    Keys,
    Scan,
    Random,
    Flush,
}

/// The reply of one leader.
struct PartReply {
    /// The number of hash slots that this reply covers.
    slots: u64,
    bytes: Bytes,
}

/// A client's keyspace-wide command that is being sent to all shard leaders.
pub(crate) struct KeyspaceRequest {
    server: Arc<Server>,
    member: Arc<Member>,
    forwarded: ForwardedRequests,
    /// When to give up retrying. This is set by the first failed attempt and cleared whenever
    /// progress is made.
    deadline: Option<Instant>,
}

impl KeyspaceRequest {
    /// Runs the command on all shards and returns the reply for the client. `words` holds the
    /// arguments of the request in `forwarded`.
    pub async fn run(
        server: Arc<Server>,
        command: KeyspaceCommand,
        words: OwnedRequest,
        forwarded: ForwardedRequests,
    ) -> Vec<u8> {
        let protocol = forwarded.protocol;
        let outcome = match server.cluster.as_deref().and_then(|it| it.member()).cloned() {
            Some(member) => {
                let mut request = KeyspaceRequest { server, member, forwarded, deadline: None };
                request.answer(command, &words).await
            }
            None => Err(INCOMPLETE),
        };
        outcome.unwrap_or_else(|error| {
            let mut bytes = Vec::new();
            Reply::new(&mut bytes, protocol).error(&error.to_string());
            bytes
        })
    }

    async fn answer(
        &mut self,
        command: KeyspaceCommand,
        words: &OwnedRequest,
    ) -> Result<Vec<u8>, CommandError> {
        let combine = match command {
            KeyspaceCommand::Scan => return self.scan(words.args()).await,
            KeyspaceCommand::Flush => return self.flush().await,
            KeyspaceCommand::Count => combine::sum_replies,
            KeyspaceCommand::Info => combine::merge_keyspace_info,
            KeyspaceCommand::Keys => combine::concat_lists,
            KeyspaceCommand::Random => combine::pick_random_key,
        };
        let parts = self.ask_all(self.forwarded.clone(), RetrySafety::None).await?;
        let protocol = self.forwarded.protocol;
        // Combine the replies on a blocking thread, because they may be many megabytes and this
        // thread also serves Raft.
        let combined = aryavarth_replication::run_blocking(move || combine(&parts, protocol)).await;
        combined.ok().flatten().ok_or(MALFORMED)
    }

    /// Flushes all shards. Nothing is deleted unless every shard has a reachable leader at the
    /// start.
    async fn flush(&mut self) -> Result<Vec<u8>, CommandError> {
        let probe = ForwardedRequests::from_node(
            Database::FIRST,
            RetrySafety::None,
            cmd("PING").to_resp_bytes(),
        );
        self.ask_all(probe, RetrySafety::None).await?;
        self.ask_all(self.forwarded.clone(), RetrySafety::Twice).await?;
        Ok(b"+OK\r\n".to_vec())
    }

    /// Sends the requests to the shard leaders, and retries until the replies cover every hash
    /// slot.
    async fn ask_all(
        &mut self,
        requests: ForwardedRequests,
        harm: RetrySafety,
    ) -> Result<Vec<PartReply>, CommandError> {
        let server = Arc::clone(&self.server);
        let mut charge = server.data.new_memory_charge(RequestOrigin::Client);
        let mut done: Vec<ShardWithSlots> = Vec::new();
        let mut parts = Vec::new();
        let mut may_have_run = false;
        loop {
            let leaders = self.leaders(&done)?;
            if leaders.is_empty() {
                return Ok(parts);
            }
            let answered = parts.len();
            let mut failure = None;
            let mut asked = FuturesUnordered::new();
            for (leader, shards) in leaders {
                let answer = self.ask_leader(leader, shards.clone(), requests.clone());
                asked.push(async move { (answer.await, shards) });
            }
            // Wait for all answers even after a failure, so that no keys are deleted after the
            // client has received its reply.
            while let Some((answer, shards)) = asked.next().await {
                match answer {
                    ForwardOutcome::Replies(bytes) if bytes.starts_with(b"-") => {
                        may_have_run |=
                            ErrorKind::from_reply(&bytes) == Some(ErrorKind::OutcomeUnknown);
                        failure = Some(error_of(&bytes));
                    }
                    ForwardOutcome::Replies(bytes) if !charge.try_charge(bytes.len()) => {
                        may_have_run = true;
                        failure = Some(REPLY_TOO_LONG);
                    }
                    ForwardOutcome::Replies(bytes) => {
                        may_have_run = true;
                        let slots = shards.iter().map(ShardWithSlots::slot_count).sum();
                        parts.push(PartReply { slots, bytes });
                        done.extend(shards);
                    }
                    // Do not retry a flush that received no reply. The first attempt may still run
                    // later, and would then delete keys that were written after the retry.
                    ForwardOutcome::Missing if harm == RetrySafety::Twice => {
                        may_have_run = true;
                        failure = Some(INCOMPLETE);
                    }
                    ForwardOutcome::Retry(_) => may_have_run = true,
                    ForwardOutcome::Missing | ForwardOutcome::NotReached => {}
                }
            }
            drop(asked);
            done.sort_unstable();
            if parts.len() > answered {
                self.deadline = None;
            } else if failure.is_none() {
                failure = self.pause().await.err();
            }
            match failure {
                Some(error) if harm == RetrySafety::Twice && may_have_run => {
                    let text = format!("UNKNOWN Outcome unknown: some keys may remain: {error}");
                    return Err(CommandError::new(text));
                }
                Some(error) => return Err(error),
                None => {}
            }
        }
    }

    /// Groups the remaining shards by their known leader. `done` is the sorted list of shards that
    /// have already been processed, whose slots are skipped.
    fn leaders(
        &self,
        done: &[ShardWithSlots],
    ) -> Result<BTreeMap<Option<NodeId>, Vec<ShardWithSlots>>, CommandError> {
        let cluster = self.server.cluster.as_deref().ok_or(INCOMPLETE)?;
        let map = cluster.shards.slots().shard_map().ok_or(INCOMPLETE)?;
        let view = cluster.views.latest_view();
        let mut leaders: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for named in ShardWithSlots::all(map).filter(|it| !it.is_covered_by(done)) {
            leaders.entry(view.leaders.get(&named.id()).copied()).or_default().push(named);
        }
        Ok(leaders)
    }

    async fn ask_leader(
        &self,
        leader: Option<NodeId>,
        shards: Vec<ShardWithSlots>,
        requests: ForwardedRequests,
    ) -> ForwardOutcome {
        let Some(leader) = leader else { return ForwardOutcome::NotReached };
        let body =
            encode(&requests.with_precondition(CallPrecondition::Leads(shards.clone()))).into();
        // There is no fixed timeout, because the run time depends on the number of keys.
        let answer = tokio::select! {
            biased;
            answer = send_to_leader(&self.server, &self.member, leader, &body, Timeout::NEVER) => answer,
            () = self.await_deposed(leader, &shards) => ForwardOutcome::Missing,
        };
        match answer {
            // The error text can be trusted here, because these replies never come from a script.
            ForwardOutcome::Replies(bytes)
                if ErrorKind::from_reply(&bytes) == Some(ErrorKind::TryAgain) =>
            {
                ForwardOutcome::Retry(String::new())
            }
            answer => answer,
        }
    }

    /// Waits until `leader` has lost the leadership of one of `shards`, for example because the
    /// node has frozen, and then for a further grace period.
    async fn await_deposed(&self, leader: NodeId, shards: &[ShardWithSlots]) {
        let Some(cluster) = self.server.cluster.as_deref() else { return };
        let leads = || {
            let view = cluster.views.latest_view();
            let mut ids = shards.iter().map(ShardWithSlots::id);
            ids.all(|id| view.leaders.get(&id) == Some(&leader) && view.has_reachable_quorum(id))
        };
        let interval = self.member.timing().scale(LEADER_TIMEOUT) / DEPOSED_CHECKS;
        let mut failed = 0;
        while failed < DEPOSED_CHECKS {
            tokio::time::sleep(interval).await;
            failed = if leads() { 0 } else { failed + 1 };
        }
    }

    /// Waits before the next attempt, or fails if the deadline has passed or the server is shutting
    /// down.
    async fn pause(&mut self) -> Result<(), CommandError> {
        let timeout = self.member.timing().scale(LEADER_TIMEOUT);
        let deadline = *self.deadline.get_or_insert(Instant::now() + timeout);
        if Instant::now() >= deadline || self.server.data.shutdown_signal().is_closing() {
            return Err(INCOMPLETE);
        }
        tokio::time::sleep(RETRY_DELAY).await;
        Ok(())
    }
}

fn error_of(reply: &[u8]) -> CommandError {
    CommandError::new(String::from_utf8_lossy(reply[1..].trim_ascii_end()).into_owned())
}
