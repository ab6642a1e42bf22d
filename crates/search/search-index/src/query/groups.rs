//! Evaluates `GROUPBY` directly on index columns, without building a row per document, so that
//! memory grows only with the number of groups.

use std::collections::HashMap;
use std::sync::Arc;

use aryavarth_postings::{Column, Layer};
use aryavarth_query::aggregate::{Accumulator, Aggregation, Pipeline, Reducer};
use aryavarth_query::budget::{BYTES_PER_WORK_UNIT, sort_within_budget};
use aryavarth_query::request::ValueOrigin;
use aryavarth_query::schema::{Field, FieldKind};
use aryavarth_query::{ParsedSearch, Row, Value};
use roaring::RoaringBitmap;

use super::Reader;
use crate::columns::{self, DocumentMetadata, METADATA_COLUMN};
use crate::error::Result;
use crate::index::Index;

/// A `GROUPBY` at the start of an aggregation that can be computed from index columns alone.
pub(super) struct Grouping<'r> {
    keys: Vec<Property<'r>>,
    /// The properties that the reducers read.
    inputs: Vec<Property<'r>>,
    reducers: &'r [Reducer],
}

struct Property<'r> {
    name: &'r [u8],
    field: &'r Field,
    column: usize,
}

struct Group {
    key: Vec<Value>,
    accumulators: Vec<Accumulator>,
    /// The position of the group's oldest document in write order. Groups are sorted by this value.
    order: u64,
}

impl<'r> Grouping<'r> {
    pub fn plan(
        index: &Index,
        request: &'r ParsedSearch,
        aggregation: &'r Aggregation,
    ) -> Option<Grouping<'r>> {
        let (keys, reducers) = aggregation.order_independent_grouping()?;
        let property = |name: &'r [u8]| {
            let number = match &request.outputs.iter().find(|it| it.0 == name)?.1 {
                ValueOrigin::Column(number) => *number,
                ValueOrigin::Stored(selector) => {
                    let is_it =
                        |it: &Field| Arc::ptr_eq(&it.selector, selector) && it.has_text_sort_key();
                    let number = request.schema.fields.iter().position(is_it);
                    number.filter(|it| !index.summary().inexact.contains(&(*it as u32)))?
                }
                _ => return None,
            };
            let field = &request.schema.fields[number];
            Some(Property { name, field, column: columns::sort_key_column(number, field) })
        };
        let mut inputs = Vec::from_iter(reducers.iter().flat_map(Reducer::input_properties));
        inputs.sort_unstable();
        inputs.dedup();
        Some(Grouping {
            keys: keys.iter().map(|name| property(name)).collect::<Option<_>>()?,
            inputs: inputs.into_iter().map(property).collect::<Option<_>>()?,
            reducers,
        })
    }

    /// Groups `documents` and pushes the resulting groups into the pipeline.
    pub fn run(
        &self,
        reader: Reader<'_>,
        documents: &RoaringBitmap,
        pipeline: &mut Pipeline<'_, impl From<Row>>,
    ) -> Result<()> {
        let Reader { index, host, .. } = reader;
        let mut places = HashMap::new();
        let mut groups = Vec::new();
        let mut key = Vec::new();
        let fields = self.inputs.iter().map(|it| (it.name.to_vec(), Value::Null)).collect();
        let mut row = Row { fields, ..Row::default() };
        let mut write_order = index.write_order_reader();
        for (layer, batch) in index.layers().batch_by_layer(documents) {
            let keys = open(&self.keys, layer)?;
            let inputs = open(&self.inputs, layer)?;
            let entries = layer.column(METADATA_COLUMN)?;
            for document in batch {
                let value = |(field, column): &(&Field, Column<'_>)| {
                    columns::decode_sort_key(field, column.get(document))
                };
                key.clear();
                for (field, column) in &keys {
                    let mut bytes = column.get(document);
                    if matches!(field.kind, FieldKind::Numeric) {
                        // A multi-valued numeric field is grouped by its first value only.
                        bytes = bytes.get(..8).unwrap_or_default();
                    }
                    host.spend(bytes.len() / BYTES_PER_WORK_UNIT)?;
                    key.extend((bytes.len() as u32).to_le_bytes());
                    key.extend(bytes);
                }
                let place = places.get(&key).copied().unwrap_or(groups.len());
                if place == groups.len() {
                    host.reserve(2 * key.len())?;
                    places.insert(key.clone(), place);
                    let accumulators =
                        self.reducers.iter().map(|_| Accumulator::default()).collect();
                    groups.push(Group {
                        key: keys.iter().map(value).collect(),
                        accumulators,
                        order: u64::MAX,
                    });
                }
                let group = &mut groups[place];
                let metadata = DocumentMetadata::decode(entries.get(document));
                group.order = group.order.min(write_order(document, metadata));
                row.fields
                    .iter_mut()
                    .zip(&inputs)
                    .for_each(|(field, input)| field.1 = value(input));
                for (reducer, accumulator) in self.reducers.iter().zip(&mut group.accumulators) {
                    reducer.accumulate(accumulator, &row, host)?;
                }
                host.spend(1 + (keys.len() + self.reducers.len()) / 16)?;
            }
        }
        drop(places);
        sort_within_budget(&mut groups, 1, host, &|one, other| one.order.cmp(&other.order))?;
        for Group { key, accumulators, .. } in groups {
            host.spend(1)?;
            pipeline.push_group(key, accumulators);
        }
        Ok(())
    }
}

fn open<'r>(properties: &[Property<'r>], layer: Layer<'r>) -> Result<Vec<(&'r Field, Column<'r>)>> {
    properties.iter().map(|it| Ok((it.field, layer.column(it.column)?))).collect()
}
