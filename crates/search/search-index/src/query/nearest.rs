//! Vector similarity search. The vector index stores quantized vectors, so it provides only bounds
//! on each distance. When the bounds are not precise enough, the original full-precision vectors
//! are read from the store.

use std::collections::BinaryHeap;

use aryavarth_query::document::ContentReader;
use aryavarth_query::query::SimilarityQuery;
use aryavarth_query::schema::FieldKind;
use aryavarth_query::{FieldSelection, Schema, SearchError};
use aryavarth_types::elements::{pack_score, unpack_score};
use aryavarth_vectors::{Candidate, VectorIndex, VectorQuery};
use roaring::RoaringBitmap;

use super::Reader;
use crate::error::Result;

/// Minimum number of vectors for a graph search to use probabilistic distance bounds, which are
/// tighter than the guaranteed ones.
const APPROXIMATE_FROM: usize = 10_000;

/// Returns the `count` documents nearest to the query vector, with their distances. `among` is the
/// set of documents to search.
pub(super) fn find_nearest(
    reader: Reader<'_>,
    to: &SimilarityQuery,
    count: usize,
    among: &RoaringBitmap,
) -> Result<Vec<(u32, f64)>> {
    let mut candidates =
        candidates(reader, to, among, |all, probe| all.find_nearest(probe, count))?;
    if is_approximate(reader, to) {
        narrow(&mut candidates, to.vector.len());
    }
    let mut best = BinaryHeap::<([u8; 8], u64, u32)>::new();
    // The first `count` candidates always have to be read, so they can be prefetched.
    let first: Vec<u32> = candidates.iter().take(count).map(|it| it.document).collect();
    let name = [&*reader.index.schema().fields[to.field].selector];
    let mut write_order = reader.index.write_order_reader();
    for (place, Candidate { document, at_least, .. }) in candidates.into_iter().enumerate() {
        reader.prefetch_documents(&first, place, Some(FieldSelection::Fields(&name)))?;
        let farthest = best.peek().map_or(f64::NEG_INFINITY, |it| unpack_score(it.0));
        if best.len() == count && farthest <= at_least.into() {
            break;
        }
        if let Some(distance) = read_distance(reader, to, document)? {
            let order = write_order(document, reader.index.document_metadata(document)?);
            best.push((pack_score(distance), order, document));
        }
        if best.len() > count {
            best.pop();
        }
    }
    Ok(best.into_iter().map(|(distance, _, document)| (document, unpack_score(distance))).collect())
}

/// Returns the documents that are within the radius of the query vector. `among` is the set of
/// documents to search.
pub(super) fn find_within_radius(
    reader: Reader<'_>,
    to: &SimilarityQuery,
    among: &RoaringBitmap,
) -> Result<RoaringBitmap> {
    let mut inside = RoaringBitmap::new();
    for it in candidates(reader, to, among, |all, probe| {
        all.find_within_radius(probe, to.radius, to.epsilon)
    })? {
        if it.at_most <= to.radius
            || read_distance(reader, to, it.document)?.is_some_and(|it| it <= to.radius.into())
        {
            inside.insert(it.document);
        }
    }
    Ok(inside)
}

fn candidates<E>(
    reader: Reader<'_>,
    to: &SimilarityQuery,
    among: &RoaringBitmap,
    search: impl FnOnce(&VectorIndex, &VectorQuery<'_>) -> std::result::Result<Vec<Candidate>, E>,
) -> Result<Vec<Candidate>> {
    let Reader { index, host, .. } = reader;
    let Some(vectors) = index.vector_index_for_field(to.field) else { return Ok(Vec::new()) };
    let among = Some(among).filter(|among| among.len() < index.document_count());
    let is_cancelled = &|| host.check().is_err();
    match search(
        vectors,
        &VectorQuery { vector: &to.vector, among, effort: to.effort, is_cancelled },
    ) {
        Ok(found) => Ok(host.spend(1).map(|()| found)?),
        Err(_) => Ok(host.check().and(Err(SearchError::Timeout))?),
    }
}

fn is_approximate(reader: Reader<'_>, to: &SimilarityQuery) -> bool {
    let kind = reader.index.schema().fields[to.field].kind;
    matches!(kind, FieldKind::Vector(field) if field.shape.graph.is_some())
        && reader
            .index
            .vector_index_for_field(to.field)
            .is_some_and(|it| it.len() >= APPROXIMATE_FROM)
}

/// Raises the lower bound on each candidate's distance, so that far fewer of the original,
/// unquantized vectors must be read.
///
/// The guaranteed bounds assume that the rounding errors of all dimensions add up. In practice they
/// mostly cancel, leaving an error that is about `sqrt(dimensions)` times smaller.
fn narrow(candidates: &mut [Candidate], dimensions: usize) {
    let factor = (1.5 / (dimensions as f32).sqrt()).min(1.0);
    for candidate in candidates.iter_mut() {
        let error = (candidate.at_most - candidate.at_least) / 2.0;
        candidate.at_least += if error.is_finite() { error * (1.0 - factor) } else { 0.0 };
    }
    candidates.sort_by(|one, other| one.at_least.total_cmp(&other.at_least));
}

fn read_distance(reader: Reader<'_>, to: &SimilarityQuery, document: u32) -> Result<Option<f64>> {
    let field = &reader.index.schema().fields[to.field];
    let opened =
        reader.read_document(document, FieldSelection::Fields(&[field.selector.as_ref()]))?;
    Ok(opened.and_then(|opened| exact_distance(reader.index.schema(), to, &opened)))
}

/// Returns the exact distance from the query to the document's nearest vector, or `None` if it has
/// no vectors.
pub(super) fn exact_distance(
    schema: &Schema,
    to: &SimilarityQuery,
    opened: &ContentReader<'_>,
) -> Option<f64> {
    let field = &schema.fields[to.field];
    let FieldKind::Vector(kind) = &field.kind else { return None };
    let vectors = opened.read_vectors(&field.selector, kind).ok()??;
    let distances = vectors.iter().map(|vector| kind.shape.metric.distance(vector, &to.vector));
    distances.reduce(f32::min).map(|distance| f64::from(distance) + 0.0)
}
