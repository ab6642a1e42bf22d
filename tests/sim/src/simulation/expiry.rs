//! Keys that expire: in which words they are asked about, and what their deadlines allow.
//!
//! ```text
//!  MULTI, SET k 7 PX 900, PEXPIRETIME k, EXEC  ─▶ OK, D: the value 7 is there until D
//!
//!  nearly D                                            D has passed for a while
//!  ───────────────┼───────────────────────────────────────────┼──────▶ time
//!   it is there   │   it may go, once, and stays away         │ it is gone
//! ```
//!
//! Each value is given once and has one deadline, so a new deadline comes with a new value. That the time has come
//! is a call without an answer: it may be done at any moment from shortly before the deadline on. What the wall clocks of a few
//! machines show makes no difference.

use std::collections::BTreeMap;

use aryavarth::UnixMillis;
use aryavarth::disk::sim::Random;
use aryavarth_testkit::Reply;
use aryavarth_testkit::linearizability::{Answer, Request};

use super::client_protocol::{Command, Refused, command};
use super::history::Call;
use super::machine::MAX_SKEW;

/// Milliseconds by which a key may expire early: wall clocks that are right differ, and a new leader raises its
/// clock to the time mark, by up to 1.2 seconds.
const AHEAD: u64 = 1_200 + MAX_SKEW;
/// Microseconds after its deadline until a key must be gone. A leader that has just come, or was held up, waits for its marks.
const GRACE: u64 = 6_000_000;

/// How long a value is to be there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Terms {
    /// `PX`, `PEXPIRE`.
    Milliseconds(u64),
    /// `EX`, `EXPIRE`.
    Seconds(u64),
    /// `PERSIST`.
    Forever,
}

/// Until when a value is there, in milliseconds of the nodes' clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    /// Until then.
    At(u64),
    /// For ever.
    Never,
}

impl Terms {
    /// Some terms for a request.
    pub fn any(request: Request, random: &mut Random) -> Terms {
        match random.below(10) {
            0..3 if matches!(request, Request::Replace(_)) => Terms::Forever,
            0..5 => Terms::Seconds(1 + random.below(8)),
            // Longer than clocks differ: it may not go by itself, unless one jumps.
            5..7 => Terms::Milliseconds(30_000 + random.below(30_000)),
            _ => Terms::Milliseconds(300 + random.below(4_000)),
        }
    }

    /// What is known of the deadline without an answer.
    pub fn unanswered(self) -> Option<Deadline> {
        (self == Terms::Forever).then_some(Deadline::Never)
    }
}

