//! The link of a follower to the leader. The first client that needs it opens it. It ends when a
//! call fails, or another node leads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth_topology::NodeId;
use bytes::Bytes;
use parking_lot::Mutex;

use super::calls::{Call, Kind, LINK_TIMEOUT, LinkId, accepted};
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

    /// Returns when a call has failed.
    async fn carry(&self, surroundings: &Surroundings) {
        let Some(id) = self.open(surroundings).await else {
            return tokio::time::sleep(RETRY_DELAY).await;
        };
        self.is_open.store(true, Ordering::Release);
        tokio::select! {
            biased;
            _ = self.receive(surroundings, id) => {}
            _ = self.send(surroundings, id) => {}
        }
        tracing::warn!("link to node {} failed: its connections are closed", self.leader);
    }

    async fn open(&self, surroundings: &Surroundings) -> Option<LinkId> {
        let call = Call { kind: Kind::Open, link: LinkId::default(), sequence: 0, frames: &[] };
        let id = self.call(surroundings, call).await?;
        Some(LinkId(u64::from_le_bytes(id[..].try_into().ok()?)))
    }

    async fn send(&self, surroundings: &Surroundings, link: LinkId) -> Option<()> {
        for sequence in 0.. {
            let frames = &self.link.next_message().await;
            self.call(surroundings, Call { kind: Kind::Send, link, sequence, frames }).await?;
        }
        None
    }

    async fn receive(&self, surroundings: &Surroundings, link: LinkId) -> Option<()> {
        for sequence in 0.. {
            let call = Call { kind: Kind::Receive, link, sequence, frames: &[] };
            let frames = self.call(surroundings, call).await?;
            wake(&surroundings.workers, self.link.receive(&frames)?.ready);
        }
        None
    }

    async fn call(&self, surroundings: &Surroundings, call: Call<'_>) -> Option<Bytes> {
        let answer = surroundings.member.pass_on(self.leader, call.encode(), LINK_TIMEOUT).await;
        accepted(&answer.ok()?)
    }
}
