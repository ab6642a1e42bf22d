//! Metrics that report the state of each search index.

use std::fmt;

use aryavarth_indexer::SearchIndexStatus;
use prometheus_client::metrics::MetricType;

use super::Page;
use crate::search::status;
use crate::server::Server;

/// A gauge's name, its help text, and the function that extracts its value.
type Gauge = (&'static str, &'static str, fn(&SearchIndexStatus) -> usize);

const GAUGES: [Gauge; 6] = [
    ("aryavarth_search_index_percent", "How much of the index is built", |it| it.percent),
    ("aryavarth_search_index_pending", "Changed keys that it has yet to read", |it| it.pending),
    ("aryavarth_search_index_bytes", "Memory of the index", |it| it.memory),
    ("aryavarth_search_index_file_bytes", "Length of its files", |it| it.files),
    ("aryavarth_search_index_too_large", "1 while it exceeds the memory or file budget", |it| {
        it.is_too_large.into()
    }),
    ("aryavarth_search_index_failed", "1 after repeated panics", |it| it.has_failed.into()),
];

pub(super) fn write_index_metrics(page: &mut Page<'_>, server: &Server) -> fmt::Result {
    let indexes = status::index_statuses(server);
    if indexes.is_empty() {
        return Ok(());
    }
    for (metric, help, value) in GAUGES {
        let mut family = page.describe(metric, help, None, MetricType::Gauge)?;
        for (name, status) in &indexes {
            // Escape the index name here, because it is chosen by a client and the encoder does no
            // escaping.
            let name = name.escape_ascii().to_string().replace('\\', "\\\\").replace('"', "\\\"");
            family.encode_family(&[("index", name)])?.encode_gauge(&(value(status) as i64))?;
        }
    }
    Ok(())
}
