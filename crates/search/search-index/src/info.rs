//! Builds the `FT.INFO` reply. Its first fields are in the same order as in Redis, because clients
//! read them by position.

use std::sync::Arc;

use aryavarth_query::schema::{DocumentType, Field, FieldKind, Schema};
use aryavarth_resp::{Protocol, Reply, Value};

use crate::index::{DocumentCounts, Index, SavedGraphs};
use crate::terms::TermKind;

type Pairs = Vec<(&'static str, Value)>;

pub struct IndexInfo(Value);

impl IndexInfo {
    /// Builds the reply for `index`. In a cluster, `counts` covers all shards, whereas the sizes
    /// describe only the local index. While `percent` is below 100, `index` may still lack fields
    /// that `FT.ALTER` has added to `schema`.
    pub fn for_index(
        name: &[u8],
        schema: &Schema,
        index: &Index,
        counts: DocumentCounts,
        percent: usize,
        protocol: Protocol,
    ) -> IndexInfo {
        let progress = (percent < 100, percent as f64 / 100.0);
        IndexInfo(map(describe(name, schema, (index, counts), progress, protocol)))
    }

    /// Builds the `FT.INFO` reply for an index that was emptied because it ran out of memory. `why`
    /// is reported as the last indexing error.
    pub fn for_empty_index(
        name: &[u8],
        schema: &Arc<Schema>,
        why: &str,
        protocol: Protocol,
    ) -> IndexInfo {
        let mut index = Index::new(Arc::clone(schema), &SavedGraphs::new());
        index.record_failure(b"N/A", why);
        IndexInfo(map(describe(
            name,
            schema,
            (&index, DocumentCounts::default()),
            (false, 0.0),
            protocol,
        )))
    }

    pub fn write(&self, reply: &mut Reply<'_>) {
        write(&self.0, reply);
    }
}

/// Returns the fields of the `FT.INFO` reply. `indexed` is the fraction of the keys that have been
/// scanned.
fn describe(
    name: &[u8],
    schema: &Schema,
    (index, counts): (&Index, DocumentCounts),
    (is_indexing, indexed): (bool, f64),
    protocol: Protocol,
) -> Pairs {
    let summary = index.summary();
    let count = |number: usize| Value::Integer(number as i64);
    let megabytes = |bytes: usize| Value::Double(bytes as f64 / f64::from(1 << 20));
    let vector_bytes: usize =
        index.vector_indexes().map(|(_, vectors)| vectors.memory_usage()).sum();
    let other_bytes =
        index.file_bytes() + index.memory_usage() - vector_bytes - index.bitmap_memory();
    let average = summary.records as f64 / index.document_count().max(1) as f64;
    let failed_key = summary.failed_key.as_deref().unwrap_or(b"N/A");
    let failure = summary.failure.as_deref().unwrap_or("N/A");
    let attributes = schema.fields.iter().map(|field| attribute(field, protocol));
    let mut pairs = vec![
        ("index_name", text(name)),
        ("index_options", Value::Array(schema.hints.iter().map(text).collect())),
        ("index_definition", map(definition(schema))),
        ("attributes", Value::Array(attributes.collect())),
        ("num_docs", count(counts.indexed as usize)),
        ("max_doc_id", count(counts.indexed as usize)),
        ("num_terms", count(term_count(index))),
        ("num_records", count(summary.records as usize)),
        ("inverted_sz_mb", megabytes(other_bytes)),
        ("vector_index_sz_mb", megabytes(vector_bytes)),
        // Statistics for data structures that exist only in Redis are reported as zero.
        ("total_inverted_index_blocks", count(0)),
        ("offset_vectors_sz_mb", megabytes(0)),
        ("doc_table_size_mb", megabytes(index.bitmap_memory())),
        ("sortable_values_size_mb", megabytes(0)),
        ("key_table_size_mb", megabytes(0)),
        ("tag_overhead_sz_mb", megabytes(0)),
        ("text_overhead_sz_mb", megabytes(0)),
        ("total_index_memory_sz_mb", megabytes(index.memory_usage())),
        ("geoshapes_sz_mb", megabytes(0)),
        ("records_per_doc_avg", Value::Double(average)),
        ("bytes_per_record_avg", Value::Double(other_bytes as f64 / summary.records.max(1) as f64)),
        ("offsets_per_term_avg", Value::Double(1.0)),
        ("offset_bits_per_record_avg", Value::Double(32.0)),
        ("hash_indexing_failures", count(counts.failed as usize)),
        ("indexing", count(usize::from(is_indexing))),
        ("percent_indexed", Value::Double(indexed)),
        (
            "unlinked_vectors",
            count(index.vector_indexes().map(|(_, vectors)| vectors.unlinked_vector_count()).sum()),
        ),
        ("gc_stats", map(vec![("bytes_collected", Value::Double(0.0))])),
        ("cursor_stats", map(vec![("index_capacity", count(aryavarth_query::MAX_CURSORS))])),
    ];
    if schema.has_own_stop_words {
        pairs.push(("stopwords_list", Value::Array(schema.stop_words.iter().map(text).collect())));
    }
    let errors = vec![
        ("indexing failures", count(counts.failed as usize)),
        ("last indexing error", text(failure)),
        ("last indexing error key", Value::Bulk(failed_key.to_vec())),
    ];
    pairs.push(("Index Errors", map(errors)));
    pairs
}

/// Returns the number of distinct words and tags, counting each once per layer that contains it.
pub(crate) fn term_count(index: &Index) -> usize {
    let kind = TermKind::Word as u8;
    index
        .layers()
        .iter_oldest_first()
        .flat_map(|layer| layer.count_terms_in_range(&[kind], &[kind + 1], usize::MAX))
        .sum()
}

fn definition(schema: &Schema) -> Pairs {
    let mut pairs = vec![
        ("key_type", text(if schema.source == DocumentType::Hash { "HASH" } else { "JSON" })),
        ("prefixes", Value::Array(schema.prefixes.iter().map(text).collect())),
    ];
    pairs.extend(schema.filter.iter().map(|(filter, _)| ("filter", text(filter))));
    if schema.language != Default::default() {
        pairs.push(("default_language", text(schema.language.name())));
    }
    pairs.extend(schema.language_field.iter().map(|it| ("language_field", text(&it.text))));
    pairs.push(("default_score", Value::Double(schema.score)));
    pairs.extend(schema.score_field.iter().map(|it| ("score_field", text(&it.text))));
    pairs.extend(schema.payload_field.iter().map(|it| ("payload_field", text(&it.text))));
    pairs
}

fn attribute(field: &Field, protocol: Protocol) -> Value {
    let mut pairs = vec![
        ("identifier", text(&field.selector.text)),
        ("attribute", text(&field.name)),
        ("type", text(field.kind.name())),
    ];
    let count = |number: usize| Value::Integer(number as i64);
    match field.kind {
        FieldKind::Text { weight } => pairs.push(("WEIGHT", Value::Double(weight))),
        FieldKind::Tag { separator } => pairs.push(("SEPARATOR", text(separator.as_slice()))),
        FieldKind::Numeric | FieldKind::Geo => {}
        FieldKind::Vector(vector) => {
            pairs.extend([
                ("algorithm", text(if vector.shape.graph.is_some() { "HNSW" } else { "FLAT" })),
                ("data_type", text(vector.number_type.name)),
                ("dim", count(vector.shape.dimensions)),
                ("distance_metric", text(vector.metric_name())),
            ]);
            if let Some(graph) = vector.shape.graph {
                pairs.extend([
                    ("M", count(graph.m)),
                    ("ef_construction", count(graph.ef_construction)),
                ]);
            }
        }
    }
    let flags = field.flags.iter().map(|flag| text(flag.name()));
    if protocol == Protocol::Three {
        pairs.push(("flags", Value::Array(flags.collect())));
        return map(pairs);
    }
    Value::Array(
        pairs.into_iter().flat_map(|(name, value)| [text(name), value]).chain(flags).collect(),
    )
}

/// Encodes text as a RESP simple string, as Redis does, or as a bulk string if that is not
/// possible.
fn text(bytes: impl AsRef<[u8]>) -> Value {
    match str::from_utf8(bytes.as_ref()) {
        Ok(text) if !text.contains(['\r', '\n']) => Value::Simple(text.to_owned()),
        _ => Value::Bulk(bytes.as_ref().to_vec()),
    }
}

fn map(pairs: Pairs) -> Value {
    Value::Map(pairs.into_iter().map(|(name, value)| (text(name), value)).collect())
}

fn write(value: &Value, reply: &mut Reply<'_>) {
    match value {
        Value::Simple(text) => reply.simple_string(text),
        Value::Bulk(bytes) => reply.bulk(bytes),
        Value::Integer(number) => reply.integer(*number),
        Value::Double(number) => reply.double(*number),
        Value::Array(items) => {
            reply.array_header(items.len());
            items.iter().for_each(|item| write(item, reply));
        }
        Value::Map(pairs) => {
            reply.map_header(pairs.len());
            pairs.iter().flat_map(|(name, value)| [name, value]).for_each(|it| write(it, reply));
        }
        _ => reply.null(),
    }
}
