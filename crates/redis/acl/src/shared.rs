//! Cluster-wide users.
//!
//! A cluster-wide user shadows the node's local user of the same name. The local user is kept so
//! that it can be written to the node's files, and restored if the cluster stops defining a user
//! with that name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::error::SetUserError;
use super::password::PasswordDigest;
use super::store::{AclStore, DEFAULT, UserSet};
use super::user::{User, UserId, check_name, to_string_lossy};

/// The cluster-wide and node-local definitions of one username. Either may be `None` if there is no
/// such definition.
#[derive(Clone, Debug)]
pub(super) struct UserDefinitions {
    pub shared: Option<Arc<User>>,
    pub own: Option<Arc<User>>,
}

pub(super) type SharedUsers = BTreeMap<Box<[u8]>, UserDefinitions>;

/// Whether `ACL CLUSTER-SETUSER` applies its rules to a new user or to an existing one.
pub enum UserUpdateBase {
    New,
    Existing(Arc<User>),
}

/// How the cluster's definition of a user has changed.
pub enum ClusterUserUpdate {
    Unchanged,
    /// The user has new rules, and keeps its connections.
    Changed(User),
    /// The user was deleted and created again.
    Recreated(User),
    Deleted,
}

/// Which users a node writes to its files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum UserSaveScope {
    /// The node's local users, including those shadowed by cluster-wide users.
    Own,
    InForce,
}

impl UserSet {
    /// Copies the cluster-wide users from `previous_users` into this set, which has just been
    /// loaded from a file. They override local users with the same names.
    pub(super) fn overlay_cluster_users(&mut self, previous_users: &UserSet) {
        for (name, UserDefinitions { shared, .. }) in &previous_users.shared {
            let own = self.put(name, shared.clone());
            self.shared.insert(name.clone(), UserDefinitions { shared: shared.clone(), own });
        }
        self.admit_only(previous_users.admitted.clone());
    }

    /// Hides the node's local users that are not listed in `admitted`.
    fn admit_only(&mut self, admitted: Option<BTreeSet<String>>) {
        self.admitted = admitted;
        let own = self.by_name.keys().filter(|name| !self.shared.contains_key(*name));
        for name in own.filter(|name| !self.admits(name)).cloned().collect::<Vec<_>>() {
            let own = self.put(&name, None);
            self.shared.insert(name, UserDefinitions { shared: None, own });
        }
    }

    fn admits(&self, name: &[u8]) -> bool {
        let is_in = |names: &BTreeSet<String>| names.contains(&*String::from_utf8_lossy(name));
        name == DEFAULT || self.admitted.as_ref().is_none_or(is_in)
    }

    /// Returns the node's local user with this name, even if a cluster-wide user shadows it.
    pub(super) fn local_user(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.shared.get(name).map_or(self.by_name.get(name), |layers| layers.own.as_ref())
    }

    /// Sets or removes the user definition that is in effect for `name`, and returns the previous
    /// one.
    fn put(&mut self, name: &[u8], user: Option<Arc<User>>) -> Option<Arc<User>> {
        match user {
            Some(user) => self.by_name.insert(name.into(), user),
            None => self.by_name.remove(name),
        }
    }
}

impl AclStore {
    /// Returns the user that would result from applying a client's rules, without changing the
    /// store.
    pub fn preview_user_with_rules<R: AsRef<[u8]>>(
        &self,
        name: &[u8],
        basis: UserUpdateBase,
        rules: &[R],
    ) -> Result<User, SetUserError> {
        check_name(name)?;
        let mut user = match basis {
            UserUpdateBase::New => self.new_user(name),
            UserUpdateBase::Existing(user) => User::clone(&user),
        };
        // A stored definition does not record whether `reset` grants all channels, so use the
        // current setting.
        user.starts_with_channels = self.allows_channels_by_default();
        user.apply_client_rules(rules, self.commands)?;
        Ok(user)
    }

    /// Parses a cluster-wide user from a line in `ACL LIST` format.
    pub fn parse_cluster_user(&self, name: &str, line: &str) -> Result<User, SetUserError> {
        let rules: Vec<&str> = line.split(' ').skip(2).collect();
        let mut user = User::powerless(name.as_bytes());
        user.apply_rules(&rules, self.commands)?;
        Ok(user)
    }

