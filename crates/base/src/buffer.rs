//! Helpers for large byte buffers.

/// Resizes `buffer` to `length` bytes, and fills any new bytes with zeros.
///
/// `Vec::resize` is generic, so an unoptimised caller gets a copy that writes one byte at a time,
/// which takes most of the time of a test with large values. This crate is optimised in test builds.
pub fn resize_with_zeros(buffer: &mut Vec<u8>, length: usize) {
    buffer.resize(length, 0);
}
