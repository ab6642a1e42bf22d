//! Converts the expiration arguments of commands into deadlines, and deadlines into remaining
//! times.
//!
//! A deadline is a timestamp in milliseconds on the store's expiry clock, which may differ from
//! wall-clock time. If a computed deadline is already in the past, the caller deletes the key.
//!
//! ```text
//!            seconds   milliseconds
//!  from now  EX        PX               now + amount
//!  at        EXAT      PXAT             amount, a time of day, + deviation of the expiry clock from it
//! ```

/// The unit of an expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Seconds,
    Milliseconds,
}

/// Whether an expiration time is relative to now or to the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Base {
    /// The amount is a time to live, counted from now.
    Now,
    /// The amount is an absolute Unix timestamp.
    Epoch,
}

/// Parses the option `EX`, `PX`, `EXAT` or `PXAT` into its unit and base, ignoring case.
#[inline]
pub fn parse_unit(option: &[u8]) -> Option<(Unit, Base)> {
    const OPTIONS: [(&[u8], Unit, Base); 4] = [
        (b"EX", Unit::Seconds, Base::Now),
        (b"PX", Unit::Milliseconds, Base::Now),
        (b"EXAT", Unit::Seconds, Base::Epoch),
        (b"PXAT", Unit::Milliseconds, Base::Epoch),
    ];
    let named = OPTIONS.iter().find(|(name, ..)| option.eq_ignore_ascii_case(name));
    named.map(|&(_, unit, base)| (unit, base))
}

/// A reading of the store's expiry clock, together with its offset from wall-clock time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// The current time on the expiry clock, in milliseconds.
    pub time: i64,
    /// How far the expiry clock is ahead of wall-clock time, in milliseconds.
    pub deviation: i64,
}

/// An expiry time as a client sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    pub amount: i64,
    pub unit: Unit,
    pub base: Base,
}

impl Expiry {
    /// Returns the deadline in milliseconds for `SET`, `SETEX`, `PSETEX` and `GETEX`, which may
    /// already be in the past. Returns `None` if the amount is not positive or the deadline does
    /// not fit in 63 bits.
    pub fn of_a_value(self, now: Now) -> Option<i64> {
        let deadline = if self.amount > 0 { self.deadline(now) } else { None };
        // Even a positive amount can give a non-positive deadline if the clock is set before 1970.
        deadline.filter(|deadline| *deadline > 0)
    }

    /// Returns the deadline in milliseconds for `EXPIRE`, `PEXPIRE`, `EXPIREAT` and `PEXPIREAT`, or
    /// `None` if it does not fit in 64 bits. Both the amount and the deadline may be negative.
    pub fn of_a_key(self, now: Now) -> Option<i64> {
        self.deadline(now)
    }

    fn deadline(self, now: Now) -> Option<i64> {
        let milliseconds = match self.unit {
            Unit::Seconds => self.amount.checked_mul(1000)?,
            Unit::Milliseconds => self.amount,
        };
        match self.base {
            Base::Now => milliseconds.checked_add(now.time),
            Base::Epoch => Some(milliseconds.saturating_add(now.deviation)),
        }
    }
}

/// `RESTORE` was given a negative time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Invalid TTL value, must be >= 0")]
pub struct NegativeTimeToLive;

/// Returns the deadline in milliseconds for `RESTORE`, saturating on overflow. An `amount` of 0
/// gives `None`, meaning that the key never expires.
///
/// # Errors
/// Fails if `amount` is negative.
pub fn of_restored(amount: i64, base: Base, now: Now) -> Result<Option<i64>, NegativeTimeToLive> {
    match (amount, base) {
        (..0, _) => Err(NegativeTimeToLive),
        (0, _) => Ok(None),
        (_, Base::Epoch) => Ok(Some(amount.saturating_add(now.deviation).max(1))),
        (_, Base::Now) => Ok(Some(now.time.saturating_add(amount))),
    }
}

/// Returns the time until `deadline` as reported by `TTL` and `PTTL`. The result is 0 if the key
/// has expired but has not been removed yet.
pub fn remaining(deadline: i64, now: Now, unit: Unit) -> i64 {
    in_unit(deadline.saturating_sub(now.time).max(0), unit)
}

/// Converts a deadline to the Unix timestamp reported by `EXPIRETIME` and `PEXPIRETIME`.
pub fn time_of_day(deadline: i64, now: Now, unit: Unit) -> i64 {
    in_unit(deadline.saturating_sub(now.deviation), unit)
}