    /// Atomically replaces the cluster-wide users with `entries`, which must be complete. For names
    /// not in `entries`, the node's local user applies. If `admitted` is given, only the local
    /// users that it lists remain usable.
    pub fn set_cluster_users(
        &self,
        entries: BTreeMap<&[u8], ClusterUserUpdate>,
        admitted: Option<BTreeSet<String>>,
    ) {
        self.modify_users(|users| {
            if users.admitted != admitted {
                // Register the names of the cluster-wide users first, so that `admit_only` does not
                // remove those users and close their connections.
                for name in entries.keys() {
                    let own = users.local_user(name).cloned();
                    users
                        .shared
                        .entry((*name).into())
                        .or_insert(UserDefinitions { shared: None, own });
                }
                users.admit_only(admitted);
            }
            for (name, layers) in std::mem::take(&mut users.shared) {
                if entries.contains_key(&*name) {
                    users.shared.insert(name, layers);
                } else if layers.own.is_none() || users.admits(&name) {
                    self.put_with_id(users, &name, layers.own);
                } else {
                    users.put(&name, None);
                    users.shared.insert(name, UserDefinitions { shared: None, ..layers });
                }
            }
            entries.into_iter().for_each(|(name, update)| self.update(users, name, update));
        });
    }

    fn update(&self, users: &mut UserSet, name: &[u8], update: ClusterUserUpdate) {
        let own = users.local_user(name).cloned();
        let shared = match update {
            ClusterUserUpdate::Unchanged => return,
            ClusterUserUpdate::Changed(user) => Some(user),
            ClusterUserUpdate::Recreated(user) => {
                users.put(name, None);
                Some(user)
            }
            ClusterUserUpdate::Deleted => (name == DEFAULT).then(|| User::powerless(name)),
        };
        let shared = shared.map(Arc::new);
        self.put_with_id(users, name, shared.clone());
        users.shared.insert(name.into(), UserDefinitions { shared, own });
    }

    /// Returns whether the cluster defines the `default` user.
    pub fn is_default_user_cluster_wide(&self) -> bool {
        self.with_users(|users| users.shared.contains_key(DEFAULT))
    }

    /// Returns the names of local users that the cluster has deleted or defines with different
    /// rules.
    pub fn overridden_local_users(&self) -> Vec<String> {
        let line = |user: &Option<Arc<User>>| user.as_deref().map(User::to_acl_line);
        self.with_users(|users| {
            let differs =
                |it: &UserDefinitions| it.own.is_some() && line(&it.own) != line(&it.shared);
            let found = users.shared.iter().filter(|(_, layers)| differs(layers));
            found.map(|(name, _)| to_string_lossy(name)).collect()
        })
    }

    /// Like [`acl_lines`](AclStore::acl_lines), but returns the users that are written to the
    /// node's files.
    pub fn acl_lines_to_save(&self, scope: UserSaveScope) -> Vec<Vec<u8>> {
        self.saved(scope).users().map(User::to_acl_line).collect()
    }

    /// Returns whether `password` is the only password of the `default` user.
    pub fn is_default_password(&self, scope: UserSaveScope, password: &[u8]) -> bool {
        let only = PasswordDigest::from_password(password).to_string();
        let users = self.saved(scope);
        users.by_name.get(DEFAULT).is_some_and(|user| user.description().passwords == [only])
    }

    fn saved(&self, saved: UserSaveScope) -> UserSet {
        let mut users = self.with_users(UserSet::clone);
        if saved == UserSaveScope::Own {
            for (name, layers) in std::mem::take(&mut users.shared) {
                users.put(&name, layers.own);
            }
        }
        users
    }

    /// Sets or removes a user, reusing the id of any existing user with that name so that its
    /// connections stay open.
    fn put_with_id(&self, users: &mut UserSet, name: &[u8], mut user: Option<Arc<User>>) {
        if let Some(user) = &mut user {
            let known = users.by_name.get(name).map(|known| known.id);
            Arc::make_mut(user).id = known.unwrap_or_else(|| self.allocate_user_id());
        }
        users.put(name, user);
    }
}

impl User {
    /// Creates a user that cannot log in and has no permissions. The store assigns its id later.
    fn powerless(name: &[u8]) -> User {
        User::new(UserId(0), name)
    }
}
