//! Forwards commands to other nodes, for clients without cluster support (`routing = "forward"`).
//!
//! ```text
//!  single-shard command           sent to the shard's leader; HIMPORT SET includes its fieldset
//!  MULTI … EXEC                   sent to the shard's leader in one message
//!  WATCH                          sent to the shard's leader, which watches the keys until EXEC
//!  MGET DEL UNLINK EXISTS TOUCH   split by shard; the leaders' replies are merged
//!  KEYS SCAN DBSIZE FLUSHALL …    sent to the leaders of all shards
//!  other multi-shard commands     rejected, because they could not run atomically
//! ```

use std::sync::Arc;

use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{CommandSpec, SpecialCommand};
use aryavarth_connections::stats::TimedRequestKind;
use aryavarth_resp::{Args, Command as Words, OwnedRequest};
use aryavarth_topology::{ShardId, Slot, SlotOwners};
use aryavarth_write_path::QueueId;

use super::evaluate::ConnectionAction;
use super::route::RoutedRequest;
use super::wait::WaitCondition;
use crate::command::RegisteredCommand;
use crate::proxy::keyspace::{KeyspaceCommand, KeyspaceRequest};
use crate::proxy::scatter::{ReplyAggregation, ShardKeyGroup, scatter_gather};
use crate::proxy::watch::{ExistingWatchState, forward_watch, forward_watched_transaction};
use crate::proxy::{ForwardedRequests, RetrySafety, forward, forward_blocking};
use crate::run::timing::classify_request;
use crate::scripting::Scripting;

/// Describes how a command is distributed across several shards.
pub(crate) enum Fanout {
    Keys(Vec<ShardKeyGroup>),
    AllShards(KeyspaceCommand),
}

/// Returns how to combine the per-shard replies, based on the command's Redis Cluster tips, or
/// `None` if the command cannot be split.
fn joining(spec: &RegisteredCommand) -> Option<ReplyAggregation> {
    match spec.tips {
        ["request_policy:multi_shard"] => Some(ReplyAggregation::List),
        ["request_policy:multi_shard", "response_policy:agg_sum"] => Some(ReplyAggregation::Sum),
        _ => None,
    }
}

/// Groups a command's keys by shard. Returns `None` if the command cannot be split.
pub(crate) fn split_by_shard(
    spec: &'static RegisteredCommand,
    args: Args<'_>,
    slots: &SlotOwners,
) -> Option<Vec<ShardKeyGroup>> {
    joining(spec)?;
    let mut parts: Vec<ShardKeyGroup> = Vec::new();
    for (place, key) in spec.key_indexes(&args).enumerate() {
        let shard = slots.owner_of(Slot::for_key(&args[key]));
        match parts.iter_mut().find(|part| part.shard == shard) {
            Some(part) => part.places.push(place),
            None => parts.push(ShardKeyGroup { shard, places: vec![place] }),
        }
    }
    Some(parts)
}

impl RoutedRequest<'_, '_> {
    /// Forwards a command to the leader of a shard. The client gets the reply once the leader has
    /// answered.
    pub(crate) fn forward(&mut self, shard: ShardId) -> ConnectionAction {
        let kind = classify_request(self.session, self.spec);
        let mut forwarded =
            self.on_behalf_of_client(&portable(&self.server.scripting, self.spec, self.args));
        if self.spec.special == SpecialCommand::Exec {
            let queue = self.session.end_transaction().unwrap_or_default();
            let queued = queue.commands().map(|(spec, queued)| {
                portable(&self.server.scripting, spec, queued).to_resp_bytes()
            });
            forwarded = forwarded.with_queued_commands(queued);
        }
        if self.spec.special == SpecialCommand::HimportSet
            && let Some(fieldset) = self.args.get(3).and_then(|name| self.session.fieldset(name))
        {
            // Send the fieldset along with the command, because only this node knows the fieldsets
            // that the client has prepared.
            forwarded = forwarded.prepend_requests([fieldset
                .preparation_request()
                .iter()
                .collect::<Words>()
                .to_resp_bytes()]);
        }
        if self.spec.waits_for_keys() {
            return self.forward_waiting(shard, forwarded);
        }
        let awaited = self.turn.current_request_timing(self.session, kind);
        self.session.begin_forwarding(awaited);
        let server = Arc::clone(self.server);
        match self.spec.special {
            SpecialCommand::Watch => {
                let earlier = match self.session.watched_keys().take_remote_watch() {
                    Some(ticket) => ExistingWatchState::Parked(ticket),
                    None if self.session.watched_keys().is_empty() => ExistingWatchState::Nothing,
                    None => ExistingWatchState::Lost,
                };
                let remote = self
                    .session
                    .register_remote_watch(self.args.starting_at(1), QueueId::from_shard(shard));
                self.reply_later(forward_watch(server, shard, forwarded, (earlier, remote)))
            }
            SpecialCommand::Exec if !self.session.watched_keys().is_empty() => {
                let ticket = self.session.watched_keys().take_remote_watch();
                self.turn.unwatch(self.session);
                self.reply_later(forward_watched_transaction(server, shard, forwarded, ticket))
            }
            // Abandon the read if the client disconnects. The leader cancels a long read once this
            // node stops waiting for it.
            _ if kind == Some(TimedRequestKind::Read) => {
                self.reply_unless_disconnected(forward(server, shard, forwarded))
            }
            _ => self.reply_later(forward(server, shard, forwarded)),
        }
    }

