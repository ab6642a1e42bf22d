//! Parses the write conditions and expiration options shared by `SET`, `GETEX` and `MSETEX`. The
//! table shows which command accepts each option, and which options are mutually exclusive.
//!
//! ```text
//!            SET   GETEX   MSETEX
//!  NX XX      ×              ×      one of these
//!  IFEQ …     ×                     four, and no other of them
//!  GET        ×
//!  KEEPTTL    ×              ×      one
//!  PERSIST           ×              of
//!  EX …       ×      ×       ×      these
//! ```
//!
//! As in Redis, an option may be repeated, in which case the last occurrence wins.

use std::mem::discriminant;

use aryavarth::UnixMillis;
use aryavarth_keyspace::error::{CommandError, parse_integer};
use aryavarth_resp::Args;
use aryavarth_types::digest::{DIGEST_LENGTH, Digest};
use aryavarth_types::time_to_live::{Base, Expiry, Now, Unit, parse_unit};

/// The command being parsed, which determines the options that are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taker {
    Set,
    GetEx,
    MSetEx,
}

/// A comparison against the key's current value or its digest (`IFEQ`, `IFNE`, `IFDEQ` or `IFDNE`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison<'a> {
    Equal(&'a [u8]),
    Unequal(&'a [u8]),
    DigestEqual(&'a [u8]),
    DigestUnequal(&'a [u8]),
}

/// The condition that must hold for the value to be written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Condition<'a> {
    #[default]
    Always,
    Absent,
    Present,
    Compared(Comparison<'a>),
}

/// How a command changes the key's expiration time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Lifetime<'a> {
    /// No expiration option was given.
    #[default]
    Unsaid,
    /// Keeps the existing expiration time (`KEEPTTL`).
    Kept,
    /// The key no longer expires (`PERSIST`).
    Endless,
    /// Sets a new expiration time (`EX`, `PX`, `EXAT` or `PXAT`).
    Until { amount: &'a [u8], unit: Unit, base: Base },
}

/// Whether `SET` replies with its status or, given the `GET` option, with the previous value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Answer {
    #[default]
    Outcome,
    OldValue,
}

/// The parsed options of `SET`, `GETEX` or `MSETEX`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Options<'a> {
    pub(crate) condition: Condition<'a>,
    pub(crate) lifetime: Lifetime<'a>,
    pub(crate) answer: Answer,
}

#[derive(Clone, Copy)]
enum Word {
    Absent,
    Present,
    Compared(fn(&[u8]) -> Comparison<'_>),
    Get,
    Keep,
    Persist,
    Until(Unit, Base),
}

/// All option keywords except the expiration units, which are parsed separately into
/// [`Word::Until`].
const WORDS: [(&str, Word); 9] = [
    ("NX", Word::Absent),
    ("XX", Word::Present),
    ("GET", Word::Get),
    ("KEEPTTL", Word::Keep),
    ("PERSIST", Word::Persist),
    ("IFEQ", Word::Compared(|value| Comparison::Equal(value))),
    ("IFNE", Word::Compared(|value| Comparison::Unequal(value))),
    ("IFDEQ", Word::Compared(|digest| Comparison::DigestEqual(digest))),
    ("IFDNE", Word::Compared(|digest| Comparison::DigestUnequal(digest))),
];

impl Word {
    fn of(text: &[u8]) -> Option<Word> {
        if let Some((unit, base)) = parse_unit(text) {
            return Some(Word::Until(unit, base));
        }
        let named = WORDS.iter().find(|(name, _)| text.eq_ignore_ascii_case(name.as_bytes()));
        named.map(|(_, word)| *word)
    }

    fn is_for(self, taker: Taker) -> bool {
        match self {
            Word::Until(..) => true,
            Word::Absent | Word::Present | Word::Keep => taker != Taker::GetEx,
            Word::Persist => taker == Taker::GetEx,
            Word::Get | Word::Compared(_) => taker == Taker::Set,
        }
    }
}

impl<'a> Options<'a> {
    /// Parses the options starting at argument index `from`.
    ///
    /// # Errors
    /// Returns [`CommandError::Syntax`] if an option is unknown to the command, lacks its value, or
    /// conflicts with another option.
    pub(crate) fn parse(
        args: Args<'a>,
        from: usize,
        taker: Taker,
    ) -> Result<Options<'a>, CommandError> {
        let mut options = Options::default();
        let mut words = args.from(from).iter();
        while let Some(text) = words.next() {
            let word = Word::of(text).filter(|word| word.is_for(taker));
            options.take(word.ok_or(CommandError::Syntax)?, || words.next())?;
        }
        Ok(options)
    }

    fn take(
        &mut self,
        word: Word,
        next: impl FnOnce() -> Option<&'a [u8]>,
    ) -> Result<(), CommandError> {
        match word {
            Word::Absent => self.only_if(Condition::Absent),
            Word::Present => self.only_if(Condition::Present),
            Word::Compared(with) => {
                self.only_if(Condition::Compared(with(next().ok_or(CommandError::Syntax)?)))
            }
            Word::Get => {
                self.answer = Answer::OldValue;
                Ok(())
            }
            Word::Keep => self.lives(Lifetime::Kept),
            Word::Persist => self.lives(Lifetime::Endless),
            Word::Until(unit, base) => {
                let amount = next().ok_or(CommandError::Syntax)?;
                self.lives(Lifetime::Until { amount, unit, base })
            }
        }
    }

    fn only_if(&mut self, condition: Condition<'a>) -> Result<(), CommandError> {
        let compatible = match (self.condition, condition) {
            (Condition::Always, _) => true,
            (Condition::Compared(old), Condition::Compared(new)) => {
                discriminant(&old) == discriminant(&new)
            }
            (old, new) => discriminant(&old) == discriminant(&new),
        };
        self.condition = condition;
        if compatible { Ok(()) } else { Err(CommandError::Syntax) }
    }

    fn lives(&mut self, lifetime: Lifetime<'a>) -> Result<(), CommandError> {
        let compatible = match (self.lifetime, lifetime) {
            (Lifetime::Unsaid, _) => true,
            (
                Lifetime::Until { unit, base, .. },
                Lifetime::Until { unit: new_unit, base: new_base, .. },
            ) => unit == new_unit && base == new_base,
            (old, new) => old == new,
        };
        self.lifetime = lifetime;
        if compatible { Ok(()) } else { Err(CommandError::Syntax) }
    }

    /// Returns whether these options require reading the key's current value or expiration time.
    pub(crate) fn look_at_the_key(&self) -> bool {
        self.condition != Condition::Always
            || self.lifetime == Lifetime::Kept
            || self.answer == Answer::OldValue
    }
}

impl Condition<'_> {
    /// Returns whether the condition holds for `value`, which is `None` if the key does not exist.
    ///
    /// # Errors
    /// Fails if the client's digest is malformed. The digest is only validated if the key exists.
    pub(crate) fn holds(self, value: Option<&[u8]>) -> Result<bool, CommandError> {
        match (self, value) {
            (Condition::Always, _) => Ok(true),
            (Condition::Absent, value) => Ok(value.is_none()),
            (Condition::Present, value) => Ok(value.is_some()),
            (Condition::Compared(comparison), Some(value)) => comparison.holds(value),
            (Condition::Compared(comparison), None) => {
                Ok(matches!(comparison, Comparison::Unequal(_) | Comparison::DigestUnequal(_)))
            }
        }
    }
}

