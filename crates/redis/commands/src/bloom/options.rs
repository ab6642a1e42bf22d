//! Parses the options of `BF.RESERVE` and `BF.INSERT`.
//!
//! Redis propagates these commands to its replicas unchanged, so this parser must accept everything
//! that Redis does, including unknown arguments in `BF.RESERVE` and abbreviations in `BF.INSERT`.

use aryavarth_keyspace::error::CommandError;
use aryavarth_resp::Args;
use aryavarth_types::bloom::Parameters;
use aryavarth_types::integer::parse_i64;
use aryavarth_types::score;

/// Maximum false positive rate of a filter. Higher requested rates are clamped to this value.
const MAX_ERROR_RATE: f64 = 0.25;

fn error_rate(number: f64) -> Option<f64> {
    (number > 0.0 && number < 1.0).then_some(number.min(MAX_ERROR_RATE))
}

fn capacity(number: i64) -> Option<u64> {
    (1..=1 << 30).contains(&number).then_some(number as u64)
}

fn expansion(number: i64) -> Option<u32> {
    (0..=1 << 15).contains(&number).then_some(number as u32)
}

/// Parses `BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]`.
pub(super) fn parse_reserve_options(args: Args<'_>) -> Result<Parameters, CommandError> {
    if args.len() > 7 {
        return Err(CommandError::WrongArguments("bf.reserve"));
    }
    reservation(args).map_err(CommandError::text)
}

fn reservation(args: Args<'_>) -> Result<Parameters, &'static str> {
    let place_of = |name| (4..args.len()).find(|at| args.matches_keyword(*at, name));
    let mut parameters = Parameters {
        error_rate: error_rate(score::parse(&args[2]).ok_or("ERR bad error rate")?)
            .ok_or("ERR error rate must be in the range (0.000000, 1.000000)")?,
        capacity: capacity(parse_i64(&args[3]).ok_or("ERR bad capacity")?)
            .ok_or("ERR capacity must be in the range [1, 1073741824]")?,
        may_grow: place_of("NONSCALING").is_none(),
        ..Parameters::default()
    };
    if let Some(at) = place_of("EXPANSION") {
        let number =
            parse_i64(args.get(at + 1).ok_or("ERR no expansion")?).ok_or("ERR bad expansion")?;
        if number != 0 && !parameters.may_grow {
            return Err("Nonscaling filters cannot expand");
        }
        parameters.expansion =
            expansion(number).ok_or("ERR expansion must be in the range [0, 32768]")?;
    }
    Ok(parameters)
}

/// Parses `BF.INSERT key [option …] ITEMS item …`. Returns the parameters for creating the filter
/// and the items to insert. The parameters are `None` if `NOCREATE` was given.
pub(super) fn parse_insert_options(
    args: Args<'_>,
) -> Result<(Option<Parameters>, Args<'_>), CommandError> {
    const INCOMPLETE: CommandError = CommandError::WrongArguments("bf.insert");
    let mut parameters = Parameters::default();
    let mut may_create = true;
    let mut words = args.iter().enumerate().skip(2);
    while let Some((at, word)) = words.next() {
        let mut value = || words.next().map(|(_, value)| value).ok_or(INCOMPLETE);
        let bad = CommandError::text;
        match word[..word.len().min(3)].to_ascii_uppercase()[..] {
            [b'I', ..] if at + 1 == args.len() => break,
            [b'I', ..] => return Ok((may_create.then_some(parameters), args.starting_at(at + 1))),
            [b'C', ..] => {
                parameters.capacity =
                    parse_i64(value()?).and_then(capacity).ok_or(bad("Bad capacity"))?
            }
            [b'E', b'R', ..] => {
                parameters.error_rate =
                    score::parse(value()?).and_then(error_rate).ok_or(bad("Bad error rate"))?
            }
            [b'E', ..] => {
                parameters.expansion =
                    parse_i64(value()?).and_then(expansion).ok_or(bad("Bad expansion"))?
            }
            [b'N', _, b'C'] => may_create = false,
            [b'N', ..] => parameters.may_grow = false,
            _ => return Err(bad("Unknown argument received")),
        }
    }
    Err(INCOMPLETE)
}
