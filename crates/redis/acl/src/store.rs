//! The thread-safe store of users, and the login state of connections.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use aryavarth_settings::DefaultChannelAccess;
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::error::SetUserError;
use super::failures::FailedLoginTracker;
use super::log::AclLog;
use super::password::PasswordDigest;
use super::shared::SharedUsers;
use super::user::{User, UserId, check_name};
use crate::spec::CommandList;

pub(super) const DEFAULT: &[u8] = b"default";

/// A set of users indexed by name. The store's set always contains `default`.
#[derive(Clone, Debug)]
pub struct UserSet {
    pub(super) by_name: BTreeMap<Box<[u8]>, Arc<User>>,
    /// The usernames that the cluster defines, with the local users that they shadow.
    pub(super) shared: SharedUsers,
    /// The names of the local users that the cluster allows, or `None` to allow all.
    pub(super) admitted: Option<BTreeSet<String>>,
}

impl UserSet {
    /// Creates a set with no users, to be filled from a file.
    pub(super) fn empty() -> UserSet {
        UserSet { by_name: BTreeMap::new(), shared: SharedUsers::new(), admitted: None }
    }

    pub(super) fn contains(&self, name: &[u8]) -> bool {
        self.by_name.contains_key(name)
    }

    /// Makes `password` the only password of the `default` user, creating that user if necessary.
    pub(super) fn set_default_user_password(&mut self, password: &[u8], commands: CommandList) {
        let known = self.by_name.get(DEFAULT).map(|user| User::clone(user));
        let mut user = known.unwrap_or_else(|| default_user(commands));
        let rules = [b"resetpass".to_vec(), [b">", password].concat()];
        user.apply_rules(&rules, commands).expect("the rules are well formed");
        self.insert(user);
    }

    pub(super) fn insert(&mut self, user: User) {
        self.by_name.insert(user.name().into(), Arc::new(user));
    }

    pub fn users(&self) -> impl Iterator<Item = &User> {
        self.by_name.values().map(Arc::as_ref)
    }

    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }
}

#[derive(Debug)]
pub struct AclStore {
    /// The commands that ACL rules can refer to.
    pub commands: CommandList,
    users: RwLock<UserSet>,
    /// A counter that is incremented after every change to the users.
    generation: AtomicU64,
    next_id: AtomicU64,
    /// Whether new users may use all channels, as set by `acl-pubsub-default`.
    grants_channels: AtomicBool,
    log: Mutex<AclLog>,
    /// Recent failed logins by address, used to throttle password guessing.
    pub failed_logins: FailedLoginTracker,
    /// A dummy user whose password is checked when the username is unknown, so that timing does not
    /// reveal which users exist.
    nobody: User,
    writing: Mutex<()>,
}

/// The error for a wrong username or password, or a disabled user. Its message is the complete
/// error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrongPassword;

impl fmt::Display for WrongPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WRONGPASS invalid username-password pair or user is disabled.")
    }
}

impl std::error::Error for WrongPassword {}

/// The error for an attempt to delete the `default` user. The reply is its message prefixed with
/// `ERR `.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeleteDefaultUserError;

impl fmt::Display for DeleteDefaultUserError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("The 'default' user cannot be removed")
    }
}

impl std::error::Error for DeleteDefaultUserError {}

impl AclStore {
    /// Creates a store that contains only the `default` user, with all permissions and no password.
    pub fn new(commands: CommandList) -> AclStore {
        let mut users = UserSet::empty();
        users.insert(default_user(commands));
        AclStore {
            commands,
            users: RwLock::new(users),
            generation: AtomicU64::new(0),
            next_id: AtomicU64::new(1),
            grants_channels: AtomicBool::new(false),
            log: Mutex::new(AclLog::default()),
            failed_logins: FailedLoginTracker::default(),
            nobody: User::new(UserId(0), b""),
            writing: Mutex::default(),
        }
    }

    /// Applies `acl-pubsub-default` to users that are created from now on.
    pub fn set_default_channel_access(&self, channels: DefaultChannelAccess) {
        self.grants_channels.store(channels == DefaultChannelAccess::All, Ordering::Relaxed);
    }

