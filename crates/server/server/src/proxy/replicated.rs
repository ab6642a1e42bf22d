//! The replicated server: nodes with one shard, which clients see as a single Redis.
//!
//! ```text
//!  client ─▶ leader                      serves it
//!  client ─▶ follower ═ tunnel ═▶ leader  serves it in the same way
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `pipe` | how a link uses a pipe between two nodes |
//! | `to_leader` | a follower's link |
//! | `from_followers` | the leader's links |
//!
//! `dispatch/replicated.rs` decides which commands need the leader.

mod from_followers;
mod pipe;
mod to_leader;

use std::sync::Arc;
use std::time::Duration;

use aryavarth::Term;
use aryavarth_base::clock;
use aryavarth_connections::net::tunnel::Owner;
use aryavarth_connections::net::{Message, WorkerHandle};
use aryavarth_connections::session::Session;
use aryavarth_node::{Authority, Clustered, LocalShards, Views};
use aryavarth_replication::{Role, Timeout, Timing};
use aryavarth_topology::{Address, NodeId, ShardId};
use parking_lot::Mutex;

pub(crate) use self::from_followers::accept_link;
use self::to_leader::ToLeader;

/// The shard with all keys.
pub(crate) const SHARD: ShardId = ShardId(1);
/// Time without a lease after which a leader counts as deposed, though it knows no successor.
const ISOLATED_AFTER: Timeout = Timeout::from_secs(1);
/// Maximum time for which a stopping node waits for followers to close their links.
const LINKS_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of a node of a replicated server.
pub(crate) struct Replicated {
    pub leadership: Arc<Leadership>,
    pub to_leader: ToLeader,
    /// Each open link from a follower has a clone.
    links: Arc<()>,
}

/// Which node leads the first shard, as far as this one knows.
pub(crate) struct Leadership {
    shards: Arc<LocalShards>,
    views: Arc<Views>,
    timing: Timing,
    /// The last lease that was seen: its term, and the moment of the monotonic clock.
    last_lease: Mutex<Option<(Term, Duration)>>,
}

/// The leader, as a follower reports it in `ROLE` and `INFO`.
pub(crate) struct Followed {
    /// Whether this node is replacing its data with a snapshot from the leader.
    pub is_receiving_snapshot: bool,
    /// Its address for clients; `None` if no leader is known.
    pub leader: Option<Address>,
    /// Number of log entries that this node has applied.
    pub offset: u64,
}

impl Replicated {
    pub fn new(cluster: &Clustered) -> Replicated {
        Replicated {
            leadership: Arc::new(Leadership::new(cluster)),
            to_leader: ToLeader::default(),
            links: Arc::default(),
        }
    }

    /// Blocks until no follower has a link to this node. A follower closes its link when it knows
    /// the next leader, and has the last replies.
    pub fn await_end_of_links(&self) {
        let until = clock::monotonic() + LINKS_TIMEOUT;
        while Arc::strong_count(&self.links) > 1 && clock::monotonic() < until {
            std::thread::sleep(LINKS_TIMEOUT / 200);
        }
    }

    /// Number of nodes that vote on writes, besides the leader.
    pub fn other_voters(&self) -> usize {
        let view = self.leadership.views.newest();
        let replicas = view.topology.as_ref().and_then(|topology| topology.replicas(SHARD));
        replicas.map_or(0, |replicas| replicas.voters.len().saturating_sub(1))
    }

    /// `None` if the client of `session` is connected to the leader.
    pub fn followed(&self, session: &Session) -> Option<Followed> {
        self.followed_by_node().or_else(|| {
            session.is_tunnelled().then(|| self.following(self.leadership.views.newest().myself))
        })
    }

    /// `None` if this node is the leader.
    pub fn followed_by_node(&self) -> Option<Followed> {
        self.leadership.term().is_none().then(|| self.following(self.leadership.other_leader()))
    }

    fn following(&self, leader: Option<NodeId>) -> Followed {
        let Leadership { shards, views, .. } = &*self.leadership;
        let view = views.newest();
        let group = shards.of(SHARD).group();
        let applied = group.as_ref().and_then(|group| group.applied());
        Followed {
            is_receiving_snapshot: group.is_some_and(|group| group.is_receiving_snapshot()),
            leader: leader.and_then(|node| view.client_address(node).cloned()),
            offset: applied.map_or(0, |applied| applied.index.0),
        }
    }
}

impl Followed {
    /// The address of the leader, or a placeholder as in Redis Sentinel.
    pub fn host_and_port(&self) -> (&str, u16) {
        self.leader.as_ref().map_or(("?", 0), |leader| (leader.host(), leader.port()))
    }
}

impl Leadership {
    pub fn new(cluster: &Clustered) -> Leadership {
        let shards = Arc::clone(&cluster.shards);
        let views = Arc::clone(&cluster.views);
        Leadership { shards, views, timing: cluster.timing, last_lease: Mutex::default() }
    }

    /// The term in which this node serves clients as the leader. A short time without a lease, as
    /// during a slow sync, does not end it.
    pub fn term(&self) -> Option<Term> {
        let local = self.shards.of(SHARD);
        let now = clock::monotonic();
        if let Some(lease) = local.lease() {
            *self.last_lease.lock() = Some((lease.term, now));
            return Some(lease.term);
        }
        let (term, seen) = (*self.last_lease.lock())?;
        let leadership = local.group()?.leadership();
        let leadership = leadership.borrow();
        let leads = leadership.role == Role::Leader && leadership.term == term;
        (leads && now.saturating_sub(seen) < self.timing.of(ISOLATED_AFTER)).then_some(term)
    }

    /// Whether this node still serves clients as the leader of `term`.
    #[inline]
    pub fn continues(&self, term: Term) -> bool {
        let lease = self.shards.of(SHARD).lease();
        lease.map(|lease| lease.term).or_else(|| self.term()) == Some(term)
    }

    /// The leader, if it is another node.
    pub fn other_leader(&self) -> Option<NodeId> {
        let view = self.views.newest();
        let leader = match self.shards.of(SHARD).authority() {
            Authority::Leads(_) | Authority::Unsure => None,
            Authority::Elsewhere(node) => Some(node),
            Authority::Absent => view.leaders.get(&SHARD).copied(),
        };
        leader.filter(|node| Some(*node) != view.myself && view.may_be_led(SHARD))
    }
}

/// Wakes the connections of some tunnels, with one message for each worker.
fn wake(workers: &[Arc<WorkerHandle>], mut owners: Vec<Owner>) {
    owners.sort_unstable();
    owners.dedup();
    for same in owners.chunk_by(|one, other| one.worker == other.worker) {
        let clients = same.iter().map(|owner| owner.client).collect();
        workers[same[0].worker].send(Message::TunnelsReady(clients));
    }
}
