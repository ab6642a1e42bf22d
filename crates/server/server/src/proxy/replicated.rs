//! The replicated server: a group of nodes that share one shard and appear to clients as a single
//! Redis.
//!
//! A client may connect to any node. A follower tunnels the whole connection to the leader, and all
//! of its tunnels are multiplexed over one link.
//!
//! ```text
//!  client ─▶ leader                        a direct connection
//!  client ─▶ follower ═ tunnel ═▶ leader   served by the leader like a direct connection
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `pipe` | carries a link over a pipe between two nodes |
//! | `to_leader` | the follower's end of a link |
//! | `from_followers` | the leader's end of its links |
//!
//! `dispatch/replicated.rs` decides which commands need the leader.

mod from_followers;
mod pipe;
mod to_leader;

use std::sync::Arc;
use std::time::Duration;

use aryavarth::Term;
use aryavarth_base::clock;
use aryavarth_connections::net::tunnel::TunnelOwner;
use aryavarth_connections::net::{WorkerHandle, WorkerMessage};
use aryavarth_connections::session::Session;
use aryavarth_node::{ClusterHandle, LocalShards, ServingStatus, ViewPublisher};
use aryavarth_replication::{Role, Timeout, Timing};
use aryavarth_topology::{Address, NodeId, ShardId};
use parking_lot::Mutex;

pub(crate) use self::from_followers::accept_link;
use self::to_leader::LeaderLink;

/// The single shard that holds all keys of a replicated server.
pub(crate) const SHARD: ShardId = ShardId(1);
/// How long a leader may go without a lease before it considers itself deposed, even if it knows of
/// no successor.
const ISOLATED_AFTER: Timeout = Timeout::from_secs(1);
/// Maximum time to wait during shutdown for followers to close their links.
const LINKS_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of a node of a replicated server.
pub(crate) struct ReplicatedServerState {
    pub leadership: Arc<Leadership>,
    pub to_leader: LeaderLink,
    /// Each open link from a follower holds a clone of this `Arc`, so the reference count tracks
    /// the number of links.
    links: Arc<()>,
}

/// This node's view of which node leads the first shard.
pub(crate) struct Leadership {
    shards: Arc<LocalShards>,
    views: Arc<ViewPublisher>,
    timing: Timing,
    /// The term of the most recently observed leader lease, and the monotonic time at which that
    /// lease was observed.
    last_lease: Mutex<Option<(Term, Duration)>>,
}

/// The replication status that a follower reports in `ROLE` and `INFO`.
pub(crate) struct FollowerStatus {
    /// Whether this node is replacing its data with a snapshot from the leader.
    pub is_receiving_snapshot: bool,
    /// The leader's client address, or `None` if no leader is known.
    pub leader: Option<Address>,
    /// Number of log entries that this node has applied.
    pub offset: u64,
}

impl ReplicatedServerState {
    pub fn new(cluster: &ClusterHandle) -> ReplicatedServerState {
        ReplicatedServerState {
            leadership: Arc::new(Leadership::new(cluster)),
            to_leader: LeaderLink::default(),
            links: Arc::default(),
        }
    }

    /// Blocks until no follower has a link to this node, or until a timeout. A follower closes its
    /// link once it knows the next leader and has received its outstanding replies.
    pub fn wait_for_links_to_close(&self) {
        let until = clock::monotonic_now() + LINKS_TIMEOUT;
        while Arc::strong_count(&self.links) > 1 && clock::monotonic_now() < until {
            std::thread::sleep(LINKS_TIMEOUT / 200);
        }
    }

    /// Returns the number of voting nodes, excluding the leader.
    pub fn other_voter_count(&self) -> usize {
        let view = self.leadership.views.latest_view();
        let replicas = view.topology.as_ref().and_then(|topology| topology.replicas(SHARD));
        replicas.map_or(0, |replicas| replicas.voters.len().saturating_sub(1))
    }

    /// Returns the follower status to report to this session's client, or `None` if the client is
    /// connected directly to the leader.
    pub fn follower_status_for(&self, session: &Session) -> Option<FollowerStatus> {
        self.local_follower_status().or_else(|| {
            session
                .is_tunnelled()
                .then(|| self.following(self.leadership.views.latest_view().myself))
        })
    }

    /// Returns this node's follower status, or `None` if it is the leader.
    pub fn local_follower_status(&self) -> Option<FollowerStatus> {
        self.leadership.term().is_none().then(|| self.following(self.leadership.remote_leader()))
    }

    fn following(&self, leader: Option<NodeId>) -> FollowerStatus {
        let Leadership { shards, views, .. } = &*self.leadership;
        let view = views.latest_view();
        let group = shards.get(SHARD).group();
        let applied = group.as_ref().and_then(|group| group.last_applied());
        FollowerStatus {
            is_receiving_snapshot: group.is_some_and(|group| group.is_receiving_snapshot()),
            leader: leader.and_then(|node| view.client_address(node).cloned()),
            offset: applied.map_or(0, |applied| applied.index.0),
        }
    }
}

impl FollowerStatus {
    /// Returns the leader's address, or the placeholder used by Redis Sentinel if it is unknown.
    pub fn host_and_port(&self) -> (&str, u16) {
        self.leader.as_ref().map_or(("?", 0), |leader| (leader.host(), leader.port()))
    }
}

impl Leadership {
    pub fn new(cluster: &ClusterHandle) -> Leadership {
        let shards = Arc::clone(&cluster.shards);
        let views = Arc::clone(&cluster.views);
        Leadership { shards, views, timing: cluster.timing, last_lease: Mutex::default() }
    }

    /// Returns the term in which this node is serving clients as the leader, if any. A brief lapse
    /// of the lease, for example during a slow sync, is tolerated.
    pub fn term(&self) -> Option<Term> {
        let local = self.shards.get(SHARD);
        let now = clock::monotonic_now();
        if let Some(lease) = local.lease() {
            *self.last_lease.lock() = Some((lease.term, now));
            return Some(lease.term);
        }
        let (term, seen) = (*self.last_lease.lock())?;
        let leadership = local.group()?.watch_leadership();
        let leadership = leadership.borrow();
        let leads = leadership.role == Role::Leader && leadership.term == term;
        (leads && now.saturating_sub(seen) < self.timing.scale(ISOLATED_AFTER)).then_some(term)
    }

    /// Returns whether this node is still serving clients as the leader of `term`.
    #[inline]
    pub fn is_leader_in_term(&self, term: Term) -> bool {
        let lease = self.shards.get(SHARD).lease();
        lease.map(|lease| lease.term).or_else(|| self.term()) == Some(term)
    }

    /// Returns the current leader, if it is known and is not this node.
    pub fn remote_leader(&self) -> Option<NodeId> {
        let view = self.views.latest_view();
        let leader = match self.shards.get(SHARD).serving_status() {
            ServingStatus::Leads(_) | ServingStatus::Unsure => None,
            ServingStatus::Elsewhere(node) => Some(node),
            ServingStatus::Absent => view.leaders.get(&SHARD).copied(),
        };
        leader.filter(|node| Some(*node) != view.myself && view.has_reachable_quorum(SHARD))
    }
}

/// Wakes the connections that own the given tunnels, sending one message per worker.
fn wake(workers: &[Arc<WorkerHandle>], mut owners: Vec<TunnelOwner>) {
    owners.sort_unstable();
    owners.dedup();
    for same in owners.chunk_by(|one, other| one.worker == other.worker) {
        let clients = same.iter().map(|owner| owner.client).collect();
        workers[same[0].worker].send(WorkerMessage::TunnelsReady(clients));
    }
}
