//! Finds large collections in a server's store whose records are inconsistent with each other.

use std::path::Path;

use aryavarth::{Keyspace, KvStore, StoreAccess};
use aryavarth_topology::ELEMENTS;
use aryavarth_types::elements::{CollectionInconsistency, find_inconsistency};
use aryavarth_types::types::{ValueType, is_root};
use serde_json::{Value, json};

use crate::commands::Context;
use crate::failure::Result;
use crate::json_encoding::format_key_for_message;

pub(super) const ADVICE: &str =
    "write these keys again, or delete them; a backup that was made later has the same fault";

/// A key whose large collection is internally inconsistent.
pub(super) struct InconsistentCollection {
    keyspace: String,
    key: Vec<u8>,
    value_type: &'static str,
    contradiction: CollectionInconsistency,
}

impl InconsistentCollection {
    pub fn to_text_line(&self) -> String {
        let InconsistentCollection { keyspace, key, value_type, contradiction } = self;
        format!(
            "{value_type} {} in keyspace {keyspace}: {contradiction}",
            format_key_for_message(key)
        )
    }

    pub fn to_json(&self) -> Value {
        let key = String::from_utf8_lossy(&self.key);
        json!({ "keyspace": self.keyspace, "key": key, "detail": self.contradiction })
    }
}

/// Checks the consistency of all large collections, without modifying the store. Its files must
/// already be known to be intact.
pub(super) fn find_inconsistent_collections(
    context: &Context,
    directory: &Path,
) -> Result<Vec<InconsistentCollection>> {
    let store =
        match KvStore::open_with(directory, context.read_options().access(StoreAccess::ReadOnly)) {
            // A store in the legacy KVS1 format has no collections to check.
            Err(aryavarth::Error::NotConverted { .. }) => return Ok(Vec::new()),
            opened => opened?,
        };
    let open = |it: &aryavarth::KeyspaceInfo| store.keyspace(&it.name, it.kind);
    let keyspaces = store.keyspaces().iter().map(open).collect::<aryavarth::Result<Vec<_>>>()?;
    let (elements, others): (Vec<Keyspace>, _) = keyspaces.into_iter().partition(|it| {
        it.number() == ELEMENTS.number && it.name().is_some_and(|name| name == ELEMENTS.name)
    });
    // Without the elements keyspace, no server has used this store. Its value tags are then
    // application-defined and must not be read as collection types.
    let Some(elements) = elements.first() else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    for keyspace in others {
        for record in keyspace.iter() {
            let record = record?;
            if is_root(record.tag)
                && let Some(value_type) = ValueType::from_record(record.tag, &record.value)
                && let Some(contradiction) =
                    find_inconsistency(elements, keyspace.number(), &record, store.reader().now())?
            {
                let keyspace = keyspace.name().unwrap_or_default();
                let value_type = value_type.name();
                found.push(InconsistentCollection {
                    keyspace,
                    key: record.key,
                    value_type,
                    contradiction,
                });
            }
        }
    }
    Ok(found)
}
