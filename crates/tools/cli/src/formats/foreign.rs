//! Detects files that are not plain text from their first bytes, so that `import` does not store
//! them line by line by mistake.

/// A kind of file that `import` does not read as lines of text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NonTextFileKind {
    /// A Redis append-only file.
    AppendOnly,
    Compressed,
    /// JSON objects, which should be imported with the `jsonl` format.
    Json,
}

impl NonTextFileKind {
    /// Number of leading bytes needed to detect a file's kind.
    pub const DETECTION_LENGTH: usize = 16;

    /// Detects the kind of file from its first bytes. Returns `None` if it may be plain text.
    pub fn detect(first_bytes: &[u8]) -> Option<NonTextFileKind> {
        const COMPRESSED: [&[u8]; 5] =
            [b"PK\x03\x04", b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ\0", b"BZh91AY&SY"];
        if is_request(first_bytes) {
            Some(NonTextFileKind::AppendOnly)
        } else if COMPRESSED.iter().any(|magic| first_bytes.starts_with(magic)) {
            Some(NonTextFileKind::Compressed)
        } else {
            first_bytes.starts_with(b"{\"").then_some(NonTextFileKind::Json)
        }
    }
}

/// Returns whether the bytes begin like a RESP request, for example with `*3\r\n`.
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
        let cases: [(&[u8], Option<NonTextFileKind>); 9] = [
            (b"*2\r\n$6\r\nSELECT\r\n", Some(NonTextFileKind::AppendOnly)),
            (b"\x1f\x8b\x08\x00", Some(NonTextFileKind::Compressed)),
            (b"PK\x03\x04", Some(NonTextFileKind::Compressed)),
            (b"{\"cmd\":\"Set\"", Some(NonTextFileKind::Json)),
            (b"REDIS is fast", None),
            (b"* 3 eggs\r\n", None),
            (b"*\r\n", None),
            (b"{braces}", None),
            (b"", None),
        ];
        for (start, kind) in cases {
            assert_eq!(NonTextFileKind::detect(start), kind, "{}", start.escape_ascii());
        }
    }
}
