//! The file that says what the server follows, so that a restart goes on.

#![allow(clippy::disallowed_methods, reason = "the file is no part of the store")]

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::Source;

const NAME: &str = "replica-of";
const EXPLANATION: &str = "# This server follows a Redis, or has followed it. To end that, use REPLICAOF NO ONE. The server \
                           writes this file itself.\n";

/// What the data of a replica is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// A part of a snapshot, which no client may read.
    Partial,
    /// The data of one moment.
    Whole,
    /// The server follows the source no longer.
    Independent,
}

const WORDS: [(Standing, &str); 3] = [
    (Standing::Partial, "loading"),
    (Standing::Whole, "following"),
    (Standing::Independent, "independent"),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub source: Source,
    pub standing: Standing,
}

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MarkError {
    #[error("cannot use {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{} is malformed: it must have the lines `source HOST PORT` and `state WORD`. If this server follows \
             no Redis, delete the file", path.display())]
    Malformed { path: PathBuf },
}

impl Mark {
    /// The mark in `directory`, if there is one.
    ///
    /// # Errors
    /// [`MarkError`].
    pub fn read(directory: &Path) -> Result<Option<Mark>, MarkError> {
        let path = directory.join(NAME);
        match fs::read_to_string(&path) {
            Ok(text) => Mark::parse(&text).map(Some).ok_or(MarkError::Malformed { path }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(MarkError::Io { path, source }),
        }
    }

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

    /// Replaces the mark. Durable on return.
    ///
    /// # Errors
    /// [`MarkError`]. The old mark is still there.
    pub fn write(&self, directory: &Path) -> Result<(), MarkError> {
        let (path, new) = (directory.join(NAME), directory.join("replica-of.new"));
        let write = || {
            let mut file = File::create(&new)?;
            file.write_all([EXPLANATION, &self.text()].concat().as_bytes())?;
            file.sync_all()?;
            fs::rename(&new, &path)?;
            File::open(directory)?.sync_all()
        };
        write().map_err(|source| MarkError::Io { path: path.clone(), source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_read_as_it_was_written() {
        let directory = tempfile::tempdir().unwrap();
        assert!(Mark::read(directory.path()).unwrap().is_none());
        for (standing, _) in WORDS {
            let source = Source { host: "::1".to_owned(), port: 6379 };
            Mark { source: source.clone(), standing }.write(directory.path()).unwrap();
            let mark = Mark::read(directory.path()).unwrap().unwrap();
            assert_eq!((mark.source, mark.standing), (source, standing));
        }
        for text in ["", "source a 1\n", "source a 0\nstate loading\n", "source a 1\nstate x\n"] {
            fs::write(directory.path().join(NAME), text).unwrap();
            assert!(Mark::read(directory.path()).is_err(), "{text:?}");
        }
    }
}
