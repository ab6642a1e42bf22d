//! Saves a session's state before a transaction so that it can be rolled back. If `EXEC` fails, the
//! client never sees the replies to queued commands such as `HELLO` or `SUBSCRIBE`, so it expects
//! the session to be unchanged.

use std::sync::atomic::Ordering::Relaxed;

use aryavarth_acl::Login;
use aryavarth_keyspace::ReadPreference;
use aryavarth_resp::Protocol;
use aryavarth_topology::Database;

use super::{ReplyMode, Session};
use crate::clients::{ClientNames, Subscription, SubscriptionKind};

pub(super) struct Savepoint {
    login: Login,
    protocol: Protocol,
    database: Database,
    replies: ReplyMode,
    reads: ReadPreference,
    names: ClientNames,
    no_evict: bool,
    no_touch: bool,
    /// The subscriptions added or removed since the savepoint. Only changes are recorded, because a
    /// client may have too many subscriptions to copy.
    toggled: Vec<Subscription>,
}

impl Session {
    /// Saves the session's current state. The caller must later
    /// [release](Session::release_savepoint) the savepoint or roll back to it through the notifier.
    pub fn set_savepoint(&mut self) {
        let names = ClientNames::clone(&self.client.names());
        self.savepoint = Some(Box::new(Savepoint {
            login: self.login.clone(),
            protocol: self.protocol,
            database: self.database,
            replies: self.replies,
            reads: self.reads,
            names,
            no_evict: self.client.no_evict.load(Relaxed),
            no_touch: self.client.flags.no_touch.load(Relaxed),
            toggled: Vec::new(),
        }));
    }

    /// Discards the savepoint, keeping all changes made since it was set.
    pub fn release_savepoint(&mut self) {
        self.savepoint = None;
    }

    pub(crate) fn is_subscribed(&self, kind: SubscriptionKind, name: &[u8]) -> bool {
        self.subscriptions().is_some_and(|all| all.contains(kind, name))
    }

    /// Records that a subscription was added or removed, so that a rollback can undo it.
    pub(crate) fn record_subscription_change(&mut self, kind: SubscriptionKind, name: &[u8]) {
        if let Some(savepoint) = &mut self.savepoint {
            savepoint.toggled.push((kind, name.into()));
        }
    }

    /// Restores the state saved in the savepoint, if any. Returns the subscriptions that the caller
    /// must toggle to complete the rollback.
    pub(crate) fn roll_back(&mut self) -> Vec<Subscription> {
        let Some(saved) = self.savepoint.take() else { return Vec::new() };
        let Savepoint {
            login,
            protocol,
            database,
            replies,
            reads,
            names,
            no_evict,
            no_touch,
            toggled,
        } = *saved;
        (self.login, self.replies, self.reads) = (login, replies, reads);
        self.set_protocol(protocol);
        self.select_database(database);
        self.client.update_names(|current| *current = names);
        self.client.no_evict.store(no_evict, Relaxed);
        self.client.flags.no_touch.store(no_touch, Relaxed);
        toggled
    }
}
