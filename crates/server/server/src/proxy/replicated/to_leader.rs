//! A follower's link to the leader. The link is opened when the first client needs it. It closes
//! when its pipe fails, or once the leadership has changed and the old leader has sent its last
//! replies.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::net::tunnel::TunnelLink;
use aryavarth_connections::net::{WorkerHandle, Workers};
use aryavarth_node::{ClusterHandle, Member, tasks};
use aryavarth_replication::Timeout;
use aryavarth_topology::NodeId;
use parking_lot::Mutex;

use super::pipe::{self, LINK_TIMEOUT};
use super::{Leadership, ReplicatedServerState, wake};

/// Delay before the next attempt to open a link.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Interval between checks for a change of leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum time to wait for a former leader to send its remaining replies.
const LAST_REPLIES: Timeout = Timeout::from_secs(10);
/// A deposed leader that has been silent for this long is presumed to have failed, and its replies
/// are no longer awaited.
const SILENCE: Timeout = Timeout::from_secs(1);

/// Holds a follower's most recent link to the leader.
#[derive(Default)]
pub(crate) struct LeaderLink(Mutex<Option<Arc<Carrier>>>);

/// The state of the task that carries one link's frames to and from the leader.
struct Carrier {
    leader: NodeId,
    link: Arc<TunnelLink>,
    /// Whether the leader has accepted the link.
    is_open: AtomicBool,
    is_ending: AtomicBool,
    /// When the last message arrived from the leader, on the monotonic clock.
    last_message: Mutex<Duration>,
}

/// The parts of the server that a [`Carrier`] task needs.
struct CarrierContext {
    member: Arc<Member>,
    leadership: Arc<Leadership>,
    workers: Vec<Arc<WorkerHandle>>,
}

impl LeaderLink {
    /// Returns the link to `leader`, or `None` if it is not open yet. Starts opening it if
    /// necessary.
    pub fn get_or_connect(
        &self,
        cluster: &ClusterHandle,
        replicated: &ReplicatedServerState,
        workers: &Workers,
        leader: NodeId,
    ) -> Option<Arc<TunnelLink>> {
        let mut newest = self.0.lock();
        if let Some(known) =
            newest.as_ref().filter(|it| it.leader == leader && !it.link.is_closed())
            && !known.is_ending.load(Ordering::Acquire)
        {
            return known.is_open.load(Ordering::Acquire).then(|| Arc::clone(&known.link));
        }
        let surroundings = CarrierContext {
            member: Arc::clone(cluster.member()?),
            leadership: Arc::clone(&replicated.leadership),
            workers: workers.all().to_vec(),
        };
        let carrier = Carrier {
            leader,
            link: Arc::default(),
            is_open: AtomicBool::new(false),
            is_ending: AtomicBool::new(false),
            last_message: Mutex::default(),
        };
        let carrier = Arc::clone(newest.insert(Arc::new(carrier)));
        tasks::spawn_on(&cluster.runtime, async move { carrier.run(&surroundings).await });
        None
    }
}

impl Carrier {
    async fn run(&self, surroundings: &CarrierContext) {
        tokio::select! {
            biased;
            () = self.outlast_leader(surroundings) => {}
            () = self.carry(surroundings) => {}
        }
        wake(&surroundings.workers, self.link.close());
        surroundings.leadership.shards.route_change_signal().notify_change();
    }

    /// Completes once another node has become the leader and no more replies are expected from the
    /// old one.
    async fn outlast_leader(&self, surroundings: &CarrierContext) {
        let CarrierContext { member, leadership, .. } = surroundings;
        let is_replaced = || {
            leadership.term().is_some()
                || leadership.remote_leader().is_some_and(|leader| leader != self.leader)
        };
        while !is_replaced() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        let until = clock::monotonic_now() + member.timing().scale(LAST_REPLIES);
        let silence = member.timing().scale(SILENCE);
        let is_awaited = || clock::monotonic_now() < until.min(*self.last_message.lock() + silence);
        // Stop assigning new clients to this link, because it is about to close. Even if the old
        // leader is re-elected, they will need a new link.
        self.is_ending.store(true, Ordering::Release);
        while self.link.may_receive_more_data() && is_awaited() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Opens the pipe to the leader and processes its messages until the link fails.
    async fn carry(&self, surroundings: &CarrierContext) {
        let outgoing = pipe::outgoing_messages(Arc::clone(&self.link));
        let opened = surroundings.member.open_pipe(self.leader, outgoing, LINK_TIMEOUT).await;
        let Ok(mut incoming) = opened else { return tokio::time::sleep(RETRY_DELAY).await };
        *self.last_message.lock() = clock::monotonic_now();
        self.is_open.store(true, Ordering::Release);
        surroundings.leadership.shards.route_change_signal().notify_change();
        while let Some(received) =
            pipe::receive(&self.link, &mut incoming, surroundings.member.timing()).await
        {
            *self.last_message.lock() = clock::monotonic_now();
            wake(&surroundings.workers, received.ready);
        }
        tracing::warn!("link to node {} failed: its connections are closed", self.leader);
    }
}
