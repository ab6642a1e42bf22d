//! The CRC64 checksum used by RDB files and `DUMP` payloads.

use crc::{CRC_64_REDIS, Crc, Table};

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

pub(super) fn checksum(bytes: &[u8]) -> u64 {
    CRC.checksum(bytes)
}

/// Updates the running checksum `sum` with `bytes`.
pub(super) fn update_checksum(sum: u64, bytes: &[u8]) -> u64 {
    // Reverse the bits, because the library reflects its initial value and `sum` is already
    // reflected.
    let mut digest = CRC.digest_with_initial(sum.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_checksums() {
        assert_eq!(checksum(b""), 0);
        assert_eq!(checksum(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
    }

    #[test]
    fn a_checksum_can_be_extended_at_each_byte() {
        let bytes: Vec<u8> = (0..100).map(|place| (place * 37) as u8).collect();
        for length in 0..bytes.len() {
            let (first, rest) = bytes.split_at(length);
            assert_eq!(update_checksum(checksum(first), rest), checksum(&bytes));
        }
    }
}
