//! Parses keyword arguments, such as `LEFT`, `NX` and `ASYNC`.

use aryavarth_keyspace::error::CommandError;
use aryavarth_resp::Args;

/// Matches the argument at index `number` against `choices` and returns the associated value. Any
/// other keyword is a syntax error.
pub fn parse_keyword<T: Copy>(
    args: Args<'_>,
    number: usize,
    choices: &[(&str, T)],
) -> Result<T, CommandError> {
    let found = choices.iter().find(|(word, _)| args.matches_keyword(number, word));
    found.map(|(_, meaning)| *meaning).ok_or(CommandError::Syntax)
}

/// Parses the `flags` that appear, in any order, at the start of `args`. Returns which were present
/// and the remaining arguments.
pub fn parse_leading_flags<'a, const N: usize>(
    args: Args<'a>,
    flags: [&str; N],
) -> ([bool; N], Args<'a>) {
    let mut given = [false; N];
    let mut first = 0;
    while let Some(flag) = flags.iter().position(|flag| args.matches_keyword(first, flag)) {
        given[flag] = true;
        first += 1;
    }
    (given, args.starting_at(first))
}

/// Returns whether `options` is empty or consists of just `ASYNC` or `SYNC`.
pub fn is_valid_flush_mode(options: Args<'_>) -> bool {
    options.is_empty()
        || (options.len() == 1
            && (options.matches_keyword(0, "ASYNC") || options.matches_keyword(0, "SYNC")))
}
