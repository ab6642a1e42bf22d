//! When a key expires, and when fields of a small hash do.
//!
//! ```text
//!  SET a 1 EX 9              9 s  the key
//!  a hash: x=1 (5 s)  y=2    5 s  a field
//!  x=1 (5 s)  y=2 (9 s)      5 s  a field        9 s  the last field, and with it the hash
//! ```

use std::cmp::Reverse;

use aryavarth::{UnixMillis, ValueTag};
use aryavarth_settings::KeyEvents;
use aryavarth_types::types;

/// The part of a key that has expired: all of it, or fields of its hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expired {
    /// The key, by its own deadline.
    Key,
    /// Fields of a hash that still exists.
    Fields,
    /// The last fields of a hash, which therefore no longer exists.
    Hash,
}

impl Expired {
    /// The keyspace events, with their classes.
    pub fn events(self) -> &'static [(KeyEvents, &'static str)] {
        match self {
            Expired::Key => &[(KeyEvents::EXPIRED, "expired")],
            Expired::Fields => &[(KeyEvents::HASH, "hexpired")],
            Expired::Hash => &[(KeyEvents::HASH, "hexpired"), (KeyEvents::GENERIC, "del")],
        }
    }
}

/// Whether a record is a small hash that still contains expired fields.
pub fn has_expired_fields(tag: ValueTag, value: &[u8], now: UnixMillis) -> bool {
    types::field_deadlines(tag, value, UnixMillis(0)).iter().any(|at| *at <= now)
}

/// The moments at which something of a key expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    next: UnixMillis,
    /// The moments after `next`, the latest one first.
    later: Vec<UnixMillis>,
    /// What expires at the latest moment. At the others, fields expire.
    last: Expired,
}

impl Expiry {
    /// The expiry of a record. `None` if nothing expires. Includes the fields of a small hash that
    /// expire after `fields_after`, if that is given.
    pub fn of(
        tag: ValueTag,
        value: &[u8],
        expires_at: Option<UnixMillis>,
        fields_after: Option<UnixMillis>,
    ) -> Option<Expiry> {
        let mut later = match fields_after {
            Some(now) => types::field_deadlines(tag, value, now),
            None => Vec::new(),
        };
        let mut last = Expired::Fields;
        if let Some(end) = expires_at {
            let is_own = types::key_deadline(tag, value, expires_at) == expires_at;
            last = if is_own { Expired::Key } else { Expired::Hash };
            later.retain(|at| *at < end);
            if later.is_empty() {
                return Some(Expiry { next: end, later, last });
            }
            later.push(end);
        }
        later.sort_unstable_by_key(|at| Reverse(*at));
        later.dedup();
        let next = later.pop()?;
        Some(Expiry { next, later, last })
    }

    pub fn next(&self) -> UnixMillis {
        self.next
    }

    /// Whether the next moment is the expiry of the record, by which a scan can find it.
    pub fn is_of_record(&self) -> bool {
        self.later.is_empty() && self.last != Expired::Fields
    }

    /// What has expired by `now`, which is not before [`next`](Expiry::next), and what expires
    /// afterwards.
    pub fn advance(mut self, now: UnixMillis) -> (Expired, Option<Expiry>) {
        while let Some(next) = self.later.pop() {
            if next > now {
                return (Expired::Fields, Some(Expiry { next, ..self }));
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

    /// The expiry of a hash whose fields and whose key have these deadlines.
    fn expiry(fields: &[Option<u64>], deadline: Option<u64>) -> Option<Expiry> {
        let mut hash = Hash::default();
        let mut bytes = Vec::new();
        let tag = ValueType::Hash.tag();
        for (name, at) in (b'a'..).zip(fields) {
            hash.set(&[name], b"x", at.map(UnixMillis));
        }
        hash.encode(&mut bytes);
        let (bytes, expires_at) = types::record(tag, bytes, deadline.map(UnixMillis));
        Expiry::of(tag, &bytes, expires_at, START)
    }

    #[test]
    fn fields_expire_before_their_hash() {
        use Expired::{Fields, Hash, Key};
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
                let at = expiry.next();
                let (what, rest) = expiry.advance(at);
                found.push((at.0, what));
                left = rest;
            }
            assert_eq!(found, expected, "{fields:?} {deadline:?}");
        }
    }

    #[test]
    fn moments_that_have_passed_count_once() {
        let fields = [Some(5), Some(6), Some(7), Some(9)];
        let (what, rest) = expiry(&fields, None).unwrap().advance(UnixMillis(7));
        assert_eq!((what, rest.map(|rest| rest.next().0)), (Expired::Fields, Some(9)));
        let (what, rest) = expiry(&fields, None).unwrap().advance(UnixMillis(9));
        assert_eq!((what, rest), (Expired::Hash, None));
    }
}
