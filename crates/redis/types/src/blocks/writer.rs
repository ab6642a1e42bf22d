//! Converts a whole value into the records of a large collection.
//!
//! Both the server and the command line's `import` store large values as a root record and blocks
//! of elements. [`write_collection`] decides which records these are, and a [`RecordSink`] decides
//! how they are batched, so that the layout is the same whichever program wrote it.
//!
//! The elements are written first. The caller then writes the root and the
//! [owner](CollectionId::encode_owner_record) in one batch, which makes the collection visible atomically.
//! If that never happens, the server removes the elements like those of a deleted collection.

use aryavarth::WriteEffect;

use super::pack::{BlockPacker, RecordCallback};
use crate::elements::{CollectionId, ElementSink, ElementSplitStatus};
use crate::types::ValueSplitOutcome;

/// The destination of the records of a new collection. It is not called again after an error.
pub trait RecordSink {
    type Error;

    /// Checks an element against the limits of the destination before it is buffered or written.
    fn admit(&mut self, _suffix: &[u8], _value: &[u8]) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Writes one record to the keyspace of elements.
    fn write(&mut self, key: &[u8], effect: WriteEffect<'_>) -> Result<(), Self::Error>;
}

/// Packs the elements that `scatter` produces into records of the collection `id`, and passes them
/// to `sink`. Returns the encoded metadata to store under the collection's key, or `None` if the
/// value must remain a single record.
///
/// # Errors
/// Returns the first error from `sink`, in which case the collection is incomplete.
pub fn write_collection<S: RecordSink>(
    id: CollectionId,
    scatter: &mut dyn FnMut(&mut ElementSink<'_>) -> ValueSplitOutcome,
    sink: &mut S,
) -> Result<Option<Vec<u8>>, S::Error> {
    let mut packer = BlockPacker::new(id);
    let mut outcome = Ok(());
    let division = scatter(&mut |part, suffix, value| {
        if outcome.is_ok() {
            outcome = sink.admit(suffix, value).and_then(|()| {
                write_records_to_sink(sink, |emit| packer.add(part, suffix, value, emit))
            });
        }
    });
    outcome?;
    write_records_to_sink(sink, |emit| packer.finish(division.compact, emit))?;
    Ok((division.scattered == ElementSplitStatus::Yes).then(|| division.encode_root(id)))
}

/// Passes the records that `produce` emits to `sink`.
///
/// # Errors
/// Returns the first error of `sink`, and discards the records that follow it.
pub fn write_records_to_sink<S: RecordSink>(
    sink: &mut S,
    produce: impl FnOnce(&mut RecordCallback<'_>),
) -> Result<(), S::Error> {
    let mut outcome = Ok(());
    produce(&mut |key, effect| {
        if outcome.is_ok() {
            outcome = sink.write(key, effect);
        }
    });
    outcome
}
