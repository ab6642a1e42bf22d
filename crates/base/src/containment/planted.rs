//! Injects panics for tests. Shipped builds omit this module, because it requires the `simulation`
//! feature.
//!
//! The environment variable `PLANTED_CONTAINED_PANICS` names a file of prefixes, one per line. Work
//! that runs with panic containment is labelled with a subject, which for a command is its name. If
//! the subject starts with one of the prefixes, the work panics just before it completes. The line
//! `uncontained` matches every callback into the server.

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::LazyLock;

static FILE: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| std::env::var_os("PLANTED_CONTAINED_PANICS").map(PathBuf::from));

pub(crate) fn maybe_inject_panic(subject: &dyn Display) {
    let Some(file) = &*FILE else { return };
    let lines = std::fs::read_to_string(file).unwrap_or_default();
    let subject = subject.to_string();
    assert!(!lines.lines().any(|line| subject.starts_with(line)), "planted panic");
}
