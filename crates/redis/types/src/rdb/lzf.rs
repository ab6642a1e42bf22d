//! Decompresses LZF, the format of liblzf by Marc Lehmann.
//!
//! ```text
//!  000nnnnn                     n + 1 bytes follow, which are not compressed
//!  nnnooooo oooooooo            copies n + 2 bytes from o + 1 bytes before; n is 1 to 6
//!  111ooooo nnnnnnnn oooooooo   copies n + 9 bytes from o + 1 bytes before, which may overlap
//! ```

/// The maximum LZF expansion factor: three compressed bytes can produce 264 bytes of output.
const MAX_EXPANSION: usize = 88;

/// Returns an upper bound on the decompressed length of `packed`.
pub(super) fn max_decompressed_length(packed: &[u8]) -> usize {
    packed.len().saturating_mul(MAX_EXPANSION)
}

/// Decompresses `compressed`. Returns `None` if it is malformed or the output would exceed
/// `max_length` bytes.
pub(super) fn decompress(compressed: &[u8], max_length: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(max_length.min(self::max_decompressed_length(compressed)));
    let mut rest = compressed;
    while let Some((control, behind)) = rest.split_first() {
        rest = match control >> 5 {
            0 => {
                let (literal, behind) = behind.split_at_checked(usize::from(*control) + 1)?;
                has_room(&out, literal.len(), max_length)?;
                out.extend_from_slice(literal);
                behind
            }
            short => {
                let (length, behind) = match short {
                    7 => behind
                        .split_first()
                        .map(|(more, behind)| (usize::from(*more) + 9, behind))?,
                    _ => (usize::from(short) + 2, behind),
                };
                let (low, behind) = behind.split_first()?;
                let back = (usize::from(control & 0x1f) << 8 | usize::from(*low)) + 1;
                has_room(&out, length, max_length)?;
                repeat(&mut out, back, length)?;
                behind
            }
        };
    }
    Some(out)
}

fn has_room(out: &[u8], more: usize, longest: usize) -> Option<()> {
    (more <= longest - out.len()).then_some(())
}

/// Expands an LZF back-reference by appending `length` bytes of earlier output. `back` is their
/// distance from the end of the output.
fn repeat(out: &mut Vec<u8>, back: usize, length: usize) -> Option<()> {
    let start = out.len().checked_sub(back)?;
    let mut left = length;
    while left > 0 {
        let part = left.min(out.len() - start);
        out.extend_from_within(start..start + part);
        left -= part;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unpacking() {
        assert_eq!(decompress(b"", 9).unwrap(), b"");
        assert_eq!(decompress(b"\x02abc", 9).unwrap(), b"abc");
        assert_eq!(decompress(b"\x02abc\x20\x02", 9).unwrap(), b"abcabc");
        assert_eq!(decompress(b"\x00a\xe0\x03\x00", 13).unwrap(), b"aaaaaaaaaaaaa");
        assert_eq!(decompress(b"\x01ab\x60\x01\x00c", 9).unwrap(), b"abababac"[..].to_vec());
    }

    #[test]
    fn invalid_input_is_rejected() {
        for packed in
            [&b"\x02ab"[..], b"\x20", b"\x20\x00", b"\x00a\x20\x01", b"\xe0", b"\x00a\xe0\x01"]
        {
            assert_eq!(decompress(packed, 99), None, "{}", packed.escape_ascii());
        }
        assert_eq!(decompress(b"\x02abc", 2), None);
        assert_eq!(decompress(b"\x00a\xe0\xff\x00", 264), None);
    }
}