fn in_unit(milliseconds: i64, unit: Unit) -> i64 {
    match unit {
        Unit::Milliseconds => milliseconds,
        // Round to the nearest second, because `TTL` immediately after `EXPIRE key 10` must
        // return 10.
        Unit::Seconds => milliseconds.saturating_add(500) / 1000,
    }
}

/// The `NX`, `XX`, `GT` and `LT` options of `EXPIRE`, `PEXPIRE`, `EXPIREAT` and `PEXPIREAT`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    presence: Option<Presence>,
    order: Option<Order>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    Missing,
    There,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Later,
    Earlier,
}

/// An error in the options of `EXPIRE`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConditionError {
    /// `NX` was combined with another option.
    #[error("NX and XX, GT or LT options at the same time are not compatible")]
    NxAndOther,
    /// `GT` was combined with `LT`.
    #[error("GT and LT options at the same time are not compatible")]
    GtAndLt,
    /// An unknown option.
    #[error("Unsupported option {0}")]
    Unsupported(String),
}

impl Condition {
    /// Parses the options, which are case-insensitive and may be repeated or given in any order.
    ///
    /// # Errors
    /// Fails on the first unknown option or, if all are known, when they conflict.
    pub fn parse<A: AsRef<[u8]>>(options: &[A]) -> Result<Condition, ConditionError> {
        let mut nx = false;
        let mut xx = false;
        let mut gt = false;
        let mut lt = false;
        for option in options {
            let option = option.as_ref();
            let flag = match option.to_ascii_lowercase().as_slice() {
                b"nx" => &mut nx,
                b"xx" => &mut xx,
                b"gt" => &mut gt,
                b"lt" => &mut lt,
                _ => return Err(ConditionError::Unsupported(lossy(option))),
            };
            *flag = true;
        }
        if nx && (xx || gt || lt) {
            return Err(ConditionError::NxAndOther);
        }
        if gt && lt {
            return Err(ConditionError::GtAndLt);
        }
        let presence = if nx { Some(Presence::Missing) } else { xx.then_some(Presence::There) };
        let order = if gt { Some(Order::Later) } else { lt.then_some(Order::Earlier) };
        Ok(Condition { presence, order })
    }

    /// Returns whether the condition allows replacing the key's `current` deadline with `deadline`.
    /// For `GT` and `LT`, no deadline counts as infinitely late.
    pub fn holds(self, deadline: i64, current: Option<i64>) -> bool {
        let presence = match self.presence {
            None => true,
            Some(Presence::Missing) => current.is_none(),
            Some(Presence::There) => current.is_some(),
        };
        let order = match self.order {
            None => true,
            Some(Order::Later) => current.is_some_and(|current| deadline > current),
            Some(Order::Earlier) => current.is_none_or(|current| deadline < current),
        };
        presence && order
    }
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: i64 = 1_700_000_000_000;
    const NOW: Now = Now { time: TIME, deviation: 0 };

    fn expiry(amount: i64, unit: Unit, base: Base) -> Expiry {
        Expiry { amount, unit, base }
    }

    #[test]
    fn deadlines_of_values() {
        let set = |amount, unit, base| expiry(amount, unit, base).of_a_value(NOW);
        assert_eq!(set(10, Unit::Seconds, Base::Now), Some(TIME + 10_000));
        assert_eq!(set(10, Unit::Milliseconds, Base::Now), Some(TIME + 10));
        assert_eq!(set(10, Unit::Seconds, Base::Epoch), Some(10_000));
        assert_eq!(set(10, Unit::Milliseconds, Base::Epoch), Some(10));
        for unit in [Unit::Seconds, Unit::Milliseconds] {
            for base in [Base::Now, Base::Epoch] {
                assert_eq!(set(0, unit, base), None);
                assert_eq!(set(-1, unit, base), None);
                assert_eq!(set(i64::MIN, unit, base), None);
            }
        }
        assert_eq!(set(i64::MAX / 1000, Unit::Seconds, Base::Epoch), Some(i64::MAX / 1000 * 1000));
        assert_eq!(set(i64::MAX / 1000 + 1, Unit::Seconds, Base::Epoch), None);
        assert_eq!(set(i64::MAX / 1000, Unit::Seconds, Base::Now), None);
        assert_eq!(set(i64::MAX - TIME, Unit::Milliseconds, Base::Now), Some(i64::MAX));
        assert_eq!(set(i64::MAX - TIME + 1, Unit::Milliseconds, Base::Now), None);
    }

