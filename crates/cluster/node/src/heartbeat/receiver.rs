//! Processes heartbeats from other nodes and the responses to this node's own heartbeats.

use std::collections::BTreeMap;

use aryavarth_replication::Timeout;
use aryavarth_topology::{NodeId, ShardId, Topology};
use tokio::time::Instant;

use crate::error::NodeError;
use crate::heartbeat::service::HeartbeatService;
use crate::heartbeat::{failure_detector, leads_a_move, removal_notice};
use crate::knowledge::last_seen::HeartbeatOutcome;
use crate::knowledge::{KnownClusterState, is_meta_voter, relay};
use crate::messages::addresses::{AddressClaim, ClaimVerdict};
use crate::messages::{Heartbeat, HeartbeatResponse, ViewDigests};
use crate::timeouts::FAILURE_TIMEOUT;

/// How long after startup it may take a node to discover that it holds committed entries that the
/// current leaders lack.
const CONTRADICTION_TIMEOUT: Timeout = Timeout::from_secs(5);

/// The minimum interval that a voter of the meta group asks other nodes to leave between
/// heartbeats. Only the group's leader needs to receive them more often.
const PAUSE: Timeout = Timeout::from_millis(400);

/// Records a heartbeat and returns a response with this node's view of the cluster.
pub(crate) fn receive_heartbeat(
    service: &HeartbeatService,
    from: NodeId,
    heartbeat: Heartbeat,
) -> HeartbeatResponse {
    let digests = heartbeat.digests;
    let clock = heartbeat.clock;
    let is_served = heartbeat.reaches_meta_leader && !service.meta.is_local_leader();
    let epoch = if is_served { u64::MAX } else { heartbeat.epoch };
    let run = heartbeat.run;
    let synced = heartbeat.synced;
    let may_be_outdated = may_be_outdated(service, heartbeat.meta_term);
    let overdue = heartbeat.overdue.clone();
    let lacks_summary = heartbeat.lacks_summary;
    let mut synced_before = 0;
    let leaders = heartbeat.led.iter().map(|led| (ShardId(led.shard), led.term, from));
    let leaders: Vec<_> = leaders.collect();
    let peer = heartbeat.peer.clone();
    let sentinel = heartbeat.sentinel.clone();
    let mut known = service.knowledge.lock();
    let noted = known.topology.as_ref().and_then(|topology| topology.node(from)).cloned();
    // Run the failure detector only for urgent heartbeats, because checking all nodes and shards
    // every time is too expensive in a large cluster.
    let is_urgent = from == service.knowledge.id()
        || heartbeat.leaving
        || !known.is_reachable(from)
        || known.silent_nodes.contains(&from)
        || leaders.iter().any(|(shard, ..)| known.leaderless.contains_key(shard));
    let is_awaited = leads_a_move(known.topology.as_deref(), &heartbeat.led);
    let mut end = removal_notice(&known, service.knowledge.id(), from, heartbeat.keys > 0);
    let taken = match end {
        None => known.last_seen.record_heartbeat(
            from,
            heartbeat,
            Instant::now(),
            service.knowledge.timing().scale(FAILURE_TIMEOUT),
        ),
        Some(_) => HeartbeatOutcome::Ignored,
    };
    let is_copied = known.last_seen.has_duplicate_process(from);
    if is_urgent && failure_detector::update_reachability(&service.knowledge, &mut known) {
        service.knowledge.publish(&known);
    }
    drop(known);
    if is_copied {
        service.rollback.positions().forget_restarts(from);
    }
    match taken {
        HeartbeatOutcome::Newest => {
            if from != service.knowledge.id() {
                service.addresses.record_contact(from);
                service.shared_clock.record_heartbeat(from, clock);
                let mut log_positions = service.rollback.positions();
                log_positions.record_synced(from, run, synced);
                if !may_be_outdated {
                    synced_before = log_positions.last_synced_before_restart(from, run);
                }
            }
            service.knowledge.record_leaders(leaders);
            service.context.views.sentinels.record(from, sentinel.as_deref());
            if from != service.knowledge.id()
                && noted.is_some_and(|noted| noted.peer.to_string() != peer)
            {
                // The sender runs an older build that does not include its address in requests, so
                // its new address has not gone through the address claim check. Use the new address
                // immediately, without waiting for the topology to record it.
                service.node.peer_registry().set_address(from, peer);
            }
            if is_urgent || (is_awaited && service.meta.is_local_leader()) {
                service.meta.reconcile_now.notify_one();
            }
        }
        // When a node restarts quickly, the heartbeats of its new process are ignored at first.
        // Record its log position anyway, because its log is already growing.
        HeartbeatOutcome::Ignored if end.is_none() && from != service.knowledge.id() => {
            service.rollback.positions().record_restart(from, run, synced);
        }
        HeartbeatOutcome::Ignored => {}
        HeartbeatOutcome::Impostor => {
            end = Some(format!(
                "another process runs as node {from}: its directory was copied. A node that is to be \
                 added must join with an empty directory"
            ));
        }
    }
    let mut news = HeartbeatResponse { synced_before, ..news(service, epoch, digests, end) };
    let known = service.knowledge.lock();
    news.led_as_in = known.last_seen.last_report_sequence(from, run);
    if is_served && !is_urgent && !is_meta_voter(&known, from) {
        news.pause_ms =
            u16::try_from(service.knowledge.timing().scale(PAUSE).as_millis()).unwrap_or(u16::MAX);
    }
    relay::attach_relayed_heartbeats(&known, &overdue, &mut news);
    news.relayed_summary = (lacks_summary && news.summary.is_none()).then(|| known.summary.clone());
    news
}

