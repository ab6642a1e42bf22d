//! The state of this server as a primary.

use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::Mutex;

use super::feed::Feed;

pub(crate) struct Primary {
    /// The changes for the replicas that follow this server.
    pub feed: Arc<Feed>,
    /// The thread that serves all of them, once one has come.
    pub upkeep: Mutex<Option<JoinHandle<()>>>,
    /// Has a clone for each snapshot that is being sent to a client.
    pub transfers: Arc<()>,
}

impl Primary {
    pub fn new(feed: Arc<Feed>) -> Primary {
        Primary { feed, upkeep: Mutex::default(), transfers: Arc::default() }
    }
}
