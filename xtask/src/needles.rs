//! Searches a text for many strings in one pass. A pass for each takes seconds without optimisation.

use std::collections::BTreeSet;

pub struct Needles<'a> {
    /// The strings, by their first two bytes.
    by_start: Box<[Box<[&'a str]>]>,
}

impl<'a> Needles<'a> {
    /// Each string must have at least two bytes.
    pub fn new(needles: impl Iterator<Item = &'a str>) -> Self {
        let mut by_start = vec![Vec::new(); 1 << 16];
        for needle in needles {
            by_start[start(needle.as_bytes(), 0)].push(needle);
        }
        Needles { by_start: by_start.into_iter().map(Vec::into_boxed_slice).collect() }
    }

    /// The strings that occur in `text`.
    pub fn found_in(&self, text: &str) -> BTreeSet<&'a str> {
        let text = text.as_bytes();
        let mut found = BTreeSet::new();
        let mut at = 0;
        while at + 1 < text.len() {
            if let candidates @ [_, ..] = &*self.by_start[start(text, at)] {
                for needle in candidates {
                    if text[at..].starts_with(needle.as_bytes()) {
                        found.insert(*needle);
                    }
                }
            }
            at += 1;
        }
        found
    }
}

fn start(text: &[u8], at: usize) -> usize {
    text[at] as usize * 256 + text[at + 1] as usize
}
