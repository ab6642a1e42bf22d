//! Accessors for a session's push message state. The notifier modifies this state together with its
//! own tables.

use super::Session;
use crate::clients::{Client, Receiver, Subscriptions, TrackingMode};

impl Session {
    /// Returns whether the client has subscriptions, tracks keys, or is a monitor.
    #[inline]
    pub fn is_receiver(&self) -> bool {
        self.receiver.is_some()
    }

    /// Returns whether the client is a subscriber or monitor, and so may listen without ever
    /// sending a request.
    #[inline]
    pub fn is_listener(&self) -> bool {
        self.receiver().is_some_and(Receiver::is_listener)
    }

    pub fn is_monitor(&self) -> bool {
        self.receiver().is_some_and(|receiver| receiver.is_monitor)
    }

    #[inline]
    pub fn receiver(&self) -> Option<&Receiver> {
        self.receiver.as_deref()
    }

    pub fn subscriptions(&self) -> Option<&Subscriptions> {
        self.receiver().map(|receiver| &receiver.subscriptions)
    }

    /// Returns the `CLIENT TRACKING` mode, or `None` if tracking is off.
    #[inline]
    pub fn tracking(&self) -> Option<TrackingMode> {
        self.receiver()?.tracking
    }

    /// `CLIENT CACHING`: inverts whether the reads of the next command or transaction are tracked.
    pub fn begin_caching_exception(&mut self) {
        if let Some(mode) = self.receiver.as_mut().and_then(|it| it.tracking.as_mut()) {
            mode.is_exception = true;
        }
    }

    pub fn end_caching_exception(&mut self) {
        if let Some(mode) = self.receiver.as_mut().and_then(|it| it.tracking.as_mut()) {
            mode.is_exception = false;
        }
    }

    /// Takes the session's push message state. The caller must then unregister it from the
    /// notifier.
    pub fn take_receiver(&mut self) -> Option<Box<Receiver>> {
        self.receiver.take()
    }

    /// Applies `change` to the push message state. The state is allocated on demand and freed when
    /// empty, so that ordinary sessions pay nothing for it.
    pub(crate) fn change_receiver<R>(
        &mut self,
        change: impl FnOnce(&Client, &mut Receiver) -> R,
    ) -> R {
        let result = change(&self.client, self.receiver.get_or_insert_default());
        self.receiver.take_if(|receiver| receiver.is_idle());
        result
    }
}
