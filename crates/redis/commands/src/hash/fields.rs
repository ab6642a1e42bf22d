//! Parses the `FIELDS numfields field …` arguments and the expiration times of hash fields.

use aryavarth::UnixMillis;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, parse_integer};
use aryavarth_resp::{Args, OwnedRequest};
use aryavarth_types::hash::LATEST_DEADLINE;
use aryavarth_types::integer;
use aryavarth_types::time_to_live::{Expiry, ExpiryBase, ExpiryUnit};

/// The error for a `numfields` argument that is not positive. The `HEXPIRE` family uses a different
/// message.
pub(super) const NOT_POSITIVE: CommandError =
    CommandError::text("ERR Number of fields must be a positive integer");
pub(super) const NOT_POSITIVE_OF_EXPIRE: CommandError =
    CommandError::text("ERR Parameter `numFields` should be greater than 0");

/// Parses `FIELDS numfields field …` from argument `from` to the end, and returns the field names.
///
/// # Errors
/// Returns `not_positive` if `numfields` is not a positive number. Also fails if it does not match
/// the number of names.
pub(super) fn parse_field_names(
    args: Args<'_>,
    from: usize,
    not_positive: CommandError,
) -> Result<Args<'_>, CommandError> {
    if !args.matches_keyword(from, "FIELDS") {
        return Err(CommandError::text(
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ));
    }
    let count = args.get(from + 1).and_then(integer::parse_i64).filter(|count| *count > 0);
    let count = count.ok_or(not_positive)?;
    let names = args.starting_at(from + 2);
    if usize::try_from(count) != Ok(names.len()) {
        return Err(CommandError::text(
            "ERR The `numfields` parameter must match the number of arguments",
        ));
    }
    Ok(names)
}

/// The options of `HEXPIRE`, `HGETEX`, `HSETEX` and similar commands.
const OPTIONS: [&str; 12] =
    ["NX", "XX", "GT", "LT", "FNX", "FXX", "EX", "PX", "EXAT", "PXAT", "KEEPTTL", "PERSIST"];

/// Rewrites a request so that options after the field list come before `FIELDS`, or returns `None`
/// if there are none. Redis has accepted both orders since 8.6. Each field occupies
/// `args_per_field` arguments.
pub(super) fn move_options_before_fields(
    args: Args<'_>,
    args_per_field: usize,
) -> Option<OwnedRequest> {
    let start = (2..args.len()).find(|number| args.matches_keyword(*number, "FIELDS"))?;
    let count = usize::try_from(integer::parse_i64(args.get(start + 1)?)?).ok()?;
    let end = count.checked_mul(args_per_field)?.checked_add(start + 2)?;
    let next = args.get(end)?;
    if !OPTIONS.iter().any(|option| next.eq_ignore_ascii_case(option.as_bytes())) {
        return None;
    }
    let (first, rest) = args.split_at(start);
    let (fields, options) = rest.split_at(end - start);
    Some(OwnedRequest::from_arguments(first.iter().chain(options.iter()).chain(fields.iter())))
}

/// Parses the expiration time of a field, which may be in the past.
///
/// # Errors
/// Fails if it is not a number, is negative, or is later than Redis can store.
pub(super) fn parse_deadline(
    cx: &Context<'_, '_>,
    amount: &[u8],
    (unit, base): (ExpiryUnit, ExpiryBase),
) -> Result<UnixMillis, CommandError> {
    let amount = parse_integer(amount)?;
    if amount < 0 {
        return Err(CommandError::text("ERR invalid expire time, must be >= 0"));
    }
    let deadline = Expiry { amount, unit, base }.deadline_for_expire(cx.ttl_base_time());
    // The expiry clock may lag behind the wall clock, so the converted deadline can be negative.
    let deadline = deadline.map(|at| at.max(0).unsigned_abs());
    // Converting from wall-clock time can push a deadline past the maximum. Clamp it for trusted
    // senders, so that a backup containing the maximum deadline can still be restored.
    let deadline = match cx.caller.sender.is_trusted() {
        true => deadline.map(|at| at.min(LATEST_DEADLINE)),
        false => deadline.filter(|at| *at <= LATEST_DEADLINE),
    };
    deadline.map(UnixMillis).ok_or(CommandError::InvalidExpiry(cx.spec.full_name))
}
