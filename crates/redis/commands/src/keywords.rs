//! Parses arguments that are fixed words, such as `LEFT`, `NX` and `ASYNC`.

use aryavarth_keyspace::error::CommandError;
use aryavarth_resp::Args;

/// The meaning of argument `number`. A word that is not among `choices` is a syntax error.
pub fn one_of<T: Copy>(
    args: Args<'_>,
    number: usize,
    choices: &[(&str, T)],
) -> Result<T, CommandError> {
    let found = choices.iter().find(|(word, _)| args.is(number, word));
    found.map(|(_, meaning)| *meaning).ok_or(CommandError::Syntax)
}

/// Returns which of `flags` begin `args`, in any order, and the arguments that follow them.
pub fn leading_flags<'a, const N: usize>(
    args: Args<'a>,
    flags: [&str; N],
) -> ([bool; N], Args<'a>) {
    let mut given = [false; N];
    let mut first = 0;
    while let Some(flag) = flags.iter().position(|flag| args.is(first, flag)) {
        given[flag] = true;
        first += 1;
    }
    (given, args.from(first))
}

/// Whether `options` are `[ASYNC|SYNC]`.
pub fn is_flush_mode(options: Args<'_>) -> bool {
    options.is_empty() || (options.len() == 1 && (options.is(0, "ASYNC") || options.is(0, "SYNC")))
}
