//! Parses the `count` argument shared by `HRANDFIELD`, `SRANDMEMBER` and `ZRANDMEMBER`.
use aryavarth_keyspace::error::{BEYOND_RANGE, CommandError};
use aryavarth_types::integer;

/// How many random elements a command requests, and whether they may repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SampleCount {
    /// This many distinct elements, or all of them if there are fewer.
    Distinct(usize),
    /// Samples the given number of elements with replacement. A negative `count` requests this.
    Repeated(usize),
}

impl SampleCount {
    /// Parses a `count` argument, where a negative value allows repeated elements.
    ///
    /// # Errors
    /// Fails if the argument is not an integer or is `i64::MIN`.
    pub(super) fn parse(count: &[u8]) -> Result<SampleCount, CommandError> {
        match integer::parse_i64(count).ok_or(CommandError::NotAnInteger)? {
            i64::MIN => Err(BEYOND_RANGE),
            count @ ..0 => Ok(SampleCount::Repeated(count.unsigned_abs() as usize)),
            count => Ok(SampleCount::Distinct(count.cast_unsigned() as usize)),
        }
    }

    /// Returns the number of elements requested.
    pub(super) fn count(self) -> usize {
        match self {
            SampleCount::Distinct(count) | SampleCount::Repeated(count) => count,
        }
    }
}
