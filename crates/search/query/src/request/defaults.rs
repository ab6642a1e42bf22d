//! The server settings that supply defaults and limits for search requests.

use std::ops::Range;

use crate::error::{Result, invalid_request};

/// Server-wide defaults and limits for search requests. A maximum of `usize::MAX` means no limit.
#[derive(Clone, Copy, Debug)]
pub struct SearchDefaults {
    pub dialect: u32,
    /// The default request timeout in milliseconds, or 0 for no limit.
    pub timeout: u64,
    pub expansion: TermExpansionLimits,
    pub max_search_results: usize,
    pub max_aggregate_results: usize,
    /// The default and maximum value of a cursor's `MAXIDLE` option, in milliseconds.
    pub cursor_max_idle: u64,
}

/// Limits on how a pattern is expanded into matching terms.
#[derive(Clone, Copy, Debug)]
pub struct TermExpansionLimits {
    /// Minimum length in bytes of a prefix, suffix or infix pattern. Shorter patterns match
    /// nothing.
    pub min_prefix: usize,
    /// Maximum number of terms that a pattern expands to in each field. The first terms in byte
    /// order are used.
    pub max_terms: usize,
}

impl SearchDefaults {
    pub const UNLIMITED: SearchDefaults = SearchDefaults {
        dialect: 2,
        timeout: 0,
        expansion: TermExpansionLimits { min_prefix: 0, max_terms: usize::MAX },
        max_search_results: usize::MAX,
        max_aggregate_results: usize::MAX,
        cursor_max_idle: u64::MAX,
    };
}

pub(super) fn check_result_limit(window: &Range<usize>, max_results: usize) -> Result<()> {
    match [("LIMIT", window.len()), ("OFFSET", window.start)].iter().find(|it| it.1 > max_results) {
        Some((name, _)) => Err(invalid_request(format!("{name} exceeds maximum of {max_results}"))),
        None => Ok(()),
    }
}
