//! The links of the leader: it answers the calls of followers, and gives new tunnels to its workers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use aryavarth_topology::NodeId;
use bytes::Bytes;
use parking_lot::Mutex;

use super::calls::{Call, Kind, LINK_TIMEOUT, LinkId, RECEIVE_WAIT, accept};
use super::wake;
use crate::cluster::tasks;
use crate::net::tunnel::Link;
use crate::net::{Message, WorkerHandle};
use crate::server::Server;

type Links = Mutex<BTreeMap<(NodeId, LinkId), Arc<Served>>>;

#[derive(Default)]
pub(crate) struct FromFollowers {
    links: Arc<Links>,
    /// Number of links that were opened since the start.
    opened: AtomicU32,
}

/// A link, and the sequence numbers of its next calls.
struct Served {
    link: Arc<Link>,
    next_send: AtomicU64,
    next_receive: AtomicU64,
    workers: Vec<Arc<WorkerHandle>>,
}

/// Closes a link unless its call is answered. A call is cancelled when the follower's connection breaks.
struct Unanswered<'s>(Option<&'s Served>);

impl FromFollowers {
    /// Answers a call of a follower; `None` refuses it.
    pub async fn answer(&self, server: &Server, from: NodeId, body: &[u8]) -> Option<Bytes> {
        let call = Call::decode(body)?;
        if call.kind == Kind::Open {
            return self.open(server, from).map(|id| accept(&id.0.to_le_bytes()));
        }
        let served = Arc::clone(self.links.lock().get(&(from, call.link))?);
        let mut unanswered = Unanswered(Some(&served));
        let frames = match call.kind {
            Kind::Receive => served.next_frames(call).await?,
            _ => served.take_frames(call).map(|()| Vec::new())?,
        };
        unanswered.0 = None;
        Some(accept(&frames))
    }

    fn open(&self, server: &Server, from: NodeId) -> Option<LinkId> {
        let term = server.replicated.as_ref()?.leadership.term()?;
        // After a restart, this node leads in a later term.
        let id = LinkId(term.0 << 32 | u64::from(self.opened.fetch_add(1, Ordering::Relaxed)));
        let served = Arc::new(Served {
            link: Arc::default(),
            next_send: AtomicU64::new(0),
            next_receive: AtomicU64::new(0),
            workers: server.workers().to_vec(),
        });
        self.links.lock().insert((from, id), Arc::clone(&served));
        let links = Arc::clone(&self.links);
        tasks::begin(&server.cluster.as_ref()?.runtime, async move {
            served.outlast_calls().await;
            links.lock().remove(&(from, id));
            served.close();
        });
        Some(id)
    }
}

impl Served {
    fn take_frames(&self, call: Call<'_>) -> Option<()> {
        (self.next_send.fetch_add(1, Ordering::Relaxed) == call.sequence).then_some(())?;
        let received = self.link.receive(call.frames)?;
        for (tunnel, session) in received.opened {
            let worker = WorkerHandle::least_busy(&self.workers)?;
            worker.connections().fetch_add(1, Ordering::Relaxed);
            worker.send(Message::Tunnel(tunnel, session));
        }
        wake(&self.workers, received.ready);
        Some(())
    }

    async fn next_frames(&self, call: Call<'_>) -> Option<Vec<u8>> {
        (self.next_receive.fetch_add(1, Ordering::Relaxed) == call.sequence).then_some(())?;
        let frames = tokio::time::timeout(RECEIVE_WAIT, self.link.next_message()).await;
        (!self.link.is_closed()).then(|| frames.unwrap_or_default())
    }

    /// Returns when the follower has stopped asking for frames.
    async fn outlast_calls(&self) {
        let mut before = None;
        while before != Some(self.next_receive.load(Ordering::Relaxed)) {
            before = Some(self.next_receive.load(Ordering::Relaxed));
            tokio::time::sleep(LINK_TIMEOUT).await;
        }
    }

    fn close(&self) {
        wake(&self.workers, self.link.close());
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some(served) = self.0 {
            served.close();
        }
    }
}
