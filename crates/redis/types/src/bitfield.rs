//! Implements `BITFIELD`, which reads and writes integers of arbitrary width at arbitrary bit
//! offsets in a string.
//!
//! ```text
//!  byte      0         1         2
//!  u5 at 6   ......xx  xxx.....  ........     the first bit is the highest of the integer
//! ```
//!
//! The integers are signed (`i1` to `i64`, two's complement) or unsigned (`u1` to `u63`). An offset
//! is in bits or, if prefixed with `#`, in multiples of the type's width.

use std::ops::Range;

use super::integer::{self, NotAnInteger};

/// An error in the arguments of `BITFIELD`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BitfieldError {
    /// An unknown subcommand, or missing arguments.
    #[error("syntax error")]
    Syntax,
    /// The integer type is not one of `i1` to `i64` or `u1` to `u63`.
    #[error(
        "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
    )]
    Type,
    /// The offset is negative, is not an integer, or exceeds the maximum length of a value.
    #[error("bit offset is not an integer or out of range")]
    Offset,
    /// The value or the increment is not an integer.
    #[error(transparent)]
    NotAnInteger(#[from] NotAnInteger),
    /// An unknown overflow behaviour.
    #[error("Invalid OVERFLOW type specified")]
    Overflow,
    /// `BITFIELD_RO` was given a subcommand that writes.
    #[error("BITFIELD_RO only supports the GET subcommand")]
    ReadOnly,
}

/// Whether a bitfield integer is signed or unsigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sign {
    Signed,
    Unsigned,
}

/// The signedness and bit width of a bitfield integer, such as `i16` or `u8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BitfieldType {
    sign: Sign,
    bits: u32,
}

/// How to handle a result that does not fit in the integer type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overflow {
    /// Wraps around by discarding the high bits.
    #[default]
    Wrap,
    /// Clamps the result to the range of the type.
    Saturate,
    /// Skips the write and leaves the integer unchanged.
    Fail,
}

/// The action performed by a `BITFIELD` subcommand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitfieldAction {
    /// Returns the integer.
    Get,
    /// Sets the integer and returns its previous value.
    Set(i64, Overflow),
    /// Increments the integer and returns its new value.
    Increment(i64, Overflow),
}

/// A parsed `BITFIELD` subcommand, which operates on one integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BitfieldOperation {
    pub action: BitfieldAction,
    pub kind: BitfieldType,
    /// The bit offset at which the integer starts.
    pub offset: u64,
}

impl BitfieldOperation {
    /// Returns the range of bytes that contain the integer.
    pub fn byte_range(&self) -> Range<usize> {
        let behind = self.offset + u64::from(self.kind.bits);
        (self.offset / 8) as usize..behind.div_ceil(8) as usize
    }

    /// Returns this subcommand with its offset made relative to the start of
    /// [`byte_range`](BitfieldOperation::byte_range), so that it can be applied to just that slice.
    pub fn relative_to_first_byte(self) -> BitfieldOperation {
        BitfieldOperation { offset: self.offset % 8, ..self }
    }
}

/// Which subcommands are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitfieldAccess {
    /// All subcommands are allowed, as in `BITFIELD`.
    ReadWrite,
    /// Only `GET` and `OVERFLOW` are allowed, as in `BITFIELD_RO`.
    ReadOnly,
}

/// Parses the `BITFIELD` arguments that follow the key. `longest` is the maximum length of a string
/// in bytes, and offsets beyond it are rejected.
///
/// # Errors
/// Fails on the first invalid argument. If all are valid, fails if a subcommand writes and `access`
/// is read-only.
pub fn parse<A: AsRef<[u8]>>(
    arguments: &[A],
    longest: usize,
    access: BitfieldAccess,
) -> Result<Vec<BitfieldOperation>, BitfieldError> {
    let mut steps = Vec::new();
    let mut overflow = Overflow::default();
    let mut left = arguments;
    while let Some((word, behind)) = left.split_first() {
        let word = word.as_ref().to_ascii_lowercase();
        left = match (word.as_slice(), behind) {
            (b"get", [kind, offset, behind @ ..]) => {
                steps.push(step(kind.as_ref(), offset.as_ref(), longest, || {
                    Ok(BitfieldAction::Get)
                })?);
                behind
            }
            (b"set", [kind, offset, value, behind @ ..]) => {
                let action =
                    || Ok(BitfieldAction::Set(integer::try_parse_i64(value.as_ref())?, overflow));
                steps.push(step(kind.as_ref(), offset.as_ref(), longest, action)?);
                behind
            }
            (b"incrby", [kind, offset, by, behind @ ..]) => {
                let action = || {
                    Ok(BitfieldAction::Increment(integer::try_parse_i64(by.as_ref())?, overflow))
                };
                steps.push(step(kind.as_ref(), offset.as_ref(), longest, action)?);
                behind
            }
            (b"overflow", [name, behind @ ..]) => {
                overflow = parse_overflow(name.as_ref())?;
                behind
            }
            _ => return Err(BitfieldError::Syntax),
        };
    }
    if access == BitfieldAccess::ReadOnly && has_writes(&steps) {
        return Err(BitfieldError::ReadOnly);
    }
    Ok(steps)
}

