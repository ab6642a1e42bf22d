//! Throttles password guessing.
//!
//! After a few failed logins from an address, its error replies are delayed, and each new wrong
//! password also pauses all logins from that address:
//!
//! ```text
//!  login ─▶ wait for any pause to end ─▶ verify password ─┬─ correct: reply immediately
//!                                                         ├─ repeated wrong guess: delay reply
//!                                                         └─ new wrong guess: pause, delay reply
//! ```
//!
//! # Invariants
//! - No password is checked during a pause. Otherwise, an attacker could guess on many connections
//!   concurrently and simply watch for the one reply that is not delayed.
//! - Only a new guess causes a pause, so a client that keeps retrying an outdated password does not
//!   slow down other clients behind the same proxy.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::time::Duration;

use aryavarth_topology::network_prefix;
use parking_lot::Mutex;

use super::PasswordDigest;

/// Number of failed logins that an address is allowed without any delay, to tolerate typos.
const FREE_FAILURES: u32 = 3;
/// Initial delay of the error reply to a failed login. It doubles with each further failure.
const MIN_DELAY: Duration = Duration::from_millis(10);
const MAX_DELAY: Duration = Duration::from_secs(1);
/// How long logins from an address are suspended after a new wrong password, meaning one that the
/// address has not tried recently. The same failure suspends logins from all other throttled
/// addresses for `GLOBAL_PAUSE`.
const PAUSE: Duration = Duration::from_millis(100);
const GLOBAL_PAUSE: Duration = Duration::from_millis(10);
/// Time without a failed login after which an address's failures are forgotten.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);
/// Maximum number of addresses whose failed logins are tracked.
const MAX_ADDRESSES: usize = 10_000;
const MAX_GUESSES: usize = 8;

/// Tracks recent failed logins by client address, in order to throttle password guessing.
#[derive(Debug)]
pub struct FailedLoginTracker(Mutex<Table>);

#[derive(Debug)]
struct Table {
    by_address: HashMap<IpAddr, Failures>,
    paused_until: Duration,
    /// Adds jitter to the retry times of waiting logins, so that no connection is starved.
    lottery: fastrand::Rng,
}

#[derive(Debug, Default)]
struct Failures {
    count: u32,
    /// Monotonic timestamp of the last failure.
    last: Duration,
    paused_until: Duration,
    /// Keyed hashes of the most recent wrong credentials, newest first.
    guesses: [u64; MAX_GUESSES],
}

/// The time at which to send the error reply for a failed login that has already been recorded.
#[derive(Debug, Default)]
pub struct LoginErrorDelay(Option<Duration>);

pub struct LoginAttempt<'a> {
    pub address: IpAddr,
    pub user: &'a [u8],
    pub password: &'a [u8],
}

impl Default for FailedLoginTracker {
    fn default() -> FailedLoginTracker {
        let lottery = fastrand::Rng::with_seed(0);
        FailedLoginTracker(Mutex::new(Table {
            by_address: HashMap::new(),
            paused_until: Duration::ZERO,
            lottery,
        }))
    }
}

impl FailedLoginTracker {
    /// Throttles a login attempt. Returns the time at which to call this again for the same
    /// attempt, or `None` if the client can be answered now.
    pub fn throttle(
        &self,
        attempt: &LoginAttempt<'_>,
        now: Duration,
        delayed: &mut LoginErrorDelay,
        is_right: impl FnOnce() -> bool,
    ) -> Option<Duration> {
        if delayed.0.is_some() {
            delayed.0 = delayed.0.filter(|until| now < *until);
            return delayed.0;
        }
        let network = network_prefix(attempt.address);
        if let Some(until) = self.0.lock().pause(network, now) {
            return Some(until);
        }
        // Passwords can be long, so they are hashed without the lock.
        let digest = |text| PasswordDigest::from_password(text).to_string();
        let guess = (!is_right()).then(|| [attempt.user, attempt.password].map(digest));
        let mut table = self.0.lock();
        if let Some(until) = table.pause(network, now) {
            return Some(until);
        }
        let guess = table.by_address.hasher().hash_one(guess?);
        delayed.0 = table.add(network, guess, now).map(|delay| now + delay);
        delayed.0
    }
}

impl Table {
    /// Returns the time at which a login may be retried, or `None` if logins from this address are
    /// not paused.
    fn pause(&mut self, network: IpAddr, now: Duration) -> Option<Duration> {
        let failures = self.by_address.get(&network);
        let failures = failures.filter(|it| it.count >= FREE_FAILURES && !it.is_forgotten(now))?;
        let end = failures.paused_until.max(self.paused_until);
        (now < end).then(|| end + PAUSE.mul_f32(self.lottery.f32()))
    }

