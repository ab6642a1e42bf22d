//! Matches a regular expression against a long text incrementally, so that the caller can interrupt
//! it.
//!
//! `Regex::is_match` may take seconds and cannot be interrupted, so this module drives the
//! underlying lazy DFA directly.

use regex_automata::Input;
use regex_automata::hybrid::dfa::DFA;

use crate::{JsonError, WorkBudget};

/// Number of bytes matched between checks for interruption. In the worst case, every byte builds a
/// new DFA state.
const CHUNK_SIZE: usize = 256;
/// Maximum size of the DFA state cache, in bytes. It is exceeded only if the expression needs more
/// to hold even a few states.
const CACHE_SIZE: usize = 256 << 10;

/// Returns whether `pattern` matches anywhere in `text`, or `None` if a DFA cannot decide, as with
/// `\b` in non-ASCII text.
pub(super) fn is_match(
    pattern: &str,
    text: &str,
    budget: &mut WorkBudget<'_>,
) -> Result<Option<bool>, JsonError> {
    let config = DFA::config().cache_capacity(CACHE_SIZE).skip_cache_capacity_check(true);
    let built = DFA::builder().configure(config.unicode_word_boundary(true)).build(pattern);
    let Ok(dfa) = built else { return Ok(None) };
    let mut cache = dfa.create_cache();
    let Ok(mut state) = dfa.start_state_forward(&mut cache, &Input::new(text)) else {
        return Ok(None);
    };
    for part in text.as_bytes().chunks(CHUNK_SIZE) {
        budget.check_interrupt()?;
        for byte in part {
            state = match dfa.next_state(&mut cache, state, *byte) {
                Ok(next) if next.is_match() || next.is_dead() => return Ok(Some(next.is_match())),
                Ok(next) if !next.is_quit() => next,
                _ => return Ok(None),
            };
        }
    }
    Ok(dfa.next_eoi_state(&mut cache, state).ok().map(|last| last.is_match()))
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    use super::*;

    #[test]
    fn incremental_matching_agrees_with_regex_is_match() {
        let long = "ab ".repeat(300) + "c";
        for pattern in ["", "^$", "^ab", "^b", "c$", "b$", "(?i)AB C", r"\bc\b", "é.", "x|b c"] {
            for text in ["", "c", "café!", &long] {
                let found = is_match(pattern, text, &mut WorkBudget::default()).unwrap();
                let expected = Regex::new(pattern).unwrap().is_match(text);
                let is_decidable = text.is_ascii() || !pattern.contains(r"\b");
                assert_eq!(found, is_decidable.then_some(expected), "{pattern} in {text}");
            }
        }
    }

    #[test]
    fn the_caller_can_interrupt_a_match() {
        let mut pauses = 0;
        let mut grant = |_| {
            pauses += 1;
            pauses < 3
        };
        let found = is_match("b", &"a".repeat(10 * CHUNK_SIZE), &mut WorkBudget::new(&mut grant));
        assert_eq!(found, Err(JsonError::Refused));
    }
}
