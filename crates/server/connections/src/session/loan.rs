//! Lends the state of a session to a transaction that runs on another thread, so that `HELLO`,
//! `SUBSCRIBE` and the like work there. The worker holds back the client's messages meanwhile.
//!
//! # Invariant
//! - The connection and the transaction each end the loan, and the second one gets the state. That
//!   is the transaction only if the connection was closed.

use std::mem::take;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::Session;

pub struct Loan {
    session: Arc<Mutex<Session>>,
    /// Bytes of the state when it was lent.
    pub(super) memory: usize,
}

impl Loan {
    pub fn session(&self) -> MutexGuard<'_, Session> {
        self.session.lock()
    }

    /// Returns the state, if the other side has ended the loan before.
    pub fn end(self) -> Option<Session> {
        Arc::into_inner(self.session).map(Mutex::into_inner)
    }
}

impl Session {
    pub fn lend(&mut self) -> Loan {
        let mut lent = Session::new(Arc::clone(&self.client), self.login.clone());
        (lent.sender, lent.is_tunnelled) = (self.sender, self.is_tunnelled);
        lent.take_state(self);
        let memory = lent.memory();
        let session = Arc::new(Mutex::new(lent));
        self.loan = Some(Loan { session: Arc::clone(&session), memory });
        Loan { session, memory }
    }

    #[inline]
    pub fn is_lent(&self) -> bool {
        self.loan.is_some()
    }

    /// Takes the state back after the transaction. Returns whether it was lent.
    pub fn end_loan(&mut self) -> bool {
        let Some(mut lent) = self.loan.take().and_then(Loan::end) else { return false };
        self.take_state(&mut lent);
        // `CLIENT CACHING` is for one transaction.
        self.end_caching_exception();
        true
    }

    /// Takes all that a queued command can change.
    fn take_state(&mut self, from: &mut Session) {
        (self.login, self.login_state) = (from.login.clone(), from.login_state);
        (self.protocol, self.database) = (from.protocol, from.database);
        (self.replies, self.reads) = (from.replies, from.reads);
        (self.receiver, self.fieldsets) = (from.receiver.take(), take(&mut from.fieldsets));
        (self.announced, self.announced_host) = (from.announced, from.announced_host.take());
        self.closing |= from.closing;
    }
}
