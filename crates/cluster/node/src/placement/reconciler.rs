//! The reconciler, a control loop on the leader of the meta group that moves the cluster towards
//! its desired placement.
//!
//! Each pass builds the observed state from heartbeats and computes one step. A topology change is
//! committed to the meta group directly. Any other step, such as adding a learner, is sent as an
//! order to the shard's leader and runs in the background.
//!
//! ```text
//!  heartbeats ─▶ observed state ─▶ next_step ─┬─ topology change ─▶ meta group (synchronous)
//!                  │                          └─ order ───────────▶ shard leader (asynchronous)
//!                  └ omits shards with an order that is in progress or has just failed
//! ```
//!
//! The reconciler has no durable state. It only remembers which shards to skip for now and recent
//! samples of their usage, so after a failover the new leader of the meta group simply continues.
//!
//! # Invariants
//! - A shard has at most one order in flight, and a slow order does not delay other shards.
//! - Leaders are not rebalanced for a few seconds after an election.
//! - A node's downtime is measured from no earlier than when this node became leader.
//! - A drained node remains a member until an operator removes it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::Timeout;
use aryavarth_topology::{
    Address, ApplyOutcome, META_GROUP, Mode, NodeId, NodeState, ObservedCluster, Reachability,
    ReconcileLimits, ReconcileStep, ShardId, Topology, TopologyChange, log_group, next_step,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::error::NodeError;
use crate::heartbeat::{failure_detector, may_rejoin};
use crate::knowledge::relay;
use crate::leadership::fitness::ineligible_voters;
use crate::messages::{LeaderReport, PeerRequest, PeerResponse, PlacementAction, PlacementCommand};
use crate::placement::orders;
use crate::placement::service::PlacementService;
use crate::placement::usage_watch::ShardUsageMonitor;
use crate::planted;
use crate::tasks::spawn;
use crate::timeouts::{FAILURE_TIMEOUT, MAJORITY_TIMEOUT, QUICK_REQUEST_TIMEOUT};

/// Interval between reconciliation passes when nothing wakes the reconciler earlier.
const INTERVAL: Duration = Duration::from_millis(200);
/// Minimum interval between reconciliation passes.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
/// The pause between reconciler passes while nothing changes is this duration multiplied by the
/// number of Raft groups, up to the usage sampling interval.
const PAUSE_PER_GROUP: Duration = Duration::from_millis(10);
/// How long the reconciler skips a shard after one of its steps has failed.
const FAILED_STEP_BACKOFF: Duration = Duration::from_secs(2);
/// How long a node must have been back online before leaderships are rebalanced onto it.
const BALANCE_DELAY_AFTER_RETURN: Duration = Duration::from_secs(1);
/// How long leader balancing is suspended after an election. This exceeds [`FAILURE_TIMEOUT`], so
/// that a dead node has been detected by the time balancing resumes.
const BALANCE_DELAY_AFTER_ELECTION: Timeout = Timeout::from_secs(3);
/// Maximum number of placement steps that the reconciler takes per wakeup.
const MAX_STEPS_PER_WAKEUP: usize = 256;

/// The reconciler's in-memory state for one term as leader of the meta group.
struct MetaLeadership {
    term: u64,
    since: Instant,
    /// The shards that the reconciler currently skips. Each is skipped until the given deadline or,
    /// if that is `None`, until its in-flight placement order completes.
    away: Arc<Mutex<BTreeMap<ShardId, Option<Instant>>>>,
    /// The leader of each shard as of the previous pass.
    leaders: BTreeMap<ShardId, NodeId>,
    /// The target node of each leadership transfer that has been ordered but has not completed yet.
    ordered: BTreeMap<ShardId, NodeId>,
    /// The time of the most recent unplanned change of a shard's leader. Until there is one, this
    /// is the time at which this node became the leader of the meta group.
    elected: Instant,
    usage: ShardUsageMonitor,
    /// The inputs and time of the previous pass, if it found nothing to do.
    stable: Option<(Inputs, Instant)>,
}

/// The state that determines the result of a reconciliation pass, apart from the clock and the
/// settings.
#[derive(PartialEq)]
struct Inputs {
    epoch: u64,
    revision: u64,
    silent_nodes: BTreeSet<NodeId>,
    away: usize,
}

/// The last report of each shard, and the leader that sent it.
type LatestReports = BTreeMap<ShardId, (NodeId, LeaderReport)>;

enum PassOutcome {
    /// The reconciler performed a step in this pass, so it should run another pass immediately.
    Again,
    Nothing,
}

/// The task that takes placement steps while this node leads the meta group.
pub(crate) struct Reconciler {
    service: Arc<PlacementService>,
    leadership: Option<MetaLeadership>,
}

impl Reconciler {
    pub(crate) fn new(service: &Arc<PlacementService>) -> Reconciler {
        Reconciler { service: Arc::clone(service), leadership: None }
    }

    pub(crate) async fn run(mut self) {
        while !self.service.lifetime.is_stopping() {
            tokio::select! {
                biased;
                () = self.service.meta.reconcile_now.notified() => tokio::time::sleep(MIN_INTERVAL).await,
                () = tokio::time::sleep(INTERVAL) => {}
            }
            {
                let mut known = self.service.knowledge.lock();
                if failure_detector::update_reachability(&self.service.knowledge, &mut known) {
                    self.service.knowledge.publish(&known);
                }
            }
            let lease = self.service.context.shards.get(META_GROUP).lease();
            let Some(term) =
                lease.map(|lease| lease.term.0).filter(|_| !self.service.lifetime.is_leaving())
            else {
                self.leadership = None;
                continue;
            };
            let leadership = match &mut self.leadership {
                Some(leadership) if leadership.term == term => leadership,
                leadership => leadership.insert(MetaLeadership {
                    term,
                    since: Instant::now(),
                    away: Arc::default(),
                    leaders: BTreeMap::new(),
                    ordered: BTreeMap::new(),
                    elected: Instant::now(),
                    usage: ShardUsageMonitor::default(),
                    stable: None,
                }),
            };
            for _ in 0..MAX_STEPS_PER_WAKEUP {
                match leadership.reconcile_once(&self.service).await {
                    Ok(PassOutcome::Again) => {}
                    Ok(PassOutcome::Nothing) => break,
                    Err(error) => {
                        tracing::info!(%error, "placement step failed");
                        break;
                    }
                }
            }
        }
    }
}

/// Sends a placement order to the leader of a shard and waits for the result.
pub(crate) async fn send_order(
    service: &Arc<PlacementService>,
    leader: NodeId,
    term: u64,
    config: Option<u64>,
    action: PlacementAction,
) -> Result<(), NodeError> {
    let lease = service.context.shards.get(META_GROUP).lease().ok_or(NodeError::NoLeader)?;
    let epoch = *service.knowledge.epoch.borrow();
    let order = PlacementCommand { meta_term: lease.term.0, epoch, term, config, action };
    if leader == service.knowledge.id() {
        return orders::execute_order(service, order).await;
    }
    match service.peers.send_request(leader, &PeerRequest::Act(order), MAJORITY_TIMEOUT).await? {
        PeerResponse::Done => Ok(()),
        other => Err(other.into_error()),
    }
}

/// Fetches a fresh report from a shard's leader after a step, so that the next step is not based on
/// stale state.
async fn refresh_shard_report(
    service: &PlacementService,
    shard: ShardId,
    before: NodeId,
) -> Result<(), NodeError> {
    for _ in 0..20 {
        let leader = service.knowledge.leader_of(shard).unwrap_or(before);
        let led = match leader == service.knowledge.id() {
            true => service.reports.for_shard(shard).ok(),
            false => {
                match service
                    .peers
                    .send_request(leader, &PeerRequest::Members(shard.0), QUICK_REQUEST_TIMEOUT)
                    .await
                {
                    Ok(PeerResponse::Members(led)) => Some(*led),
                    _ => None,
                }
            }
        };
        if let Some(led) = led {
            service.knowledge.record_leaders([(shard, led.term, leader)]);
            let mut known = service.knowledge.lock();
            known.last_seen.forget_group(shard.0);
            known.last_seen.update_leader_report(leader, led);
            return Ok(());
        }
        tokio::time::sleep(INTERVAL / 4).await;
    }
    // Discard the shard's existing reports, because they predate the step.
    service.knowledge.lock().last_seen.forget_group(shard.0);
    Err(NodeError::Later("no leader has reported since the step".to_owned()))
}

/// Returns the topology change needed for a node whose heartbeat reports a new address or zone, if
/// there is one.
fn address_or_zone_change(
    service: &PlacementService,
    topology: &Topology,
) -> Option<TopologyChange> {
    let known = service.knowledge.lock();
    let now = Instant::now();
    let is_seen = |node: NodeId| {
        node == service.knowledge.id()
            || known.last_seen.was_seen_recently(
                node,
                now,
                service.knowledge.timing().scale(FAILURE_TIMEOUT),
            )
    };
    known.last_seen.heartbeats().filter(|(id, _)| is_seen(*id)).find_map(|(id, heartbeat)| {
        let node = topology.node(id)?;
        let client = heartbeat.client.parse().ok()?;
        let peer = heartbeat.peer.parse().ok()?;
        let zone = heartbeat.zone.as_deref().map(str::parse).transpose().ok()?;
        let set = |client: &Address, peer: &Address| TopologyChange::SetAddresses {
            node: id,
            client: client.clone(),
            peer: peer.clone(),
        };
        // Try changing both addresses at once, and then each one separately. The topology lets two
        // nodes swap addresses in a single change only if the new client address and the new peer
        // address both belong to the other node.
        let changes = if (&node.client, &node.peer) != (&client, &peer) {
            vec![set(&client, &peer), set(&client, &node.peer), set(&node.client, &peer)]
        } else if node.zone != zone {
            vec![TopologyChange::SetZone { node: id, zone }]
        } else {
            return None;
        };
        // Skip the change if another live node reports the same address, because that conflict
        // cannot be resolved here. Otherwise the address is free to use, since its previous owner
        // has moved or is gone.
        let mut others =
            known.last_seen.heartbeats().filter(|(other, _)| *other != id && is_seen(*other));
        if others.any(|(_, other)| other.client == heartbeat.client || other.peer == heartbeat.peer)
        {
            return None;
        }
        changes
            .into_iter()
            .find(|change| topology.clone().apply(change) == Ok(ApplyOutcome::Changed))
    })
}

impl MetaLeadership {
    fn skipped_shards(&self) -> MutexGuard<'_, BTreeMap<ShardId, Option<Instant>>> {
        self.away.lock()
    }

    async fn reconcile_once(
        &mut self,
        service: &Arc<PlacementService>,
    ) -> Result<PassOutcome, NodeError> {
        let now = Instant::now();
        self.skipped_shards().retain(|_, until| until.is_none_or(|until| until > now));
        let Some(topology) = service.knowledge.topology() else { return Ok(PassOutcome::Nothing) };
        let inputs = self.inputs(service, &topology);
        let policy = service.context.host.policy();
        let pause = (PAUSE_PER_GROUP * topology.groups().len() as u32).min(policy.sample_interval);
        self.stable.take_if(|(seen, at)| *seen != inputs || now >= *at + pause);
        if self.stable.is_some() {
            return Ok(PassOutcome::Nothing);
        }
        self.record_elections(&service.knowledge.lock().leaders, now);
        if let Some(change) = address_or_zone_change(service, &topology) {
            service.meta.commit_change(&change).await?;
            return Ok(PassOutcome::Again);
        }
        let (mut observed, seen) = self.observe(service, &topology);
        let usages =
            seen.iter().filter_map(|(shard, (_, led))| Some((*shard, led.usage?))).collect();
        let changes = self.usage.sample_and_plan_changes(&topology, &usages, &policy);
        for change in &changes {
            // Continue if a weight or zone change is rejected, so that it cannot block repairs.
            if let Err(error) = service.meta.commit_change(change).await {
                tracing::debug!(%error, "weights or zone for leaders not logged");
            }
        }
        if *service.knowledge.epoch.borrow() > topology.epoch().0 {
            return Ok(PassOutcome::Again);
        }
        observed.outgrown = self.usage.shards_over_split_limits(&topology, &usages, &policy);
        let Some(step) = next_step(&topology, &observed, ReconcileLimits::default()) else {
            self.stable = Some((inputs, now));
            return Ok(PassOutcome::Nothing);
        };
        match step {
            ReconcileStep::Log(change) => service.meta.commit_change(&change).await?,
            ReconcileStep::TransferLeader { shard, to }
                if !self.may_transfer_leadership(service, &topology, shard, to) =>
            {
                return Ok(PassOutcome::Nothing);
            }
            step => {
                if let ReconcileStep::TransferLeader { shard, to } = step {
                    self.ordered.insert(shard, to);
                }
                self.give_order(service, &topology, step, &seen)?;
            }
        }
        Ok(PassOutcome::Again)
    }

    fn inputs(&self, service: &PlacementService, topology: &Topology) -> Inputs {
        let away = self.skipped_shards().len();
        let known = service.knowledge.lock();
        let revision = known.last_seen.revision();
        let silent_nodes = known.silent_nodes.clone();
        Inputs { epoch: topology.epoch().0, revision, silent_nodes, away }
    }

    /// Records leader changes that the reconciler did not order, which indicate that a node
    /// crashed, stopped or was partitioned.
    fn record_elections(&mut self, leaders: &BTreeMap<ShardId, (u64, NodeId)>, now: Instant) {
        for (shard, (_, leader)) in leaders {
            let before = self.leaders.insert(*shard, *leader);
            let is_new = before.is_some_and(|before| before != *leader);
            if is_new && self.ordered.remove(shard) != Some(*leader) {
                self.elected = now;
            }
        }
    }

    /// Returns whether the leadership of `shard` may be transferred now. If the only purpose is
    /// load balancing, three conditions apply: no placement action is in progress, the target has
    /// been online for a while, and there has been no recent election.
    fn may_transfer_leadership(
        &self,
        service: &PlacementService,
        topology: &Topology,
        shard: ShardId,
        to: NodeId,
    ) -> bool {
        let moving = topology.replicas(shard).is_some_and(|group| group.running.is_some());
        let back = service
            .knowledge
            .lock()
            .last_seen
            .last_seen_and_online_since(to)
            .is_some_and(|(_, since)| since.elapsed() >= BALANCE_DELAY_AFTER_RETURN)
            || to == service.knowledge.id();
        let idle = self.skipped_shards().values().all(Option::is_some);
        moving
            || (back
                && idle
                && self.elected.elapsed()
                    >= service.knowledge.timing().scale(BALANCE_DELAY_AFTER_ELECTION))
    }

    /// Builds the observed state of all nodes and Raft groups, omitting shards that are currently
    /// being skipped.
    fn observe(
        &self,
        service: &PlacementService,
        topology: &Topology,
    ) -> (ObservedCluster, LatestReports) {
        let mut known = service.knowledge.lock();
        let now = Instant::now();
        known.detect_stalled_replicas(topology, now);
        let lost_after = service.context.host.policy().lost_after;
        let stalled = known.stalled_copies.excluded_nodes(now);
        let mut observed = ObservedCluster { stalled, ..ObservedCluster::default() };
        for node in topology.nodes() {
            // A new node has not sent a heartbeat yet, so measure from when it first appeared in
            // the topology.
            let noted = known.noted.get(&node.id).copied().unwrap_or(now);
            let last = relay::last_seen_at(&known, node.id).unwrap_or(noted);
            let silence = now.saturating_duration_since(last.max(self.since));
            let lost = lost_after.is_some_and(|lost_after| silence >= lost_after);
            let reachability = match known.last_seen.reachability(
                node.id,
                now,
                service.knowledge.timing().scale(FAILURE_TIMEOUT),
            ) {
                _ if node.id == service.knowledge.id() => Reachability::Reachable,
                reachability => reachability,
            };
            let is_gone = node.state == NodeState::Gone;
            let is_back =
                || reachability == Reachability::Reachable && may_rejoin(topology, node.id);
            let reachability =
                if (is_gone && !is_back()) || lost { Reachability::Lost } else { reachability };
            observed.nodes.insert(node.id, reachability);
        }
        let mut seen = LatestReports::new();
        for (node, heartbeat) in known.last_seen.heartbeats() {
            // Treat a node that has announced its shutdown as unreachable, however old the
            // announcement is.
            if heartbeat.leaving && observed.reachability(node) == Reachability::Reachable {
                observed.nodes.insert(node, Reachability::Unreachable);
            }
            if !known.last_seen.was_seen_recently(
                node,
                now,
                service.knowledge.timing().scale(FAILURE_TIMEOUT),
            ) {
                continue;
            }
            for led in &heartbeat.led {
                let shard = ShardId(led.shard);
                let newest = known.leaders.get(&shard).is_none_or(|(term, _)| led.term >= *term);
                let newer = seen.get(&shard).is_none_or(|(_, other)| other.term < led.term);
                if newest && newer && !self.skipped_shards().contains_key(&shard) {
                    seen.insert(shard, (node, led.clone()));
                }
            }
        }
        let healths: BTreeMap<_, _> = known
            .last_seen
            .heartbeats()
            .map(|(node, heartbeat)| (node, heartbeat.health()))
            .collect();
        let health = |node| healths.get(&node).cloned().unwrap_or_default();
        for (shard, (leader, led)) in &seen {
            let mut observation = led.to_shard_observation(*leader);
            observation.unfit = ineligible_voters((*leader, led), health, known.timing);
            observed.shards.insert(*shard, observation);
            let broken = known.unhealthy_voters(topology, led);
            observed.broken.extend(broken.into_iter().map(|node| (*shard, node)));
        }
        for (node, heartbeat) in known.last_seen.heartbeats() {
            for shard in &heartbeat.blocked {
                // A blocked replica may have every log entry but cannot serve requests, so it does
                // not count as caught up.
                let observation = observed.shards.get_mut(&ShardId(*shard));
                observation.map(|observation| observation.caught_up.remove(&node));
                observed.broken.insert((ShardId(*shard), node));
            }
        }
        if planted::copies_are_not_counted() {
            observed.broken.clear();
            let silent = observed.nodes.values_mut().filter(|it| **it == Reachability::Unreachable);
            silent.for_each(|it| *it = Reachability::Reachable);
        }
        (observed, seen)
    }

    /// Sends the order for `step` to the shard's leader in the background. The reconciler skips
    /// that shard until the order has completed.
    fn give_order(
        &self,
        service: &Arc<PlacementService>,
        topology: &Topology,
        step: ReconcileStep,
        seen: &LatestReports,
    ) -> Result<(), NodeError> {
        let Some(action) = action(topology, step)? else { return Ok(()) };
        let shard = action.shard();
        let (leader, led) = seen.get(&shard).cloned().ok_or(NodeError::NoLeader)?;
        match &action {
            action if Mode::for_current_process() == Mode::Replicated => {
                log_group!(INFO, shard, "{}", describe_for_replicated(action, leader));
            }
            PlacementAction::Transfer { to, .. } => {
                tracing::info!(
                    "moving leadership of shard {shard} from node {leader} to node {to}"
                );
            }
            PlacementAction::Split { into, .. } => {
                let usage = led.usage.unwrap_or_default();
                let [bytes, load] = [usage.bytes, usage.load].map(|it| it.map(|it| it.total));
                tracing::info!(bytes, load, "splitting shard {into} off shard {shard}");
            }
            action => {
                tracing::info!(%shard, %leader, ?action, "placement step")
            }
        }
        self.skipped_shards().insert(shard, None);
        let service = Arc::clone(service);
        let away = Arc::clone(&self.away);
        spawn(async move {
            let done = async {
                send_order(&service, leader, led.term, led.config, action).await?;
                refresh_shard_report(&service, shard, leader).await
            };
            let outcome = done.await;
            let mut away = away.lock();
            match outcome {
                Ok(()) => away.remove(&shard),
                Err(error) => {
                    log_group!(INFO, shard, %error, "placement step failed; retrying later");
                    away.insert(shard, Some(Instant::now() + FAILED_STEP_BACKOFF))
                }
            };
            drop(away);
            service.meta.reconcile_now.notify_one();
        });
        Ok(())
    }
}

