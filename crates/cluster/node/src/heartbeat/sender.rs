//! Sends this node's heartbeats, which report its own state and that of the groups it leads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{KvStore, Stats};
use aryavarth_base::blocking::run_blocking_in_place;
use aryavarth_replication::{Error, PeerRejection, Timeout};
use aryavarth_topology::{
    CHANGES, Database, ELEMENTS, META_GROUP, NodeId, NodeState, Topology, Zone,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::error::NodeError;
use crate::heartbeat::moved_nodes::MovedNodeFinder;
use crate::heartbeat::service::HeartbeatService;
use crate::heartbeat::survey::{self, LocalGroupReports};
use crate::heartbeat::{failure_detector, receiver};
use crate::idle_watch::IdleScanTracker;
use crate::knowledge::{is_meta_voter, relay};
use crate::messages::{Health, Heartbeat, PeerRequest, PeerResponse, ViewDigests};
use crate::shared_clock::{ClockSyncOutcome, ClockSyncUrgency};
use crate::status::MissingReplicaReason;
use crate::tasks::{join_tasks, spawn};
use crate::timeouts::{FAILURE_TIMEOUT, QUICK_REQUEST_TIMEOUT};

/// The normal interval between heartbeats. A shorter one applies while a group led by this node is
/// being moved.
const HEARTBEAT_INTERVAL: Timeout = Timeout::from_millis(500);
const HEARTBEAT_INTERVAL_MOVING: Timeout = Timeout::from_millis(100);
/// Upper limit for the heartbeat interval, so that nodes with a shorter `cluster-timeout` do not
/// consider this one unreachable.
const MAX_INTERVAL: Duration = Duration::from_millis(750);
/// How long to delay an on-demand heartbeat, so that several triggers are coalesced into one.
const COALESCING_DELAY: Duration = Duration::from_millis(10);
/// An on-demand heartbeat is delayed by at least this duration multiplied by the number of Raft
/// groups. Collecting reports from many groups too often would hold up their elections.
const COALESCING_DELAY_PER_GROUP: Duration = Duration::from_micros(200);
/// Timeout for the final heartbeat that a node sends during shutdown.
const FINAL_HEARTBEAT_TIMEOUT: Timeout = Timeout::from_millis(300);
/// How often to refresh the store's statistics, which requires a scan of the entire index.
const STATS_REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// Cached store statistics, with the time at which they were read.
struct CachedStats {
    taken: Instant,
    stats: Stats,
}

impl CachedStats {
    fn read(store: &KvStore) -> CachedStats {
        CachedStats { taken: Instant::now(), stats: run_blocking_in_place(|| store.stats()) }
    }
}

/// The task that sends heartbeats.
pub(crate) struct HeartbeatSender {
    service: Arc<HeartbeatService>,
    finder: Arc<MovedNodeFinder>,
    /// Nodes to which no heartbeat should be sent now, because they have not answered the previous
    /// one yet or have asked for a pause.
    under_way: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl HeartbeatSender {
    pub(crate) fn new(
        service: &Arc<HeartbeatService>,
        contacts: &Arc<[String]>,
    ) -> HeartbeatSender {
        HeartbeatSender {
            service: Arc::clone(service),
            finder: Arc::new(MovedNodeFinder::new(service, contacts)),
            under_way: Arc::default(),
        }
    }

    pub(crate) async fn run(self) {
        let mut figures = CachedStats::read(&self.service.context.store);
        let mut idle = IdleScanTracker::default();
        let mut survey = Arc::<LocalGroupReports>::default();
        while !self.service.lifetime.is_stopping() {
            if figures.taken.elapsed() > STATS_REFRESH_INTERVAL {
                figures = CachedStats::read(&self.service.context.store);
            }
            let topology = self.service.knowledge.topology();
            self.finder.start_discovery_if_needed();
            compare_clocks(&self.service, topology.as_deref());
            let inputs = (
                topology.as_ref().map(|it| it.epoch()),
                self.service.context.store.last_version(),
                self.service.usages.lock().clone(),
                self.service.reports.nodes_in_backoff(),
            );
            if idle.is_due(&self.service.node, inputs) || survey.leads_a_move {
                let newer = LocalGroupReports::collect(&self.service, topology.as_deref());
                if !survey.is_equivalent_to(&newer) {
                    survey = Arc::new(newer);
                }
            }
            let heartbeat = self.heartbeat(topology.as_deref(), &figures.stats, &survey);
            self.record_own(heartbeat.clone(), &survey);
            failure_detector::refresh_health_summary(&self.service.knowledge, &self.service.meta);
            for node in heartbeat_targets(&self.service, topology.as_deref()) {
                // Keep at most one heartbeat in flight per node, each in its own task, so that a
                // hung node does not delay the others.
                if self.under_way.lock().insert(node) {
                    spawn(send_heartbeat(
                        Arc::clone(&self.service),
                        Arc::clone(&self.finder),
                        node,
                        heartbeat.clone(),
                        Arc::clone(&survey),
                        Arc::clone(&self.under_way),
                    ));
                }
            }
            let interval = match survey.leads_a_move {
                true => HEARTBEAT_INTERVAL_MOVING,
                false => HEARTBEAT_INTERVAL,
            };
            let gathering = COALESCING_DELAY
                .max(COALESCING_DELAY_PER_GROUP * self.service.node.group_count() as u32);
            tokio::select! {
                biased;
                () = self.service.lifetime.sleep_unless_stopping(self.service.knowledge.timing().scale(interval).min(MAX_INTERVAL)) => {}
                () = self.service.heartbeats.now.notified() => self.service.lifetime.sleep_unless_stopping(gathering).await,
            }
        }
    }

    fn record_own(&self, heartbeat: Heartbeat, survey: &LocalGroupReports) {
        let id = self.service.knowledge.id();
        let heartbeat = survey.attach_reports(heartbeat, id);
        let carrier = survey::last_report_sequence(&heartbeat);
        survey.record_response(
            id,
            carrier,
            &receiver::receive_heartbeat(&self.service, id, heartbeat),
        );
    }

    /// Builds a heartbeat without the per-group reports.
    fn heartbeat(
        &self,
        topology: Option<&Topology>,
        stats: &Stats,
        survey: &LocalGroupReports,
    ) -> Heartbeat {
        let options = &self.service.context.options;
        let Health { leaving, disk_full, blocked, slow_sync_ms, stall, search, .. } =
            self.service.health.report();
        let known = self.service.knowledge.lock();
        let id = self.service.knowledge.id();
        let overdue = relay::overdue_nodes(&known, id);
        let cut_off_from = relay::indirectly_seen_nodes(&known);
        let lacks_summary = !known.has_summary_from_leader() && !is_meta_voter(&known, id);
        let digests = Some(ViewDigests::of(&known));
        let recently = known.timing.scale(FAILURE_TIMEOUT) / 2;
        let reaches_meta_leader = known.summarized.is_some_and(|at| at.elapsed() < recently);
        let probes = known.probes.iter().map(|(node, cause)| (node.0, *cause)).collect();
        let second_cluster = known.second_cluster.clone();
        drop(known);
        Heartbeat {
            run: self.service.heartbeats.run,
            number: self.service.heartbeats.next_sequence_number(),
            leaving,
            client: options.client.to_string(),
            peer: options.peer.to_string(),
            sentinel: options.sentinel.as_ref().map(ToString::to_string),
            zone: options.zone.as_ref().map(Zone::to_string),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            epoch: topology.map_or(0, |topology| topology.epoch().0),
            digests,
            reaches_meta_leader,
            led: Vec::new(),
            led_as_in: None,
            blocked,
            differences: self.service.differences.divergence_by_shard(),
            has_corrupt_records: self.service.corruption.repair_counts().has_unrepaired_records(),
            disk_full,
            slow_sync_ms,
            stall,
            search,
            loses_large_packets: self.service.health.has_large_packet_loss(),
            overdue,
            cut_off_from,
            probes,
            secrets: options.secret.fingerprints(),
            certificates: self.service.context.host.expiring_certificates(),
            lacks_summary,
            stopped: self.stopped_replicas(survey),
            keys: self.keys_of_clients(survey),
            disk_bytes: stats.log_bytes,
            index_bytes: self.index_bytes(stats),
            clock: self.service.shared_clock.current_reading(),
            synced: self.service.data.synced_sequence().0,
            meta_term: self
                .service
                .knowledge
                .lock()
                .leaders
                .get(&META_GROUP)
                .map_or(0, |(term, _)| *term),
            profile: self.profile_digest(),
            backup_problem: self.service.health.backup_problem.lock().clone(),
            second_cluster,
            upgrade: topology.and_then(|it| self.service.finalizer.upgrade_offer(it.version())),
        }
    }

    /// Returns the digest of this node's settings and users. A simulated node reports none, so that
    /// adding a setting does not change the messages produced by a seed.
    fn profile_digest(&self) -> Option<u64> {
        #[cfg(feature = "simulated-cluster")]
        if self.service.context.options.simulated.is_some() {
            return None;
        }
        self.service.context.host.profile_digest()
    }

    /// Returns the replicas on this node that have stopped, each with the reason.
    fn stopped_replicas(&self, survey: &LocalGroupReports) -> BTreeMap<u16, MissingReplicaReason> {
        let reason = match (
            self.service.health.is_disk_full(),
            self.service.corruption.is_awaiting_replacement(),
        ) {
            (true, _) => MissingReplicaReason::DiskFull,
            (_, true) => MissingReplicaReason::Corrupt,
            _ => MissingReplicaReason::Stopped,
        };
        survey.stopped.iter().map(|shard| (shard.0, reason)).collect()
    }

    /// Returns the memory used by the index, in bytes. A simulated node reports 0, because the
    /// value depends on other threads in the process and a seed must always produce the same
    /// messages.
    fn index_bytes(&self, stats: &Stats) -> u64 {
        #[cfg(feature = "simulated-cluster")]
        if self.service.context.options.simulated.is_some() {
            return 0;
        }
        stats.index_bytes
    }

    /// Returns the estimated number of client keys on this node.
    fn keys_of_clients(&self, survey: &LocalGroupReports) -> u64 {
        let store = &self.service.context.store;
        let keyspaces = store.keyspaces_with_estimated_len().into_iter();
        let keyspaces = keyspaces.filter(|it| ![ELEMENTS.name, CHANGES.name].contains(&&*it.name));
        let keyspaces =
            keyspaces.filter(|it| Database::from_staged_keyspace_name(&it.name).is_none());
        let keys: u64 = keyspaces.map(|keyspace| keyspace.len).sum();
        keys.saturating_sub(survey.own_keys)
    }
}

/// Announces that this node is about to shut down and waits briefly for the responses. Without the
/// announcement, the leader of the meta group could make this node the leader of more shards.
pub(crate) async fn announce_leaving(service: &Arc<HeartbeatService>) {
    service.lifetime.begin_leaving();
    let own = service
        .knowledge
        .lock()
        .last_seen
        .heartbeats()
        .find(|(node, _)| *node == service.knowledge.id())
        .map(|(_, p)| p.clone());
    let Some(last) = own else { return };
    let number = service.heartbeats.next_sequence_number();
    let heartbeat = Heartbeat {
        number,
        leaving: true,
        led_as_in: None,
        synced: service.data.synced_sequence().0,
        ..last
    };
    receiver::receive_heartbeat(service, service.knowledge.id(), heartbeat.clone());
    let mut reported = Vec::new();
    for node in heartbeat_targets(service, service.knowledge.topology().as_deref()) {
        let service = Arc::clone(service);
        let question = PeerRequest::Heartbeat(Box::new(heartbeat.clone()));
        reported.push(spawn(async move {
            service.peers.send_request(node, &question, FINAL_HEARTBEAT_TIMEOUT).await.map(drop)
        }));
    }
    join_tasks(reported).await;
}

async fn send_heartbeat(
    service: Arc<HeartbeatService>,
    finder: Arc<MovedNodeFinder>,
    node: NodeId,
    heartbeat: Heartbeat,
    survey: Arc<LocalGroupReports>,
    under_way: Arc<Mutex<BTreeSet<NodeId>>>,
) {
    let heartbeat = survey.attach_reports(heartbeat, node);
    let carrier = survey::last_report_sequence(&heartbeat);
    let asked = Instant::now();
    let answer = service
        .peers
        .send_request(node, &PeerRequest::Heartbeat(Box::new(heartbeat)), QUICK_REQUEST_TIMEOUT)
        .await;
    let mut pause = Duration::ZERO;
    match answer {
        Ok(PeerResponse::News(news)) => {
            survey.record_response(node, carrier, &news);
            service.shared_clock.record_response(node, news.clock, asked);
            if !service.shared_clock.is_set() {
                compare_clocks(&service, service.knowledge.topology().as_deref());
            }
            pause = Duration::from_millis(news.pause_ms.into());
            receiver::apply_heartbeat_response(&service, node, *news);
        }
        Ok(PeerResponse::Excluded) => service.recovery.shut_down_as_excluded().await,
        Ok(_) => {}
        Err(NodeError::Replication(Error::Refused(PeerRejection::AnotherAddress))) => {
            finder.send_address_claim(node)
        }
        Err(error) => tracing::debug!(%node, %error, "heartbeat not answered"),
    }
    if let Some(left) = pause.checked_sub(asked.elapsed()).filter(|left| !left.is_zero()) {
        service.lifetime.sleep_unless_stopping(left).await;
    }
    under_way.lock().remove(&node);
}

/// Returns the nodes to send heartbeats to, normally the other voters of the meta group.
///
/// If none of them has responded for a while, all nodes are returned, because the voters may have
/// changed while this node was offline. All nodes are also returned if the shared clock cannot be
/// set because too few voters have responded.
fn heartbeat_targets(service: &HeartbeatService, topology: Option<&Topology>) -> Vec<NodeId> {
    let Some(topology) = topology else { return Vec::new() };
    let mut nodes: BTreeSet<NodeId> =
        topology.replicas(META_GROUP).into_iter().flat_map(|group| group.replica_nodes()).collect();
    if service.knowledge.is_isolated() || service.shared_clock.is_sync_overdue() {
        let there = topology.nodes().filter(|node| node.state != NodeState::Gone);
        nodes.extend(there.map(|node| node.id));
    }
    nodes.remove(&service.knowledge.id());
    nodes.into_iter().collect()
}

/// Compares the shared clock with those of other nodes. If it had to be reset, this node repeats
/// the takeover of every shard that it leads.
fn compare_clocks(service: &HeartbeatService, topology: Option<&Topology>) {
    let Some(topology) = topology else { return };
    let nodes = topology.nodes().filter(|node| node.state != NodeState::Gone);
    let members: Vec<NodeId> = nodes.map(|node| node.id).collect();
    let demand = if service.clocks.is_waiting_for_clock() {
        ClockSyncUrgency::Waiting
    } else {
        ClockSyncUrgency::None
    };
    if service.shared_clock.sync_with_peers(&members, demand) == ClockSyncOutcome::Reset {
        service.clocks.invalidate_all_takeovers();
    }
}
