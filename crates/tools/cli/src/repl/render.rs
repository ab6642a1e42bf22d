//! Formats replies for a terminal: numbered, nested, and without control characters.

use aryavarth_resp::Value;

use super::words::append_quoted;

/// Commands that reply with preformatted multi-line text, which is printed without quoting.
const PLAIN: [&[&str]; 10] = [
    &["info"],
    &["lolwut"],
    &["client", "list"],
    &["client", "info"],
    &["cluster", "info"],
    &["cluster", "nodes"],
    &["memory", "doctor"],
    &["latency", "doctor"],
    &["latency", "graph"],
    &["debug", "htstats"],
];

/// Formats a reply in human-readable form, ending with a newline.
pub fn format_for_terminal(value: &Value) -> String {
    let mut text = String::new();
    formatted(value, "", &mut text);
    text
}

/// Escapes control characters, which a reply could use to manipulate the terminal or inject input.
/// Line breaks and tabs are preserved.
pub fn escape_control_chars(bytes: &[u8]) -> Vec<u8> {
    let mut shown = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        escape(chunk.valid(), &mut shown);
        chunk.invalid().iter().for_each(|byte| shown.push_str(&format!("\\x{byte:02x}")));
    }
    shown.into_bytes()
}

fn escape(text: &str, shown: &mut String) {
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        let is_line_end = character == '\r' && characters.peek() == Some(&'\n');
        if !character.is_control() || matches!(character, '\n' | '\t') || is_line_end {
            shown.push(character);
        } else {
            shown.push_str(&format!("\\x{:02x}", u32::from(character)));
        }
    }
}

/// Returns whether the command replies with preformatted text, as `INFO` does.
pub fn has_plain_text_reply(words: &[Vec<u8>]) -> bool {
    PLAIN.iter().any(|names| {
        words.len() >= names.len()
            && names
                .iter()
                .zip(words)
                .all(|(name, word)| word.eq_ignore_ascii_case(name.as_bytes()))
    })
}

/// Appends a value. Each line after the first begins with `prefix`.
fn formatted(value: &Value, prefix: &str, text: &mut String) {
    match value {
        Value::Null => text.push_str("(nil)\n"),
        Value::Simple(line) | Value::Verbatim { text: line, .. } | Value::BigNumber(line) => {
            escape(line, text);
            text.push('\n');
        }
        Value::Integer(number) => text.push_str(&format!("(integer) {number}\n")),
        Value::Double(number) => text.push_str(&format!("(double) {number}\n")),
        Value::Boolean(truth) => text.push_str(&format!("({truth})\n")),
        Value::Bulk(bytes) => {
            append_quoted(bytes, text);
            text.push('\n');
        }
        Value::Error(error) => {
            text.push_str("(error) ");
            escape(&error.to_string(), text);
            text.push('\n');
        }
        Value::Array(values) => list(values.iter(), CollectionStyle::ARRAY, prefix, text),
        Value::Set(values) => list(values.iter(), CollectionStyle::SET, prefix, text),
        Value::Map(pairs) => map(pairs, prefix, text),
        Value::Attribute { data, attributes } => {
            map(attributes, prefix, text);
            text.push_str(prefix);
            formatted(data, prefix, text);
        }
        Value::Push { kind, data } => {
            let kind = Value::Bulk(kind.clone().into_bytes());
            list(std::iter::once(&kind).chain(data), CollectionStyle::PUSH, prefix, text);
        }
    }
}

/// How one kind of collection is displayed: the character after each element number, and the text
/// for an empty collection.
#[derive(Clone, Copy)]
struct CollectionStyle {
    separator: char,
    empty: &'static str,
}

impl CollectionStyle {
    const ARRAY: CollectionStyle = CollectionStyle { separator: ')', empty: "(empty array)\n" };
    const SET: CollectionStyle = CollectionStyle { separator: '~', empty: "(empty set)\n" };
    const PUSH: CollectionStyle = CollectionStyle { separator: ')', empty: "(empty push)\n" };
    const MAP: CollectionStyle = CollectionStyle { separator: '#', empty: "(empty hash)\n" };
}

fn list<'a>(
    values: impl Iterator<Item = &'a Value> + Clone,
    look: CollectionStyle,
    prefix: &str,
    text: &mut String,
) {
    let (width, inner) = indentation(values.clone().count(), prefix);
    if values.clone().next().is_none() {
        return text.push_str(look.empty);
    }
    for (index, value) in values.enumerate() {
        number(index, width, look, prefix, text);
        formatted(value, &inner, text);
    }
}

fn map(pairs: &[(Value, Value)], prefix: &str, text: &mut String) {
    let (width, inner) = indentation(pairs.len(), prefix);
    if pairs.is_empty() {
        return text.push_str(CollectionStyle::MAP.empty);
    }
    for (index, (key, value)) in pairs.iter().enumerate() {
        number(index, width, CollectionStyle::MAP, prefix, text);
        formatted(key, &inner, text);
        text.pop();
        text.push_str(" => ");
        if is_numbered(value) {
            text.push('\n');
            text.push_str(&inner);
        }
        formatted(value, &inner, text);
    }
}

/// Returns whether a value is printed as a numbered list.
fn is_numbered(value: &Value) -> bool {
    match value {
        Value::Array(values) | Value::Set(values) => !values.is_empty(),
        Value::Map(pairs) => !pairs.is_empty(),
        _ => false,
    }
}

/// Returns the width needed for element numbers, and the indentation for nested lines.
fn indentation(length: usize, prefix: &str) -> (usize, String) {
    let width = length.to_string().len();
    (width, format!("{prefix}{}", " ".repeat(width + 2)))
}

