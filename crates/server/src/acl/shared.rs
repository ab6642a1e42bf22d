//! Cluster-wide users. Each hides the node's own user of that name, which is kept for the node's
//! files, and for the time when the cluster no longer defines that name.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::error::SetUserError;
use super::selector::has_spaces;
use super::store::{AclStore, DEFAULT, UserSet};
use super::user::{User, UserId};

/// `None` stands for a user that does not exist.
#[derive(Clone, Debug)]
pub(super) struct Layers {
    pub shared: Option<Arc<User>>,
    pub own: Option<Arc<User>>,
}

pub(super) type SharedUsers = BTreeMap<Box<[u8]>, Layers>;

/// The user to which `ACL CLUSTER-SETUSER` applies its rules.
pub enum Basis {
    New,
    Existing(Arc<User>),
}

impl UserSet {
    /// Lets cluster-wide users hide those of a set that was read from a file.
    pub(super) fn cover(&mut self, shared: SharedUsers) {
        for (name, Layers { shared, .. }) in shared {
            let own = self.put(&name, shared.clone());
            self.shared.insert(name, Layers { shared, own });
        }
    }

    /// A user of the node, even if a cluster-wide one hides it.
    pub(super) fn own(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.shared.get(name).map_or(self.by_name.get(name), |layers| layers.own.as_ref())
    }

    /// Returns the user that had the name.
    fn put(&mut self, name: &[u8], user: Option<Arc<User>>) -> Option<Arc<User>> {
        match user {
            Some(user) => self.by_name.insert(name.into(), user),
            None => self.by_name.remove(name),
        }
    }
}

impl AclStore {
    /// The user that results from rules. The store does not change.
    pub fn draft<R: AsRef<[u8]>>(
        &self,
        name: &[u8],
        basis: Basis,
        rules: &[R],
    ) -> Result<User, SetUserError> {
        if has_spaces(name) {
            return Err(SetUserError::Name);
        }
        let mut user = match basis {
            Basis::New => self.new_user(name),
            Basis::Existing(user) => User::clone(&user),
        };
        user.apply_all(rules, self.commands)?;
        Ok(user)
    }

    /// The user that a line of `ACL LIST` describes.
    pub fn parse_shared(&self, name: &str, line: &str) -> Result<User, SetUserError> {
        let rules: Vec<&str> = line.split(' ').skip(2).collect();
        let mut user = User::powerless(name.as_bytes());
        user.apply_all(&rules, self.commands)?;
        Ok(user)
    }

    /// Puts a cluster-wide user in force; `None` deletes the user, unless it is `default`.
    pub fn set_shared(&self, name: &[u8], user: Option<User>) {
        let shared = user.or_else(|| (name == DEFAULT).then(|| User::powerless(name)));
        let shared = shared.map(Arc::new);
        self.change(|users| {
            let own = users.own(name).cloned();
            self.put_with_id(users, name, shared.clone());
            users.shared.insert(name.into(), Layers { shared, own });
        });
    }

    /// Puts the node's own user of this name in force again, if it has one.
    pub fn unset_shared(&self, name: &[u8]) {
        self.change(|users| {
            if let Some(layers) = users.shared.remove(name) {
                self.put_with_id(users, name, layers.own);
            }
        });
    }

    /// As [`lines`](AclStore::lines), for the node's files: without cluster-wide users.
    pub fn own_lines(&self) -> Vec<Vec<u8>> {
        let mut users = self.read(UserSet::clone);
        for (name, layers) in std::mem::take(&mut users.shared) {
            users.put(&name, layers.own);
        }
        users.by_name.values().map(|user| user.line()).collect()
    }

    /// Keeps the id of an existing user, so that its connections stay open.
    fn put_with_id(&self, users: &mut UserSet, name: &[u8], mut user: Option<Arc<User>>) {
        if let Some(user) = &mut user {
            let known = users.by_name.get(name).map(|known| known.id);
            Arc::make_mut(user).id = known.unwrap_or_else(|| self.new_id());
        }
        users.put(name, user);
    }
}

impl User {
    /// A user that cannot log in and may do nothing. The store assigns its id.
    fn powerless(name: &[u8]) -> User {
        User::new(UserId(0), name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::file::parse;
    use crate::command::registry;

    const FILE: &[u8] = b"user default on nopass ~* +@all\nuser alice on >own\nuser bob on >own";

    fn load(acl: &AclStore) {
        acl.replace(parse(FILE, acl.commands).unwrap());
    }

    #[test]
    fn cluster_wide_users_hide_those_of_the_file_until_they_are_unset() {
        let acl = AclStore::new(registry::specs());
        load(&acl);
        let own = acl.lines();
        let mut login = acl.authenticate(b"alice", b"own").unwrap();
        acl.set_shared(b"alice", acl.draft(b"alice", Basis::New, &["on", ">shared"]).ok());
        acl.set_shared(b"bob", None);
        for _ in 0..2 {
            assert!(login.user(&acl).is_some());
            assert!(acl.authenticate(b"alice", b"shared").is_ok());
            assert!(acl.authenticate(b"alice", b"own").is_err());
            assert!(acl.get(b"bob").is_none());
            assert_eq!(acl.own_lines(), own);
            load(&acl);
        }
        acl.unset_shared(b"alice");
        acl.unset_shared(b"bob");
        assert_eq!(acl.lines(), own);
    }
}
