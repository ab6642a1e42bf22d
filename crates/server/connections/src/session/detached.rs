//! A copy of the session state that a command needs in order to run on another thread.

use std::sync::Arc;

use aryavarth_acl::Login;
use aryavarth_keyspace::{ReadPreference, RequestOrigin};
use aryavarth_topology::Database;

use super::{ReplyMode, Session};
use crate::clients::{Client, PushState, TrackingMode};

pub struct DetachedSession {
    client: Arc<Client>,
    login: Login,
    sender: RequestOrigin,
    database: Database,
    reads: ReadPreference,
    replies: ReplyMode,
    tracking: Option<TrackingMode>,
}

impl DetachedSession {
    pub fn new(session: &Session) -> DetachedSession {
        DetachedSession {
            client: Arc::clone(&session.client),
            login: session.login.clone(),
            sender: session.sender,
            database: session.database,
            reads: session.reads,
            replies: session.replies,
            tracking: session.tracking_mode(),
        }
    }

    pub fn request_origin(&self) -> RequestOrigin {
        self.sender
    }

    /// Runs `work` in a temporary session. A `SELECT` inside `work` does not change the
    /// connection's database.
    pub fn run<R>(&self, work: impl FnOnce(&mut Session) -> R) -> R {
        let mut session = Session::new(Arc::clone(&self.client), self.login.clone());
        session.sender = self.sender;
        (session.reads, session.replies) = (self.reads, self.replies);
        session.receiver = self.tracking.map(PushState::with_tracking_only);
        session.select_database(self.database);
        let result = work(&mut session);
        session.select_database(self.database);
        result
    }
}
