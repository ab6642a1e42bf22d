//! The users, shared between threads, and the logins of connections.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use aryavarth_settings::ChannelsOfNewUsers;
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::error::SetUserError;
use super::failures::FailedLogins;
use super::log::AclLog;
use super::password::PasswordDigest;
use super::shared::SharedUsers;
use super::user::{User, UserId, check_name};
use crate::spec::CommandList;

pub(super) const DEFAULT: &[u8] = b"default";

/// The users by name; there is always one named `default`.
#[derive(Clone, Debug)]
pub struct UserSet {
    pub(super) by_name: BTreeMap<Box<[u8]>, Arc<User>>,
    /// The names that the cluster defines.
    pub(super) shared: SharedUsers,
    /// The node's own users that the cluster admits; `None` admits all.
    pub(super) admitted: Option<BTreeSet<String>>,
}

impl UserSet {
    /// For users that are read from a file.
    pub(super) fn empty() -> UserSet {
        UserSet { by_name: BTreeMap::new(), shared: SharedUsers::new(), admitted: None }
    }

    pub(super) fn contains(&self, name: &[u8]) -> bool {
        self.by_name.contains_key(name)
    }

    /// Sets the only password of `default`. Creates the user if it is missing.
    pub(super) fn protect_default(&mut self, password: &[u8], commands: CommandList) {
        let known = self.by_name.get(DEFAULT).map(|user| User::clone(user));
        let mut user = known.unwrap_or_else(|| default_user(commands));
        let rules = [b"resetpass".to_vec(), [b">", password].concat()];
        user.apply_all(&rules, commands).expect("the rules are well formed");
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
    /// The commands that rules can name.
    pub commands: CommandList,
    users: RwLock<UserSet>,
    /// Incremented after every change of the users.
    generation: AtomicU64,
    next_id: AtomicU64,
    /// Whether new users may use all channels: `acl-pubsub-default`.
    grants_channels: AtomicBool,
    log: Mutex<AclLog>,
    /// The addresses from which logins have failed lately.
    pub failed_logins: FailedLogins,
    /// Checked in place of an unknown user, so that its login takes as long.
    nobody: User,
    writing: Mutex<()>,
}

/// A wrong name or password, or a disabled user. The text is the whole reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrongPassword;

impl fmt::Display for WrongPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WRONGPASS invalid username-password pair or user is disabled.")
    }
}

impl std::error::Error for WrongPassword {}

/// `default` cannot be deleted. The text follows `ERR ` in the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeleteDefaultError;

impl fmt::Display for DeleteDefaultError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("The 'default' user cannot be removed")
    }
}

impl std::error::Error for DeleteDefaultError {}

