//! The wait of a session for keys, as after `BLPOP`.

use std::sync::Arc;

use aryavarth_acl::Login;
use aryavarth_data::Sender;
use aryavarth_resp::Protocol;
use aryavarth_topology::Database;
use aryavarth_write_path::{QueueId, Waiter};

use super::Session;
use super::waiting::NeededLeadership;
use crate::clients::{Client, Receiver, TrackingMode};

pub struct KeyWait {
    /// The queue of the keys.
    pub queue_id: QueueId,
    pub waiter: Arc<Waiter>,
    /// The leadership in which the command began to wait.
    pub needed: NeededLeadership,
    /// Bytes of memory that the command takes while it waits.
    pub memory: usize,
}

/// What a waiting command needs of its session, to run on the thread that writes its key.
pub struct WaitingSession {
    pub client: Arc<Client>,
    login: Login,
    protocol: Protocol,
    database: Database,
    tracking: Option<TrackingMode>,
}

impl WaitingSession {
    pub fn new(session: &Session) -> WaitingSession {
        WaitingSession {
            client: Arc::clone(&session.client),
            login: session.login.clone(),
            protocol: session.protocol,
            database: session.database,
            tracking: session.receiver.as_ref().and_then(|receiver| receiver.tracking),
        }
    }

    pub fn of(waiter: &Waiter) -> &WaitingSession {
        waiter.session.downcast_ref().expect("each waiter of a server has a session")
    }

    /// A session that runs the command for that of the client, which another worker has.
    pub fn stand_in(&self) -> Session {
        let mut session = Session::new(Arc::clone(&self.client), self.login.clone());
        // The whole reply is needed.
        session.sender = Sender::ForwardingNode;
        (session.protocol, session.database) = (self.protocol, self.database);
        session.receiver = self
            .tracking
            .map(|mode| Box::new(Receiver { tracking: Some(mode), ..Receiver::default() }));
        session
    }
}
