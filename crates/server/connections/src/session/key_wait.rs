//! The state of a session that is blocked on keys by a command such as `BLPOP`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth_acl::Login;
use aryavarth_keyspace::RequestOrigin;
use aryavarth_resp::Protocol;
use aryavarth_topology::Database;
use aryavarth_write_path::{QueueId, Waiter};

use super::Session;
use super::waiting::RequiredLeadership;
use crate::clients::{Client, PushState, TrackingMode};

pub struct BlockedOnKeys {
    /// The write queue that owns the awaited keys.
    pub queue_id: QueueId,
    pub waiter: Arc<Waiter>,
    /// The shard leadership that this node held when the command blocked.
    pub needed: RequiredLeadership,
    /// Memory used by the blocked command, in bytes.
    pub(super) memory: usize,
}

/// The session state that a blocked command needs in order to run on the thread that writes its
/// key.
pub struct BlockedSessionState {
    client: Arc<Client>,
    login: Login,
    protocol: Protocol,
    database: Database,
    tracking: Option<TrackingMode>,
}

impl BlockedSessionState {
    pub fn new(session: &Session) -> BlockedSessionState {
        BlockedSessionState {
            client: Arc::clone(&session.client),
            login: session.login.clone(),
            protocol: session.protocol,
            database: session.database,
            tracking: session.tracking_mode(),
        }
    }

    pub fn from_waiter(waiter: &Waiter) -> &BlockedSessionState {
        waiter.session.downcast_ref().expect("each waiter of a server has a session")
    }

    /// Creates a temporary session in which to run the blocked command, since the client's real
    /// session belongs to another worker.
    pub fn to_temporary_session(&self) -> Session {
        let mut session = Session::new(Arc::clone(&self.client), self.login.clone());
        // Pretend that the request was forwarded by another node, because the reply to a forwarded
        // request is always produced in one piece.
        session.sender = RequestOrigin::ForwardingNode;
        (session.protocol, session.database) = (self.protocol, self.database);
        session.receiver = self.tracking.map(PushState::with_tracking_only);
        session
    }

    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }
}

impl Session {
    /// Blocks the client until a key is written.
    pub fn begin_key_wait(
        &mut self,
        queue_id: QueueId,
        waiter: Arc<Waiter>,
        needed: RequiredLeadership,
    ) {
        self.client.wait_has_timeout.store(waiter.until.is_some(), Ordering::Relaxed);
        self.client.blocked.set_blocked();
        let memory = waiter.memory_usage();
        self.key_wait = Some(BlockedOnKeys { queue_id, waiter, needed, memory });
    }

    pub fn key_wait(&self) -> Option<&BlockedOnKeys> {
        self.key_wait.as_ref()
    }

    #[inline]
    pub fn end_key_wait(&mut self) -> Option<BlockedOnKeys> {
        self.key_wait.take()
    }
}
