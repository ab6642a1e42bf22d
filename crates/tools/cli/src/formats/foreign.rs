//! Recognises files without records by their first bytes. As plain text, they would be stored line
//! by line.

/// A kind of file that `import` does not read as lines of text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Foreign {
    /// An append-only file of Redis.
    AppendOnly,
    Compressed,
    /// JSON objects, which have a format of their own.
    Json,
}

impl Foreign {
    /// Number of bytes that are sufficient to recognise a file.
    pub const START: usize = 16;

    /// The kind of a file that begins with `start`. `None` if it may be text.
    pub fn of(start: &[u8]) -> Option<Foreign> {
        const COMPRESSED: [&[u8]; 5] =
            [b"PK\x03\x04", b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ\0", b"BZh91AY&SY"];
        if is_request(start) {
            Some(Foreign::AppendOnly)
        } else if COMPRESSED.iter().any(|magic| start.starts_with(magic)) {
            Some(Foreign::Compressed)
        } else {
            start.starts_with(b"{\"").then_some(Foreign::Json)
        }
    }
}

/// Whether the bytes begin with a request of the Redis protocol: `*3\r\n`.
fn is_request(start: &[u8]) -> bool {
    let Some(rest) = start.strip_prefix(b"*") else { return false };
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    digits > 0 && rest[digits..].starts_with(b"\r\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_recognised_by_their_first_bytes() {
        let cases: [(&[u8], Option<Foreign>); 9] = [
            (b"*2\r\n$6\r\nSELECT\r\n", Some(Foreign::AppendOnly)),
            (b"\x1f\x8b\x08\x00", Some(Foreign::Compressed)),
            (b"PK\x03\x04", Some(Foreign::Compressed)),
            (b"{\"cmd\":\"Set\"", Some(Foreign::Json)),
            (b"REDIS is fast", None),
            (b"* 3 eggs\r\n", None),
            (b"*\r\n", None),
            (b"{braces}", None),
            (b"", None),
        ];
        for (start, kind) in cases {
            assert_eq!(Foreign::of(start), kind, "{}", start.escape_ascii());
        }
    }
}
