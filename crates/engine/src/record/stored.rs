//! Records in their stored form, in which the value may be compressed.
//!
//! If the COMPRESSED flag is set, the `value length` field holds both the compressed and the
//! uncompressed length:
//!
//! ```text
//!  16                  18                  20
//!  +-------------------+-------------------+
//!  | stored bytes u16  | plain bytes u16   |
//!  +-------------------+-------------------+
//! ```

use super::{Header, Record, RecordDecodeError};
use crate::compression::Dictionary;

/// Longest value that can be stored compressed, in bytes.
pub const MAX_COMPRESSED_VALUE: usize = u16::MAX as usize;

/// A record whose value may still be compressed. The wrapper prevents compressed bytes from
/// accidentally being returned to a user.
#[derive(Clone, Copy, Debug)]
pub struct StoredRecord<'a>(pub(super) Record<'a>);

impl<'a> StoredRecord<'a> {
    /// Returns the record with its uncompressed value, decompressing into `buffer` if necessary.
    /// `header` must be this record's header, and `dictionary` must return its segment's
    /// dictionary.
    ///
    /// # Errors
    /// Returns [`RecordDecodeError::Compressed`] if the value cannot be decompressed.
    #[inline]
    pub fn decompress<'d>(
        self,
        header: &Header,
        dictionary: impl FnOnce() -> Option<&'d Dictionary>,
        buffer: &'a mut Vec<u8>,
    ) -> Result<Record<'a>, RecordDecodeError> {
        if !header.is_compressed() {
            return Ok(self.0);
        }
        let value = dictionary().and_then(|it| it.decompress(self.0.value, header.value_length()));
        *buffer = value.ok_or(RecordDecodeError::Compressed)?;
        Ok(Record { value: buffer, ..self.0 })
    }

    /// Returns the record with its value exactly as stored, which may be compressed.
    pub fn into_raw_record(self) -> Record<'a> {
        self.0
    }
}
