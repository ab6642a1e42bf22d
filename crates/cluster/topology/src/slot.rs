//! Hash slots, the 16384 partitions into which Redis Cluster divides the key space.
//!
//! ```text
//!  user:1000            ─▶ the whole key      ┐
//!  {user:1000}.follows  ─▶ user:1000, the tag ┴▶ CRC-16/XMODEM ─▶ mod 16384 ─▶ slot
//! ```
//!
//! # Invariants
//! - A [`Slot`] is always less than [`Slot::COUNT`].
//! - Keys with the same hash tag map to the same slot, as in Redis.

use std::fmt;

use crc::{CRC_16_XMODEM, Crc, Table};

/// The CRC-16 used for slot hashing. It uses 16 lookup tables for speed, because an argument can be
/// megabytes long.
static CRC: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(u16);

impl Slot {
    pub const COUNT: u16 = 16384;

    pub fn new(number: u16) -> Option<Slot> {
        (number < Slot::COUNT).then_some(Slot(number))
    }

    pub fn for_key(key: &[u8]) -> Slot {
        Slot(CRC.checksum(hash_tag(key)) % Slot::COUNT)
    }

    pub fn number(self) -> u16 {
        self.0
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Returns the part of a key that is hashed: the text between the first `{` and the next `}`, or
/// the whole key if there is no such text.
pub fn hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = key.iter().position(|&byte| byte == b'{') else { return key };
    let rest = &key[open + 1..];
    match rest.iter().position(|&byte| byte == b'}') {
        Some(length) if length > 0 => &rest[..length],
        _ => key,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_check_value_of_the_checksum() {
        assert_eq!(CRC.checksum(b"123456789"), 0x31C3);
        assert_eq!(Slot::for_key(b"123456789"), Slot(12739));
    }

    /// The expected slots are what Redis returns for `CLUSTER KEYSLOT`.
    #[test]
    fn slots_of_redis() {
        for (key, slot) in [
            ("", 0),
            ("foo", 12182),
            ("bar", 5061),
            ("hello", 866),
            ("{user1000}.following", 3443),
            ("{user1000}.followers", 3443),
            ("user1000", 3443),
            ("foo{}{bar}", 8363),
            ("foo{{bar}}zap", 4015),
            ("foo{bar}{zap}", 5061),
            ("{", 4092),
            ("{}", 15257),
        ] {
            assert_eq!(Slot::for_key(key.as_bytes()), Slot(slot), "{key:?}");
        }
    }

    #[test]
    fn what_is_hashed() {
        for (key, hashed) in [
            ("", ""),
            ("plain", "plain"),
            ("{tag}", "tag"),
            ("a{tag}b", "tag"),
            ("a{tag", "a{tag"),
            ("a}tag{", "a}tag{"),
            ("a}{tag}", "tag"),
            ("foo{}{bar}", "foo{}{bar}"),
            ("foo{{bar}}zap", "{bar"),
            ("foo{bar}{zap}", "bar"),
        ] {
            assert_eq!(hash_tag(key.as_bytes()), hashed.as_bytes(), "{key:?}");
        }
    }

    #[test]
    fn numbers_end_at_the_count() {
        assert_eq!(Slot::new(16383).map(Slot::number), Some(16383));
        assert_eq!(Slot::new(16384), None);
    }

    proptest! {
        #[test]
        fn keys_with_one_tag_share_a_slot(
            tag in "[^{}]{1,8}", before in "[^{}]{0,8}", after in "\\PC{0,8}",
        ) {
            let key = format!("{before}{{{tag}}}{after}");
            prop_assert_eq!(Slot::for_key(key.as_bytes()), Slot::for_key(tag.as_bytes()));
        }
    }
}
