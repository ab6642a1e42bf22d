//! Parses counts and limits, and the arguments that `LMPOP` and `ZMPOP` share.

use aryavarth_keyspace::error::CommandError;
use aryavarth_resp::Args;
use aryavarth_types::integer;

/// Parses a non-negative integer, failing with the message `error_message` for any other argument.
pub fn parse_count(word: &[u8], error_message: &'static str) -> Result<usize, CommandError> {
    let count = integer::parse_i64(word).and_then(|count| usize::try_from(count).ok());
    count.ok_or(CommandError::text(error_message))
}

/// Parses a number greater than 0.
pub fn parse_positive(word: &[u8], error_message: &'static str) -> Result<usize, CommandError> {
    match parse_count(word, error_message)? {
        0 => Err(CommandError::text(error_message)),
        count => Ok(count),
    }
}

/// Parses a non-negative limit, where 0 means unlimited.
pub fn parse_limit(word: &[u8], error_message: &'static str) -> Result<usize, CommandError> {
    match parse_count(word, error_message)? {
        0 => Ok(usize::MAX),
        limit => Ok(limit),
    }
}

/// Parses the number of elements to pop from a key, which may be 0.
pub fn parse_pop_count(word: &[u8]) -> Result<usize, CommandError> {
    parse_count(word, "ERR value is out of range, must be positive")
}

/// Parses the count of `SPOP key [count]` and similar commands.
pub fn parse_optional_pop_count(args: Args<'_>) -> Result<Option<usize>, CommandError> {
    if args.len() > 3 {
        return Err(CommandError::Syntax);
    }
    args.get(2).map(parse_pop_count).transpose()
}

/// The parsed arguments of `LMPOP` and `ZMPOP`: `numkeys key [key …] end [COUNT count]`.
pub struct MultiPopArgs<'a, E> {
    pub keys: Vec<&'a [u8]>,
    pub end: E,
    pub count: usize,
}

impl<'a, E> MultiPopArgs<'a, E> {
    /// Parses the arguments, starting at `numkeys`. `parse_end` is called with the index of the
    /// argument that says which end to pop from, and parses that argument.
    pub fn parse(
        args: Args<'a>,
        parse_end: fn(Args<'_>, usize) -> Result<E, CommandError>,
    ) -> Result<MultiPopArgs<'a, E>, CommandError> {
        let key_count = parse_positive(&args[0], "ERR numkeys should be greater than 0")?;
        if key_count >= args.len() - 1 {
            return Err(CommandError::Syntax);
        }
        let keys = args.iter().skip(1).take(key_count).collect();
        let end = parse_end(args, key_count + 1)?;
        let options = args.starting_at(key_count + 2);
        let (count, parsed) = match options.get(1) {
            Some(count) if options.matches_keyword(0, "COUNT") => {
                (parse_positive(count, "ERR count should be greater than 0")?, 2)
            }
            _ => (1, 0),
        };
        if options.len() > parsed {
            return Err(CommandError::Syntax);
        }
        Ok(MultiPopArgs { keys, end, count })
    }
}
