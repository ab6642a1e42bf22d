//! Sends the heartbeats of this node: its state, and that of the groups that it leads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{KvStore, Stats};
use aryavarth_replication::{
    Group, MemberRole, SnapshotProgress, Timeout, Timing, in_place, split,
};
use aryavarth_topology::{
    CHANGES, Database, ELEMENTS, META_GROUP, NodeId, NodeState, Topology, Zone,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::clock::shared_clock::{Compared, Demand};
use crate::heartbeat::survey::{self, Survey};
use crate::heartbeat::{
    Digests, FAILURE_TIMEOUT, failure_detector, receiver, relay, votes_in_meta,
};
use crate::idle_watch::IdleWatch;
use crate::leadership::fitness::MAX_LAG;
use crate::member::Member;
use crate::membership::moved_nodes::MovedNodeFinder;
use crate::peers::messages::{Health, Heartbeat, LeaderReport, PeerRequest, PeerResponse};
use crate::peers::requests::PROMPT_TIMEOUT;
use crate::recovery::exclusion;
use crate::status::Missing;
use crate::tasks::{all, spawn};

/// Heartbeat interval: usually, and while a group moves that this node leads.
const HEARTBEAT_INTERVAL: Timeout = Timeout::from_millis(500);
const HEARTBEAT_INTERVAL_MOVING: Timeout = Timeout::from_millis(100);
/// Nodes with a shorter `cluster-timeout` must not take this one for unreachable.
const MAX_INTERVAL: Duration = Duration::from_millis(750);
/// Delay of an immediate heartbeat, so that several reasons share one.
const GATHERING: Duration = Duration::from_millis(10);
/// With many groups it is longer, so that their elections do not wait for surveys.
const GATHERING_PER_GROUP: Duration = Duration::from_micros(200);
/// Timeout of the last heartbeat of a node that stops.
const GOODBYE: Timeout = Timeout::from_millis(300);
/// Interval between two reads of the store's statistics, which visit the whole index.
const FIGURES: Duration = Duration::from_secs(5);

/// Statistics of the store, and when they were read.
struct Figures {
    taken: Instant,
    stats: Stats,
}

impl Figures {
    fn of(store: &KvStore) -> Figures {
        Figures { taken: Instant::now(), stats: in_place(|| store.stats()) }
    }
}

/// The task that sends heartbeats.
pub(crate) struct HeartbeatSender {
    member: Arc<Member>,
    /// The peer addresses that the operator gave at the start.
    contacts: Arc<[String]>,
    /// Nodes that have not answered their last heartbeat yet, or have asked for a pause.
    under_way: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl HeartbeatSender {
    pub(crate) fn new(member: &Arc<Member>, contacts: &Arc<[String]>) -> HeartbeatSender {
        HeartbeatSender {
            member: Arc::clone(member),
            contacts: Arc::clone(contacts),
            under_way: Arc::default(),
        }
    }

    pub(crate) async fn run(self) {
        let mut figures = Figures::of(&self.member.context.store);
        let (mut idle, mut survey) = (IdleWatch::default(), Arc::<Survey>::default());
        while !self.member.lifetime.is_stopping() {
            if figures.taken.elapsed() > FIGURES {
                figures = Figures::of(&self.member.context.store);
            }
            let topology = self.member.topology();
            if self.member.knowledge.misses_voters() {
                // Once per interval: the answer is quick.
                spawn(MovedNodeFinder::new(&self.member, &self.contacts).run());
            }
            compare_clocks(&self.member, topology.as_deref());
            let inputs = (
                topology.as_ref().map(|it| it.epoch()),
                self.member.context.store.last_version(),
                self.member.usages.lock().clone(),
                self.member.transfers.fitness.failed_transfers.avoided(Instant::now()),
            );
            if idle.is_due(&self.member.node, inputs) || survey.leads_a_move {
                survey = Arc::new(Survey::of(&self.member, topology.as_deref()));
            }
            let heartbeat = self.heartbeat(topology.as_deref(), &figures.stats, &survey);
            self.record_own(heartbeat.clone(), &survey);
            failure_detector::summarize(&self.member.knowledge, &self.member.meta);
            for node in heartbeat_targets(&self.member, topology.as_deref()) {
                // One heartbeat per node at a time: a node that hangs delays no other.
                if self.under_way.lock().insert(node) {
                    spawn(send_heartbeat(
                        Arc::clone(&self.member),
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
            let gathering =
                GATHERING.max(GATHERING_PER_GROUP * self.member.node.group_count() as u32);
            tokio::select! {
                biased;
                () = self.member.lifetime.rest(self.member.timing().of(interval).min(MAX_INTERVAL)) => {}
                () = self.member.heartbeats.now.notified() => self.member.lifetime.rest(gathering).await,
            }
        }
    }

    fn record_own(&self, heartbeat: Heartbeat, survey: &Survey) {
        let id = self.member.id();
        let heartbeat = survey.complete(heartbeat, id);
        let carrier = survey::carrier(&heartbeat);
        survey.note_answer(id, carrier, &receiver::receive_heartbeat(&self.member, id, heartbeat));
    }

    /// A heartbeat without the reports of groups.
    fn heartbeat(&self, topology: Option<&Topology>, stats: &Stats, survey: &Survey) -> Heartbeat {
        let options = &self.member.context.options;
        let Health { leaving, disk_full, blocked, slow_sync_ms, .. } = self.member.health.report();
        let (known, id) = (self.member.known(), self.member.id());
        let (overdue, cut_off_from) = (relay::overdue(&known, id), relay::cut_off_from(&known));
        let lacks_summary = !known.has_summary_of_leader() && !votes_in_meta(&known, id);
        let digests = Some(Digests::of(&known));
        let recently = known.timing.of(FAILURE_TIMEOUT) / 2;
        let reaches_meta_leader = known.summarized.is_some_and(|at| at.elapsed() < recently);
        drop(known);
        Heartbeat {
            run: self.member.heartbeats.run,
            number: self.member.heartbeats.next_number(),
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
            differences: self.member.differences.all(),
            disk_full,
            slow_sync_ms,
            loses_large_packets: self.member.health.loses_large_packets(),
            overdue,
            cut_off_from,
            lacks_summary,
            stopped: self.stopped_replicas(survey),
            keys: self.keys_of_clients(survey),
            disk_bytes: stats.log_bytes,
            index_bytes: self.index_bytes(stats),
            clock: self.member.shared_clock.reading(),
            synced: self.member.data.synced().0,
            meta_term: self.member.known().leaders.get(&META_GROUP).map_or(0, |(term, _)| *term),
            profile: self.profile_digest(),
            backup_problem: self.member.health.backup_problem.lock().clone(),
            upgrade: topology.and_then(|it| self.member.finalizer.offer(it.version())),
        }
    }

    /// A simulated node reports none: a new setting must not change the messages of a seed.
    fn profile_digest(&self) -> Option<u64> {
        #[cfg(feature = "simulated-cluster")]
        if self.member.context.options.simulated.is_some() {
            return None;
        }
        self.member.context.host.profile_digest()
    }

    /// The replicas on this node that have stopped, and why.
    fn stopped_replicas(&self, survey: &Survey) -> BTreeMap<u16, Missing> {
        let reason = match (
            self.member.health.is_disk_full(),
            self.member.corruption.waits_to_be_replaced(),
        ) {
            (true, _) => Missing::DiskFull,
            (_, true) => Missing::Corrupt,
            _ => Missing::Stopped,
        };
        survey.stopped.iter().map(|shard| (shard.0, reason)).collect()
    }

    /// The memory of the index, in bytes. A simulated node reports 0: the number depends on other
    /// threads of the process, but a seed must always produce the same messages.
    fn index_bytes(&self, stats: &Stats) -> u64 {
        #[cfg(feature = "simulated-cluster")]
        if self.member.context.options.simulated.is_some() {
            return 0;
        }
        stats.index_bytes
    }

    /// The number of client keys on this node.
    fn keys_of_clients(&self, survey: &Survey) -> u64 {
        let store = &self.member.context.store;
        let keyspaces = store.estimated_keyspaces().into_iter();
        let keyspaces = keyspaces.filter(|it| ![ELEMENTS.name, CHANGES.name].contains(&&*it.name));
        let keyspaces = keyspaces.filter(|it| Database::staged_with_name(&it.name).is_none());
        let keys: u64 = keyspaces.map(|keyspace| keyspace.len).sum();
        keys.saturating_sub(survey.own_keys)
    }
}

/// Announces that this node is about to stop, and waits for those that answer. Otherwise the
/// leader of the meta group would give it new leaderships.
pub(crate) async fn announce_leaving(member: &Arc<Member>) {
    member.lifetime.begin_leaving();
    let own = member
        .known()
        .last_seen
        .heartbeats()
        .find(|(node, _)| *node == member.id())
        .map(|(_, p)| p.clone());
    let Some(last) = own else { return };
    let number = member.heartbeats.next_number();
    let heartbeat = Heartbeat {
        number,
        leaving: true,
        led_as_in: None,
        synced: member.data.synced().0,
        ..last
    };
    receiver::receive_heartbeat(member, member.id(), heartbeat.clone());
    let mut reported = Vec::new();
    for node in heartbeat_targets(member, member.topology().as_deref()) {
        let (member, question) =
            (Arc::clone(member), PeerRequest::Heartbeat(Box::new(heartbeat.clone())));
        reported
            .push(spawn(async move { member.peers.ask(node, &question, GOODBYE).await.map(drop) }));
    }
    all(reported).await;
}

async fn send_heartbeat(
    member: Arc<Member>,
    node: NodeId,
    heartbeat: Heartbeat,
    survey: Arc<Survey>,
    under_way: Arc<Mutex<BTreeSet<NodeId>>>,
) {
    let heartbeat = survey.complete(heartbeat, node);
    let carrier = survey::carrier(&heartbeat);
    let asked = Instant::now();
    let answer =
        member.peers.ask(node, &PeerRequest::Heartbeat(Box::new(heartbeat)), PROMPT_TIMEOUT).await;
    let mut pause = Duration::ZERO;
    match answer {
        Ok(PeerResponse::News(news)) => {
            survey.note_answer(node, carrier, &news);
            member.shared_clock.note_answer(node, news.clock, asked);
            if !member.shared_clock.is_set() {
                compare_clocks(&member, member.topology().as_deref());
            }
            pause = Duration::from_millis(news.pause_ms.into());
            receiver::apply_news(&member, node, *news);
        }
        Ok(PeerResponse::Excluded) => exclusion::end_this_node(&member).await,
        Ok(_) => {}
        Err(error) => tracing::debug!(%node, %error, "heartbeat not answered"),
    }
    if let Some(left) = pause.checked_sub(asked.elapsed()).filter(|left| !left.is_zero()) {
        member.lifetime.rest(left).await;
    }
    under_way.lock().remove(&node);
}

/// The other voters of the meta group; all nodes if none of them has answered for a while. The
/// voters may have changed while this node was offline. Also all nodes if the answers of the voters
/// were too few to set the clock.
fn heartbeat_targets(member: &Member, topology: Option<&Topology>) -> Vec<NodeId> {
    let Some(topology) = topology else { return Vec::new() };
    let mut nodes: BTreeSet<NodeId> =
        topology.replicas(META_GROUP).into_iter().flat_map(|group| group.holders()).collect();
    if member.knowledge.is_isolated() || member.shared_clock.is_overdue() {
        let there = topology.nodes().filter(|node| node.state != NodeState::Gone);
        nodes.extend(there.map(|node| node.id));
    }
    nodes.remove(&member.id());
    nodes.into_iter().collect()
}

/// Compares the shared clock with other nodes. If it was wrong, this node takes over the shards
/// that it leads again.
fn compare_clocks(member: &Member, topology: Option<&Topology>) {
    let Some(topology) = topology else { return };
    let nodes = topology.nodes().filter(|node| node.state != NodeState::Gone);
    let members: Vec<NodeId> = nodes.map(|node| node.id).collect();
    let demand = if member.clocks.is_awaited() { Demand::Waiting } else { Demand::None };
    if member.shared_clock.compare(&members, demand) == Compared::Reset {
        member.clocks.retire_all();
    } else if member.shared_clock.is_confirmed(&members) {
        member.clocks.note_confirmed();
    }
}

/// The state of a group that this node leads.
pub(crate) fn report_of(member: &Member, group: &Group) -> Option<LeaderReport> {
    let mut led = led(group, &member.context.store, member.timing())?;
    led.usage = member.usages.lock().get(&group.shard()).copied();
    led.avoided = member
        .transfers
        .fitness
        .failed_transfers
        .avoided(Instant::now())
        .into_iter()
        .map(|node| node.0)
        .collect();
    Some(led)
}

fn led(group: &Group, store: &KvStore, timing: Timing) -> Option<LeaderReport> {
    group.lease()?;
    let status = group.status();
    let mut led = LeaderReport {
        shard: group.shard().0,
        term: status.leadership.term.0,
        changing: status.changing,
        config: status.config.map(|id| id.index.0),
        last: status.last.map(|last| last.0),
        committed: status.committed.map(|id| id.index.0),
        applied: status.applied.map(|id| id.index.0),
        held: status.held(),
        // If it cannot be read now, the next heartbeat has it.
        split_off: split::split_off(store, group.shard())
            .map(|shards| shards.iter().map(|shard| shard.0).collect())
            .unwrap_or_default(),
        ..LeaderReport::default()
    };
    for member in &status.members {
        let node = member.node.0;
        match member.role {
            MemberRole::Voter => led.voters.insert(node),
            MemberRole::Learner => led.learners.insert(node),
        };
        if member.node == group.node() {
            led.caught_up.insert(node);
            continue;
        }
        let behind = status.lag_of(member);
        led.lag.insert(node, behind);
        led.behind_ms.extend(member.behind.map(|delay| (node, delay.as_millis() as u64)));
        if let Some(silent) = member.silent_for {
            led.silence_ms.insert(node, silent.as_millis() as u64);
        }
        // A node with a full disk answers heartbeats, but its replicas do not answer.
        let answers = member.silent_for.is_some_and(|silent| silent < timing.of(FAILURE_TIMEOUT));
        if member.matched.is_some() && behind <= MAX_LAG && answers {
            led.caught_up.insert(node);
        }
        if let Some(SnapshotProgress { bytes, .. }) = member.snapshot {
            led.snapshots.insert(node, bytes);
        }
    }
    Some(led)
}
