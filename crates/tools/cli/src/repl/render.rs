//! Formats replies for a terminal: numbered, nested, and without control characters.

use aryavarth_resp::Value;

use super::words::quote;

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
pub fn for_people(value: &Value) -> String {
    let mut text = String::new();
    formatted(value, "", &mut text);
    text
}

/// Escapes control characters, which a reply could use to manipulate the terminal or inject input.
/// Line breaks and tabs are preserved.
pub fn printable(bytes: &[u8]) -> Vec<u8> {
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
pub fn is_plain(words: &[Vec<u8>]) -> bool {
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
            quote(bytes, text);
            text.push('\n');
        }
        Value::Error(error) => {
            text.push_str("(error) ");
            escape(&error.to_string(), text);
            text.push('\n');
        }
        Value::Array(values) => list(values.iter(), Look::ARRAY, prefix, text),
        Value::Set(values) => list(values.iter(), Look::SET, prefix, text),
        Value::Map(pairs) => map(pairs, prefix, text),
        Value::Attribute { data, attributes } => {
            map(attributes, prefix, text);
            text.push_str(prefix);
            formatted(data, prefix, text);
        }
        Value::Push { kind, data } => {
            let kind = Value::Bulk(kind.clone().into_bytes());
            list(std::iter::once(&kind).chain(data), Look::PUSH, prefix, text);
        }
    }
}

/// How one kind of collection is displayed: the character after each element number, and the text
/// for an empty collection.
#[derive(Clone, Copy)]
struct Look {
    separator: char,
    empty: &'static str,
}

impl Look {
    const ARRAY: Look = Look { separator: ')', empty: "(empty array)\n" };
    const SET: Look = Look { separator: '~', empty: "(empty set)\n" };
    const PUSH: Look = Look { separator: ')', empty: "(empty push)\n" };
    const MAP: Look = Look { separator: '#', empty: "(empty hash)\n" };
}

fn list<'a>(
    values: impl Iterator<Item = &'a Value> + Clone,
    look: Look,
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
        return text.push_str(Look::MAP.empty);
    }
    for (index, (key, value)) in pairs.iter().enumerate() {
        number(index, width, Look::MAP, prefix, text);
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

fn number(index: usize, width: usize, look: Look, prefix: &str, text: &mut String) {
    // The first element needs no indentation, because it continues the line of the enclosing
    // element.
    let prefix = if index == 0 { "" } else { prefix };
    text.push_str(&format!("{prefix}{:width$}{} ", index + 1, look.separator));
}

#[cfg(test)]
mod tests {
    use aryavarth_resp::ReplyDecoder;

    use super::*;
    use crate::remote::Dialect;
    use crate::repl::Form;

    fn shown(protocol: &str, form: Form) -> String {
        let decoded = ReplyDecoder::default().decode(&mut protocol.as_bytes());
        let value = decoded.unwrap().unwrap();
        String::from_utf8(form.show(&value, &[b"x".to_vec()], Dialect::Aryavarth)).unwrap()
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
            assert_eq!(shown(protocol, Form::Formatted), text, "{protocol}");
        }
    }

    #[test]
    fn collections_are_numbered_and_nested() {
        let nested = "*3\r\n:1\r\n*2\r\n$1\r\na\r\n*1\r\n$1\r\nb\r\n$-1\r\n";
        let text = "1) (integer) 1\n2) 1) \"a\"\n   2) 1) \"b\"\n3) (nil)\n";
        assert_eq!(shown(nested, Form::Formatted), text);
        let ten = format!("*10\r\n{}", ":7\r\n".repeat(10));
        assert!(shown(&ten, Form::Formatted).starts_with(" 1) (integer) 7\n 2) "));
        let map = "%2\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n*2\r\n:1\r\n:2\r\n";
        let text = "1# \"a\" => (integer) 1\n2# \"b\" => \n   1) (integer) 1\n   2) (integer) 2\n";
        assert_eq!(shown(map, Form::Formatted), text);
        assert_eq!(shown("~1\r\n$1\r\na\r\n", Form::Formatted), "1~ \"a\"\n");
        let push = ">3\r\n+message\r\n$1\r\nc\r\n$2\r\nhi\r\n";
        assert_eq!(shown(push, Form::Formatted), "1) \"message\"\n2) \"c\"\n3) \"hi\"\n");
    }

    #[test]
    fn raw_is_what_came() {
        assert_eq!(shown("*2\r\n$1\r\na\r\n:1\r\n", Form::raw()), "a\n1\n");
        assert_eq!(shown("$-1\r\n", Form::raw()), "\n");
        assert_eq!(shown("%1\r\n$1\r\na\r\n:1\r\n", Form::raw()), "a 1\n");
    }

    #[test]
    fn json_is_one_line() {
        let all = "*5\r\n:1\r\n$1\r\na\r\n%1\r\n$1\r\nk\r\n#t\r\n_\r\n-ERR x\r\n";
        assert_eq!(shown(all, Form::Json), "[1,\"a\",{\"k\":true},null,{\"error\":\"ERR x\"}]\n");
        let value = Value::Bulk(vec![0xff]);
        assert_eq!(Form::Json.show(&value, &[], Dialect::Aryavarth), b"{\"base64\":\"/w==\"}\n");
    }

    #[test]
    fn control_characters_do_not_reach_a_terminal() {
        assert_eq!(shown("+a\x1b[2Jb\r\n", Form::Formatted), "a\\x1b[2Jb\n");
        assert_eq!(shown("-ERR \u{9b}2J\r\n", Form::Formatted), "(error) ERR \\x9b2J\n");
        assert_eq!(printable(b"a\r\nb\tc\rd\x07\xff\n"), b"a\r\nb\tc\\x0dd\\x07\\xff\n");
        let value = Value::Bulk(b"id=1 name=\x1b]0;x\x07".to_vec());
        let words = [b"CLIENT".to_vec(), b"LIST".to_vec()];
        assert_eq!(
            Form::Formatted.show(&value, &words, Dialect::Aryavarth),
            b"id=1 name=\\x1b]0;x\\x07\n"
        );
    }

    #[test]
    fn texts_made_to_be_read_are_not_quoted() {
        let value = Value::Bulk(b"# Server\r\nversion:1\r\n".to_vec());
        let words = [b"INFO".to_vec(), b"server".to_vec()];
        assert_eq!(
            Form::Formatted.show(&value, &words, Dialect::Aryavarth),
            b"# Server\r\nversion:1\n"
        );
    }
}