/// Returns whether this node's view may be outdated because the cluster elected new leaders while
/// the node was offline. Such a node may not yet know that it holds writes that the new leaders
/// lack, so it must not order another node to shut down.
fn may_be_outdated(service: &HeartbeatService, meta_term: u64) -> bool {
    meta_term > service.heartbeats.meta_term_at_start
        && service.knowledge.since.elapsed()
            < service.knowledge.timing().scale(CONTRADICTION_TIMEOUT)
}

/// Builds a heartbeat response that contains only the information that the sender lacks, judging by
/// the sender's topology `epoch` and digests.
fn news(
    service: &HeartbeatService,
    epoch: u64,
    digests: Option<ViewDigests>,
    end: Option<String>,
) -> HeartbeatResponse {
    let leads_meta = service.meta.is_local_leader();
    let known = service.knowledge.lock();
    let newer = known.topology.as_ref().filter(|topology| topology.epoch().0 > epoch);
    let own = ViewDigests::of(&known);
    let lacks_leaders = digests.is_none_or(|it| it.leaders != own.leaders);
    let lacks_nodes = digests.is_none_or(|it| it.reachability != own.reachability);
    let leaders = known.leaders.iter().take_while(|_| lacks_leaders);
    HeartbeatResponse {
        topology: newer.map(|topology| topology.encode()),
        leaders: leaders.map(|(s, (term, node))| (s.0, *term, node.0)).collect(),
        node_reachability: known
            .node_reachability
            .iter()
            .take_while(|_| lacks_nodes)
            .map(|(node, reachability)| (node.0, (*reachability).into()))
            .collect(),
        places: peer_addresses(service, &known),
        sentinels: service.context.views.sentinels.known_addresses(known.topology.as_deref()),
        clock: service.shared_clock.current_reading(),
        summary: leads_meta.then(|| known.summary.clone()),
        end,
        ..HeartbeatResponse::default()
    }
}

/// Returns the peer addresses of this node and of recently moved nodes. The topology cannot record
/// new addresses until a majority of nodes have found each other.
fn peer_addresses(service: &HeartbeatService, known: &KnownClusterState) -> Vec<(u64, String)> {
    let now = Instant::now();
    let noted = |node| known.topology.as_ref()?.node(node).map(|node| node.peer.to_string());
    let counts = |node: NodeId, heartbeat: &Heartbeat| {
        let has_moved = || noted(node).as_ref() != Some(&heartbeat.peer);
        node == service.knowledge.id()
            || known.last_seen.was_seen_recently(
                node,
                now,
                service.knowledge.timing().scale(FAILURE_TIMEOUT),
            ) && has_moved()
    };
    let seen = known.last_seen.heartbeats().filter(|(node, heartbeat)| counts(*node, heartbeat));
    seen.map(|(node, heartbeat)| (node.0, heartbeat.peer.clone())).collect()
}