fn step(
    kind: &[u8],
    offset: &[u8],
    longest: usize,
    action: impl FnOnce() -> Result<BitfieldAction, BitfieldError>,
) -> Result<BitfieldOperation, BitfieldError> {
    let kind = BitfieldType::parse(kind)?;
    let offset = parse_offset(offset, kind, longest).ok_or(BitfieldError::Offset)?;
    Ok(BitfieldOperation { action: action()?, kind, offset })
}

fn parse_offset(text: &[u8], kind: BitfieldType, longest: usize) -> Option<u64> {
    let (number, unit) = match text {
        [b'#', number @ ..] => (number, u64::from(kind.bits)),
        number => (number, 1),
    };
    let offset = u64::try_from(integer::parse_i64(number)?).ok()?.checked_mul(unit)?;
    (offset >> 3 < longest as u64).then_some(offset)
}

fn parse_overflow(name: &[u8]) -> Result<Overflow, BitfieldError> {
    match name.to_ascii_lowercase().as_slice() {
        b"wrap" => Ok(Overflow::Wrap),
        b"sat" => Ok(Overflow::Saturate),
        b"fail" => Ok(Overflow::Fail),
        _ => Err(BitfieldError::Overflow),
    }
}

/// Returns whether any of the subcommands may modify the value.
pub fn has_writes(operations: &[BitfieldOperation]) -> bool {
    operations.iter().any(|step| step.action != BitfieldAction::Get)
}

/// The results of the subcommands, and whether the value has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BitfieldOutcome {
    /// The result of each subcommand; `None` if it failed.
    pub replies: Vec<Option<i64>>,
    /// Whether the value changed and must be written back.
    pub change: BitfieldChange,
}

/// Whether a `BITFIELD` command changed the value, which must then be written back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitfieldChange {
    None,
    Changed,
}

/// Runs read-only subcommands, that is, a list for which [`has_writes`] returns `false`.
pub fn run_read_operations(value: &[u8], operations: &[BitfieldOperation]) -> Vec<Option<i64>> {
    operations.iter().map(|step| Some(step.kind.load(value, step.offset))).collect()
}

/// Runs the subcommands in order. If any may write, the value first grows to contain the last bit
/// that may be written. It keeps this length even if all writes fail.
pub fn apply_operations(value: &mut Vec<u8>, steps: &[BitfieldOperation]) -> BitfieldOutcome {
    let writing = steps.iter().filter(|step| step.action != BitfieldAction::Get);
    let needed = writing.map(|step| step.byte_range().end).max().unwrap_or(0);
    let mut change = BitfieldChange::None;
    if value.len() < needed {
        value.resize(needed, 0);
        change = BitfieldChange::Changed;
    }
    let mut replies = Vec::with_capacity(steps.len());
    for step in steps {
        let old = step.kind.load(value, step.offset);
        let (new, reply) = match step.action {
            BitfieldAction::Get => (None, Some(old)),
            BitfieldAction::Set(new, overflow) => {
                let new = step.kind.apply_overflow(step.kind.widen(new), overflow);
                (new, new.map(|_| old))
            }
            BitfieldAction::Increment(by, overflow) => {
                let new = step.kind.apply_overflow(i128::from(old) + i128::from(by), overflow);
                (new, new)
            }
        };
        if let Some(new) = new.filter(|new| *new != old) {
            step.kind.store(value, step.offset, new);
            change = BitfieldChange::Changed;
        }
        replies.push(reply);
    }
    BitfieldOutcome { replies, change }
}