    /// Forwards a blocking command, which may wait until one of its keys is written or its client
    /// disconnects.
    fn forward_waiting(&self, shard: ShardId, forwarded: ForwardedRequests) -> ConnectionAction {
        self.reply_unless_disconnected(forward_blocking(Arc::clone(self.server), shard, forwarded));
        ConnectionAction::Blocked(WaitCondition::Leader)
    }

    fn reply_unless_disconnected(
        &self,
        answer: impl Future<Output = Vec<u8>> + Send + 'static,
    ) -> ConnectionAction {
        let client = Arc::clone(self.session.client());
        self.reply_later(async move {
            tokio::select! {
                reply = answer => reply,
                () = client.wait_until_closed() => Vec::new(),
            }
        })
    }

    fn ask_all_shards(&mut self, command: KeyspaceCommand) -> ConnectionAction {
        let forwarded = self.on_behalf_of_client(&self.args.iter().collect());
        let words = OwnedRequest::from_args(self.args);
        let answer = KeyspaceRequest::run(Arc::clone(self.server), command, words, forwarded);
        let awaited = self
            .turn
            .current_request_timing(self.session, classify_request(self.session, self.spec));
        self.session.begin_forwarding(awaited);
        match command {
            // A flush must run to completion on all shards even if the client disconnects.
            KeyspaceCommand::Flush => self.reply_later(answer),
            _ => self.reply_unless_disconnected(answer),
        }
    }

    /// Sends each part of a command to the leader of its shard, and combines the replies.
    pub(crate) fn scatter(&mut self, fanout: Fanout) -> ConnectionAction {
        let parts = match fanout {
            Fanout::Keys(parts) => parts,
            Fanout::AllShards(command) => return self.ask_all_shards(command),
        };
        let keys: Vec<usize> = self.spec.key_indexes(&self.args).collect();
        let request = |part: ShardKeyGroup| {
            let own = part.places.iter().filter_map(|place| self.args.get(keys[*place]));
            (self.on_behalf_of_client(&self.args.iter().take(1).chain(own).collect()), part)
        };
        let forwarded = parts.into_iter().map(request).collect();
        let protocol = self.session.protocol();
        let server = Arc::clone(self.server);
        let joining = joining(self.spec).unwrap_or(ReplyAggregation::Sum);
        let awaited = self
            .turn
            .current_request_timing(self.session, classify_request(self.session, self.spec));
        self.session.begin_forwarding(awaited);
        self.reply_later(scatter_gather(server, forwarded, joining, protocol))
    }

    /// Wraps `request` for forwarding, together with this client's user, protocol version and
    /// selected database.
    fn on_behalf_of_client(&self, request: &Words) -> ForwardedRequests {
        let harm = if self.spec.flags.contains(Flags::READONLY) {
            RetrySafety::None
        } else {
            RetrySafety::Twice
        };
        let user = self.session.user();
        let session = &*self.session;
        ForwardedRequests::from_client(
            user.name(),
            session.protocol(),
            session.database(),
            harm,
            request.to_resp_bytes(),
        )
    }

    fn reply_later(
        &self,
        reply: impl Future<Output = Vec<u8>> + Send + 'static,
    ) -> ConnectionAction {
        if let Some(cluster) = &self.server.cluster {
            self.server.jobs.reply_from_task(
                &cluster.runtime,
                self.turn.worker(),
                self.session,
                reply,
            );
        }
        ConnectionAction::Blocked(WaitCondition::Job)
    }
}

/// Rewrites a request so that another node can run it. `EVALSHA` becomes `EVAL`, because each node
/// has its own script cache.
fn portable(scripting: &Scripting, spec: &CommandSpec, args: Args<'_>) -> Words {
    if spec.special != SpecialCommand::EvalSha {
        return args.iter().collect();
    }
    let name = if spec.flags.contains(Flags::READONLY) { "EVAL_RO" } else { "EVAL" };
    match args.get(1).and_then(|sha| scripting.find(sha)) {
        Some(script) => {
            let words = [name.as_bytes(), script.body()].into_iter();
            words.chain(args.iter().skip(2)).collect()
        }
        None => args.iter().collect(),
    }
}
