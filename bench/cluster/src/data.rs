//! Keys and values.
//!
//! A key is `key:` and its number, with zeros in front, so that a fill and a draw name the same keys. Values
//! are windows of a block of random bytes: they cannot be compressed, and cost nothing to make.

use std::sync::Arc;

use fastrand::Rng;

/// Makes keys of one size.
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

/// Makes values of one size.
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
