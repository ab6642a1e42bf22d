//! Converts metrics to the Prometheus 0.0.4 text format, for collectors that predate OpenMetrics.

use std::collections::HashMap;

pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Returns whether an `Accept` header asks for the legacy format, by listing plain text but not
/// OpenMetrics.
pub fn prefers_plain_text(accept: &str) -> bool {
    accept.contains("text/plain") && !accept.contains("openmetrics")
}

/// Converts OpenMetrics text to the legacy format. The main difference is that the legacy format
/// declares a counter under its full sample name, including the `_total` suffix.
pub fn from_open_metrics(open_metrics: &str) -> String {
    let described = |line: &str, what: &str| {
        let (name, rest) = line.strip_prefix(what)?.split_once(' ')?;
        Some((name.to_owned(), rest.to_owned()))
    };
    let types = open_metrics.lines().filter_map(|line| described(line, "# TYPE "));
    let suffixes = types.filter_map(|(name, kind)| match kind.as_str() {
        "counter" => Some((name, "_total")),
        "info" => Some((name, "_info")),
        _ => None,
    });
    let suffixes: HashMap<String, &str> = suffixes.collect();
    let mut text = String::with_capacity(open_metrics.len());
    for line in open_metrics.lines() {
        if line == "# EOF" || line.starts_with("# UNIT ") {
            continue;
        }
        let of = |what| described(line, what).map(|(name, rest)| (what, name, rest));
        match of("# TYPE ").or_else(|| of("# HELP ")) {
            Some((what, name, rest)) => {
                let suffix = suffixes.get(&name).copied().unwrap_or_default();
                let rest = if rest == "info" { "gauge" } else { &rest };
                text.extend([what, &name, suffix, " ", rest]);
            }
            None => text.push_str(line),
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_described_by_the_name_of_their_samples() {
        let open_metrics = "# HELP keys Keys\n# TYPE keys gauge\nkeys 3\n# HELP reads Reads\n# TYPE reads counter\n\
                            # UNIT reads x\nreads_total{command=\"get\"} 7\n# TYPE build info\nbuild_info{v=\"1\"} 1\n# EOF\n";
        assert_eq!(
            from_open_metrics(open_metrics),
            "# HELP keys Keys\n# TYPE keys gauge\nkeys 3\n# HELP reads_total Reads\n# TYPE reads_total counter\n\
             reads_total{command=\"get\"} 7\n# TYPE build_info gauge\nbuild_info{v=\"1\"} 1\n"
        );
    }

    #[test]
    fn legacy_format_is_used_only_without_open_metrics_support() {
        assert!(prefers_plain_text("text/plain;version=0.0.4;q=1,*/*;q=0.1"));
        assert!(!prefers_plain_text("application/openmetrics-text;version=1.0.0,text/plain;q=0.5"));
        assert!(!prefers_plain_text("*/*"));
    }
}