    /// Acquires the lock that serializes saving users to a file. Take it before reading the users,
    /// or an older state could overwrite a newer one.
    pub fn lock_for_saving(&self) -> MutexGuard<'_, ()> {
        self.writing.lock()
    }

    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    pub fn get(&self, name: &[u8]) -> Option<Arc<User>> {
        self.with_users(|users| users.by_name.get(name).cloned())
    }

    /// Returns the sorted usernames, for `ACL USERS`.
    pub fn usernames(&self) -> Vec<Box<[u8]>> {
        self.with_users(|users| users.by_name.keys().cloned().collect())
    }

    pub fn all_users(&self) -> Vec<Arc<User>> {
        self.with_users(|users| users.by_name.values().cloned().collect())
    }

    /// Returns the definition of each user, sorted by name, for `ACL LIST`.
    pub fn acl_lines(&self) -> Vec<Vec<u8>> {
        self.all_users().iter().map(|user| user.to_acl_line()).collect()
    }

    /// Atomically applies `rules` to a user, creating the user if necessary, as `ACL SETUSER` does.
    pub fn set_user<R: AsRef<[u8]>>(&self, name: &[u8], rules: &[R]) -> Result<(), SetUserError> {
        check_name(name)?;
        self.modify_users(|users| {
            let mut user = match users.by_name.get(name) {
                Some(user) => User::clone(user),
                None => self.new_user(name),
            };
            user.apply_rules(rules, self.commands)?;
            users.insert(user);
            Ok(())
        })
    }

    /// Applies `requirepass` by making `password` the only password of the `default` user. With
    /// `None`, no password is required.
    pub fn set_default_password(&self, password: Option<&[u8]>) {
        let rules: [Vec<u8>; 2] = match password {
            Some(password) => [b"resetpass".to_vec(), [b">", password].concat()],
            None => [b"resetpass".to_vec(), b"nopass".to_vec()],
        };
        self.modify_users(|users| {
            let hidden = users.shared.get_mut(DEFAULT).and_then(|layers| layers.own.as_mut());
            for user in users.by_name.get_mut(DEFAULT).into_iter().chain(hidden) {
                let applied = Arc::make_mut(user).apply_rules(&rules, self.commands);
                applied.expect("the rules are well formed");
            }
        });
    }

    /// Deletes users for `ACL DELUSER`, and returns how many were deleted.
    pub fn delete_users<N: AsRef<[u8]>>(
        &self,
        names: &[N],
    ) -> Result<usize, DeleteDefaultUserError> {
        if names.iter().any(|name| name.as_ref() == DEFAULT) {
            return Err(DeleteDefaultUserError);
        }
        Ok(self.modify_users(|users| {
            let deleted = names.iter().filter(|name| users.by_name.remove(name.as_ref()).is_some());
            deleted.count()
        }))
    }

    /// Replaces all local users for `ACL LOAD`, creating `default` if it is missing. Connections
    /// switch to the new user of the same name, and cluster-wide users are unaffected.
    pub fn replace(&self, mut set: UserSet) {
        if !set.contains(DEFAULT) {
            set.insert(default_user(self.commands));
        }
        self.modify_users(|users| {
            set.overlay_cluster_users(users);
            for (name, user) in &mut set.by_name {
                let known = users.by_name.get(name).map(|known| known.id);
                Arc::make_mut(user).id = known.unwrap_or_else(|| self.allocate_user_id());
            }
            *users = set;
        });
    }

    /// Authenticates a user by password. An unknown username takes as long to reject as a wrong
    /// password.
    pub fn authenticate(&self, name: &[u8], password: &[u8]) -> Result<Login, WrongPassword> {
        self.authenticate_digest(name, PasswordDigest::from_password(password))
    }

    /// Like [`authenticate`](AclStore::authenticate), but takes the digest of the password.
    pub fn authenticate_digest(
        &self,
        name: &[u8],
        digest: PasswordDigest,
    ) -> Result<Login, WrongPassword> {
        let generation = self.generation();
        let user = self.get(name);
        let right = user.as_deref().unwrap_or(&self.nobody).has_password(&digest);
        match user {
            Some(user) if user.is_enabled() && (right || user.is_passwordless()) => {
                Ok(Login { user, generation, password: Some(digest) })
            }
            _ => Err(WrongPassword),
        }
    }

    /// Creates a login for a user whose password has already been verified by another node.
    pub fn login_preauthenticated(&self, name: &[u8]) -> Option<Login> {
        let generation = self.generation();
        Some(Login { user: self.get(name)?, generation, password: None })
    }

    /// Returns a login for the `default` user, which every connection starts with.
    pub fn default_login(&self) -> Login {
        let generation = self.generation();
        let user = self.get(DEFAULT).expect("there is always a default");
        Login { user, generation, password: None }
    }

    pub fn log(&self) -> MutexGuard<'_, AclLog> {
        self.log.lock()
    }

    pub(super) fn new_user(&self, name: &[u8]) -> User {
        let user = User::new(self.allocate_user_id(), name);
        match self.allows_channels_by_default() {
            true => user.with_all_channels(),
            false => user,
        }
    }

    pub(super) fn allows_channels_by_default(&self) -> bool {
        self.grants_channels.load(Ordering::Relaxed)
    }

    pub(super) fn allocate_user_id(&self) -> UserId {
        UserId(self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    pub(super) fn with_users<T>(&self, inspect: impl FnOnce(&UserSet) -> T) -> T {
        inspect(&self.users.read())
    }

    /// Modifies the users under the write lock. The generation is incremented after the change and
    /// before unlocking, so that a reader that sees the new generation also sees the change.
    pub(super) fn modify_users<T>(&self, change: impl FnOnce(&mut UserSet) -> T) -> T {
        let mut users = self.users.write();
        let outcome = change(&mut users);
        self.generation.fetch_add(1, Ordering::Release);
        outcome
    }
}

fn default_user(commands: CommandList) -> User {
    let mut user = User::new(UserId(0), DEFAULT);
    let rules = ["+@all", "~*", "&*", "on", "nopass"];
    user.apply_rules(&rules, commands).expect("the rules are well formed");
    user
}

/// The user that a connection is logged in as, cached with a generation number to detect later ACL
/// changes.
#[derive(Clone, Debug)]
pub struct Login {
    user: Arc<User>,
    generation: u64,
    /// The digest of the password that the client authenticated with.
    password: Option<PasswordDigest>,
}

impl Login {
    /// Returns the current version of the user, or `None` if it was deleted and the connection must
    /// be closed. This costs one atomic read unless the users have changed.
    #[inline]
    pub fn user(&mut self, store: &AclStore) -> Option<&Arc<User>> {
        if self.generation != store.generation() && !self.renew(store) {
            return None;
        }
        Some(&self.user)
    }

    /// Returns the cached user without checking for changes.
    pub fn cached_user(&self) -> &Arc<User> {
        &self.user
    }

    /// Returns whether both logins belong to the same user. A user that was deleted and recreated
    /// counts as a different one.
    pub fn has_same_user(&self, other: &Login) -> bool {
        self.user.id == other.user.id && self.user.name() == other.user.name()
    }

    pub fn password(&self) -> Option<&PasswordDigest> {
        self.password.as_ref()
    }

    /// Returns whether the cached user still accepts the password of this login.
    pub fn has_valid_password(&self) -> bool {
        self.user.is_passwordless()
            || self.password.as_ref().is_some_and(|digest| self.user.has_password(digest))
    }

    fn renew(&mut self, store: &AclStore) -> bool {
        let generation = store.generation();
        match store.get(self.user.name()) {
            Some(user) if user.id == self.user.id => {
                (self.user, self.generation) = (user, generation);
                true
            }
            _ => false,
        }
    }

    /// Returns whether the connection may run commands without authenticating, which requires
    /// `default` to be enabled and have no password.
    pub fn is_auth_optional(&self) -> bool {
        self.user.is_enabled() && self.user.is_passwordless()
    }
}