    /// Records a failed login, and returns how long to delay its error reply.
    fn add(&mut self, network: IpAddr, guess: u64, now: Duration) -> Option<Duration> {
        let known = &mut self.by_address;
        if known.len() >= MAX_ADDRESSES {
            known.retain(|_, failures| !failures.is_forgotten(now));
        }
        if known.len() >= MAX_ADDRESSES {
            known.retain(|_, failures| failures.count >= FREE_FAILURES);
        }
        if known.len() >= MAX_ADDRESSES {
            // The table is full, so clear it. With this many attacking addresses, choosing which
            // ones to evict would not help.
            known.clear();
        }
        let failures = known.entry(network).or_default();
        if failures.is_forgotten(now) {
            *failures = Failures::default();
        }
        (failures.count, failures.last) = (failures.count.saturating_add(1), now);
        let doublings = failures.count.checked_sub(FREE_FAILURES + 1)?;
        if !failures.guesses.contains(&guess) {
            failures.guesses.rotate_right(1);
            failures.guesses[0] = guess;
            (failures.paused_until, self.paused_until) = (now + PAUSE, now + GLOBAL_PAUSE);
        }
        Some(MIN_DELAY.saturating_mul(1 << doublings.min(16)).min(MAX_DELAY))
    }
}

impl Failures {
    fn is_forgotten(&self, now: Duration) -> bool {
        now.saturating_sub(self.last) >= FORGOTTEN_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: [u8; 4] = [10, 0, 0, 1];
    const RIGHT: u64 = u64::MAX;

    #[derive(Debug, PartialEq, Eq)]
    enum Outcome {
        Paused,
        /// The password was checked, and the reply is delayed by this many milliseconds.
        Checked(u128),
    }

    /// Simulates a login on a new connection at time `millis`.
    fn log_in(
        failed: &FailedLoginTracker,
        address: impl Into<IpAddr>,
        password: u64,
        millis: u64,
    ) -> Outcome {
        let attempt =
            LoginAttempt { address: address.into(), user: b"u", password: &password.to_le_bytes() };
        let now = Duration::from_millis(millis);
        let mut delayed = LoginErrorDelay::default();
        match failed.throttle(&attempt, now, &mut delayed, || password == RIGHT) {
            Some(_) if delayed.0.is_none() => Outcome::Paused,
            until => Outcome::Checked(until.map_or(0, |until| (until - now).as_millis())),
        }
    }

    #[test]
    fn only_the_address_that_fails_often_has_to_wait() {
        let failed = FailedLoginTracker::default();
        let delays: Vec<Outcome> = (0..12).map(|it| log_in(&failed, ONE, it, it * 100)).collect();
        assert_eq!(
            delays,
            [0, 0, 0, 10, 20, 40, 80, 160, 320, 640, 1000, 1000].map(Outcome::Checked)
        );
        assert_eq!(log_in(&failed, [10, 0, 0, 2], 0, 1100), Outcome::Checked(0));
        assert_eq!(log_in(&failed, ONE, RIGHT, 1199), Outcome::Paused);
        assert_eq!(log_in(&failed, ONE, RIGHT, 1200), Outcome::Checked(0));
        assert_eq!(log_in(&failed, ONE, 20, 1200), Outcome::Checked(1000));
        assert_eq!(log_in(&failed, ONE, 21, 61_200), Outcome::Checked(0), "it is forgotten");
    }

    #[test]
    fn more_connections_do_not_allow_more_guesses() {
        // For 10 s, an attacker opens a new connection every millisecond without waiting for
        // replies.
        let guesses = |addresses: u64| {
            let failed = FailedLoginTracker::default();
            let guess = |now| log_in(&failed, [10, 0, 0, (now % addresses) as u8], now, now);
            (0..10_000).map(guess).filter(|outcome| *outcome != Outcome::Paused).count()
        };
        assert_eq!(guesses(1), 3 + 100);
        assert!((1000..=200 * 3 + 1000).contains(&guesses(200)));
    }

    #[test]
    fn outdated_passwords_do_not_pause_other_clients() {
        let failed = FailedLoginTracker::default();
        for now in 0..2000 {
            log_in(&failed, ONE, now % 3, now);
            assert!(now < 1000 || log_in(&failed, ONE, RIGHT, now) == Outcome::Checked(0));
        }
    }

    #[test]
    fn an_ipv6_subnet_is_throttled_as_one_address() {
        let failed = FailedLoginTracker::default();
        for last in 0..=FREE_FAILURES as u16 {
            log_in(&failed, [0x2001, 0xdb8, 0, 1, 0, 0, 0, last], 0, 0);
        }
        assert_eq!(log_in(&failed, [0x2001, 0xdb8, 0, 1, 9, 9, 9, 9], 0, 0), Outcome::Paused);
        assert_eq!(log_in(&failed, [0x2001, 0xdb8, 0, 2, 0, 0, 0, 1], 0, 0), Outcome::Checked(0));
    }
}
