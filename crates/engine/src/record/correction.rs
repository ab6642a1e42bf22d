//! Uses a record's checksum to locate and correct a single flipped bit.
//!
//! Flipping each bit changes a CRC-32C in a distinct way, and a two-bit error never looks like a
//! one-bit error. Other kinds of corruption can look like a one-bit error, with a probability of n
//! in 2³² for a record of n bits. Therefore, a successful correction does not prove that the
//! original data was recovered.

use super::{ChecksumSalt, HEADER_LENGTH, Header};

/// The CRC-32C polynomial in bit-reversed form.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Corrects a single-bit error in the record at the start of `bytes`. Returns its header and the
/// offset of the corrected byte, or `None` if no single bit flip makes the record valid.
pub fn correct_single_bit(
    bytes: &mut [u8],
    salt: ChecksumSalt,
    offset: u64,
) -> Option<(Header, usize)> {
    // Try every header bit individually, because an error there may change the record's length.
    let in_header = 0..8 * HEADER_LENGTH.min(bytes.len());
    locate(bytes, salt, offset).into_iter().chain(in_header).find_map(|bit| {
        bytes[bit / 8] ^= 1 << (bit % 8);
        let valid =
            Header::decode(bytes).ok().filter(|it| it.verify_record(bytes, salt, offset).is_ok());
        if valid.is_none() {
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        Some((valid?, bit / 8))
    })
}

/// Looks for a single flipped bit that would explain the checksum mismatch, and returns its index.
/// Only the bits that follow the record's header are considered.
fn locate(bytes: &[u8], salt: ChecksumSalt, offset: u64) -> Option<usize> {
    let header = Header::decode(bytes).ok()?;
    let record = bytes.get(..header.record_length() as usize)?;
    let difference = salt.checksum(offset, &record[4..]) ^ header.checksum;
    let mut effect = 1_u32;
    (8 * HEADER_LENGTH..8 * record.len()).rfind(|_| {
        effect = (effect >> 1) ^ ((effect & 1) * POLYNOMIAL);
        effect == difference
    })
}
