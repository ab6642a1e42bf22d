//! Converts the expiration arguments of commands into deadlines, and deadlines into remaining
//! times.
//!
//! A deadline is a timestamp in milliseconds on the store's expiry clock, which may differ from
//! wall-clock time. If a computed deadline is already in the past, the caller deletes the key.
//!
//! ```text
//!            seconds   milliseconds     deadline
//!  relative  EX        PX               now + amount
//!  absolute  EXAT      PXAT             amount + (expiry clock - wall clock)
//! ```

/// The unit of an expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryUnit {
    Seconds,
    Milliseconds,
}

/// Whether an expiration time is relative to now or to the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryBase {
    /// The amount is a time to live, counted from now.
    Now,
    /// The amount is an absolute Unix timestamp.
    Epoch,
}

/// Parses the option `EX`, `PX`, `EXAT` or `PXAT` into its unit and base, ignoring case.
#[inline]
pub fn parse_unit(option: &[u8]) -> Option<(ExpiryUnit, ExpiryBase)> {
    const OPTIONS: [(&[u8], ExpiryUnit, ExpiryBase); 4] = [
        (b"EX", ExpiryUnit::Seconds, ExpiryBase::Now),
        (b"PX", ExpiryUnit::Milliseconds, ExpiryBase::Now),
        (b"EXAT", ExpiryUnit::Seconds, ExpiryBase::Epoch),
        (b"PXAT", ExpiryUnit::Milliseconds, ExpiryBase::Epoch),
    ];
    let named = OPTIONS.iter().find(|(name, ..)| option.eq_ignore_ascii_case(name));
    named.map(|&(_, unit, base)| (unit, base))
}

/// A reading of the store's expiry clock, together with its offset from wall-clock time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CurrentTime {
    /// The current time on the expiry clock, in milliseconds.
    pub time: i64,
    /// How far the expiry clock is ahead of wall-clock time, in milliseconds.
    pub deviation: i64,
}

/// An expiry time as a client sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    pub amount: i64,
    pub unit: ExpiryUnit,
    pub base: ExpiryBase,
}

impl Expiry {
    /// Returns the deadline in milliseconds for `SET`, `SETEX`, `PSETEX` and `GETEX`, which may
    /// already be in the past. Returns `None` if the amount is not positive or the deadline does
    /// not fit in 63 bits.
    pub fn deadline_for_set(self, now: CurrentTime) -> Option<i64> {
        let deadline = if self.amount > 0 { self.deadline(now) } else { None };
        // Even a positive amount can give a non-positive deadline if the clock is set before 1970.
        deadline.filter(|deadline| *deadline > 0)
    }

    /// Returns the deadline in milliseconds for `EXPIRE`, `PEXPIRE`, `EXPIREAT` and `PEXPIREAT`, or
    /// `None` if it does not fit in 64 bits. Both the amount and the deadline may be negative.
    pub fn deadline_for_expire(self, now: CurrentTime) -> Option<i64> {
        self.deadline(now)
    }

