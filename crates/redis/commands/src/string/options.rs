//! Parses the write conditions and expiration options shared by `SET`, `GETEX` and `MSETEX`. The
//! table shows which command accepts each option, and which options are mutually exclusive.
//!
//! ```text
//!            SET   GETEX   MSETEX
//!  NX XX      ×              ×      ┐ at most one
//!  IFEQ …     ×                     ┘ condition
//!  GET        ×
//!  KEEPTTL    ×              ×      ┐
//!  PERSIST           ×              │ at most one expiration option
//!  EX …       ×      ×       ×      ┘
//! ```
//!
//! As in Redis, an option may be repeated, in which case the last occurrence wins.

use std::mem::discriminant;

use aryavarth::UnixMillis;
use aryavarth_keyspace::error::{CommandError, parse_integer};
use aryavarth_resp::Args;
use aryavarth_types::digest::{DIGEST_LENGTH, Digest};
use aryavarth_types::time_to_live::{CurrentTime, Expiry, ExpiryBase, ExpiryUnit, parse_unit};

/// The command being parsed, which determines the options that are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StringCommand {
    Set,
    GetEx,
    MSetEx,
}

/// A comparison against the key's current value or its digest (`IFEQ`, `IFNE`, `IFDEQ` or `IFDNE`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueComparison<'a> {
    Equal(&'a [u8]),
    Unequal(&'a [u8]),
    DigestEqual(&'a [u8]),
    DigestUnequal(&'a [u8]),
}

/// The condition that must hold for the value to be written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum WriteCondition<'a> {
    #[default]
    Always,
    Absent,
    Present,
    Compared(ValueComparison<'a>),
}

/// How a command changes the key's expiration time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ExpiryOption<'a> {
    /// No expiration option was given.
    #[default]
    Unsaid,
    /// Keeps the existing expiration time (`KEEPTTL`).
    Kept,
    /// The key no longer expires (`PERSIST`).
    Endless,
    /// Sets a new expiration time (`EX`, `PX`, `EXAT` or `PXAT`).
    Until { amount: &'a [u8], unit: ExpiryUnit, base: ExpiryBase },
}

/// Whether `SET` replies with its status or, given the `GET` option, with the previous value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SetReplyMode {
    #[default]
    Outcome,
    OldValue,
}

/// The parsed options of `SET`, `GETEX` or `MSETEX`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StringOptions<'a> {
    pub(crate) condition: WriteCondition<'a>,
    pub(crate) lifetime: ExpiryOption<'a>,
    pub(crate) answer: SetReplyMode,
}

#[derive(Clone, Copy)]
enum Keyword {
    Absent,
    Present,
    Compared(fn(&[u8]) -> ValueComparison<'_>),
    Get,
    Keep,
    Persist,
    Until(ExpiryUnit, ExpiryBase),
}

/// All option keywords except the expiration units, which are parsed separately into
/// [`Keyword::Until`].
const KEYWORDS: [(&str, Keyword); 9] = [
    ("NX", Keyword::Absent),
    ("XX", Keyword::Present),
    ("GET", Keyword::Get),
    ("KEEPTTL", Keyword::Keep),
    ("PERSIST", Keyword::Persist),
    ("IFEQ", Keyword::Compared(|value| ValueComparison::Equal(value))),
    ("IFNE", Keyword::Compared(|value| ValueComparison::Unequal(value))),
    ("IFDEQ", Keyword::Compared(|digest| ValueComparison::DigestEqual(digest))),
    ("IFDNE", Keyword::Compared(|digest| ValueComparison::DigestUnequal(digest))),
];

impl Keyword {
    fn of(text: &[u8]) -> Option<Keyword> {
        if let Some((unit, base)) = parse_unit(text) {
            return Some(Keyword::Until(unit, base));
        }
        let named = KEYWORDS.iter().find(|(name, _)| text.eq_ignore_ascii_case(name.as_bytes()));
        named.map(|(_, word)| *word)
    }

    fn is_for(self, taker: StringCommand) -> bool {
        match self {
            Keyword::Until(..) => true,
            Keyword::Absent | Keyword::Present | Keyword::Keep => taker != StringCommand::GetEx,
            Keyword::Persist => taker == StringCommand::GetEx,
            Keyword::Get | Keyword::Compared(_) => taker == StringCommand::Set,
        }
    }
}

impl<'a> StringOptions<'a> {
    /// Parses the options starting at argument index `from`.
    ///
    /// # Errors
    /// Returns [`CommandError::Syntax`] if an option is unknown to the command, lacks its value, or
    /// conflicts with another option.
    pub(crate) fn parse(
        args: Args<'a>,
        from: usize,
        taker: StringCommand,
    ) -> Result<StringOptions<'a>, CommandError> {
        let mut options = StringOptions::default();
        let mut words = args.starting_at(from).iter();
        while let Some(text) = words.next() {
            let word = Keyword::of(text).filter(|word| word.is_for(taker));
            options.take(word.ok_or(CommandError::Syntax)?, || words.next())?;
        }
        Ok(options)
    }

    fn take(
        &mut self,
        word: Keyword,
        next: impl FnOnce() -> Option<&'a [u8]>,
    ) -> Result<(), CommandError> {
        match word {
            Keyword::Absent => self.only_if(WriteCondition::Absent),
            Keyword::Present => self.only_if(WriteCondition::Present),
            Keyword::Compared(with) => {
                self.only_if(WriteCondition::Compared(with(next().ok_or(CommandError::Syntax)?)))
            }
            Keyword::Get => {
                self.answer = SetReplyMode::OldValue;
                Ok(())
            }
            Keyword::Keep => self.set_expiry(ExpiryOption::Kept),
            Keyword::Persist => self.set_expiry(ExpiryOption::Endless),
            Keyword::Until(unit, base) => {
                let amount = next().ok_or(CommandError::Syntax)?;
                self.set_expiry(ExpiryOption::Until { amount, unit, base })
            }
        }
    }

    fn only_if(&mut self, condition: WriteCondition<'a>) -> Result<(), CommandError> {
        let compatible = match (self.condition, condition) {
            (WriteCondition::Always, _) => true,
            (WriteCondition::Compared(old), WriteCondition::Compared(new)) => {
                discriminant(&old) == discriminant(&new)
            }
            (old, new) => discriminant(&old) == discriminant(&new),
        };
        self.condition = condition;
        if compatible { Ok(()) } else { Err(CommandError::Syntax) }
    }

    fn set_expiry(&mut self, lifetime: ExpiryOption<'a>) -> Result<(), CommandError> {
        let compatible = match (self.lifetime, lifetime) {
            (ExpiryOption::Unsaid, _) => true,
            (
                ExpiryOption::Until { unit, base, .. },
                ExpiryOption::Until { unit: new_unit, base: new_base, .. },
            ) => unit == new_unit && base == new_base,
            (old, new) => old == new,
        };
        self.lifetime = lifetime;
        if compatible { Ok(()) } else { Err(CommandError::Syntax) }
    }

    /// Returns whether these options require reading the key's current value or expiration time.
    pub(crate) fn needs_key_lookup(&self) -> bool {
        self.condition != WriteCondition::Always
            || self.lifetime == ExpiryOption::Kept
            || self.answer == SetReplyMode::OldValue
    }
}

impl WriteCondition<'_> {
    /// Returns whether the condition holds for `value`, which is `None` if the key does not exist.
    ///
    /// # Errors
    /// Fails if the client's digest is malformed. The digest is only validated if the key exists.
    pub(crate) fn is_satisfied_by(self, value: Option<&[u8]>) -> Result<bool, CommandError> {
        match (self, value) {
            (WriteCondition::Always, _) => Ok(true),
            (WriteCondition::Absent, value) => Ok(value.is_none()),
            (WriteCondition::Present, value) => Ok(value.is_some()),
            (WriteCondition::Compared(comparison), Some(value)) => {
                comparison.is_satisfied_by(value)
            }
            (WriteCondition::Compared(comparison), None) => Ok(matches!(
                comparison,
                ValueComparison::Unequal(_) | ValueComparison::DigestUnequal(_)
            )),
        }
    }
}

