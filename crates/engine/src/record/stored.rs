//! A record as it is stored: its value may be compressed.
//!
//! With the flag COMPRESSED, the field `value length` has two parts:
//!
//! ```text
//!  16                  18                  20
//!  +-------------------+-------------------+
//!  | stored bytes u16  | plain bytes u16   |
//!  +-------------------+-------------------+
//! ```

use super::{Header, Malformed, Record};
use crate::compression::Dictionary;

/// Longest value that can be stored compressed, in bytes.
pub const MAX_COMPRESSED_VALUE: usize = u16::MAX as usize;

/// A record whose value is not yet decompressed. The type keeps such a value from reaching a user.
#[derive(Clone, Copy, Debug)]
pub struct Stored<'a>(pub(super) Record<'a>);

impl<'a> Stored<'a> {
    /// The record with its plain value, which is in `buffer` if it was compressed. `header` is that
    /// of the record, and `dictionary` returns that of its segment.
    ///
    /// # Errors
    /// [`Malformed::Compressed`].
    #[inline]
    pub fn plain<'d>(
        self,
        header: &Header,
        dictionary: impl FnOnce() -> Option<&'d Dictionary>,
        buffer: &'a mut Vec<u8>,
    ) -> Result<Record<'a>, Malformed> {
        if !header.is_compressed() {
            return Ok(self.0);
        }
        let value = dictionary().and_then(|it| it.decompress(self.0.value, header.value_length()));
        *buffer = value.ok_or(Malformed::Compressed)?;
        Ok(Record { value: buffer, ..self.0 })
    }

    /// The record with the stored bytes as its value.
    pub fn without_decompression(self) -> Record<'a> {
        self.0
    }
}
