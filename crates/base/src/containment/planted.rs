//! Panics for tests. Shipped builds lack the feature `simulation`.
//!
//! The variable `PLANTED_CONTAINED_PANICS` names a file. Contained work panics at its end if its subject
//! begins with a line of that file. That of a command is its name.
//! The line `uncontained` stands for all calls back into the server.

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::LazyLock;

static FILE: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| std::env::var_os("PLANTED_CONTAINED_PANICS").map(PathBuf::from));

pub(crate) fn fire(subject: &dyn Display) {
    let Some(file) = &*FILE else { return };
    let lines = std::fs::read_to_string(file).unwrap_or_default();
    let subject = subject.to_string();
    assert!(!lines.lines().any(|line| subject.starts_with(line)), "planted panic");
}
