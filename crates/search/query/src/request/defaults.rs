//! The settings of the server that change a request.

use std::ops::Range;

use crate::error::{Result, invalid};

/// A maximum of `usize::MAX` means no limit.
#[derive(Clone, Copy, Debug)]
pub struct Defaults {
    pub dialect: u32,
    /// In milliseconds; 0 for no limit.
    pub timeout: u64,
    pub expansion: Expansion,
    pub max_search_results: usize,
    pub max_aggregate_results: usize,
    /// The default and the maximum of `MAXIDLE`, in milliseconds.
    pub cursor_max_idle: u64,
}

/// Which terms a pattern stands for.
#[derive(Clone, Copy, Debug)]
pub struct Expansion {
    /// A prefix, suffix or infix with fewer bytes matches nothing.
    pub min_prefix: usize,
    /// Maximum number of terms in each field. The first in the order of their bytes count.
    pub max_terms: usize,
}

impl Defaults {
    pub const UNLIMITED: Defaults = Defaults {
        dialect: 2,
        timeout: 0,
        expansion: Expansion { min_prefix: 0, max_terms: usize::MAX },
        max_search_results: usize::MAX,
        max_aggregate_results: usize::MAX,
        cursor_max_idle: u64::MAX,
    };
}

pub(super) fn check_window(window: &Range<usize>, most: usize) -> Result<()> {
    match [("LIMIT", window.len()), ("OFFSET", window.start)].iter().find(|it| it.1 > most) {
        Some((name, _)) => Err(invalid(format!("{name} exceeds maximum of {most}"))),
        None => Ok(()),
    }
}
