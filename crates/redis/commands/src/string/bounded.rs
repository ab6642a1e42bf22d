//! `INCREX`, which increments a counter with optional bounds and an expiration time, as needed by
//! rate limiters.

use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::float::{Float, FloatError};
use aryavarth_types::integer::{IntegerText, parse_i64};
use aryavarth_types::time_to_live::parse_unit;

use super::options::ExpiryOption;
use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[Command::new("increx", increx)
    .arity(-2)
    .flags("write denyoom fast")
    .key(1, "RW access update")
    .docs("Adds to a counter within bounds, and can set its deadline", "8.8.0", "O(1)")
    .arguments(&[
        arg::KEY,
        arg::one_of(
            "increment",
            &[arg::double("float").token("BYFLOAT"), arg::integer("integer").token("BYINT")],
        )
        .optional(),
        arg::token("saturate", "SATURATE").optional(),
        arg::string("lowerbound").token("LBOUND").optional(),
        arg::string("upperbound").token("UBOUND").optional(),
        arg::EXPIRY_OR_PERSIST,
        arg::token("enx", "ENX").optional(),
    ])];

/// A numeric type on which `INCREX` can operate: an integer or a float.
trait Number: Copy + PartialOrd {
    const ZERO: Self;
    const EVENT: &str;
    /// Describes the type in parse errors, completing the phrase `… is not`.
    const NAME: &str;
    /// The error message used when the difference between the old and new values is out of range.
    const OVERFLOW: &str;

    fn limits() -> (Self, Self);
    fn parse(text: &[u8]) -> Option<Self>;
    fn parse_value(text: &[u8]) -> Result<Self, CommandError>;
    fn checked_add(self, other: Self) -> Option<Self>;
    fn checked_sub(self, other: Self) -> Option<Self>;
    fn text(self) -> Vec<u8>;
    fn show(self, reply: &mut Reply<'_>);
}

impl Number for i64 {
    const ZERO: i64 = 0;
    const EVENT: &str = "incrby";
    const NAME: &str = "an integer or out of range";
    const OVERFLOW: &str = "ERR applied increment would overflow";

    fn limits() -> (i64, i64) {
        (i64::MIN, i64::MAX)
    }

    fn parse(text: &[u8]) -> Option<i64> {
        parse_i64(text)
    }

    fn parse_value(text: &[u8]) -> Result<i64, CommandError> {
        parse_i64(text).ok_or(CommandError::NotAnInteger)
    }

    fn checked_add(self, other: i64) -> Option<i64> {
        i64::checked_add(self, other)
    }

    fn checked_sub(self, other: i64) -> Option<i64> {
        i64::checked_sub(self, other)
    }

    fn text(self) -> Vec<u8> {
        IntegerText::from_i64(self).as_bytes().to_vec()
    }

    fn show(self, reply: &mut Reply<'_>) {
        reply.integer(self);
    }
}

impl Number for Float {
    const ZERO: Float = Float::ZERO;
    const EVENT: &str = "incrbyfloat";
    const NAME: &str = "a valid float";
    const OVERFLOW: &str = "ERR applied increment would be Infinity";

    fn limits() -> (Float, Float) {
        (Float::max_finite().negated(), Float::max_finite())
    }

    fn parse(text: &[u8]) -> Option<Float> {
        Float::parse(text).ok()
    }

    fn parse_value(text: &[u8]) -> Result<Float, CommandError> {
        match Float::parse(text) {
            Ok(value) if value.is_finite() => Ok(value),
            Ok(_) => Err(CommandError::text("ERR value cannot be Infinity")),
            Err(_) => Err(CommandError::from_reason(FloatError::NotAFloat)),
        }
    }

    fn checked_add(self, other: Float) -> Option<Float> {
        self.checked_add(other).ok()
    }

    fn checked_sub(self, other: Float) -> Option<Float> {
        self.checked_add(other.negated()).ok()
    }

    fn text(self) -> Vec<u8> {
        let mut text = Vec::new();
        self.write_decimal(&mut text);
        text
    }

    fn show(self, reply: &mut Reply<'_>) {
        reply.preformatted_double(&self.text());
    }
}

#[derive(Clone, Copy)]
enum Increment {
    Integer(i64),
    Float(Float),
}

#[derive(Default)]
struct Options<'a> {
    increment: Option<Increment>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    /// Whether `SATURATE` was given, which clamps the result to the bounds. Without it, an
    /// out-of-bounds increment changes nothing.
    saturates: bool,
    lifetime: ExpiryOption<'a>,
    /// Whether `ENX` was given, which preserves the key's expiration time if it already has one.
    keeps_deadline: bool,
}

