//! Finds a single flipped bit of a record by its checksum.
//!
//! Each bit changes a CRC-32C in a way of its own, and two flipped bits never look like one. Other
//! corruption does by chance: for a record of n bits, n times in 2³². So a correction is no proof.

use super::{HEADER_LENGTH, Header, Salt};

/// That of CRC-32C, with the lowest bit first.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Corrects the record at the start of `bytes`. Returns its header and the position of the changed
/// byte, or `None` if no single bit makes it valid.
pub fn correct(bytes: &mut [u8], salt: Salt, offset: u64) -> Option<(Header, usize)> {
    // A bit of the header may change the length, so each one is tried.
    let in_header = 0..8 * HEADER_LENGTH.min(bytes.len());
    locate(bytes, salt, offset).into_iter().chain(in_header).find_map(|bit| {
        bytes[bit / 8] ^= 1 << (bit % 8);
        let valid = Header::decode(bytes).ok().filter(|it| it.check(bytes, salt, offset).is_ok());
        if valid.is_none() {
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        Some((valid?, bit / 8))
    })
}

/// The bit after the header that explains the difference of the checksums.
fn locate(bytes: &[u8], salt: Salt, offset: u64) -> Option<usize> {
    let header = Header::decode(bytes).ok()?;
    let record = bytes.get(..header.record_length() as usize)?;
    let difference = salt.checksum(offset, &record[4..]) ^ header.checksum;
    let mut effect = 1_u32;
    (8 * HEADER_LENGTH..8 * record.len()).rfind(|_| {
        effect = (effect >> 1) ^ ((effect & 1) * POLYNOMIAL);
        effect == difference
    })
}
