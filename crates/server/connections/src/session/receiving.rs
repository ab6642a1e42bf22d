//! Accessors for a session's push message state. The notifier modifies this state together with its
//! own tables.

use super::Session;
use crate::clients::{Client, PushState, Subscriptions, TrackingMode};

impl Session {
    /// Returns whether the client has subscriptions, tracks keys, or is a monitor.
    #[inline]
    pub fn receives_push_messages(&self) -> bool {
        self.receiver.is_some()
    }

    /// Returns whether the client is a subscriber or monitor, and so may listen without ever
    /// sending a request.
    #[inline]
    pub fn is_subscriber_or_monitor(&self) -> bool {
        self.push_state().is_some_and(PushState::is_subscriber_or_monitor)
    }

    pub fn is_monitor(&self) -> bool {
        self.push_state().is_some_and(|receiver| receiver.is_monitor)
    }

    #[inline]
    pub fn push_state(&self) -> Option<&PushState> {
        self.receiver.as_deref()
    }

    pub fn subscriptions(&self) -> Option<&Subscriptions> {
        self.push_state().map(|receiver| &receiver.subscriptions)
    }

    /// Returns the `CLIENT TRACKING` mode, or `None` if tracking is off.
    #[inline]
    pub fn tracking_mode(&self) -> Option<TrackingMode> {
        self.push_state()?.tracking
    }

    /// Handles `CLIENT CACHING`, which reverses the client's default for the next command or
    /// transaction. Its reads are tracked if they normally would not be, and vice versa.
    pub fn begin_caching_override(&mut self) {
        if let Some(mode) = self.receiver.as_mut().and_then(|it| it.tracking.as_mut()) {
            mode.is_exception = true;
        }
    }

    pub fn end_caching_override(&mut self) {
        if let Some(mode) = self.receiver.as_mut().and_then(|it| it.tracking.as_mut()) {
            mode.is_exception = false;
        }
    }

    /// Takes the session's push message state. The caller must then unregister it from the
    /// notifier.
    pub fn take_push_state(&mut self) -> Option<Box<PushState>> {
        self.receiver.take()
    }

    /// Applies `change` to the push message state. The state is allocated on demand and freed when
    /// empty, so that ordinary sessions pay nothing for it.
    pub(crate) fn update_push_state<R>(
        &mut self,
        change: impl FnOnce(&Client, &mut PushState) -> R,
    ) -> R {
        let result = change(&self.client, self.receiver.get_or_insert_default());
        self.receiver.take_if(|receiver| receiver.is_idle());
        result
    }
}
