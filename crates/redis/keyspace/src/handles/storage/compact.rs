//! Supports collections that are split into elements here, but for which Redis would use a compact
//! encoding. This module reads them in Redis's order. See [`CompactEncodingState`].

use aryavarth::EntryRef;
use aryavarth_types::blocks::InsertionOrder;
use aryavarth_types::elements::{CollectionPart, CompactEncodingState, Element, split_deadline};
use aryavarth_types::list::{List, MAX_LISTPACK};
use aryavarth_types::types::{Collection, ValueType, is_root};

use super::collections::{Collections, MALFORMED};
use crate::blocks::ElementBuffer;
use crate::error::CommandError;
use crate::handles::context::Value;
use crate::handles::elements::{CollectionRoot, Elements};

/// Upper bound on the ratio between a number's length as text and its length in a listpack.
const MAX_SAVING: usize = 3;

/// Copies the buffered elements, together with their insertion order.
pub(in crate::handles) fn copy_with_insertion_order(
    buffer: &ElementBuffer,
) -> Vec<(Element, InsertionOrder)> {
    buffer.iter().map(|it| (it.to_element(), it.insertion_order())).collect()
}

impl Collections<'_, '_, '_> {
    /// Loads all elements of a large collection into memory.
    pub(in crate::handles) fn load_all<C: Collection>(
        &mut self,
        root: CollectionRoot,
    ) -> Result<C, CommandError> {
        let mut elements = Elements::open::<C>(self.cx, root.id);
        let Some(compact) = root.compact else { return elements.load_all() };
        let value = C::gather(&mut CompactEncodingState::sort_in_redis_order(
            copy_with_insertion_order(&elements.read_into_buffer()?),
        ));
        Ok(value.ok_or(MALFORMED)?.into_compact(compact.encoding))
    }

    /// Calls `take` with the unexpired names and values of a compact hash or set, in the order that
    /// Redis would return them.
    pub(in crate::handles) fn with_ordered_elements<C: Collection, R>(
        &mut self,
        root: CollectionRoot,
        take: impl FnOnce(&[(&[u8], &[u8])]) -> R,
    ) -> Result<R, CommandError> {
        let buffer = Elements::open::<C>(self.cx, root.id).read_into_buffer()?;
        let now = self.cx.now();
        let mut first = Vec::new();
        let mut arrived = Vec::with_capacity(buffer.len());
        let mut key = Vec::new();
        for (number, copied) in (0_u32..).zip(buffer.iter()) {
            if copied.insertion_order() != InsertionOrder::NONE {
                // Pack the insertion order and the index into one integer, which sorts faster than
                // a tuple.
                arrived.push(u32::from(copied.insertion_order().0) << 16 | number);
                continue;
            }
            let element = copied.assemble_key_and_value(&mut key);
            let value = match element
                .belongs_to_part(CollectionPart::Expiring)
                .then(|| split_deadline(copied.value()))
            {
                None => copied.value(),
                Some(Some((deadline, value))) if deadline > now => value,
                Some(_) => continue,
            };
            first.push((
                CompactEncodingState::sort_key(element, InsertionOrder::NONE),
                (copied.name(), value),
            ));
        }
        first.sort_by_key(|(order, _)| *order);
        arrived.sort_unstable();
        let mut all = Vec::with_capacity(buffer.len());
        all.extend(first.into_iter().map(|(_, element)| element));
        all.extend(
            arrived
                .into_iter()
                .filter_map(|it| buffer.get(usize::from(it as u16)))
                .map(|it| (it.name(), it.value())),
        );
        Ok(take(&all))
    }

    /// Like `Context::read`, but if Redis might use a compact encoding for a large collection,
    /// passes `take` the whole collection instead of just its metadata.
    pub(in crate::handles) fn read_whole_if_compact<R>(
        &mut self,
        key: &[u8],
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        let found = self.cx.read(key, |it| {
            if is_root(it.tag) { Err(Value::from_entry(it)) } else { Ok(take(it)) }
        })?;
        let mut value = match found.transpose() {
            Ok(taken) => return Ok(taken),
            Err(root) => self.lock_root(key, root)?,
        };
        if let Some(root) =
            value.as_ref().filter(|it| is_root(it.tag)).and_then(CollectionRoot::from_value)
            && (root.compact.is_some() || self.is_short_list(root)?)
        {
            value = Some(self.packed_by_root(root)?);
        }
        Ok(value.map(|value| take(value.entry(self.cx.keyspace().number(), key))))
    }

    fn is_short_list(&mut self, root: CollectionRoot) -> Result<bool, CommandError> {
        let mut list = Elements::open::<List>(self.cx, root.id);
        if root.value_type != ValueType::List || list.len()? > MAX_LISTPACK as u64 / 2 {
            return Ok(false);
        }
        let mut walk = list.full_scan_cursor();
        let mut bytes = 0;
        while bytes <= MAX_SAVING * MAX_LISTPACK
            && let Some(item) = walk.next(&mut list)?
        {
            bytes += item.value.len();
        }
        Ok(bytes <= MAX_SAVING * MAX_LISTPACK)
    }
}
