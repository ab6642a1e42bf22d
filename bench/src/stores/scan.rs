//! Types and helpers for range scans, shared by all store adapters.

use std::error::Error;
use std::ops::Deref;

use crate::Result;

/// The order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From smaller to greater keys.
    Ascending,
    /// From greater to smaller keys.
    Descending,
}

/// Receives the key and the value of each entry. The scan ends when it returns false.
pub type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;

/// A key that sorts before all benchmark keys. It is not empty, because LMDB cannot seek to an
/// empty key.
pub const MIN_KEY: &[u8] = &[0];

/// Passes entries to `visit` until it returns false.
pub fn visit_all<K, V, E>(
    entries: impl Iterator<Item = Result<(K, V), E>>,
    visit: Visitor<'_>,
) -> Result<()>
where
    K: Deref<Target = [u8]>,
    V: Deref<Target = [u8]>,
    E: Error + Send + Sync + 'static,
{
    for entry in entries {
        let (key, value) = entry?;
        if !visit(&key, &value) {
            break;
        }
    }
    Ok(())
}
