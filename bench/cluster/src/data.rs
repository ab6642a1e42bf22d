//! Generates the keys and values of the benchmark.
//!
//! A key is `key:` followed by its zero-padded number, so that the initial fill and later random
//! requests use the same keys. Values are slices of a block of random bytes, which makes them
//! incompressible and cheap to generate.

use std::sync::Arc;

use fastrand::Rng;

/// Generates keys of a fixed size.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    pub size: usize,
}

impl Keys {
    pub fn key(self, number: u64) -> Vec<u8> {
        format!("key:{number:0width$}", width = self.size - 4).into_bytes()
    }
}

const BLOCK: usize = 1 << 16;

/// Generates random values of a fixed size.
#[derive(Clone, Debug)]
pub struct Values {
    block: Arc<[u8]>,
    size: usize,
}

impl Values {
    pub fn new(size: usize) -> Values {
        let mut block = vec![0; BLOCK + size];
        Rng::with_seed(0x5eed).fill(&mut block);
        Values { block: block.into(), size }
    }

    pub fn value(&self, random: &mut Rng) -> Vec<u8> {
        let start = random.usize(..BLOCK);
        self.block[start..start + self.size].to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_their_size_and_their_number() {
        assert_eq!(Keys { size: 16 }.key(42), b"key:000000000042");
        assert_eq!(Keys { size: 32 }.key(999_999_999_999).len(), 32);
    }

    #[test]
    fn values_have_their_size_and_differ() {
        let values = Values::new(128);
        let mut random = Rng::with_seed(7);
        let one = values.value(&mut random);
        let other = values.value(&mut random);
        assert_eq!((one.len(), other.len()), (128, 128));
        assert_ne!(one, other);
    }
}
