//! The names that search settings have in `FT.CONFIG` and in `loadmodule` arguments.

/// Maps each RediSearch parameter name to the corresponding setting or option.
pub const SEARCH_NAMES: &[(&str, &str)] = &[
    ("CURSOR_MAX_IDLE", "search-cursor-max-idle"),
    ("DEFAULT_DIALECT", "search-default-dialect"),
    ("FORK_GC_CLEAN_THRESHOLD", "search-fork-gc-clean-threshold"),
    ("FORK_GC_RETRY_INTERVAL", "search-fork-gc-retry-interval"),
    ("FORK_GC_RUN_INTERVAL", "search-fork-gc-run-interval"),
    ("GCSCANSIZE", "search-gc-scan-size"),
    ("MAXAGGREGATERESULTS", "search-max-aggregate-results"),
    ("MAXDOCTABLESIZE", "search-max-doctablesize"),
    ("MAXEXPANSIONS", "search-max-prefix-expansions"),
    ("MAXPREFIXEXPANSIONS", "search-max-prefix-expansions"),
    ("MAXSEARCHRESULTS", "search-max-search-results"),
    ("MINPREFIX", "search-min-prefix"),
    ("MINSTEMLEN", "search-min-stem-len"),
    ("MIN_OPERATION_WORKERS", "search-min-operation-workers"),
    ("MULTI_TEXT_SLOP", "search-multi-text-slop"),
    ("ON_TIMEOUT", "search-on-timeout"),
    ("TIMEOUT", "search-timeout"),
    ("UNION_ITERATOR_HEAP", "search-union-iterator-heap"),
    ("VSS_MAX_RESIZE", "search-vss-max-resize"),
    ("WORKERS", "search-workers"),
];

/// Returns the setting for a RediSearch parameter name, ignoring case.
pub fn search_setting(name: &[u8]) -> Option<&'static str> {
    SEARCH_NAMES.iter().find(|it| it.0.as_bytes().eq_ignore_ascii_case(name)).map(|it| it.1)
}
