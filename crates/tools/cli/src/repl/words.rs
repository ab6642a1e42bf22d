//! Splits a line into arguments, following the quoting rules of `redis-cli`.
//!
//! ```text
//! SET k "two words\x00\n" 'it\'s'  ─▶  SET, k, two words<0><newline>, it's
//! ```
//!
//! Double quotes support the escapes `\n \r \t \b \a` and `\xHH`, and a backslash before any other
//! byte yields that byte. Single quotes support only `\'`. A closing quote must be the end of the
//! argument.

use aryavarth_resp::split_inline;

/// Splits `line` into arguments. Returns `None` if a quote is unclosed or is not followed by
/// whitespace.
pub fn split(line: &str) -> Option<Vec<Vec<u8>>> {
    split_bytes(line.as_bytes())
}

/// Splits a line that need not be valid UTF-8 into arguments.
pub fn split_bytes(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    split_inline(line, |word| words.push(word.to_vec())).ok()?;
    Some(words)
}

/// Returns the repeat count that precedes a command, as in `3 PING`.
pub fn repeat_count(words: &[Vec<u8>]) -> Option<i64> {
    let [number, _, ..] = words else { return None };
    str::from_utf8(number).ok()?.parse().ok()
}

/// Returns `bytes` as a double-quoted, escaped string.
pub fn quote_bytes(bytes: &[u8]) -> String {
    let mut text = String::new();
    append_quoted(bytes, &mut text);
    text
}

/// Appends `bytes` as a double-quoted, escaped string, as `redis-cli` does. [`split`] reverses the
/// encoding.
pub fn append_quoted(bytes: &[u8], text: &mut String) {
    text.push('"');
    for byte in bytes {
        match byte {
            b'\\' | b'"' => text.extend(['\\', char::from(*byte)]),
            b'\n' => text.push_str("\\n"),
            b'\r' => text.push_str("\\r"),
            b'\t' => text.push_str("\\t"),
            0x07 => text.push_str("\\a"),
            0x08 => text.push_str("\\b"),
            b' '..=b'~' => text.push(char::from(*byte)),
            other => text.push_str(&format!("\\x{other:02x}")),
        }
    }
    text.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<Vec<u8>> {
        split(line).unwrap()
    }

    #[test]
    fn words_stand_between_spaces() {
        assert_eq!(words("  set  k\tv "), [b"set", &b"k"[..], b"v"]);
        assert_eq!(words(""), Vec::<Vec<u8>>::new());
        assert_eq!(words("clé\\n"), ["clé\\n".as_bytes()]);
    }

    #[test]
    fn quotes_keep_words_together() {
        assert_eq!(words(r#""a b" 'c d' "" ''"#), [&b"a b"[..], b"c d", b"", b""]);
        assert_eq!(words(r#""\x00\xfF\n\r\t\a\b\"\\\q\xg""#), [b"\x00\xff\n\r\t\x07\x08\"\\qxg"]);
        assert_eq!(words(r"'it\'s \n'"), [b"it's \\n"]);
        assert_eq!(words(r#"ab"c d""#), [b"abc d"]);
    }

    #[test]
    fn quotes_must_be_closed_and_end_the_word() {
        for wrong in [r#"""#, r#""a"#, "'a", r#""a"b"#, "'a'b", r#""a\""#, r"'a\'", r#""\"#] {
            assert_eq!(split(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn what_is_quoted_is_read_back() {
        let every_byte: Vec<u8> = (0..=255).collect();
        let mut text = String::new();
        append_quoted(&every_byte, &mut text);
        assert_eq!(words(&text), [every_byte]);
        assert!(text.is_ascii());
    }
}
