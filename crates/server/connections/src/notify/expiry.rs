//! Computes when a key, or the fields of a small hash, will expire. For example:
//!
//! ```text
//!  key                                     expiration schedule
//!  string with a TTL of 9 s                after 9 s: the key
//!  hash with fields x (TTL 5 s), y (none)  after 5 s: field x
//!  hash with fields x (TTL 5 s), y (9 s)   after 5 s: field x; after 9 s: field y and the key
//! ```

use std::cmp::Reverse;

use aryavarth::{UnixMillis, ValueTag};
use aryavarth_settings::KeyEvents;
use aryavarth_types::types;

/// What has expired: an entire key, or fields of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpirationKind {
    /// The key reached its own expiration time.
    Key,
    /// Some fields expired, but the hash still exists.
    Fields,
    /// The last remaining fields expired, so the hash no longer exists.
    Hash,
}

impl ExpirationKind {
    /// Returns the class and name of each keyspace event that this expiration raises.
    pub fn keyspace_events(self) -> &'static [(KeyEvents, &'static str)] {
        match self {
            ExpirationKind::Key => &[(KeyEvents::EXPIRED, "expired")],
            ExpirationKind::Fields => &[(KeyEvents::HASH, "hexpired")],
            ExpirationKind::Hash => &[(KeyEvents::HASH, "hexpired"), (KeyEvents::GENERIC, "del")],
        }
    }
}

/// Returns whether a record is a small hash that still contains expired fields.
pub fn has_expired_fields(tag: ValueTag, value: &[u8], now: UnixMillis) -> bool {
    types::field_deadlines(tag, value, UnixMillis(0)).iter().any(|at| *at <= now)
}

/// The times at which a key or its hash fields will expire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpirySchedule {
    next: UnixMillis,
    /// The expiration times after `next`, in descending order.
    later: Vec<UnixMillis>,
    /// Whether the key itself or only some of its fields expire at the last time in the schedule.
    /// At all earlier times, only fields expire.
    last: ExpirationKind,
}

impl ExpirySchedule {
    /// Returns the expiration schedule of a record, or `None` if nothing in it expires. If
    /// `fields_after` is given and the record holds a small hash, the schedule also includes the
    /// fields that expire after that time.
    pub fn for_record(
        tag: ValueTag,
        value: &[u8],
        expires_at: Option<UnixMillis>,
        fields_after: Option<UnixMillis>,
    ) -> Option<ExpirySchedule> {
        let mut later = match fields_after {
            Some(now) => types::field_deadlines(tag, value, now),
            None => Vec::new(),
        };
        let mut last = ExpirationKind::Fields;
        if let Some(end) = expires_at {
            let is_own = types::key_deadline(tag, value, expires_at) == expires_at;
            last = if is_own { ExpirationKind::Key } else { ExpirationKind::Hash };
            later.retain(|at| *at < end);
            if later.is_empty() {
                return Some(ExpirySchedule { next: end, later, last });
            }
            later.push(end);
        }
        later.sort_unstable_by_key(|at| Reverse(*at));
        later.dedup();
        let next = later.pop()?;
        Some(ExpirySchedule { next, later, last })
    }

    pub fn next_deadline(&self) -> UnixMillis {
        self.next
    }

    /// Returns whether the whole key expires at the next deadline, as opposed to only some of its
    /// hash fields. A scan of the records' expiration times finds only whole-key deadlines.
    pub fn is_record_deadline(&self) -> bool {
        self.later.is_empty() && self.last != ExpirationKind::Fields
    }

    /// Returns what has expired by `now`, along with the remaining schedule, if any. `now` must not
    /// be earlier than [`next_deadline`](ExpirySchedule::next_deadline).
    pub fn advance(mut self, now: UnixMillis) -> (ExpirationKind, Option<ExpirySchedule>) {
        while let Some(next) = self.later.pop() {
            if next > now {
                return (ExpirationKind::Fields, Some(ExpirySchedule { next, ..self }));
            }
        }
        (self.last, None)
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_types::hash::Hash;
    use aryavarth_types::types::{Collection, ValueType};

    use super::*;

    const START: Option<UnixMillis> = Some(UnixMillis(0));

    /// Returns the expiration schedule of a hash with the given field deadlines and key deadline.
    fn expiry(fields: &[Option<u64>], deadline: Option<u64>) -> Option<ExpirySchedule> {
        let mut hash = Hash::default();
        let mut bytes = Vec::new();
        let tag = ValueType::Hash.tag();
        for (name, at) in (b'a'..).zip(fields) {
            hash.set(&[name], b"x", at.map(UnixMillis));
        }
        hash.encode(&mut bytes);
        let (bytes, expires_at) = types::encode_record(tag, bytes, deadline.map(UnixMillis));
        ExpirySchedule::for_record(tag, &bytes, expires_at, START)
    }

    #[test]
    fn fields_expire_before_their_hash() {
        use ExpirationKind::{Fields, Hash, Key};
        let cases: [(&[Option<u64>], _, &[_]); 8] = [
            (&[None], None, &[]),
            (&[None], Some(6), &[(6, Key)]),
            (&[Some(5), None], None, &[(5, Fields)]),
            (&[Some(5), None], Some(3), &[(3, Key)]),
            (&[Some(7), Some(5), Some(5)], None, &[(5, Fields), (7, Hash)]),
            (&[Some(7), Some(5)], Some(6), &[(5, Fields), (6, Key)]),
            (&[Some(5)], Some(9), &[(5, Hash)]),
            (&[Some(8), None, Some(5)], Some(9), &[(5, Fields), (8, Fields), (9, Key)]),
        ];
        for (fields, deadline, expected) in cases {
            let mut left = expiry(fields, deadline);
            let mut found = Vec::new();
            while let Some(expiry) = left {
                let at = expiry.next_deadline();
                let (what, rest) = expiry.advance(at);
                found.push((at.0, what));
                left = rest;
            }
            assert_eq!(found, expected, "{fields:?} {deadline:?}");
        }
    }

    #[test]
    fn multiple_elapsed_deadlines_are_reported_once() {
        let fields = [Some(5), Some(6), Some(7), Some(9)];
        let (what, rest) = expiry(&fields, None).unwrap().advance(UnixMillis(7));
        assert_eq!(
            (what, rest.map(|rest| rest.next_deadline().0)),
            (ExpirationKind::Fields, Some(9))
        );
        let (what, rest) = expiry(&fields, None).unwrap().advance(UnixMillis(9));
        assert_eq!((what, rest), (ExpirationKind::Hash, None));
    }
}