/// The commands of a request, which are a transaction.
pub fn commands(key: &[u8], request: Request, terms: Terms) -> Vec<Command> {
    let (option, name, amount): (&[u8], &[u8], u64) = match terms {
        Terms::Milliseconds(amount) => (b"PX", b"PEXPIRE", amount),
        Terms::Seconds(amount) => (b"EX", b"EXPIRE", amount),
        Terms::Forever => (b"", b"", 0),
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
            let renewed: &[&[u8]] = match terms {
                Terms::Forever => &[b"PERSIST", key],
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

/// What the replies say, and the deadline of the value that is there then.
pub fn answer(request: Request, replies: &[Reply]) -> Result<(Answer, Option<Deadline>), Refused> {
    let wrong = || Refused::Wrong(format!("{request:?} of a key that expires: {replies:?}"));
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
        (Request::Read, [Reply::Null], None) => Answer::Value(None),
        (Request::Read, [Reply::Bulk(value)], Some(_)) => {
            let number = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
            Answer::Value(Some(number.ok_or_else(wrong)?))
        }
        (Request::Set(_), [ok], Some(Deadline::At(_))) if is_ok(ok) => Answer::Done,
        (Request::Claim(_), [ok], Some(Deadline::At(_))) if is_ok(ok) => Answer::Claimed(true),
        (Request::Claim(_), [Reply::Null], Some(_)) => Answer::Claimed(false),
        (Request::Replace(_), [ok, Reply::Integer(0 | 1)], Some(_)) if is_ok(ok) => {
            Answer::Replaced(true)
        }
        (Request::Replace(_), [Reply::Null, Reply::Integer(0)], None) => Answer::Replaced(false),
        (Request::Remove, [Reply::Integer(removed @ (0 | 1))], None) => {
            Answer::Removed(*removed == 1)
        }
        _ => return Err(wrong()),
    };
    Ok((answer, deadline))
}

/// The value that is there after a request was answered like this.
fn value_after(request: Request, answer: Option<Answer>) -> Option<u64> {
    match (request, answer) {
        (_, Some(Answer::Value(value))) => value,
        (_, Some(Answer::Claimed(false) | Answer::Replaced(false))) => None,
        (Request::Set(value) | Request::Claim(value) | Request::Replace(value), _) => Some(value),
        _ => None,
    }
}

/// The deadlines of values. A value of which none is known may go at any time.
#[derive(Clone, Debug, Default)]
pub struct Deadlines(BTreeMap<u64, Option<Deadline>>);

impl Deadlines {
    /// Takes note of the reply to a request, or of what it may have done.
    ///
    /// # Errors
    /// If the value has another deadline.
    pub fn note(
        &mut self,
        (request, answer): (Request, Option<Answer>),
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

    /// The latest one.
    pub fn latest(&self) -> u64 {
        let moments = self.0.values().filter_map(|deadline| match deadline {
            Some(Deadline::At(moment)) => Some(*moment),
            _ => None,
        });
        moments.max().unwrap_or(0)
    }

    /// Calls that say when the time of values came, for each key; and the first value that was there too long.
    /// If nodes evict keys that expire, their time may come at any moment.
    ///
    /// # Errors
    /// That.
    pub fn expiries(
        &self,
        calls: &[Call],
        clocks: &Clocks,
        evicts: bool,
    ) -> Result<Vec<Call>, String> {
        let mut given: BTreeMap<u64, Call> = BTreeMap::new();
        for call in calls {
            let answer = call.end.map(|(answer, _)| answer);
            let Some(value) = value_after(call.request, answer) else { continue };
            let Some(deadline) = self.0.get(&value) else { continue };
            let from = match deadline {
                Some(Deadline::Never) => continue,
                Some(Deadline::At(moment)) if !evicts => clocks.may_show(*moment),
                _ => Some(0),
            };
            if let (Request::Read, Some(Deadline::At(moment))) = (call.request, deadline)
                && clocks.must_show(*moment).is_some_and(|late| late <= call.begun)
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

/// The time of day, in milliseconds, since when it was that, in microseconds of the run.
#[derive(Clone, Debug, Default)]
pub struct Clocks(Vec<Shown>);

#[derive(Clone, Copy, Debug)]
struct Shown {
    since: u64,
    time: u64,
}

impl Clocks {
    /// From now on it is this time.
    pub fn note(&mut self, since: u64, time: u64) {
        self.0.push(Shown { since, time });
    }

    /// The latest time.
    pub fn latest(&self) -> u64 {
        self.0.last().map_or(0, |last| last.time)
    }

    /// The most that any node may take to be the time.
    pub fn horizon(&self) -> UnixMillis {
        UnixMillis(self.latest() + AHEAD)
    }

    /// Since when a node may take a moment to have come.
    fn may_show(&self, moment: u64) -> Option<u64> {
        let place = self.0.partition_point(|shown| shown.time + AHEAD < moment);
        self.0.get(place).map(|shown| shown.since)
    }

    /// Since when each node that leads has to take it to have come.
    fn must_show(&self, moment: u64) -> Option<u64> {
        let place = self.0.partition_point(|shown| shown.time < moment);
        self.0.get(place).map(|shown| shown.since + GRACE)
    }
}
