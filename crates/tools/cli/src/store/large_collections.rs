//! Reassembles large collections that a server has stored as separate element records.
//!
//! ```text
//!  key ─▶ root ─▶ elements, in the keyspace `elements` ─▶ one packed value
//! ```
//!
//! This lets subcommands treat large collections just like small ones. See
//! [`aryavarth_types::elements`] for the layout.

use std::io::{self, ErrorKind};

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth::{Error, KvStore};
use aryavarth_topology::ELEMENTS;
use aryavarth_types::dump::{DumpReader, open_elements_keyspace};
use aryavarth_types::elements::CollectionId;
use aryavarth_types::types::ValueType;

use super::{Record, RecordDetail};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::json_encoding::format_key_for_message;

pub struct LargeCollectionReader {
    /// The store that holds the elements, or `None` if no server has used it.
    store: Option<KvStore>,
}

/// Callback invoked for each unreadable element. If it returns `Ok`, the element is omitted and
/// reading continues.
pub type OnUnreadable<'u> = dyn FnMut(Error) -> Result<()> + 'u;

/// Fails at the first element that cannot be read.
pub fn fail_on_unreadable(error: Error) -> Result<()> {
    Err(error.into())
}

impl LargeCollectionReader {
    pub fn open(store: &KvStore) -> Result<LargeCollectionReader> {
        Ok(LargeCollectionReader { store: open_elements_keyspace(store)?.map(|_| store.clone()) })
    }

    /// Returns whether `keyspace` is the internal keyspace that holds collection elements.
    pub fn is_elements_keyspace(&self, keyspace: &str) -> bool {
        self.store.is_some() && keyspace == ELEMENTS.name
    }

    /// Loads the complete value of a large collection that is stored as separate elements, or just
    /// its type if `detail` excludes values. Other records are returned unchanged.
    ///
    /// Returns `None` if the collection has no elements, because a server treats such a key as
    /// missing.
    pub fn load_value(
        &self,
        record: Record,
        detail: RecordDetail,
        on_unreadable: &mut OnUnreadable<'_>,
    ) -> Result<Option<Record>> {
        let (Some(store), Some(_), Some(value_type)) = (
            &self.store,
            CollectionId::from_record(record.tag, &record.value),
            ValueType::from_record(record.tag, &record.value),
        ) else {
            return Ok(Some(record));
        };
        let tag = value_type.tag();
        if !detail.has_values() {
            return Ok(Some(Record { value: value_type.identifying_prefix(), tag, ..record }));
        }
        let reader = DumpReader::new(store)?.skip_unreadable_elements();
        let packed = reader.read_packed_value(record.tag, &record.value, MAX_VALUE_LENGTH);
        let unreadable = reader.take_read_errors().into_iter().try_for_each(on_unreadable);
        let packed = unreadable.and(packed.map_err(failure_from_dump_error));
        let packed =
            packed.map_err(|failure| failure.with_prefix(&format_key_for_message(&record.key)))?;
        Ok(packed.map(|value| Record { value, tag, ..record }))
    }
}

/// Converts an error from a [`DumpReader`] to a CLI failure.
pub fn failure_from_dump_error(error: io::Error) -> Failure {
    match error.downcast::<Error>() {
        Ok(error) => error.into(),
        Err(error) if error.kind() == ErrorKind::FileTooLarge => {
            let advice = "`export FILE.rdb` and `backup` write values of any length";
            Failure::new(Exit::Input, error.to_string()).with_hint_if_exit_code(Exit::Input, advice)
        }
        Err(error) => Failure::new(Exit::Corrupt, error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use aryavarth::Keyspace;

    use super::*;

    #[test]
    fn an_application_may_have_a_keyspace_of_this_name() {
        let store = KvStore::in_memory().unwrap();
        store.keyspace(ELEMENTS.name, Keyspace::ordered()).unwrap();
        let all = LargeCollectionReader::open(&store).unwrap();
        assert!(!all.is_elements_keyspace(ELEMENTS.name));
    }
}
