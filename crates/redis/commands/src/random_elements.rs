//! What `HRANDFIELD`, `SRANDMEMBER`, `ZRANDMEMBER` and `SPOP` have in common.
use aryavarth_keyspace::error::{BEYOND_RANGE, CommandError};
use aryavarth_types::integer;

/// What the argument `count` asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    /// So many different elements, or all.
    Distinct(usize),
    /// So many elements, which may repeat: a negative `count`.
    Repeated(usize),
}

impl Wanted {
    /// # Errors
    /// If the argument is not a number, or the smallest one.
    pub(super) fn parse(count: &[u8]) -> Result<Wanted, CommandError> {
        match integer::parse_i64(count).ok_or(CommandError::NotAnInteger)? {
            i64::MIN => Err(BEYOND_RANGE),
            count @ ..0 => Ok(Wanted::Repeated(count.unsigned_abs() as usize)),
            count => Ok(Wanted::Distinct(count.cast_unsigned() as usize)),
        }
    }

    /// The number in the argument, without its sign.
    pub(super) fn count(self) -> usize {
        match self {
            Wanted::Distinct(count) | Wanted::Repeated(count) => count,
        }
    }
}
