//! Fuzzy term matching that avoids scanning the whole dictionary (Schulz and Mihov, "Fast string
//! correction with Levenshtein automata", 2002).

use std::sync::OnceLock;

use levenshtein_automata::{DFA, Distance, LevenshteinAutomatonBuilder, SINK_STATE};
use tantivy_fst::Automaton;

/// Maximum length in bytes of a word for which an automaton is built. A longer word would need
/// megabytes of memory.
const LONGEST_WORD: usize = 48;

/// An automaton that accepts all words within a given Levenshtein distance of a query word.
pub struct FuzzyAutomaton(DFA);

impl FuzzyAutomaton {
    /// Builds an automaton for `word`. Returns `None` if that would be too slow, because the word
    /// is long or the distance exceeds 2.
    pub fn new(word: &str, distance: usize) -> Option<FuzzyAutomaton> {
        static BUILDERS: [OnceLock<LevenshteinAutomatonBuilder>; 3] =
            [const { OnceLock::new() }; 3];
        let builder = BUILDERS.get(distance).filter(|_| word.len() <= LONGEST_WORD)?;
        let builder =
            builder.get_or_init(|| LevenshteinAutomatonBuilder::new(distance as u8, false));
        Some(FuzzyAutomaton(builder.build_dfa(word)))
    }
}

/// An automaton that accepts an exact prefix followed by a fuzzy match of a word.
pub(crate) struct PrefixedFuzzyAutomaton<'f> {
    pub prefix: &'f [u8],
    pub word: &'f FuzzyAutomaton,
}

impl PrefixedFuzzyAutomaton<'_> {
    pub fn accepts(&self, term: &[u8]) -> bool {
        let step =
            |state, byte: &u8| Some(self.accept(&state, *byte)).filter(|it| self.can_match(it));
        term.iter().try_fold(self.start(), step).is_some_and(|state| self.is_match(&state))
    }
}

impl Automaton for PrefixedFuzzyAutomaton<'_> {
    /// The number of bytes consumed so far, and the state of the Levenshtein automaton.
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
