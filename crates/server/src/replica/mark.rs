//! What a cluster follows, and whether its data is complete.

use super::Source;

/// What the data of a replica is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// A part of a snapshot, which no client may read.
    Partial,
    /// The data of one moment.
    Whole,
}

const WORDS: [(Standing, &str); 2] =
    [(Standing::Partial, "loading"), (Standing::Whole, "following")];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub source: Source,
    pub standing: Standing,
}

impl Mark {
    pub fn parse(text: &str) -> Option<Mark> {
        let line = |name| text.lines().find_map(|line| line.strip_prefix(name));
        let state = line("state ")?;
        let (standing, _) = WORDS.into_iter().find(|(_, word)| *word == state)?;
        Some(Mark { source: Source::parse(line("source ")?)?, standing })
    }

    pub fn text(&self) -> String {
        let Mark { source: Source { host, port }, standing } = self;
        let word = WORDS.iter().find(|(of, _)| of == standing).map_or("", |(_, word)| word);
        format!("source {host} {port}\nstate {word}\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_read_as_it_was_written() {
        for (standing, _) in WORDS {
            let mark = Mark { source: Source { host: "::1".to_owned(), port: 6379 }, standing };
            assert_eq!(Mark::parse(&mark.text()), Some(mark));
        }
        for text in ["", "source a 1\n", "source a 0\nstate loading\n", "source a 1\nstate x\n"] {
            assert_eq!(Mark::parse(text), None, "{text:?}");
        }
    }
}
