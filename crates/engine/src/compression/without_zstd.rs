//! A stub codec for builds without zstd. Its encoder and decoder cannot be constructed.

pub const IS_AVAILABLE: bool = false;

pub fn train<'a>(_samples: impl Iterator<Item = &'a [u8]>, _size: usize) -> Option<Vec<u8>> {
    None
}

pub enum Encoder {}

impl Encoder {
    pub fn new(_dictionary: &[u8]) -> Option<Encoder> {
        None
    }

    pub fn compress(&mut self, _value: &[u8]) -> Option<&[u8]> {
        match *self {}
    }
}

pub enum Decoder {}

impl Decoder {
    pub fn new(_dictionary: &[u8]) -> Option<Decoder> {
        None
    }

    pub fn decompress(&self, _compressed: &[u8], _length: usize) -> Option<Vec<u8>> {
        match *self {}
    }
}