impl AclStore {
    /// Has only the user `default`, who may do everything and needs no password.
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
            failed_logins: FailedLogins::default(),
            nobody: User::new(UserId(0), b""),
            writing: Mutex::default(),
        }
    }

    /// Applies `acl-pubsub-default` to users that are created from now on.
    pub fn set_channels_of_new_users(&self, channels: ChannelsOfNewUsers) {
        self.grants_channels.store(channels == ChannelsOfNewUsers::All, Ordering::Relaxed);
    }

    /// Locked while users are written to a file, from before they are read. Otherwise an older
    /// state could replace a newer one.
    pub fn writing(&self) -> MutexGuard<'_, ()> {
        self.writing.lock()
    }

    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    pub fn get(&self, name: &[u8]) -> Option<Arc<User>> {
        self.read(|users| users.by_name.get(name).cloned())
    }

    /// The names of the users, in order: `ACL USERS`.
    pub fn names(&self) -> Vec<Box<[u8]>> {
        self.read(|users| users.by_name.keys().cloned().collect())
    }

    pub fn all(&self) -> Vec<Arc<User>> {
        self.read(|users| users.by_name.values().cloned().collect())
    }

    /// A line for each user, in the order of their names: `ACL LIST`.
    pub fn lines(&self) -> Vec<Vec<u8>> {
        self.all().iter().map(|user| user.line()).collect()
    }

    /// `ACL SETUSER`: applies all rules, or none.
    pub fn set_user<R: AsRef<[u8]>>(&self, name: &[u8], rules: &[R]) -> Result<(), SetUserError> {
        check_name(name)?;
        self.change(|users| {
            let mut user = match users.by_name.get(name) {
                Some(user) => User::clone(user),
                None => self.new_user(name),
            };
            user.apply_all(rules, self.commands)?;
            users.insert(user);
            Ok(())
        })
    }

    /// Applies the setting `requirepass`: the only password of `default`, or none.
    pub fn set_default_password(&self, password: Option<&[u8]>) {
        let rules: [Vec<u8>; 2] = match password {
            Some(password) => [b"resetpass".to_vec(), [b">", password].concat()],
            None => [b"resetpass".to_vec(), b"nopass".to_vec()],
        };
        self.change(|users| {
            let hidden = users.shared.get_mut(DEFAULT).and_then(|layers| layers.own.as_mut());
            for user in users.by_name.get_mut(DEFAULT).into_iter().chain(hidden) {
                let applied = Arc::make_mut(user).apply_all(&rules, self.commands);
                applied.expect("the rules are well formed");
            }
        });
    }

    /// `ACL DELUSER`: returns the number of deleted users.
    pub fn delete_users<N: AsRef<[u8]>>(&self, names: &[N]) -> Result<usize, DeleteDefaultError> {
        if names.iter().any(|name| name.as_ref() == DEFAULT) {
            return Err(DeleteDefaultError);
        }
        Ok(self.change(|users| {
            let deleted = names.iter().filter(|name| users.by_name.remove(name.as_ref()).is_some());
            deleted.count()
        }))
    }

    /// `ACL LOAD`: replaces all users. Connections stay with the user of the same name. Creates
    /// `default` if it is missing. Cluster-wide users stay.
    pub fn replace(&self, mut set: UserSet) {
        if !set.contains(DEFAULT) {
            set.insert(default_user(self.commands));
        }
        self.change(|users| {
            set.cover(users);
            for (name, user) in &mut set.by_name {
                let known = users.by_name.get(name).map(|known| known.id);
                Arc::make_mut(user).id = known.unwrap_or_else(|| self.new_id());
            }
            *users = set;
        });
    }

    /// Logs in. Takes as long for an unknown user.
    pub fn authenticate(&self, name: &[u8], password: &[u8]) -> Result<Login, WrongPassword> {
        self.log_in(name, PasswordDigest::of(password))
    }

    /// As [`authenticate`](AclStore::authenticate), with the digest of the password.
    pub fn log_in(&self, name: &[u8], digest: PasswordDigest) -> Result<Login, WrongPassword> {
        let generation = self.generation();
        let user = self.get(name);
        let right = user.as_deref().unwrap_or(&self.nobody).has_password(&digest);
        match user {
            Some(user) if user.is_enabled() && (right || user.needs_no_password()) => {
                Ok(Login { user, generation, password: Some(digest) })
            }
            _ => Err(WrongPassword),
        }
    }

    /// The login of a user whose password another node has checked.
    pub fn login_verified(&self, name: &[u8]) -> Option<Login> {
        let generation = self.generation();
        Some(Login { user: self.get(name)?, generation, password: None })
    }

    /// The user `default`, as whom every connection begins.
    pub fn default_login(&self) -> Login {
        let generation = self.generation();
        let user = self.get(DEFAULT).expect("there is always a default");
        Login { user, generation, password: None }
    }

    pub fn log(&self) -> MutexGuard<'_, AclLog> {
        self.log.lock()
    }

    pub(super) fn new_user(&self, name: &[u8]) -> User {
        let user = User::new(self.new_id(), name);
        match self.grants_channels() {
            true => user.with_channels(),
            false => user,
        }
    }

    pub(super) fn grants_channels(&self) -> bool {
        self.grants_channels.load(Ordering::Relaxed)
    }

    pub(super) fn new_id(&self) -> UserId {
        UserId(self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    pub(super) fn read<T>(&self, look: impl FnOnce(&UserSet) -> T) -> T {
        look(&self.users.read())
    }

    /// Increments the generation after the change and before the unlock. So a reader that sees the
    /// new generation also sees the change.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut UserSet) -> T) -> T {
        let mut users = self.users.write();
        let outcome = change(&mut users);
        self.generation.fetch_add(1, Ordering::Release);
        outcome
    }
}

fn default_user(commands: CommandList) -> User {
    let mut user = User::new(UserId(0), DEFAULT);
    let rules = ["+@all", "~*", "&*", "on", "nopass"];
    user.apply_all(&rules, commands).expect("the rules are well formed");
    user
}

/// The user of a connection, and the generation at which it was looked up.
#[derive(Clone, Debug)]
pub struct Login {
    user: Arc<User>,
    generation: u64,
    /// The password that the client has sent.
    password: Option<PasswordDigest>,
}

impl Login {
    /// The current user; `None` if it was deleted, and the connection must be closed. Costs one
    /// atomic read unless users have changed.
    #[inline]
    pub fn user(&mut self, store: &AclStore) -> Option<&Arc<User>> {
        if self.generation != store.generation() && !self.renew(store) {
            return None;
        }
        Some(&self.user)
    }

    /// The user as it was last seen.
    pub fn last_seen(&self) -> &Arc<User> {
        &self.user
    }

    /// Whether both logins are of one user. A user that was deleted and created again is another one.
    pub fn has_same_user(&self, other: &Login) -> bool {
        self.user.id == other.user.id && self.user.name() == other.user.name()
    }

    pub fn password(&self) -> Option<&PasswordDigest> {
        self.password.as_ref()
    }

    /// Whether the user, as it was last seen, still accepts the password of this login.
    pub fn has_valid_password(&self) -> bool {
        self.user.needs_no_password()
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

    /// Whether a connection may run commands without a login: `default` is enabled and needs no
    /// password.
    pub fn needs_no_authentication(&self) -> bool {
        self.user.is_enabled() && self.user.needs_no_password()
    }
}
