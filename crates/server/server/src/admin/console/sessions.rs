//! Console login sessions, identified by random tokens.

use std::time::Duration;

use aryavarth_acl::PasswordDigest;
use subtle::ConstantTimeEq;

/// How long a session can go without a request before it expires.
const IDLE: Duration = Duration::from_secs(30 * 60);
/// Maximum lifetime of a session, measured from login.
const LIFETIME: Duration = Duration::from_secs(12 * 60 * 60);
/// Maximum number of sessions per user, so that one user cannot evict everyone else's sessions.
const MAX_OF_USER: usize = 16;
const MAX_SESSIONS: usize = 1024;

/// A session's credentials. They are verified on every request, so changing the password or
/// deleting the user invalidates the session.
#[derive(Clone)]
pub struct Credentials {
    pub user: Vec<u8>,
    pub password: PasswordDigest,
}

struct Entry {
    token: String,
    credentials: Credentials,
    begun: Duration,
    used: Duration,
}

/// The active console sessions, from least to most recently used.
#[derive(Default)]
pub struct Sessions(Vec<Entry>);

impl Sessions {
    /// Starts a session, evicting the least recently used one if the per-user or global limit has
    /// been reached.
    pub fn begin(&mut self, token: String, credentials: Credentials, now: Duration) {
        let is_own = |entry: &Entry| entry.credentials.user == credentials.user;
        if self.0.iter().filter(|entry| is_own(entry)).count() >= MAX_OF_USER
            && let Some(oldest) = self.0.iter().position(is_own)
        {
            self.0.remove(oldest);
        }
        if self.0.len() >= MAX_SESSIONS {
            self.0.remove(0);
        }
        self.0.push(Entry { token, credentials, begun: now, used: now });
    }

    pub fn resume(&mut self, token: &str, now: Duration) -> Option<Credentials> {
        self.0.retain(|entry| now < entry.used + IDLE && now < entry.begun + LIFETIME);
        let entry = self.0.remove(self.position(token)?);
        let credentials = entry.credentials.clone();
        self.0.push(Entry { used: now, ..entry });
        Some(credentials)
    }

    pub fn end(&mut self, token: &str) {
        if let Some(position) = self.position(token) {
            self.0.remove(position);
        }
    }

    fn position(&self, token: &str) -> Option<usize> {
        self.0.iter().position(|entry| entry.token.as_bytes().ct_eq(token.as_bytes()).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(sessions: &mut Sessions, token: &str, user: &str) {
        let credentials =
            Credentials { user: user.into(), password: PasswordDigest::from_password(b"") };
        sessions.begin(token.to_owned(), credentials, Duration::ZERO);
    }

    fn is_valid(sessions: &mut Sessions, token: &str, minute: u64) -> bool {
        sessions.resume(token, Duration::from_secs(60 * minute)).is_some()
    }

    #[test]
    fn a_session_ends_when_it_is_idle_or_old() {
        let mut sessions = Sessions::default();
        begin(&mut sessions, "idle", "alice");
        begin(&mut sessions, "busy", "alice");
        assert!(is_valid(&mut sessions, "busy", 29));
        assert!(!is_valid(&mut sessions, "idle", 30));
        assert!((40..720).step_by(20).all(|minute| is_valid(&mut sessions, "busy", minute)));
        assert!(!is_valid(&mut sessions, "busy", 720));
    }

    #[test]
    fn many_logins_of_a_user_end_only_sessions_of_that_user() {
        let mut sessions = Sessions::default();
        begin(&mut sessions, "first", "alice");
        (0..2000).for_each(|number| begin(&mut sessions, &number.to_string(), "bob"));
        assert!(is_valid(&mut sessions, "first", 0) && is_valid(&mut sessions, "1984", 0));
        assert!(!is_valid(&mut sessions, "1983", 0));
        (0..2000).for_each(|number| begin(&mut sessions, "any", &number.to_string()));
        assert_eq!(sessions.0.len(), 1024);
    }
}
