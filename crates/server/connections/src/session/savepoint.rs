//! The state of a session before a transaction. A client that gets an error for `EXEC` has seen no
//! reply to `HELLO` or `SUBSCRIBE`, so it expects that state.

use std::sync::atomic::Ordering::Relaxed;

use aryavarth_acl::Login;
use aryavarth_keyspace::ReadFrom;
use aryavarth_resp::Protocol;
use aryavarth_topology::Database;

use super::{ReplyMode, Session};
use crate::clients::{Kind, Names, Subscription};

pub(super) struct Savepoint {
    login: Login,
    protocol: Protocol,
    database: Database,
    replies: ReplyMode,
    reads: ReadFrom,
    names: Names,
    no_evict: bool,
    no_touch: bool,
    /// Each subscription that has begun or ended since. A client may have too many to copy all.
    toggled: Vec<Subscription>,
}

impl Session {
    /// The caller must [release](Session::release_savepoint) it, or let the notifier roll back.
    pub fn set_savepoint(&mut self) {
        let names = Names::clone(&self.client.names());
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

    /// Keeps the changes since the savepoint.
    pub fn release_savepoint(&mut self) {
        self.savepoint = None;
    }

    pub(crate) fn is_subscribed(&self, kind: Kind, name: &[u8]) -> bool {
        self.subscriptions().is_some_and(|all| all.contains(kind, name))
    }

    /// Records that a subscription has begun or ended.
    pub(crate) fn note_toggled(&mut self, kind: Kind, name: &[u8]) {
        if let Some(savepoint) = &mut self.savepoint {
            savepoint.toggled.push((kind, name.into()));
        }
    }

    /// Returns to the savepoint, if any. The caller must toggle the returned subscriptions.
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
        self.speak(protocol);
        self.select(database);
        self.client.set_names(|current| *current = names);
        self.client.no_evict.store(no_evict, Relaxed);
        self.client.flags.no_touch.store(no_touch, Relaxed);
        toggled
    }
}
