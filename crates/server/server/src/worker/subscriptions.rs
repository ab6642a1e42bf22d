//! Cancels subscriptions that are no longer valid on this node, because the user has lost
//! permissions or the shard has moved.
//!
//! A client can have a million subscriptions, so the check is incremental and runs for about one
//! [`STEP`] per round.

use aryavarth_acl::AclStore;
use aryavarth_base::clock;
use aryavarth_connections::clients::{Subscription, SubscriptionKind};
use aryavarth_connections::notify::Notifier;
use aryavarth_node::ServingStatus;
use aryavarth_resp::Reply;
use aryavarth_topology::Slot;

use super::STEP;
use super::connection::Connection;
use super::connections::Connections;
use crate::command::pubsub::write_subscription_reply;
use crate::server::Server;

/// Maximum number of subscriptions checked between two clock reads.
const AT_ONCE: usize = 64;

/// The subscriptions that a worker has yet to check.
#[derive(Debug, Default)]
pub(super) struct SubscriptionCheckPass {
    /// The ACL generation against which permissions were last checked.
    generation: u64,
    /// Whether the ACL rules have changed. If so, this pass must check the permissions for each
    /// subscription in addition to shard leadership.
    has_new_rules: bool,
    /// The connections that have not been fully checked yet.
    tokens: Vec<usize>,
    /// The most recently checked subscription of the connection currently being checked, which is
    /// the last one in `tokens`.
    last: Option<Subscription>,
}

impl SubscriptionCheckPass {
    pub fn is_finished(&self) -> bool {
        self.tokens.is_empty()
    }

    /// Starts revalidating the clients' subscriptions if permissions have changed or shards may
    /// have moved.
    pub fn begin_if_needed(&mut self, connections: &Connections) {
        let server = &connections.server;
        let generation = server.acl.generation();
        let has_new_rules = self.generation != generation;
        let has_shard_channels =
            server.data.is_sharded() && server.notifier.registry().len(SubscriptionKind::Shard) > 0;
        let is_due = has_shard_channels && self.is_finished();
        if !has_new_rules && !is_due {
            return;
        }
        let receivers =
            connections.slab.iter().filter(|(_, it)| it.session.receives_push_messages());
        let tokens = receivers.map(|(token, _)| token).collect();
        *self = SubscriptionCheckPass { generation, has_new_rules, tokens, last: None };
    }

    /// Schedules a check of a connection's subscriptions. The connection may have missed an earlier
    /// check while a transaction was holding its subscriptions.
    pub fn add(&mut self, token: usize) {
        self.has_new_rules = true;
        self.tokens.insert(0, token);
    }

    /// Continues checking subscriptions for one time slice.
    pub fn advance(&mut self, connections: &mut Connections) {
        if self.is_finished() {
            return;
        }
        let begun = clock::monotonic_now();
        while let Some(token) = self.tokens.last().copied() {
            self.last = self.check_some(connections, token);
            if self.last.is_none() {
                self.tokens.pop();
            }
            if clock::monotonic_now().saturating_sub(begun) >= STEP {
                return;
            }
        }
    }

    /// Checks the next batch of a connection's subscriptions. If more may remain, returns the last
    /// subscription checked, so that the next call can resume after it.
    fn check_some(&self, connections: &mut Connections, token: usize) -> Option<Subscription> {
        let connection = connections.slab.get_mut(token)?;
        let subscriptions = connection.session.subscriptions()?;
        let mut next: Vec<Subscription> =
            subscriptions.iter_after(self.last.as_ref()).take(AT_ONCE).collect();
        if self.has_new_rules && !may_receive(&connections.server.acl, connection, &next) {
            connection.mark_for_close("permissions for its channels were withdrawn");
            connections.mark_ready(token);
            return None;
        }
        for (kind, name) in &next {
            if *kind == SubscriptionKind::Shard && is_led_elsewhere(&connections.server, name) {
                connections.append_output(token, |server, it| {
                    end_moved_subscription(&server.notifier, it, name)
                });
            }
        }
        if next.len() < AT_ONCE { None } else { next.pop() }
    }
}

/// Unsubscribes a client from a shard channel that another node now leads. The client must
/// resubscribe there.
fn end_moved_subscription(notifier: &Notifier, connection: &mut Connection, name: &[u8]) {
    let session = &mut connection.session;
    let left = notifier.unsubscribe(session, SubscriptionKind::Shard, name);
    let mut reply = Reply::new(connection.output.buffer(), session.protocol());
    write_subscription_reply(&mut reply, "sunsubscribe", Some(name), left);
}

/// Returns whether the user is still permitted to have these subscriptions.
fn may_receive(
    acl: &AclStore,
    connection: &mut Connection,
    subscriptions: &[Subscription],
) -> bool {
    // If the user has been deleted, do nothing here, because a separate check closes that user's
    // connections.
    let Some(user) = connection.session.refresh_user(acl) else { return true };
    let is_allowed = |(kind, name): &Subscription| {
        user.permits_channel(name, *kind == SubscriptionKind::Pattern)
    };
    user.is_unrestricted() || subscriptions.iter().all(is_allowed)
}

fn is_led_elsewhere(server: &Server, channel: &[u8]) -> bool {
    let Some(cluster) = server.sharded_cluster() else {
        return false;
    };
    let Some(shard) = cluster.shards.slots().shard_of(Slot::for_key(channel)) else { return false };
    matches!(
        cluster.shards.get(shard).serving_status(),
        ServingStatus::Elsewhere(_) | ServingStatus::Absent
    )
}
