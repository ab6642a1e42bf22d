//! A session's user and authentication state.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_acl::{AclStore, Login, LoginAttempt, User};
use aryavarth_base::clock;

use super::{LoginState, Session, user_name};

impl Session {
    pub fn log_in(&mut self, login: Login) {
        self.client.update_names(|names| names.user = user_name(&login));
        self.login = login;
        self.login_state = LoginState::Done;
    }

    /// Switches back to the default user. The client must authenticate again if that user has a
    /// password.
    pub(super) fn log_out(&mut self, default_login: Login) {
        // An unauthenticated client must not be able to extend its login timeout with `RESET`.
        if !self.needs_login() {
            self.since = clock::monotonic_now();
        }
        let needs_password = !default_login.is_auth_optional();
        self.log_in(default_login);
        if needs_password {
            self.login_state = LoginState::Needed;
        }
    }

    #[inline]
    pub fn needs_login(&self) -> bool {
        self.login_state == LoginState::Needed
    }

    /// Logs the client in if its user no longer needs a password. Returns whether it did.
    pub fn log_in_without_password(&mut self, acl: &AclStore) -> bool {
        let is_open =
            self.refresh_user(acl).is_some_and(|user| user.is_enabled() && user.is_passwordless());
        if is_open {
            self.login_state = LoginState::Done;
        }
        is_open
    }

    /// Throttles an address after failed logins. Returns the time until which this attempt must
    /// wait, if any.
    pub fn throttle_login(
        &mut self,
        acl: &AclStore,
        user: &[u8],
        password: &[u8],
        now: Duration,
    ) -> Option<Duration> {
        let attempt = LoginAttempt { address: self.client.origin.address(), user, password };
        let is_right = || acl.authenticate(user, password).is_ok();
        acl.failed_logins.throttle(&attempt, now, &mut self.login_error, is_right)
    }

    #[inline]
    pub fn current_login(&self) -> &Login {
        &self.login
    }

    /// Returns the session's user, with its ACL rules as of the last refresh.
    #[inline]
    pub fn user(&self) -> &Arc<User> {
        self.login.cached_user()
    }

    /// Returns the session's user with its current ACL rules, or `None` if the user was deleted.
    #[inline]
    pub fn refresh_user(&mut self, acl: &AclStore) -> Option<&Arc<User>> {
        self.login.user(acl)
    }

    /// Returns the time elapsed since the client connected or was logged out by `RESET`.
    pub fn age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.since)
    }

    /// Returns whether the client has ever been logged out by `RESET`.
    pub fn was_reset(&self) -> bool {
        self.since != self.client.since
    }
}
