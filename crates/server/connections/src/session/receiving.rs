//! What a session is sent without a request. The notifier changes it, together with its own tables.

use super::Session;
use crate::clients::{Client, Receiver, Subscriptions, TrackingMode};

impl Session {
    /// Whether the client subscribes, tracks keys or monitors.
    #[inline]
    pub fn is_receiver(&self) -> bool {
        self.receiver.is_some()
    }

    /// Whether the client may do nothing but listen.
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

    /// `None` unless the client tracks keys.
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

    /// The caller has to remove the receiver from the notifier.
    pub fn take_receiver(&mut self) -> Option<Box<Receiver>> {
        self.receiver.take()
    }

    /// Keeps a receiver only while it receives something, so that other sessions pay nothing.
    pub(crate) fn change_receiver<R>(
        &mut self,
        change: impl FnOnce(&Client, &mut Receiver) -> R,
    ) -> R {
        let result = change(&self.client, self.receiver.get_or_insert_default());
        self.receiver.take_if(|receiver| receiver.is_idle());
        result
    }
}
