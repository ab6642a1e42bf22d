//! Helpers that let the sweep read and remove individual elements of a live collection.

use std::ops::Range;

use aryavarth::RangeEnd;
use aryavarth_types::blocks::BlockEdit;
use aryavarth_types::elements::CollectionId;
use aryavarth_write_path::{ChangedRecords, QueueState};

use crate::Data;
use crate::blocks::{BufferedElement, CommittedElements, ElementBuffer, ElementUpdate};
use crate::bookkeeping::BookkeepingBatch;
use crate::error::CommandError;

/// Returns the keys of the committed elements in a range, and whether more may follow. `most`
/// limits the number of keys.
pub(super) fn keys_in_range(
    data: &Data,
    keys: &Range<Vec<u8>>,
    most: usize,
) -> Result<(Vec<Vec<u8>>, bool), CommandError> {
    let mut stretch = ElementBuffer::default();
    let (has_more, _) =
        CommittedElements::latest(data.databases.elements_keyspace()).read(None, |blocks| {
            // Count first, because most ranges are empty and counting does not allocate.
            let keys = (&keys.start[..], &keys.end[..]);
            Ok(blocks.count(keys)? > 0 && blocks.scan(keys, RangeEnd::Start, most, &mut stretch)?)
        })?;
    Ok((stretch.iter().map(BufferedElement::key).collect(), has_more))
}

/// Passes the value of an element to `take`. If `take` is called twice, its last result is
/// returned.
pub(super) fn read<R>(
    data: &Data,
    changed: Option<ChangedRecords<'_>>,
    key: &[u8],
    take: impl Fn(&[u8]) -> R,
) -> Result<Option<R>, CommandError> {
    let mut taken = None;
    let (exists, _) = CommittedElements::latest(data.databases.elements_keyspace())
        .read(changed, |it| it.get(key, &mut |value| taken = Some(take(value))))?;
    Ok(taken.filter(|_| exists))
}

/// Proposes a batch that removes the given elements. `annotate` is called so that it can add
/// annotations to the batch. Returns `None` if all the elements have already been removed.
pub(super) fn remove(
    data: &Data,
    mut state: impl std::ops::DerefMut<Target = QueueState>,
    (id, keys): (CollectionId, &[Vec<u8>]),
    annotate: impl FnOnce(&mut QueueState) -> Result<(), CommandError>,
) -> Result<Option<BookkeepingBatch>, CommandError> {
    if state.is_open_batch_full() {
        state.propose_now();
    }
    let committed = CommittedElements::latest(data.databases.elements_keyspace());
    let mut edit = BlockEdit::default();
    let mut outcome = Ok(false);
    let batch = BookkeepingBatch::stage(data, state, |state| {
        let savepoint = state.savepoint();
        let staged = keys.iter().try_for_each(|key| {
            committed.stage(state, (id, key), ElementUpdate::Remove, &mut edit)
        });
        outcome = staged
            .map_err(CommandError::from)
            .and_then(|()| annotate(state))
            .map(|()| state.open_batch_size().0 > savepoint.operations);
        if !matches!(outcome, Ok(true)) {
            state.roll_back(savepoint);
        }
    });
    Ok(outcome?.then_some(batch))
}
