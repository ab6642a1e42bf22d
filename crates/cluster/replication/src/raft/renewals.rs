//! Batched heartbeats for idle groups. One request lists many shards, and the response contains one
//! acceptance bit for each.
//!
//! Every request is self-contained, so it can be lost, delayed or duplicated like any heartbeat. If
//! a follower rejects a renewal, the leader wakes up and sends ordinary heartbeats.

use std::time::Duration;

use aryavarth_raft::{LeaseRenewal, Time};

use crate::entry_log::{EntryId, ShardId};
use crate::network::listener::{ActiveReplicas, PeerService};
use crate::network::wire;
use crate::proto::{self, answer, request};
use crate::raft::idle::IdleGroups;
use crate::raft::replica::NodeContext;
use crate::raft::timing::Timing;
use crate::runtime::BootInstant;
use crate::security::identity::NodeId;

/// Maximum number of renewals per request, which is the width of the bitmask in the response.
const MAX_RENEWALS_PER_REQUEST: usize = u64::BITS as usize;
/// Once a follower has been unresponsive for this many lease periods, its reported status stays the
/// same however long the silence lasts.
const NOTABLE_LEASES: u32 = 8;

/// Sends the lease renewals for all idle groups that this node leads.
#[derive(Clone)]
pub(crate) struct LeaseRenewer {
    node: NodeId,
    pub timing: Timing,
    pub served: ActiveReplicas,
    pub idle: IdleGroups,
}

impl LeaseRenewer {
    pub fn new(context: &NodeContext, replicas: &ActiveReplicas) -> LeaseRenewer {
        let node = context.node;
        let timing = context.timing;
        LeaseRenewer { node, timing, served: replicas.clone(), idle: context.idle.clone() }
    }

    pub fn send_all(&self) {
        let sent = Time::from(BootInstant::now());
        let lease = self.timing.lease_duration();
        for (to, due) in self.idle.due_renewals(sent, lease / 2..lease * NOTABLE_LEASES) {
            let peer = due.iter().find_map(|(shard, _)| self.served.get(*shard)?.peer(to));
            let Some(peer) = peer else { continue };
            for groups in due.chunks(MAX_RENEWALS_PER_REQUEST).map(<[_]>::to_vec) {
                let request = self.request(&groups);
                let renewer = self.clone();
                let on_answer = move |answer: Option<proto::Answer>| {
                    if let Some(answer) = answer {
                        renewer.handle_response(to, &groups, sent, &answer);
                    }
                };
                peer.urgent.send(request, Box::new(on_answer));
            }
        }
    }

    fn request(&self, groups: &[(ShardId, EntryId)]) -> proto::Request {
        let renewals = proto::Renewals {
            shards: groups.iter().map(|(shard, _)| shard.0.into()).collect(),
            terms: groups.iter().map(|(_, last)| last.term.0).collect(),
            indexes: groups.iter().map(|(_, last)| last.index.0).collect(),
        };
        proto::Request {
            from: self.node.0,
            lease_ms: self.timing.lease_duration().as_millis() as u32,
            body: Some(request::Body::Renewals(renewals)),
            ..proto::Request::default()
        }
    }

    fn handle_response(
        &self,
        from: NodeId,
        groups: &[(ShardId, EntryId)],
        sent: Time,
        answer: &proto::Answer,
    ) {
        let accepted = if let Some(answer::Body::Renewed(bits)) = answer.body { bits } else { 0 };
        let now = BootInstant::now().into();
        self.idle.record_disk_report(from, wire::decode_disk_report(answer));
        for (place, &(shard, last)) in groups.iter().enumerate() {
            let is_accepted = accepted & (1 << place) != 0;
            if is_accepted && self.idle.record_renewal_ack((shard, last), from, sent, now) {
                continue;
            }
            let Some(replica) = self.served.get(shard) else { continue };
            let _ = replica.step(|state| match is_accepted {
                true => state.raft.record_renewal_ack(from, last, sent),
                false => state.raft.heartbeat(),
            });
        }
    }
}

impl PeerService {
    /// Processes a batch of lease renewals and returns a bitmask of those that were accepted.
    pub fn renew_leases(&self, request: &proto::Request, renewals: &proto::Renewals) -> u64 {
        let leader = NodeId(request.from);
        let lease = Duration::from_millis(request.lease_ms.into());
        if self.identity_headers.roster.is_excluded(leader) {
            return 0;
        }
        let now = BootInstant::now().into();
        let accepts = |((shard, term), index): ((&u32, &u64), &u64)| {
            let renewal = LeaseRenewal { leader, lease, last: EntryId::new(*term, *index) };
            PeerService::parse_shard_id(*shard).is_some_and(|shard| {
                self.idle.renew_lease(shard, renewal, now)
                    || self
                        .served
                        .get(shard)
                        .is_some_and(|replica| replica.accept_lease_renewal(renewal))
            })
        };
        let all = renewals
            .shards
            .iter()
            .zip(&renewals.terms)
            .zip(&renewals.indexes)
            .take(MAX_RENEWALS_PER_REQUEST);
        all.map(accepts).enumerate().map(|(place, accepted)| u64::from(accepted) << place).sum()
    }
}
