//! The options that `SET`, `GETEX` and `MSETEX` share: when to write, and until when.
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
//! As in Redis, an option may be repeated. The last one counts.

use std::mem::discriminant;

use aryavarth::UnixMillis;
use aryavarth_keyspace::error::{CommandError, parse_integer};
use aryavarth_resp::Args;
use aryavarth_types::digest::{DIGEST_LENGTH, Digest};
use aryavarth_types::time_to_live::{Base, Expiry, Now, Unit, parse_unit};

/// The command that the options belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taker {
    Set,
    GetEx,
    MSetEx,
}

/// A condition on the current value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison<'a> {
    Equal(&'a [u8]),
    Unequal(&'a [u8]),
    DigestEqual(&'a [u8]),
    DigestUnequal(&'a [u8]),
}

/// The condition for writing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Condition<'a> {
    #[default]
    Always,
    Absent,
    Present,
    Compared(Comparison<'a>),
}

/// The new deadline of the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Lifetime<'a> {
    /// No option was given.
    #[default]
    Unsaid,
    /// The deadline stays as it is (`KEEPTTL`).
    Kept,
    /// The key no longer expires (`PERSIST`).
    Endless,
    /// A new deadline (`EX`, `PX`, `EXAT`, `PXAT`).
    Until { amount: &'a [u8], unit: Unit, base: Base },
}

/// Whether the reply is the old value (`GET`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Answer {
    #[default]
    Outcome,
    OldValue,
}

/// The parsed options.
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

/// The words other than [`Word::Until`].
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
    /// Parses the arguments from number `from` on.
    ///
    /// # Errors
    /// [`CommandError::Syntax`].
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

    /// Whether the command depends on the current value or deadline.
    pub(crate) fn look_at_the_key(&self) -> bool {
        self.condition != Condition::Always
            || self.lifetime == Lifetime::Kept
            || self.answer == Answer::OldValue
    }
}

impl Condition<'_> {
    /// Whether the condition holds for this value; `None` if the key does not exist.
    ///
    /// # Errors
    /// If the given digest is malformed. It is not checked if the key does not exist.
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

    /// Whether the condition holds for a value.
    ///
    /// # Errors
    /// If the given digest is malformed.
    pub(crate) fn holds(self, value: &[u8]) -> Result<bool, CommandError> {
        let is = |digest: &[u8]| match Digest::parse(digest) {
            // As in Redis, only the length is checked.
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
    /// The deadline from the options, if there is one. `command` is named in errors.
    ///
    /// # Errors
    /// If it is not a valid time.
    pub(crate) fn deadline(
        self,
        now: Now,
        command: &'static str,
    ) -> Result<Option<UnixMillis>, CommandError> {
        let Lifetime::Until { amount, unit, base } = self else { return Ok(None) };
        deadline(amount, unit, base, now, command).map(Some)
    }
}

/// Parses a deadline.
///
/// # Errors
/// If it is not a valid time.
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
