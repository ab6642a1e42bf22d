//! Evaluates numeric range and geographic radius conditions. A narrow range is looked up in the
//! term dictionary, while a wide one checks each candidate's column value.

use std::ops::{Bound, RangeInclusive};

use aryavarth_postings::Layer;
use aryavarth_query::schema::{FieldKind, FieldNumber};
use aryavarth_types::geo::Point;
use roaring::RoaringBitmap;

use super::collector::Collector;
use super::{ITEMS_PER_WORK_UNIT, Reader};
use crate::columns::{self, decode_numbers};
use crate::error::Result;
use crate::terms::{TermKind, TermNamespace, decode_integer_term, to_sortable_bits};

/// The length of one degree of latitude in meters, rounded down.
const METERS_IN_A_DEGREE: f64 = 111_000.0;
/// The cost of reading one term, expressed as the number of column values that can be checked in
/// the same time.
const TERM_COST_IN_VALUES: usize = 32;

impl Reader<'_> {
    pub(super) fn match_numeric_range(
        self,
        field: FieldNumber,
        (low, high): (Bound<f64>, Bound<f64>),
        among: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        if !matches!(self.index.schema().fields[field].kind, FieldKind::Numeric) {
            return Ok(RoaringBitmap::new());
        }
        let bound = |bound, step: i64, unbounded| match bound {
            Bound::Included(number) => to_sortable_bits(number),
            Bound::Excluded(number) => to_sortable_bits(number).saturating_add_signed(step),
            Bound::Unbounded => unbounded,
        };
        let range = bound(low, 1, 0)..=bound(high, -1, u64::MAX);
        self.filter(field, &range, among, |value| {
            decode_numbers(value).any(|it| range.contains(&to_sortable_bits(it)))
        })
    }

    pub(super) fn match_geo_radius(
        self,
        field: FieldNumber,
        center: Point,
        radius: f64,
        among: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        if !matches!(self.index.schema().fields[field].kind, FieldKind::Geo) {
            return Ok(RoaringBitmap::new());
        }
        let degrees = radius / METERS_IN_A_DEGREE;
        let band = to_sortable_bits(center.latitude - degrees)
            ..=to_sortable_bits(center.latitude + degrees);
        let is_inside = |point: &[[u8; 8]; 2]| {
            let [longitude, latitude] = point.map(f64::from_le_bytes);
            band.contains(&to_sortable_bits(latitude))
                && center.distance(Point { longitude, latitude }) <= radius
        };
        self.filter(field, &band, among, |value| {
            value.as_chunks().0.as_chunks().0.iter().any(is_inside)
        })
    }

    /// Returns the documents that have a value in `field` for which the `accepts` callback returns
    /// true. `among` is the set of documents to search. `range` is the range of index terms to look
    /// up, and must include a term of every matching document.
    fn filter(
        self,
        field: FieldNumber,
        range: &RangeInclusive<u64>,
        among: &RoaringBitmap,
        accepts: impl Fn(&[u8]) -> bool,
    ) -> Result<RoaringBitmap> {
        let mut accepted = RoaringBitmap::new();
        for layer in self.index.layers().iter_oldest_first() {
            let count = among.range_cardinality(layer.document_range()) as usize;
            if count == 0 || range.is_empty() {
                continue;
            }
            let narrowed = self.by_terms(layer, field, range, count)?.map(|it| it & among);
            let column = layer.column(columns::value_column(field))?;
            let mut bytes = 0;
            let mut candidates =
                narrowed.as_ref().unwrap_or(among).range(layer.document_range()).peekable();
            while candidates.peek().is_some() {
                accepted.extend(candidates.by_ref().take(256).filter(|document| {
                    let value = column.get(*document);
                    bytes += 8 + value.len();
                    accepts(value)
                }));
                self.host.spend(1 + std::mem::take(&mut bytes) / 8 / ITEMS_PER_WORK_UNIT)?;
            }
        }
        Ok(accepted)
    }

    /// Uses the term dictionary to find the documents that have a term in `range`. `candidates` is
    /// the number of candidate documents. Returns `None` if checking those directly would be
    /// faster.
    fn by_terms(
        self,
        layer: Layer<'_>,
        field: FieldNumber,
        range: &RangeInclusive<u64>,
        candidates: usize,
    ) -> Result<Option<RoaringBitmap>> {
        let space = TermNamespace::new(TermKind::Number, field);
        let [first, last] =
            [range.start(), range.end()].map(|it| space.encode_term(&it.to_be_bytes()));
        let most = candidates / TERM_COST_IN_VALUES;
        let mut left = candidates;
        if most == 0 || layer.count_terms_in_range(&first, &last, most)? == most {
            return Ok(None);
        }
        let mut terms = layer.terms_from(&first)?;
        let mut found = Collector::new(layer);
        while let Some((term, postings)) = terms.next_with_prefix(&space.0)
            && range.contains(&decode_integer_term(term))
        {
            let Some(rest) = left.checked_sub(postings.document_count()) else { return Ok(None) };
            left = rest;
            found.add(&postings, self.host)?;
        }
        Ok(Some(found.finish()))
    }
}