impl<'a> Options<'a> {
    /// Parses the options of `INCREX`. Repeating an option is a syntax error.
    fn parse(args: Args<'a>) -> Result<Options<'a>, CommandError> {
        let mut options = Options::default();
        let mut words = args.iter();
        while let Some(word) = words.next() {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            let mut value = || words.next().ok_or(CommandError::Syntax);
            let lacks_lifetime = options.lifetime == ExpiryOption::Unsaid;
            if is("BYINT") && options.increment.is_none() {
                options.increment = Some(Increment::Integer(parse("Increment", value()?)?));
            } else if is("BYFLOAT") && options.increment.is_none() {
                let by = Some(parse::<Float>("Increment", value()?)?).filter(|by| by.is_finite());
                let infinite = CommandError::text("ERR BYFLOAT increment cannot be Infinity");
                options.increment = Some(Increment::Float(by.ok_or(infinite)?));
            } else if is("LBOUND") && options.lower.is_none() {
                options.lower = Some(value()?);
            } else if is("UBOUND") && options.upper.is_none() {
                options.upper = Some(value()?);
            } else if is("SATURATE") && !options.saturates {
                options.saturates = true;
            } else if is("ENX")
                && !options.keeps_deadline
                && options.lifetime != ExpiryOption::Endless
            {
                options.keeps_deadline = true;
            } else if is("PERSIST") && lacks_lifetime && !options.keeps_deadline {
                options.lifetime = ExpiryOption::Endless;
            } else if let Some((unit, base)) = parse_unit(word).filter(|_| lacks_lifetime) {
                options.lifetime = ExpiryOption::Until { amount: value()?, unit, base };
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }

    fn bounds<N: Number>(&self) -> Result<(N, N), CommandError> {
        let (least, most) = N::limits();
        let lower = self.lower.map_or(Ok(least), |text| parse("LBOUND", text))?;
        let upper = self.upper.map_or(Ok(most), |text| parse("UBOUND", text))?;
        if lower > upper {
            return Err(CommandError::text("ERR LBOUND can't be greater than UBOUND"));
        }
        Ok((lower, upper))
    }
}

fn parse<N: Number>(what: &str, text: &[u8]) -> Result<N, CommandError> {
    N::parse(text).ok_or_else(|| CommandError::from_reason(format!("{what} is not {}", N::NAME)))
}

/// Runs `INCREX`, which replies with the new value and the amount by which it changed.
///
/// `INCREX key [BYINT n | BYFLOAT n] [LBOUND n] [UBOUND n] [SATURATE] [expiration] [ENX]`
///
/// The expiration option is one of `EX`, `PX`, `EXAT`, `PXAT` and `PERSIST`.
fn increx(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let options = Options::parse(args.starting_at(2))?;
    match options.increment.unwrap_or(Increment::Integer(1)) {
        Increment::Integer(by) => add(cx, &args[1], by, &options, reply),
        Increment::Float(by) => add(cx, &args[1], by, &options, reply),
    }
}

fn add<N: Number>(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    by: N,
    options: &Options<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let (lower, upper) = options.bounds::<N>()?;
    if options.keeps_deadline && options.lifetime == ExpiryOption::Unsaid {
        return Err(CommandError::text("ERR ENX flag requires an expiration"));
    }
    let deadline = options.lifetime.deadline(cx.ttl_base_time(), "increx")?;
    let (old, expires_at) =
        cx.string(key).parse_number(N::parse_value)?.unwrap_or((Ok(N::ZERO), None));
    let old = old?;
    let sum = match old.checked_add(by) {
        Some(sum) if sum > upper => Err(upper),
        Some(sum) if sum < lower => Err(lower),
        Some(sum) => Ok(sum),
        None => Err(if by < N::ZERO { lower } else { upper }),
    };
    let new = sum.map_or_else(|bound| options.saturates.then_some(bound), Some);
    let change = new.unwrap_or(old).checked_sub(old).ok_or(CommandError::text(N::OVERFLOW))?;
    if let Some(new) = new {
        let keeps_deadline = match options.lifetime {
            ExpiryOption::Until { .. } => options.keeps_deadline && expires_at.is_some(),
            ExpiryOption::Endless => expires_at.is_none(),
            ExpiryOption::Unsaid | ExpiryOption::Kept => true,
        };
        match keeps_deadline {
            true => cx.string(key).set(&new.text(), expires_at, N::EVENT)?,
            false => cx.string(key).set_with_deadline(&new.text(), deadline, N::EVENT)?,
        }
    }
    reply.array_header(2);
    new.unwrap_or(old).show(reply);
    change.show(reply);
    Ok(())
}