    fn deadline(self, now: CurrentTime) -> Option<i64> {
        let milliseconds = match self.unit {
            ExpiryUnit::Seconds => self.amount.checked_mul(1000)?,
            ExpiryUnit::Milliseconds => self.amount,
        };
        match self.base {
            ExpiryBase::Now => milliseconds.checked_add(now.time),
            ExpiryBase::Epoch => Some(milliseconds.saturating_add(now.deviation)),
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
pub fn deadline_for_restore(
    amount: i64,
    base: ExpiryBase,
    now: CurrentTime,
) -> Result<Option<i64>, NegativeTimeToLive> {
    match (amount, base) {
        (..0, _) => Err(NegativeTimeToLive),
        (0, _) => Ok(None),
        (_, ExpiryBase::Epoch) => Ok(Some(amount.saturating_add(now.deviation).max(1))),
        (_, ExpiryBase::Now) => Ok(Some(now.time.saturating_add(amount))),
    }
}

/// Returns the time until `deadline` as reported by `TTL` and `PTTL`. The result is 0 if the key
/// has expired but has not been removed yet.
pub fn remaining_ttl(deadline: i64, now: CurrentTime, unit: ExpiryUnit) -> i64 {
    in_unit(deadline.saturating_sub(now.time).max(0), unit)
}

/// Converts a deadline to the Unix timestamp reported by `EXPIRETIME` and `PEXPIRETIME`.
pub fn deadline_to_unix_time(deadline: i64, now: CurrentTime, unit: ExpiryUnit) -> i64 {
    in_unit(deadline.saturating_sub(now.deviation), unit)
}

fn in_unit(milliseconds: i64, unit: ExpiryUnit) -> i64 {
    match unit {
        ExpiryUnit::Milliseconds => milliseconds,
        // Round to the nearest second, because `TTL` immediately after `EXPIRE key 10` must
        // return 10.
        ExpiryUnit::Seconds => milliseconds.saturating_add(500) / 1000,
    }
}

/// The `NX`, `XX`, `GT` and `LT` options of `EXPIRE`, `PEXPIRE`, `EXPIREAT` and `PEXPIREAT`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpireCondition {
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

impl ExpireCondition {
    /// Parses the options, which are case-insensitive and may be repeated or given in any order.
    ///
    /// # Errors
    /// Fails on the first unknown option or, if all are known, when they conflict.
    pub fn parse<A: AsRef<[u8]>>(options: &[A]) -> Result<ExpireCondition, ConditionError> {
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
        Ok(ExpireCondition { presence, order })
    }

    /// Returns whether the condition allows replacing the key's `current` deadline with `deadline`.
    /// For `GT` and `LT`, a key without a deadline is treated as having an infinitely late one.
    pub fn allows_update(self, deadline: i64, current: Option<i64>) -> bool {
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
    const NOW: CurrentTime = CurrentTime { time: TIME, deviation: 0 };

    fn expiry(amount: i64, unit: ExpiryUnit, base: ExpiryBase) -> Expiry {
        Expiry { amount, unit, base }
    }

    #[test]
    fn deadlines_of_values() {
        let set = |amount, unit, base| expiry(amount, unit, base).deadline_for_set(NOW);
        assert_eq!(set(10, ExpiryUnit::Seconds, ExpiryBase::Now), Some(TIME + 10_000));
        assert_eq!(set(10, ExpiryUnit::Milliseconds, ExpiryBase::Now), Some(TIME + 10));
        assert_eq!(set(10, ExpiryUnit::Seconds, ExpiryBase::Epoch), Some(10_000));
        assert_eq!(set(10, ExpiryUnit::Milliseconds, ExpiryBase::Epoch), Some(10));
        for unit in [ExpiryUnit::Seconds, ExpiryUnit::Milliseconds] {
            for base in [ExpiryBase::Now, ExpiryBase::Epoch] {
                assert_eq!(set(0, unit, base), None);
                assert_eq!(set(-1, unit, base), None);
                assert_eq!(set(i64::MIN, unit, base), None);
            }
        }
        assert_eq!(
            set(i64::MAX / 1000, ExpiryUnit::Seconds, ExpiryBase::Epoch),
            Some(i64::MAX / 1000 * 1000)
        );
        assert_eq!(set(i64::MAX / 1000 + 1, ExpiryUnit::Seconds, ExpiryBase::Epoch), None);
        assert_eq!(set(i64::MAX / 1000, ExpiryUnit::Seconds, ExpiryBase::Now), None);
        assert_eq!(set(i64::MAX - TIME, ExpiryUnit::Milliseconds, ExpiryBase::Now), Some(i64::MAX));
        assert_eq!(set(i64::MAX - TIME + 1, ExpiryUnit::Milliseconds, ExpiryBase::Now), None);
    }

    #[test]
    fn deadlines_of_keys() {
        let expire = |amount, unit, base| expiry(amount, unit, base).deadline_for_expire(NOW);
        assert_eq!(expire(-1, ExpiryUnit::Seconds, ExpiryBase::Now), Some(TIME - 1000));
        assert_eq!(expire(0, ExpiryUnit::Seconds, ExpiryBase::Now), Some(TIME));
        assert_eq!(expire(-5, ExpiryUnit::Milliseconds, ExpiryBase::Epoch), Some(-5));
        assert_eq!(
            expire(i64::MIN, ExpiryUnit::Milliseconds, ExpiryBase::Now),
            Some(i64::MIN + TIME)
        );
        assert_eq!(expire(i64::MIN / 1000 - 1, ExpiryUnit::Seconds, ExpiryBase::Epoch), None);
        assert_eq!(expire(i64::MAX / 1000 + 1, ExpiryUnit::Seconds, ExpiryBase::Epoch), None);
        assert_eq!(expire(i64::MAX, ExpiryUnit::Milliseconds, ExpiryBase::Now), None);
        assert_eq!(expire(i64::MAX, ExpiryUnit::Milliseconds, ExpiryBase::Epoch), Some(i64::MAX));
    }

    #[test]
    fn deadlines_of_restored_keys() {
        assert_eq!(deadline_for_restore(0, ExpiryBase::Now, NOW), Ok(None));
        assert_eq!(deadline_for_restore(5, ExpiryBase::Now, NOW), Ok(Some(TIME + 5)));
        assert_eq!(deadline_for_restore(5, ExpiryBase::Epoch, NOW), Ok(Some(5)));
        assert_eq!(deadline_for_restore(i64::MAX, ExpiryBase::Now, NOW), Ok(Some(i64::MAX)));
        assert_eq!(deadline_for_restore(-1, ExpiryBase::Epoch, NOW), Err(NegativeTimeToLive));
    }

    #[test]
    fn remaining_time_is_rounded_and_never_negative() {
        let later = |millis| CurrentTime { time: TIME + millis, deviation: 0 };
        assert_eq!(remaining_ttl(TIME + 10_000, NOW, ExpiryUnit::Seconds), 10);
        assert_eq!(remaining_ttl(TIME + 10_000, later(500), ExpiryUnit::Seconds), 10);
        assert_eq!(remaining_ttl(TIME + 10_000, later(501), ExpiryUnit::Seconds), 9);
        assert_eq!(remaining_ttl(TIME + 499, NOW, ExpiryUnit::Seconds), 0);
        assert_eq!(remaining_ttl(TIME + 499, NOW, ExpiryUnit::Milliseconds), 499);
        assert_eq!(remaining_ttl(TIME - 1, NOW, ExpiryUnit::Milliseconds), 0);
        let epoch = CurrentTime { time: 0, deviation: 0 };
        assert_eq!(remaining_ttl(i64::MAX, epoch, ExpiryUnit::Seconds), i64::MAX / 1000);
        assert_eq!(in_unit(1_500, ExpiryUnit::Seconds), 2);
    }

    #[test]
    fn absolute_times_round_trip_despite_clock_deviation() {
        let ahead = CurrentTime { time: TIME, deviation: 86_400_000 };
        let at = expiry(TIME, ExpiryUnit::Milliseconds, ExpiryBase::Epoch)
            .deadline_for_expire(ahead)
            .unwrap();
        assert_eq!(at, TIME + 86_400_000);
        assert_eq!(deadline_to_unix_time(at, ahead, ExpiryUnit::Milliseconds), TIME);
    }

    fn condition(options: &[&str]) -> Result<ExpireCondition, ConditionError> {
        ExpireCondition::parse(options)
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
            condition(options).expect("they go together").allows_update(deadline, current)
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
