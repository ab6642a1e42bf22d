//! Finds similar words without visiting the others (Schulz and Mihov, "Fast string correction with
//! Levenshtein automata", 2002).

use std::sync::OnceLock;

use levenshtein_automata::{DFA, Distance, LevenshteinAutomatonBuilder, SINK_STATE};
use tantivy_fst::Automaton;

/// An automaton for a longer word would take megabytes.
const LONGEST_WORD: usize = 48;

/// Accepts the words within a Levenshtein distance.
pub struct Fuzzy(DFA);

impl Fuzzy {
    /// `None` if building it would take long: for a long word, or a distance above 2.
    pub fn new(word: &str, distance: usize) -> Option<Fuzzy> {
        static BUILDERS: [OnceLock<LevenshteinAutomatonBuilder>; 3] =
            [const { OnceLock::new() }; 3];
        let builder = BUILDERS.get(distance).filter(|_| word.len() <= LONGEST_WORD)?;
        let builder =
            builder.get_or_init(|| LevenshteinAutomatonBuilder::new(distance as u8, false));
        Some(Fuzzy(builder.build_dfa(word)))
    }
}

/// Accepts a prefix and a similar word behind it.
pub(crate) struct Prefixed<'f> {
    pub prefix: &'f [u8],
    pub word: &'f Fuzzy,
}

impl Prefixed<'_> {
    pub fn accepts(&self, term: &[u8]) -> bool {
        let step =
            |state, byte: &u8| Some(self.accept(&state, *byte)).filter(|it| self.can_match(it));
        term.iter().try_fold(self.start(), step).is_some_and(|state| self.is_match(&state))
    }
}

impl Automaton for Prefixed<'_> {
    /// The number of bytes so far, and the state for the word.
    type State = (usize, u32);

    fn start(&self) -> (usize, u32) {
        (0, self.word.0.initial_state())
    }

    fn is_match(&self, &(length, state): &(usize, u32)) -> bool {
        length >= self.prefix.len() && matches!(self.word.0.distance(state), Distance::Exact(_))
    }

    fn can_match(&self, &(_, state): &(usize, u32)) -> bool {
        state != SINK_STATE
    }

    fn accept(&self, &(length, state): &(usize, u32), byte: u8) -> (usize, u32) {
        match self.prefix.get(length) {
            Some(wanted) => (length + 1, if *wanted == byte { state } else { SINK_STATE }),
            None => (length + 1, self.word.0.transition(state, byte)),
        }
    }
}