impl<'a> ValueComparison<'a> {
    /// Parses the condition of `DELEX`.
    pub(crate) fn parse(name: &[u8], operand: &'a [u8]) -> Option<ValueComparison<'a>> {
        match Keyword::of(name) {
            Some(Keyword::Compared(make)) => Some(make(operand)),
            _ => None,
        }
    }

    /// Returns whether `value` satisfies the comparison.
    ///
    /// # Errors
    /// Fails if the client's digest is malformed.
    pub(crate) fn is_satisfied_by(self, value: &[u8]) -> Result<bool, CommandError> {
        let is = |digest: &[u8]| match Digest::parse(digest) {
            // As in Redis, only the digest's length is validated. Invalid hex digits simply do not
            // match.
            Err(_) if digest.len() == DIGEST_LENGTH => Ok(false),
            parsed => parsed.map(|digest| digest == Digest::from_value(value)),
        };
        match self {
            ValueComparison::Equal(other) => Ok(value == other),
            ValueComparison::Unequal(other) => Ok(value != other),
            ValueComparison::DigestEqual(digest) => is(digest).map_err(CommandError::from_reason),
            ValueComparison::DigestUnequal(digest) => {
                is(digest).map(|same| !same).map_err(CommandError::from_reason)
            }
        }
    }
}

impl ExpiryOption<'_> {
    /// Returns the absolute expiration time that this option sets, if any. `command` is used in
    /// error messages.
    ///
    /// # Errors
    /// Fails if the argument is not a valid expiration time.
    pub(crate) fn deadline(
        self,
        now: CurrentTime,
        command: &'static str,
    ) -> Result<Option<UnixMillis>, CommandError> {
        let ExpiryOption::Until { amount, unit, base } = self else { return Ok(None) };
        parse_expiry_deadline(amount, unit, base, now, command).map(Some)
    }
}

/// Parses an expiration argument into an absolute timestamp.
///
/// # Errors
/// Fails if `amount` is not an integer or does not yield a valid expiration time.
pub(crate) fn parse_expiry_deadline(
    amount: &[u8],
    unit: ExpiryUnit,
    base: ExpiryBase,
    now: CurrentTime,
    command: &'static str,
) -> Result<UnixMillis, CommandError> {
    let amount = parse_integer(amount)?;
    let deadline = Expiry { amount, unit, base }.deadline_for_set(now);
    let deadline = deadline.and_then(|deadline| u64::try_from(deadline).ok());
    deadline.map(UnixMillis).ok_or(CommandError::InvalidExpiry(command))
}
