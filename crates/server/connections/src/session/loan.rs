//! Lends a session's state to a transaction running on another thread, so that commands such as
//! `HELLO` and `SUBSCRIBE` work there. The worker holds back the client's push messages until the
//! state is returned.
//!
//! # Invariant
//! - The connection and the transaction each hold a handle to the loan, and whichever releases its
//!   handle last receives the state. That is the transaction only if the connection has been
//!   closed.

use std::mem::take;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::Session;

pub struct SharedSessionHandle {
    session: Arc<Mutex<Session>>,
    /// Memory used by the session state when it was lent, in bytes.
    pub(super) memory: usize,
}

impl SharedSessionHandle {
    pub fn session(&self) -> MutexGuard<'_, Session> {
        self.session.lock()
    }

    /// Releases this handle, and returns the session state if the other handle was already
    /// released.
    pub fn release(self) -> Option<Session> {
        Arc::into_inner(self.session).map(Mutex::into_inner)
    }
}

impl Session {
    pub fn share_state(&mut self) -> SharedSessionHandle {
        let mut lent = Session::new(Arc::clone(&self.client), self.login.clone());
        (lent.sender, lent.is_tunnelled) = (self.sender, self.is_tunnelled);
        lent.take_state(self);
        let memory = lent.memory_usage();
        let session = Arc::new(Mutex::new(lent));
        self.loan = Some(SharedSessionHandle { session: Arc::clone(&session), memory });
        SharedSessionHandle { session, memory }
    }

    #[inline]
    pub fn is_state_shared(&self) -> bool {
        self.loan.is_some()
    }

    /// Takes back the session state that was lent to a transaction. Returns `false` if none was
    /// lent.
    pub fn reclaim_shared_state(&mut self) -> bool {
        let Some(mut lent) = self.loan.take().and_then(SharedSessionHandle::release) else {
            return false;
        };
        self.take_state(&mut lent);
        // Reset `CLIENT CACHING`, because it only applied to the transaction that has just
        // finished.
        self.end_caching_override();
        true
    }

    /// Moves all state that a queued command could modify from `from` into this session.
    fn take_state(&mut self, from: &mut Session) {
        (self.login, self.login_state) = (from.login.clone(), from.login_state);
        (self.protocol, self.database) = (from.protocol, from.database);
        (self.replies, self.reads) = (from.replies, from.reads);
        (self.receiver, self.fieldsets) = (from.receiver.take(), take(&mut from.fieldsets));
        (self.announced, self.announced_host) = (from.announced, from.announced_host.take());
        self.closing |= from.closing;
    }
}
