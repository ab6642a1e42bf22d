//! Large collections that Redis would store in one piece: reads them in its order, and follows their
//! encoding, see [`Compact`].

use aryavarth::EntryRef;
use aryavarth_types::blocks::Arrival;
use aryavarth_types::elements::{Compact, Element, Part, split_deadline};
use aryavarth_types::list::{List, MAX_LISTPACK};
use aryavarth_types::types::{Collection, Named, ValueType, is_root};

use super::collections::{Collections, MALFORMED};
use super::context::Value;
use super::difference::Difference;
use super::elements::{Elements, Root};
use crate::blocks::Stretch;
use crate::error::CommandError;

/// The longest text of a number is less than so many times its length in a listpack.
const MAX_SAVING: usize = 3;

/// Copies of the elements of a stretch.
pub(super) fn copies(stretch: &Stretch) -> Vec<(Element, Arrival)> {
    stretch.iter().map(|it| (it.to_element(), it.arrival())).collect()
}

impl Collections<'_, '_, '_> {
    /// A whole large collection.
    pub(super) fn gather<C: Collection>(&mut self, root: Root) -> Result<C, CommandError> {
        let mut elements = Elements::of::<C>(self.cx, root.id);
        let Some(compact) = root.compact else { return elements.gather() };
        let value = C::gather(&mut Compact::sorted(copies(&elements.stretch()?)));
        Ok(value.ok_or(MALFORMED)?.into_compact(compact.encoding))
    }

    /// Calls `take` with the names and the values of a compact hash or set, without expired ones.
    pub(super) fn in_order<C: Named, R>(
        &mut self,
        root: Root,
        take: impl FnOnce(&[(&[u8], &[u8])]) -> R,
    ) -> Result<R, CommandError> {
        let stretch = Elements::of::<C>(self.cx, root.id).stretch()?;
        let now = self.cx.now();
        let mut first = Vec::new();
        let mut arrived = Vec::with_capacity(stretch.len());
        let mut key = Vec::new();
        for (number, copied) in (0_u32..).zip(stretch.iter()) {
            if copied.arrival() != Arrival::NONE {
                // Numbers sort faster than tuples.
                arrived.push(u32::from(copied.arrival().0) << 16 | number);
                continue;
            }
            let element = copied.with_key(&mut key);
            let value = match element.is_in(Part::Expiring).then(|| split_deadline(copied.value()))
            {
                None => copied.value(),
                Some(Some((deadline, value))) if deadline > now => value,
                Some(_) => continue,
            };
            first.push((Compact::order(element, Arrival::NONE), (copied.name(), value)));
        }
        first.sort_by_key(|(order, _)| *order);
        arrived.sort_unstable();
        let mut all = Vec::with_capacity(stretch.len());
        all.extend(first.into_iter().map(|(_, element)| element));
        all.extend(
            arrived
                .into_iter()
                .filter_map(|it| stretch.get(usize::from(it as u16)))
                .map(|it| (it.name(), it.value())),
        );
        Ok(take(&all))
    }

    /// As `Context::read`, but `take` gets a packed value instead of a root if Redis may store the
    /// collection in one piece.
    pub(super) fn read_compact<R>(
        &mut self,
        key: &[u8],
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        let found = self
            .cx
            .read(key, |it| if is_root(it.tag) { Err(Value::of(it)) } else { Ok(take(it)) })?;
        let mut value = match found.transpose() {
            Ok(taken) => return Ok(taken),
            Err(root) => self.lock_root(key, root)?,
        };
        if let Some(root) = value.as_ref().filter(|it| is_root(it.tag)).and_then(Root::of)
            && (root.compact.is_some() || self.is_short_list(root)?)
        {
            value = Some(self.packed_by_root(root)?);
        }
        Ok(value.map(|value| take(value.entry(self.cx.keyspace().number(), key))))
    }

    fn is_short_list(&mut self, root: Root) -> Result<bool, CommandError> {
        let mut list = Elements::of::<List>(self.cx, root.id);
        if root.value_type != ValueType::List || list.len()? > MAX_LISTPACK as u64 / 2 {
            return Ok(false);
        }
        let mut walk = list.walk_all();
        let mut bytes = 0;
        while bytes <= MAX_SAVING * MAX_LISTPACK
            && let Some(item) = walk.next(&mut list)?
        {
            bytes += item.value.len();
        }
        Ok(bytes <= MAX_SAVING * MAX_LISTPACK)
    }

    /// What the root records after a difference, whose new elements get their arrivals here.
    pub(super) fn compact_after<C: Named>(
        &mut self,
        root: Root,
        difference: &mut Difference<'_>,
    ) -> Result<Option<Compact>, CommandError> {
        let set = difference.set().filter(|((part, _), _)| [C::MAIN, C::LAST].contains(part));
        let mut compact =
            set.fold(root.compact, |it, ((part, suffix), value)| it?.with(part, suffix, value));
        let growth = difference.growth(&[C::MAIN, C::LAST]);
        if let Some(Compact { encoding, .. }) = compact.filter(|_| growth > 0) {
            let mut elements = Elements::of::<C>(self.cx, root.id);
            let most = Compact::capacity(C::TYPE, encoding) as i64;
            // Expired fields wait for the sweep, and must not make a compact hash arbitrarily long.
            if elements.len()? as i64 + growth > most || elements.stored_len()? as i64 > 4 * most {
                compact = None;
            }
        }
        if let Some(compact) = compact.as_mut().filter(|it| it.has_arrivals(C::TYPE)) {
            compact.last = difference.number_arrivals(compact.last);
        }
        Ok(compact)
    }
}