/// Converts a step into an action for the shard's leader. Returns `None` if the step only changes
/// the topology.
fn action(topology: &Topology, step: ReconcileStep) -> Result<Option<PlacementAction>, NodeError> {
    Ok(Some(match step {
        ReconcileStep::Log(_) => return Ok(None),
        ReconcileStep::AddLearner { shard, node } => {
            let unknown = aryavarth_topology::Error::UnknownNode { node };
            let address = topology.node(node).ok_or(unknown)?.peer.to_string();
            PlacementAction::AddLearner { shard: shard.0, node: node.0, address }
        }
        ReconcileStep::ChangeVoters { shard, voters } => PlacementAction::ChangeVoters {
            shard: shard.0,
            voters: voters.iter().map(|node| node.0).collect(),
        },
        ReconcileStep::RemoveLearner { shard, node } => {
            PlacementAction::RemoveLearner { shard: shard.0, node: node.0 }
        }
        ReconcileStep::Split { shard, into } => {
            PlacementAction::Split { shard: shard.0, into: into.0 }
        }
        ReconcileStep::TransferLeader { shard, to } => {
            PlacementAction::Transfer { shard: shard.0, to: to.0 }
        }
    }))
}

/// Formats a placement order that is sent to `leader` as a log message, in the wording used for a
/// replicated server.
fn describe_for_replicated(action: &PlacementAction, leader: NodeId) -> String {
    match action {
        PlacementAction::AddLearner { node, .. } => format!("copying the data to node {node}"),
        PlacementAction::ChangeVoters { voters, .. } => {
            format!("changing the voting nodes to {voters:?}")
        }
        PlacementAction::RemoveLearner { node, .. } => {
            format!("no longer copying the data to node {node}")
        }
        PlacementAction::Transfer { to, .. } => {
            format!("moving leadership from node {leader} to node {to}")
        }
        // A replicated server does not split shards. However, a node may still be in replicated
        // mode while the server is being converted into a sharded cluster.
        PlacementAction::Split { into, .. } => format!("splitting off shard {into}"),
    }
}
