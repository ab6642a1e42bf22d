//! The commands that simulated clients use on expiring keys, and the model of when those keys may
//! disappear.
//!
//! ```text
//!  MULTI, SET k 7 PX 900, PEXPIRETIME k, EXEC  ─▶ OK, D      (D is the deadline of the value 7)
//!
//!          shortly before D                             some time after D
//!  ───────────────┼───────────────────────────────────────────┼──────▶ time
//!   k must exist  │  k may expire, and must then not reappear │ k must have expired
//! ```
//!
//! Every value is written once and has a single expiry time, so changing the expiry also writes a
//! new value. For the linearizability check, an expiration is modeled as a call that never returns,
//! and that can take effect at any time from shortly before the deadline. These rules must hold
//! even if a few machines have wrong wall clocks.

use std::collections::BTreeMap;

use aryavarth::UnixMillis;
use aryavarth::disk::sim::Random;
use aryavarth_testkit::Reply;
use aryavarth_testkit::linearizability::{ObservedReply, Request};

use super::client_protocol::{Command, RequestFailure, command};
use super::history::Call;
use super::machine::MAX_SKEW;

/// How early a key may expire, in milliseconds. Besides normal clock skew, this allows for a new
/// leader advancing its clock by up to 1.2 seconds to match the time recorded in the shard's log.
const MAX_EARLY_EXPIRY_MILLIS: u64 = 1_200 + MAX_SKEW;
/// How long a key may outlive its expiry time, in microseconds. A newly elected or stalled leader
/// cannot expire keys until it has recorded the current time in the shard's log.
const GRACE: u64 = 6_000_000;

/// The time to live that a request gives to a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeToLive {
    /// A time to live in milliseconds, set with `PX` or `PEXPIRE`.
    Milliseconds(u64),
    /// A time to live in seconds, set with `EX` or `EXPIRE`.
    Seconds(u64),
    /// No expiry, set with `PERSIST`.
    Forever,
}

/// The expiry time of a value, as reported by the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    /// The value expires at this Unix timestamp, in milliseconds.
    At(u64),
    /// The value never expires.
    Never,
}

impl TimeToLive {
    /// Picks a random time to live that is valid for `request`.
    pub fn random(request: Request, random: &mut Random) -> TimeToLive {
        match random.below(10) {
            0..3 if matches!(request, Request::Replace(_)) => TimeToLive::Forever,
            0..5 => TimeToLive::Seconds(1 + random.below(8)),
            // This time to live exceeds any clock skew, so the value should not expire unless a
            // clock jumps.
            5..7 => TimeToLive::Milliseconds(30_000 + random.below(30_000)),
            _ => TimeToLive::Milliseconds(300 + random.below(4_000)),
        }
    }

    /// Returns the expiry time that can be inferred for a request that received no reply.
    pub fn inferred_deadline(self) -> Option<Deadline> {
        (self == TimeToLive::Forever).then_some(Deadline::Never)
    }
}

/// Builds the transaction for a request on an expiring key. Its last command reads the key's expiry
/// time.
pub fn build_commands(key: &[u8], request: Request, ttl: TimeToLive) -> Vec<Command> {
    let (option, name, amount): (&[u8], &[u8], u64) = match ttl {
        TimeToLive::Milliseconds(amount) => (b"PX", b"PEXPIRE", amount),
        TimeToLive::Seconds(amount) => (b"EX", b"EXPIRE", amount),
        TimeToLive::Forever => (b"", b"", 0),
    };
    let amount = amount.to_string();
    let set = |value: u64, options: &[&[u8]]| {
        let value = value.to_string();
        command(&[&[&b"SET"[..], key, value.as_bytes()], options].concat())
    };
    let inner = match request {
        Request::Set(value) => vec![set(value, &[option, amount.as_bytes()])],
        Request::Claim(value) => vec![set(value, &[b"NX", option, amount.as_bytes()])],
        Request::Replace(value) => {
            let renewed: &[&[u8]] = match ttl {
                TimeToLive::Forever => &[b"PERSIST", key],
                _ => &[name, key, amount.as_bytes()],
            };
            vec![set(value, &[b"XX", b"KEEPTTL"]), command(renewed)]
        }
        Request::Remove => vec![command(&[b"DEL", key])],
        _ => vec![command(&[b"GET", key])],
    };
    let begin = command(&[b"MULTI"]);
    let end = command(&[b"EXEC"]);
    let until = command(&[b"PEXPIRETIME", key]);
    [vec![begin], inner, vec![until, end]].concat()
}

/// Interprets a transaction's replies, and returns the result together with the key's expiry time
/// afterwards.
pub fn interpret_replies(
    request: Request,
    replies: &[Reply],
) -> Result<(ObservedReply, Option<Deadline>), RequestFailure> {
    let wrong = || RequestFailure::Wrong(format!("{request:?} of a key that expires: {replies:?}"));
    let (Reply::Integer(until), said) = replies.split_last().ok_or_else(wrong)? else {
        return Err(wrong());
    };
    let deadline = match until {
        -2 => None,
        -1 => Some(Deadline::Never),
        until => Some(Deadline::At(u64::try_from(*until).map_err(|_| wrong())?)),
    };
    let is_ok = |reply: &Reply| *reply == Reply::Simple("OK".into());
    let answer = match (request, said, deadline) {
        (Request::Read, [Reply::Null], None) => ObservedReply::Value(None),
        (Request::Read, [Reply::Bulk(value)], Some(_)) => {
            let number = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
            ObservedReply::Value(Some(number.ok_or_else(wrong)?))
        }
        (Request::Set(_), [ok], Some(Deadline::At(_))) if is_ok(ok) => ObservedReply::Done,
        (Request::Claim(_), [ok], Some(Deadline::At(_))) if is_ok(ok) => {
            ObservedReply::Claimed(true)
        }
        (Request::Claim(_), [Reply::Null], Some(_)) => ObservedReply::Claimed(false),
        (Request::Replace(_), [ok, Reply::Integer(0 | 1)], Some(_)) if is_ok(ok) => {
            ObservedReply::Replaced(true)
        }
        (Request::Replace(_), [Reply::Null, Reply::Integer(0)], None) => {
            ObservedReply::Replaced(false)
        }
        (Request::Remove, [Reply::Integer(removed @ (0 | 1))], None) => {
            ObservedReply::Removed(*removed == 1)
        }
        _ => return Err(wrong()),
    };
    Ok((answer, deadline))
}

