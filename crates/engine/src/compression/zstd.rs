//! The Zstandard codec (RFC 8878). A compressed value is stored as a single frame without the magic
//! number.

use std::cell::Cell;

use zstd_safe::{CCtx, CParameter, DCtx, DDict};

pub const IS_AVAILABLE: bool = true;

/// The zstd compression level. Higher levels are slower and gain nothing on short values.
const LEVEL: i32 = 1;
/// The magic number at the start of every zstd frame.
const MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

thread_local! {
    /// This thread's decompression context, which takes about 100 KiB and is created on first use.
    static CONTEXT: Cell<Option<DCtx<'static>>> = const { Cell::new(None) };
}

/// Trains a dictionary of at most `size` bytes. Returns `None` if there is not enough sample data.
pub fn train<'a>(samples: impl Iterator<Item = &'a [u8]>, size: usize) -> Option<Vec<u8>> {
    let samples: Vec<_> = samples.collect();
    let lengths: Vec<_> = samples.iter().map(|sample| sample.len()).collect();
    let mut dictionary = Vec::with_capacity(size);
    zstd_safe::train_from_buffer(&mut dictionary, &samples.concat(), &lengths).ok()?;
    Some(dictionary)
}

/// Compresses values with one dictionary.
pub struct Encoder {
    context: CCtx<'static>,
    frame: Vec<u8>,
}

impl Encoder {
    pub fn new(dictionary: &[u8]) -> Option<Encoder> {
        let mut context = CCtx::try_create()?;
        context.set_parameter(CParameter::CompressionLevel(LEVEL)).ok()?;
        // Omit the dictionary ID and content size, because the segment and the record header
        // already provide them.
        context.set_parameter(CParameter::DictIdFlag(false)).ok()?;
        context.set_parameter(CParameter::ContentSizeFlag(false)).ok()?;
        context.load_dictionary(dictionary).ok()?;
        Some(Encoder { context, frame: Vec::new() })
    }

    /// Compresses `value`. The result may be longer than the input.
    pub fn compress(&mut self, value: &[u8]) -> Option<&[u8]> {
        self.frame.clear();
        self.frame.reserve(zstd_safe::compress_bound(value.len()));
        self.context.compress2(&mut self.frame, value).ok()?;
        self.frame.strip_prefix(&MAGIC)
    }
}

/// Decompresses values with one dictionary, on any thread.
pub struct Decoder(DDict<'static>);

impl Decoder {
    pub fn new(dictionary: &[u8]) -> Option<Decoder> {
        DDict::try_create(dictionary).map(Decoder)
    }

    /// Decompresses a value. Returns `None` unless the result is exactly `expected_length` bytes
    /// long.
    pub fn decompress(&self, compressed: &[u8], expected_length: usize) -> Option<Vec<u8>> {
        // Prepending the magic number copies the data. This also keeps zstd from reading directly
        // from a memory mapping, whose contents turn into zeros if the device fails.
        let frame = [&MAGIC, compressed].concat();
        let mut context = CONTEXT.try_with(Cell::take).ok().flatten().unwrap_or_default();
        let mut value = Vec::with_capacity(expected_length);
        let written = context.decompress_using_ddict(&mut value, &frame, &self.0);
        let _ = CONTEXT.try_with(|kept| kept.set(Some(context)));
        (written == Ok(expected_length)).then_some(value)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DICTIONARY: &[u8] = b"some words that many values have in common";

    proptest! {
        #[test]
        fn only_the_right_length_gives_the_value(value in prop::collection::vec(0..4_u8, 1..3000)) {
            let mut encoder = Encoder::new(DICTIONARY).unwrap();
            let decoder = Decoder::new(DICTIONARY).unwrap();
            let compressed = encoder.compress(&value).unwrap();
            prop_assert_eq!(decoder.decompress(compressed, value.len() - 1), None);
            prop_assert_eq!(decoder.decompress(compressed, value.len() + 1), None);
            prop_assert_eq!(decoder.decompress(compressed, value.len()), Some(value));
        }

        #[test]
        fn arbitrary_input_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Decoder::new(&bytes).and_then(|decoder| decoder.decompress(&bytes, 100));
        }
    }
}