impl BitfieldType {
    /// Parses an integer type name such as `i16` or `u8`.
    ///
    /// # Errors
    /// Returns [`BitfieldError::Type`] if the name or width is invalid.
    pub fn parse(name: &[u8]) -> Result<BitfieldType, BitfieldError> {
        let (sign, bits, most) = match name {
            [b'i', bits @ ..] => (Sign::Signed, bits, 64),
            [b'u', bits @ ..] => (Sign::Unsigned, bits, 63),
            _ => return Err(BitfieldError::Type),
        };
        match integer::parse_u64(bits) {
            Some(bits) if (1..=most).contains(&bits) => {
                Ok(BitfieldType { sign, bits: bits as u32 })
            }
            _ => Err(BitfieldError::Type),
        }
    }

    fn smallest(self) -> i128 {
        match self.sign {
            Sign::Signed => -(1 << (self.bits - 1)),
            Sign::Unsigned => 0,
        }
    }

    fn largest(self) -> i128 {
        match self.sign {
            Sign::Signed => (1 << (self.bits - 1)) - 1,
            Sign::Unsigned => (1 << self.bits) - 1,
        }
    }

    /// Converts the value of a `BITFIELD SET` to `i128`, reproducing the quirks of Redis.
    ///
    /// For an unsigned type, a negative value is treated as a huge positive one. The same happens
    /// for a signed type if `max - value` overflows 64 bits. For example,
    /// `OVERFLOW SAT SET i8 0 -9223372036854775808` stores 127.
    fn widen(self, number: i64) -> i128 {
        let distance = self.largest() - i128::from(number);
        match self.sign {
            Sign::Signed if self.bits == 64 || distance <= i64::MAX.into() => number.into(),
            _ => number.cast_unsigned().into(),
        }
    }

    /// Applies the overflow policy to `result`. Returns the integer to store, or `None` if the
    /// write is skipped.
    fn apply_overflow(self, result: i128, overflow: Overflow) -> Option<i64> {
        let fits = (self.smallest()..=self.largest()).contains(&result);
        match overflow {
            _ if fits => Some(result as i64),
            Overflow::Wrap => Some(self.truncate(result as u64)),
            Overflow::Saturate => Some(result.clamp(self.smallest(), self.largest()) as i64),
            Overflow::Fail => None,
        }
    }

    /// Interprets the low bits of `bits` as an integer of this type.
    fn truncate(self, bits: u64) -> i64 {
        let above = 64 - self.bits;
        match self.sign {
            Sign::Signed => (bits << above).cast_signed() >> above,
            Sign::Unsigned => ((bits << above) >> above).cast_signed(),
        }
    }

    fn load(self, value: &[u8], offset: u64) -> i64 {
        let window = window(value, offset) >> self.below(offset);
        self.truncate(window as u64)
    }

    /// Writes an integer. The value must be long enough.
    fn store(self, value: &mut [u8], offset: u64, number: i64) {
        let below = self.below(offset);
        let mask = u128::from(u64::MAX >> (64 - self.bits)) << below;
        let bits = (u128::from(number.cast_unsigned()) << below) & mask;
        let bytes = ((window(value, offset) & !mask) | bits).to_be_bytes();
        let start = (offset / 8) as usize;
        let held = value.len().min(start + bytes.len()) - start;
        value[start..start + held].copy_from_slice(&bytes[..held]);
    }

    /// Returns how many low-order bits lie below the integer in the 128-bit value returned by
    /// [`window`].
    fn below(self, offset: u64) -> u32 {
        u128::BITS - (offset % 8) as u32 - self.bits
    }
}

/// Reads 16 bytes starting at the byte that contains bit `offset`, padding with zeros past the end
/// of the value.
fn window(value: &[u8], offset: u64) -> u128 {
    let mut bytes = [0; 16];
    let rest = usize::try_from(offset / 8).ok().and_then(|start| value.get(start..)).unwrap_or(&[]);
    let held = rest.len().min(bytes.len());
    bytes[..held].copy_from_slice(&rest[..held]);
    u128::from_be_bytes(bytes)
}

#[cfg(test)]
mod tests;