    #[test]
    fn deadlines_of_keys() {
        let expire = |amount, unit, base| expiry(amount, unit, base).of_a_key(NOW);
        assert_eq!(expire(-1, Unit::Seconds, Base::Now), Some(TIME - 1000));
        assert_eq!(expire(0, Unit::Seconds, Base::Now), Some(TIME));
        assert_eq!(expire(-5, Unit::Milliseconds, Base::Epoch), Some(-5));
        assert_eq!(expire(i64::MIN, Unit::Milliseconds, Base::Now), Some(i64::MIN + TIME));
        assert_eq!(expire(i64::MIN / 1000 - 1, Unit::Seconds, Base::Epoch), None);
        assert_eq!(expire(i64::MAX / 1000 + 1, Unit::Seconds, Base::Epoch), None);
        assert_eq!(expire(i64::MAX, Unit::Milliseconds, Base::Now), None);
        assert_eq!(expire(i64::MAX, Unit::Milliseconds, Base::Epoch), Some(i64::MAX));
    }

    #[test]
    fn deadlines_of_restored_keys() {
        assert_eq!(of_restored(0, Base::Now, NOW), Ok(None));
        assert_eq!(of_restored(5, Base::Now, NOW), Ok(Some(TIME + 5)));
        assert_eq!(of_restored(5, Base::Epoch, NOW), Ok(Some(5)));
        assert_eq!(of_restored(i64::MAX, Base::Now, NOW), Ok(Some(i64::MAX)));
        assert_eq!(of_restored(-1, Base::Epoch, NOW), Err(NegativeTimeToLive));
    }

    #[test]
    fn what_is_left() {
        let later = |millis| Now { time: TIME + millis, deviation: 0 };
        assert_eq!(remaining(TIME + 10_000, NOW, Unit::Seconds), 10);
        assert_eq!(remaining(TIME + 10_000, later(500), Unit::Seconds), 10);
        assert_eq!(remaining(TIME + 10_000, later(501), Unit::Seconds), 9);
        assert_eq!(remaining(TIME + 499, NOW, Unit::Seconds), 0);
        assert_eq!(remaining(TIME + 499, NOW, Unit::Milliseconds), 499);
        assert_eq!(remaining(TIME - 1, NOW, Unit::Milliseconds), 0);
        let epoch = Now { time: 0, deviation: 0 };
        assert_eq!(remaining(i64::MAX, epoch, Unit::Seconds), i64::MAX / 1000);
        assert_eq!(in_unit(1_500, Unit::Seconds), 2);
    }

    #[test]
    fn a_time_of_day_is_given_back_as_it_was_given() {
        let ahead = Now { time: TIME, deviation: 86_400_000 };
        let at = expiry(TIME, Unit::Milliseconds, Base::Epoch).of_a_key(ahead).unwrap();
        assert_eq!(at, TIME + 86_400_000);
        assert_eq!(time_of_day(at, ahead, Unit::Milliseconds), TIME);
    }

    fn condition(options: &[&str]) -> Result<Condition, ConditionError> {
        Condition::parse(options)
    }

    #[test]
    fn contradictions() {
        assert_eq!(condition(&["NX", "xx"]), Err(ConditionError::NxAndOther));
        assert_eq!(condition(&["gt", "NX"]), Err(ConditionError::NxAndOther));
        assert_eq!(condition(&["NX", "GT", "LT"]), Err(ConditionError::NxAndOther));
        assert_eq!(condition(&["GT", "LT"]), Err(ConditionError::GtAndLt));
        assert_eq!(condition(&["GT", "LT", "XX"]), Err(ConditionError::GtAndLt));
        let unknown = condition(&["NX", "XX", "Never"]).unwrap_err();
        assert_eq!(unknown.to_string(), "Unsupported option Never");
    }

    #[test]
    fn conditions() {
        let holds = |options: &[&str], deadline, current| {
            condition(options).expect("they go together").holds(deadline, current)
        };
        assert!(holds(&[], 5, None) && holds(&[], 5, Some(9)));
        assert!(holds(&["nx", "NX"], 5, None) && !holds(&["NX"], 5, Some(9)));
        assert!(!holds(&["XX"], 5, None) && holds(&["XX"], 5, Some(9)));
        assert!(!holds(&["GT"], 5, None) && holds(&["LT"], 5, None));
        assert!(!holds(&["GT"], 5, Some(5)) && !holds(&["LT"], 5, Some(5)));
        assert!(holds(&["GT"], 6, Some(5)) && holds(&["LT"], 4, Some(5)));
        assert!(!holds(&["XX", "LT"], 5, None) && holds(&["LT", "XX"], 4, Some(5)));
    }
}