fn number(index: usize, width: usize, look: CollectionStyle, prefix: &str, text: &mut String) {
    // The first element needs no indentation, because it continues the line of the enclosing
    // element.
    let prefix = if index == 0 { "" } else { prefix };
    text.push_str(&format!("{prefix}{:width$}{} ", index + 1, look.separator));
}

#[cfg(test)]
mod tests {
    use aryavarth_resp::ReplyDecoder;

    use super::*;
    use crate::remote::CliFlavor;
    use crate::repl::ReplyFormat;

    fn shown(protocol: &str, form: ReplyFormat) -> String {
        let decoded = ReplyDecoder::default().decode(&mut protocol.as_bytes());
        let value = decoded.unwrap().unwrap();
        String::from_utf8(form.format_reply(&value, &[b"x".to_vec()], CliFlavor::Aryavarth))
            .unwrap()
    }

    #[test]
    fn scalars_look_as_in_redis_cli() {
        for (protocol, text) in [
            ("+PONG\r\n", "PONG\n"),
            ("+OK\r\n", "OK\n"),
            (":-5\r\n", "(integer) -5\n"),
            ("$-1\r\n", "(nil)\n"),
            ("_\r\n", "(nil)\n"),
            ("$4\r\na\"\0\n\r\n", "\"a\\\"\\x00\\n\"\n"),
            ("-ERR no such thing\r\n", "(error) ERR no such thing\n"),
            ("-NOAUTH\r\n", "(error) NOAUTH\n"),
            (",1.5\r\n", "(double) 1.5\n"),
            ("#t\r\n", "(true)\n"),
            ("#f\r\n", "(false)\n"),
            ("(123456789012345678901234567890\r\n", "123456789012345678901234567890\n"),
            ("=8\r\ntxt:text\r\n", "text\n"),
            ("*0\r\n", "(empty array)\n"),
            ("%0\r\n", "(empty hash)\n"),
            ("~0\r\n", "(empty set)\n"),
        ] {
            assert_eq!(shown(protocol, ReplyFormat::Formatted), text, "{protocol}");
        }
    }

    #[test]
    fn collections_are_numbered_and_nested() {
        let nested = "*3\r\n:1\r\n*2\r\n$1\r\na\r\n*1\r\n$1\r\nb\r\n$-1\r\n";
        let text = "1) (integer) 1\n2) 1) \"a\"\n   2) 1) \"b\"\n3) (nil)\n";
        assert_eq!(shown(nested, ReplyFormat::Formatted), text);
        let ten = format!("*10\r\n{}", ":7\r\n".repeat(10));
        assert!(shown(&ten, ReplyFormat::Formatted).starts_with(" 1) (integer) 7\n 2) "));
        let map = "%2\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n*2\r\n:1\r\n:2\r\n";
        let text = "1# \"a\" => (integer) 1\n2# \"b\" => \n   1) (integer) 1\n   2) (integer) 2\n";
        assert_eq!(shown(map, ReplyFormat::Formatted), text);
        assert_eq!(shown("~1\r\n$1\r\na\r\n", ReplyFormat::Formatted), "1~ \"a\"\n");
        let push = ">3\r\n+message\r\n$1\r\nc\r\n$2\r\nhi\r\n";
        assert_eq!(shown(push, ReplyFormat::Formatted), "1) \"message\"\n2) \"c\"\n3) \"hi\"\n");
    }

    #[test]
    fn raw_output_is_unformatted() {
        assert_eq!(shown("*2\r\n$1\r\na\r\n:1\r\n", ReplyFormat::raw()), "a\n1\n");
        assert_eq!(shown("$-1\r\n", ReplyFormat::raw()), "\n");
        assert_eq!(shown("%1\r\n$1\r\na\r\n:1\r\n", ReplyFormat::raw()), "a 1\n");
    }

    #[test]
    fn json_is_one_line() {
        let all = "*5\r\n:1\r\n$1\r\na\r\n%1\r\n$1\r\nk\r\n#t\r\n_\r\n-ERR x\r\n";
        assert_eq!(
            shown(all, ReplyFormat::Json),
            "[1,\"a\",{\"k\":true},null,{\"error\":\"ERR x\"}]\n"
        );
        let value = Value::Bulk(vec![0xff]);
        assert_eq!(
            ReplyFormat::Json.format_reply(&value, &[], CliFlavor::Aryavarth),
            b"{\"base64\":\"/w==\"}\n"
        );
    }

    #[test]
    fn control_characters_do_not_reach_a_terminal() {
        assert_eq!(shown("+a\x1b[2Jb\r\n", ReplyFormat::Formatted), "a\\x1b[2Jb\n");
        assert_eq!(shown("-ERR \u{9b}2J\r\n", ReplyFormat::Formatted), "(error) ERR \\x9b2J\n");
        assert_eq!(escape_control_chars(b"a\r\nb\tc\rd\x07\xff\n"), b"a\r\nb\tc\\x0dd\\x07\\xff\n");
        let value = Value::Bulk(b"id=1 name=\x1b]0;x\x07".to_vec());
        let words = [b"CLIENT".to_vec(), b"LIST".to_vec()];
        assert_eq!(
            ReplyFormat::Formatted.format_reply(&value, &words, CliFlavor::Aryavarth),
            b"id=1 name=\\x1b]0;x\\x07\n"
        );
    }

    #[test]
    fn texts_made_to_be_read_are_not_quoted() {
        let value = Value::Bulk(b"# Server\r\nversion:1\r\n".to_vec());
        let words = [b"INFO".to_vec(), b"server".to_vec()];
        assert_eq!(
            ReplyFormat::Formatted.format_reply(&value, &words, CliFlavor::Aryavarth),
            b"# Server\r\nversion:1\n"
        );
    }
}