impl<'a> Comparison<'a> {
    /// Parses the condition of `DELEX`.
    pub(crate) fn parse(name: &[u8], with: &'a [u8]) -> Option<Comparison<'a>> {
        match Word::of(name) {
            Some(Word::Compared(make)) => Some(make(with)),
            _ => None,
        }
    }

    /// Returns whether `value` satisfies the comparison.
    ///
    /// # Errors
    /// Fails if the client's digest is malformed.
    pub(crate) fn holds(self, value: &[u8]) -> Result<bool, CommandError> {
        let is = |digest: &[u8]| match Digest::parse(digest) {
            // As in Redis, only the digest's length is validated. Invalid hex digits simply do not
            // match.
            Err(_) if digest.len() == DIGEST_LENGTH => Ok(false),
            parsed => parsed.map(|digest| digest == Digest::of(value)),
        };
        match self {
            Comparison::Equal(other) => Ok(value == other),
            Comparison::Unequal(other) => Ok(value != other),
            Comparison::DigestEqual(digest) => is(digest).map_err(CommandError::because),
            Comparison::DigestUnequal(digest) => {
                is(digest).map(|same| !same).map_err(CommandError::because)
            }
        }
    }
}

impl Lifetime<'_> {
    /// Returns the absolute expiration time that this option sets, if any. `command` is used in
    /// error messages.
    ///
    /// # Errors
    /// Fails if the argument is not a valid expiration time.
    pub(crate) fn deadline(
        self,
        now: Now,
        command: &'static str,
    ) -> Result<Option<UnixMillis>, CommandError> {
        let Lifetime::Until { amount, unit, base } = self else { return Ok(None) };
        deadline(amount, unit, base, now, command).map(Some)
    }
}

/// Parses an expiration argument into an absolute timestamp.
///
/// # Errors
/// Fails if `amount` is not an integer or does not yield a valid expiration time.
pub(crate) fn deadline(
    amount: &[u8],
    unit: Unit,
    base: Base,
    now: Now,
    command: &'static str,
) -> Result<UnixMillis, CommandError> {
    let amount = parse_integer(amount)?;
    let deadline = Expiry { amount, unit, base }.of_a_value(now);
    let deadline = deadline.and_then(|deadline| u64::try_from(deadline).ok());
    deadline.map(UnixMillis).ok_or(CommandError::InvalidExpiry(command))
}