/// Returns the value that the key holds after `request`, if the request and its answer reveal it.
fn value_after(request: Request, answer: Option<ObservedReply>) -> Option<u64> {
    match (request, answer) {
        (_, Some(ObservedReply::Value(value))) => value,
        (_, Some(ObservedReply::Claimed(false) | ObservedReply::Replaced(false))) => None,
        (Request::Set(value) | Request::Claim(value) | Request::Replace(value), _) => Some(value),
        _ => None,
    }
}

/// The observed expiry time of each value. A value whose expiry time is unknown may disappear at
/// any time.
#[derive(Clone, Debug, Default)]
pub struct Deadlines(BTreeMap<u64, Option<Deadline>>);

impl Deadlines {
    /// Records the expiry time of the value that a request read, wrote or may have written.
    ///
    /// # Errors
    /// Fails if a different expiry time was already observed for the same value.
    pub fn record(
        &mut self,
        (request, answer): (Request, Option<ObservedReply>),
        deadline: Option<Deadline>,
    ) -> Result<(), String> {
        let Some(value) = value_after(request, answer) else { return Ok(()) };
        let known = self.0.entry(value).or_default();
        match (*known, deadline) {
            (Some(known), Some(now)) if known != now => {
                Err(format!("the value {value} is there until {known:?}, and until {now:?}"))
            }
            _ => {
                *known = known.or(deadline);
                Ok(())
            }
        }
    }

    /// Returns the latest known expiry time, or 0 if there is none.
    pub fn latest(&self) -> u64 {
        let moments = self.0.values().filter_map(|deadline| match deadline {
            Some(Deadline::At(moment)) => Some(*moment),
            _ => None,
        });
        moments.max().unwrap_or(0)
    }

    /// Returns a synthetic `Expire` call for each value that may have expired, starting at the
    /// earliest permitted time. If nodes evict expiring keys, a value may disappear at any time.
    ///
    /// # Errors
    /// Fails if a client read a value after it should have expired.
    pub fn synthetic_expire_calls(
        &self,
        calls: &[Call],
        clocks: &WallClockHistory,
        evicts: bool,
    ) -> Result<Vec<Call>, String> {
        let mut given: BTreeMap<u64, Call> = BTreeMap::new();
        for call in calls {
            let answer = call.end.map(|(answer, _)| answer);
            let Some(value) = value_after(call.request, answer) else { continue };
            let Some(deadline) = self.0.get(&value) else { continue };
            let from = match deadline {
                Some(Deadline::Never) => continue,
                Some(Deadline::At(moment)) if !evicts => clocks.earliest_expiry(*moment),
                _ => Some(0),
            };
            if let (Request::Read, Some(Deadline::At(moment))) = (call.request, deadline)
                && clocks.latest_expiry(*moment).is_some_and(|late| late <= call.begun)
            {
                let Call { client, key, begun, .. } = call;
                return Err(format!(
                    "client {client} read {value} of {} at {begun} µs, which was there until {moment}",
                    key.escape_ascii()
                ));
            }
            let Some(begun) = from else { continue };
            let request = Request::Expire(value);
            let key = call.key.clone();
            given.entry(value).or_insert(Call {
                client: call.client,
                key,
                request,
                begun,
                end: None,
            });
        }
        Ok(given.into_values().collect())
    }
}

/// The history of the true wall clock, which maps simulation time in microseconds to Unix time in
/// milliseconds.
#[derive(Clone, Debug, Default)]
pub struct WallClockHistory(Vec<Shown>);

#[derive(Clone, Copy, Debug)]
struct Shown {
    since: u64,
    time: u64,
}

impl WallClockHistory {
    /// Records that the wall clock shows `wall_time` from simulation time `since` onwards.
    pub fn record(&mut self, since: u64, wall_time: u64) {
        self.0.push(Shown { since, time: wall_time });
    }

    /// Returns the most recently recorded wall-clock time, in Unix milliseconds.
    pub fn latest(&self) -> u64 {
        self.0.last().map_or(0, |last| last.time)
    }

    /// Returns an upper bound on the current time according to any node.
    pub fn latest_possible_time(&self) -> UnixMillis {
        UnixMillis(self.latest() + MAX_EARLY_EXPIRY_MILLIS)
    }

    /// Returns the earliest simulation time at which a node may consider the given timestamp to
    /// have passed.
    fn earliest_expiry(&self, moment: u64) -> Option<u64> {
        let place = self.0.partition_point(|shown| shown.time + MAX_EARLY_EXPIRY_MILLIS < moment);
        self.0.get(place).map(|shown| shown.since)
    }

    /// Returns the simulation time by which every leader must treat the timestamp `moment` as being
    /// in the past.
    fn latest_expiry(&self, moment: u64) -> Option<u64> {
        let place = self.0.partition_point(|shown| shown.time < moment);
        self.0.get(place).map(|shown| shown.since + GRACE)
    }
}