/// Adopts the peer addresses that another node has reported, except for nodes that this node hears
/// from directly.
fn record_peer_addresses(service: &HeartbeatService, from: NodeId, places: Vec<(u64, String)>) {
    let known = service.knowledge.lock();
    for (node, address) in places.into_iter().map(|(node, address)| (NodeId(node), address)) {
        let is_seen = || {
            known.last_seen.was_seen_recently(
                node,
                Instant::now(),
                service.knowledge.timing().scale(FAILURE_TIMEOUT),
            )
        };
        if node == from || node != service.knowledge.id() && !is_seen() {
            service.node.peer_registry().set_address(node, address);
        }
    }
}

/// Decides whether to accept a process that claims to be a node. If that node has been removed from
/// the cluster, the process is sent the removal notice that normally comes with a heartbeat
/// response. It would otherwise wait forever to be accepted.
pub(crate) async fn receive_claim(
    service: &HeartbeatService,
    claim: AddressClaim,
) -> Result<ClaimVerdict, NodeError> {
    let verdict = service.addresses.evaluate_claim(claim).await?;
    if !matches!(verdict, ClaimVerdict::Unconfirmed { .. }) {
        return Ok(verdict);
    }
    let node = NodeId(claim.node);
    let mut known = service.knowledge.lock();
    let Some(notice) = removal_notice(&known, service.knowledge.id(), node, true) else {
        return Ok(verdict);
    };
    known.claimants.forget(node);
    Ok(ClaimVerdict::Removed(notice))
}

/// Returns everything that this node knows about all nodes of the cluster.
pub(crate) fn cluster_overview(service: &HeartbeatService) -> HeartbeatResponse {
    let mut news = news(service, 0, None, None);
    let known = service.knowledge.lock();
    let heartbeats = relay::heartbeats(&known);
    let millis = |since: Instant| since.elapsed().as_millis() as u64;
    let silent_ms = |node: &NodeId| Some((node.0, millis(relay::last_seen_at(&known, *node)?)));
    news.silent_ms = heartbeats.keys().filter_map(silent_ms).collect();
    news.heartbeats = heartbeats.into_iter().map(|(node, it)| (node.0, it.clone())).collect();
    let stalled = known.stalled_copies.stalled_nodes().into_iter();
    news.stalled = stalled.map(|(node, shard)| (node.0, shard.0)).collect();
    let claimants = known.claimants.recent_claims(Instant::now()).into_iter();
    news.claimants = claimants.map(|(node, peer)| (node.0, peer)).collect();
    let leaderless = known.leaderless.iter();
    news.leaderless_ms = leaderless.map(|(shard, since)| (shard.0, millis(*since))).collect();
    news
}

/// Updates this node's view of the cluster from a heartbeat response.
pub(crate) fn apply_heartbeat_response(
    service: &HeartbeatService,
    from: NodeId,
    mut news: HeartbeatResponse,
) {
    service.addresses.record_contact(from);
    relay::store_relayed_heartbeats(&mut service.knowledge.lock(), &mut news);
    if let Some(why) = news.end {
        return service.context.host.shutdown(NodeError::Refused(why));
    }
    if let Some(topology) = news.topology {
        match Topology::decode(&topology) {
            Ok(topology) => service.meta.install_topology(topology),
            Err(error) => tracing::warn!(%error, "received an invalid topology from another node"),
        }
    }
    service.rollback.check_for_rollback(news.synced_before);
    record_peer_addresses(service, from, news.places);
    let leaders = news.leaders.into_iter();
    service
        .knowledge
        .record_leaders(leaders.map(|(shard, term, node)| (ShardId(shard), term, NodeId(node))));
    let mut known = service.knowledge.lock();
    if let Some(summary) = news.summary {
        known.summarized = Some(Instant::now());
        failure_detector::set_health_summary(&service.knowledge, &mut known, summary);
    }
    if is_meta_voter(&known, from) {
        known.answered = Some(Instant::now());
        // Only non-voters adopt the reported state, because a voter runs its own failure detector.
        if !is_meta_voter(&known, service.knowledge.id()) {
            if let Some(summary) = news.relayed_summary {
                failure_detector::set_health_summary(&service.knowledge, &mut known, summary);
            }
            service.context.views.sentinels.merge_addresses(&news.sentinels);
            let node_reachability = news.node_reachability.into_iter();
            let node_reachability: BTreeMap<_, _> = node_reachability
                .map(|(node, reachability)| (NodeId(node), reachability.into()))
                .collect();
            if !node_reachability.is_empty() && known.node_reachability != node_reachability {
                known.node_reachability = node_reachability;
                service.knowledge.publish(&known);
            }
        }
    }
}
