//! The link of a follower to the leader. The first client that needs it opens it. It ends when its
//! pipe fails, or another node leads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth_topology::NodeId;
use parking_lot::Mutex;

use super::pipe::{self, LINK_TIMEOUT};
use super::{Leadership, wake};
use crate::cluster::{Member, tasks};
use crate::net::WorkerHandle;
use crate::net::tunnel::Link;
use crate::server::Server;

/// Delay before the next attempt to open a link.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Interval between checks whether another node leads.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Time for a deposed leader to send its last replies.
const LAST_REPLIES: Duration = Duration::from_millis(100);

/// The newest link.
#[derive(Default)]
pub(crate) struct ToLeader(Mutex<Option<Arc<Carrier>>>);

/// Moves the frames of one link.
struct Carrier {
    leader: NodeId,
    link: Arc<Link>,
    /// Whether the leader has accepted the link.
    is_open: AtomicBool,
}

/// What the task of a [`Carrier`] needs of the server.
struct Surroundings {
    member: Arc<Member>,
    leadership: Arc<Leadership>,
    workers: Vec<Arc<WorkerHandle>>,
}

impl ToLeader {
    /// The link to `leader`. `None` while it is being opened.
    pub fn link(&self, server: &Server, leader: NodeId) -> Option<Arc<Link>> {
        let mut newest = self.0.lock();
        if let Some(known) =
            newest.as_ref().filter(|it| it.leader == leader && !it.link.is_closed())
        {
            return known.is_open.load(Ordering::Acquire).then(|| Arc::clone(&known.link));
        }
        let cluster = server.cluster.as_ref()?;
        let surroundings = Surroundings {
            member: Arc::clone(cluster.member()?),
            leadership: Arc::clone(&server.replicated.as_ref()?.leadership),
            workers: server.workers().to_vec(),
        };
        let carrier = Carrier { leader, link: Arc::default(), is_open: AtomicBool::new(false) };
        let carrier = Arc::clone(newest.insert(Arc::new(carrier)));
        tasks::begin(&cluster.runtime, async move { carrier.run(&surroundings).await });
        None
    }
}

impl Carrier {
    async fn run(&self, surroundings: &Surroundings) {
        tokio::select! {
            biased;
            () = self.outlast_leader(&surroundings.leadership) => {}
            () = self.carry(surroundings) => {}
        }
        wake(&surroundings.workers, self.link.close());
    }

    /// Returns when another node leads.
    async fn outlast_leader(&self, leadership: &Leadership) {
        let is_replaced = || {
            leadership.term().is_some()
                || leadership.other_leader().is_some_and(|leader| leader != self.leader)
        };
        while !is_replaced() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        tokio::time::sleep(LAST_REPLIES).await;
    }

    /// Returns when the link has failed.
    async fn carry(&self, surroundings: &Surroundings) {
        let outgoing = pipe::outgoing(Arc::clone(&self.link));
        let opened = surroundings.member.open_pipe(self.leader, outgoing, LINK_TIMEOUT).await;
        let Ok(mut incoming) = opened else { return tokio::time::sleep(RETRY_DELAY).await };
        self.is_open.store(true, Ordering::Release);
        while let Some(received) =
            pipe::receive(&self.link, &mut incoming, surroundings.member.timing()).await
        {
            wake(&surroundings.workers, received.ready);
        }
        tracing::warn!("link to node {} failed: its connections are closed", self.leader);
    }
}
