//! Tests the encoding and parsing of requests and replies, including fragmented, invalid and random
//! input.

use std::sync::atomic::{AtomicUsize, Ordering};

use proptest::prelude::*;

use super::*;

const LIMITS: Limits =
    Limits { arguments: 1000, bulk: 1 << 20, inline: 1 << 10, caller: LoginStatus::Known };

type Words = Vec<Vec<u8>>;

/// Parses `bytes` as a single chunk. Returns the requests, and either the number of bytes consumed
/// or the error.
fn whole(bytes: &[u8], limits: &Limits) -> (Vec<Words>, Result<usize, ProtocolError>) {
    let mut decoder = Decoder::default();
    let mut found = Vec::new();
    let mut used = 0;
    loop {
        match decoder.decode(&bytes[used..], limits) {
            Ok(DecodeOutcome::Request(length)) => {
                let args = decoder.args(&bytes[used..used + length]);
                found.push(args.iter().map(<[u8]>::to_vec).collect());
                used += length;
            }
            Ok(DecodeOutcome::Incomplete) => return (found, Ok(used)),
            Err(error) => return (found, Err(error)),
        }
    }
}

/// Parses `bytes` through [`RequestLookahead`], feeding it chunks of the given lengths.
fn in_pieces(
    bytes: &[u8],
    pieces: &[usize],
    most: usize,
    limits: &Limits,
) -> (Vec<Words>, Result<usize, ProtocolError>) {
    let mut decoder = Decoder::default();
    let mut ahead = RequestLookahead::default();
    let mut found = Vec::new();
    let mut used = 0;
    let mut shown = 0;
    let mut pieces = pieces.iter().copied().cycle();
    while shown < bytes.len() {
        shown = (shown + pieces.next().unwrap_or(1).max(1)).min(bytes.len());
        loop {
            let rest = &bytes[used..shown];
            let filled = ahead.parse_requests(&mut decoder, rest, limits, most);
            let count = ahead.len();
            for number in 0..count {
                let args = ahead.args(number, rest);
                found.push(args.iter().map(<[u8]>::to_vec).collect());
            }
            used += (0..count).map(|number| ahead.request_length(number)).sum::<usize>();
            match filled {
                Err(error) => return (found, Err(error)),
                Ok(()) if count < most => break,
                Ok(()) => {}
            }
        }
    }
    (found, Ok(used))
}

fn refusal(bytes: &[u8]) -> String {
    whole(bytes, &LIMITS).1.expect_err("it is refused").to_string()
}

#[test]
fn requests_of_both_kinds_are_understood() {
    let bytes = b"*2\r\n$3\r\nGET\r\n$4\r\nna\r\n\r\n*0\r\n\r\nSET \"a b\" '\\'' \"\\x00\\n\" \"\"\r\n*-1\r\nPING\n";
    let (found, used) = whole(bytes, &LIMITS);
    let words = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect::<Words>();
    assert_eq!(
        found,
        [
            words(&[b"GET", b"na\r\n"]),
            words(&[]),
            words(&[]),
            words(&[b"SET", b"a b", b"'", b"\0\n", b""]),
            words(&[]),
            words(&[b"PING"]),
        ]
    );
    assert_eq!(used, Ok(bytes.len()));
}

/// The client chooses the session ID in a TLS ClientHello, so a malicious web page could make a
/// browser embed commands in it.
#[test]
fn a_tls_client_hello_is_not_parsed_as_a_command() {
    let head = [0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3];
    let greeting = [&head[..], b"\r\nFLUSHALL\r\n"].concat();
    let (requests, end) = whole(&greeting, &LIMITS);
    assert!(requests.is_empty(), "{requests:?}");
    assert_eq!(end, Err(ProtocolError::Binary));
    assert_eq!(
        whole(&greeting[..5], &LIMITS).1,
        Err(ProtocolError::Binary),
        "it is not waited for more"
    );
}

#[test]
fn invalid_requests_get_the_same_errors_as_in_redis() {
    assert_eq!(refusal(b"*1\r\n+x\r\n"), "expected '$', got '+'");
    assert_eq!(refusal(b"*1\r\n*1\r\n$4\r\nPING\r\n"), "expected '$', got '*'");
    assert_eq!(refusal(b"*x\r\n"), "invalid multibulk length");
    assert_eq!(refusal(b"*9999999999\r\n"), "invalid multibulk length");
    assert_eq!(refusal(b"*1001\r\n"), "invalid multibulk length");
    assert_eq!(refusal(b"*1\r\n$-1\r\n"), "invalid bulk length");
    assert_eq!(refusal(b"*1\r\n$99999999999999999999\r\n"), "invalid bulk length");
    assert_eq!(refusal(b"*1\r\n$1048577\r\n"), "invalid bulk length");
    assert_eq!(refusal(b"SET \"a\r\n"), "unbalanced quotes in request");
    assert_eq!(refusal(&[b'x'; 2000]), "too big inline request");
    assert_eq!(refusal(&[&b"*"[..], &[b'1'; 70_000]].concat()), "too big mbulk count string");
    assert_eq!(refusal(&[&b"*1\r\n$"[..], &[b'1'; 70_000]].concat()), "too big bulk count string");
    let stranger = Limits::UNAUTHENTICATED;
    let refused = |bytes: &[u8]| whole(bytes, &stranger).1.expect_err("refused").to_string();
    assert_eq!(refused(b"*11\r\n"), "unauthenticated multibulk length");
    assert_eq!(refused(b"*1\r\n$16385\r\n"), "unauthenticated bulk length");
}

#[test]
fn declared_lengths_allocate_no_memory() {
    let mut decoder = Decoder::default();
    let limits = Limits { arguments: 1 << 20, bulk: 512 << 20, ..LIMITS };
    let bytes = b"*1048576\r\n$536870912\r\n";
    assert_eq!(decoder.decode(bytes, &limits), Ok(DecodeOutcome::Incomplete));
    assert_eq!(decoder.min_request_length(), Some(bytes.len() + (512 << 20) + 2));
}

#[test]
fn replies_are_encoded_according_to_the_protocol_version() {
    let write = |protocol| {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, protocol);
        reply.map_header(1);
        reply.bulk(b"a\r\n");
        reply.null();
        reply.set_header(2);
        reply.double(1.5);
        reply.boolean(true);
        reply.verbatim("hi");
        reply.null_array();
        reply.array_header(0);
        reply.integer(-7);
        reply.error("ERR two\r\nlines");
        String::from_utf8(out).unwrap().replace("\r\n", " ")
    };
    assert_eq!(write(Protocol::Two), "*2 $3 a  $-1 *2 $3 1.5 :1 $2 hi *-1 *0 :-7 -ERR two  lines ");
    assert_eq!(write(Protocol::Three), "%1 $3 a  _ ~2 ,1.5 #t =6 txt:hi _ *0 :-7 -ERR two  lines ");
}

fn request() -> impl Strategy<Value = Vec<u8>> {
    let word = prop::collection::vec(any::<u8>(), 0..40);
    let array = prop::collection::vec(word, 0..6).prop_map(|words| {
        let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            bytes.extend_from_slice(&word);
            bytes.extend_from_slice(b"\r\n");
        }
        bytes
    });
    let line = "[a-z]{1,9}( [a-z0-9]{1,9}){0,4}\r?\n".prop_map(String::into_bytes);
    let junk = prop::collection::vec(prop::sample::select(b"*$\r\n0123-ab\"'\\".to_vec()), 0..30);
    prop_oneof![6 => array, 2 => line, 1 => junk]
}

proptest! {
    #[test]
    fn fragmented_input_parses_like_whole_input(
        requests in prop::collection::vec(request(), 0..12),
        pieces in prop::collection::vec(1usize..50, 1..8),
        most in 1usize..20,
    ) {
        let bytes = requests.concat();
        prop_assert_eq!(in_pieces(&bytes, &pieces, most, &LIMITS), whole(&bytes, &LIMITS));
    }

    #[test]
    fn a_cleared_request_contains_only_new_arguments(
        old in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..9), 0..9),
        new in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..9), 0..9),
        place in 0usize..10,
    ) {
        let mut request = OwnedRequest::from_arguments(old.iter().map(Vec::as_slice));
        request.clear();
        new.iter().for_each(|word| request.push_concatenated([word, b""]));
        let (first, rest) = request.args().split_at(place);
        let both: Words = first.iter().chain(rest.iter()).map(<[u8]>::to_vec).collect();
        prop_assert_eq!(first.len(), place.min(new.len()));
        prop_assert_eq!(both, new);
    }

    #[test]
    fn requests_round_trip(
        words in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 1..20),
    ) {
        let packed = words.iter().collect::<Command>().to_resp_bytes();
        let (found, used) = whole(&packed, &LIMITS);
        prop_assert_eq!(found, [words]);
        prop_assert_eq!(used, Ok(packed.len()));
    }
}

// Tests of client-side reply parsing.

fn replies<'p>(pieces: impl IntoIterator<Item = &'p [u8]>) -> Result<Vec<Value>, ReplyError> {
    let mut decoder = ReplyDecoder::default();
    let mut found = Vec::new();
    for mut piece in pieces {
        while let Some(value) = decoder.decode(&mut piece)? {
            found.push(value);
        }
    }
    Ok(found)
}

fn reply_error(bytes: &[u8]) -> ReplyError {
    replies([bytes]).expect_err("it is no reply")
}

#[test]
fn replies_of_resp2_are_decoded() {
    let bytes = b"+OK\r\n-MOVED 1 h:1\r\n:-7\r\n$-1\r\n*-1\r\n*2\r\n$2\r\n\r\n\r\n*0\r\n-ERR\r\n";
    let moved = ErrorReply::new("MOVED 1 h:1");
    assert_eq!((moved.code(), moved.details()), ("MOVED", Some("1 h:1")));
    let plain = ErrorReply::new("ERR");
    assert_eq!((plain.code(), plain.details()), ("ERR", None));
    assert_eq!(
        replies([&bytes[..]]).unwrap(),
        [
            Value::Simple("OK".to_owned()),
            Value::Error(moved),
            Value::Integer(-7),
            Value::Null,
            Value::Null,
            Value::Array(vec![Value::Bulk(b"\r\n".to_vec()), Value::Array(Vec::new())]),
            Value::Error(plain),
        ]
    );
    let long_error = replies([&b"!5\r\nERR x\r\n"[..]]).unwrap();
    assert_eq!(long_error, [Value::Error(ErrorReply::new("ERR x"))]);
}

#[test]
fn invalid_replies_are_rejected_immediately() {
    assert_eq!(reply_error(b"HTTP"), ReplyError::Type(b'H'));
    assert_eq!(reply_error(b"\x15"), ReplyError::Type(0x15));
    assert_eq!(reply_error(b"$-2\r\n"), ReplyError::StringLength);
    assert_eq!(reply_error(b"$1073741825\r\n"), ReplyError::StringLength);
    assert_eq!(reply_error(b"*1073741825\r\n"), ReplyError::Elements);
    assert_eq!(reply_error(b"%-1\r\n"), ReplyError::Elements);
    assert_eq!(reply_error(b"$1\r\nabc"), ReplyError::StringEnd);
    assert_eq!(reply_error(b":1x\r\n"), ReplyError::Number);
    assert_eq!(reply_error(b"#y\r\n"), ReplyError::Number);
    assert_eq!(reply_error(b"(1.5\r\n"), ReplyError::Number);
    assert_eq!(reply_error(b"=2\r\nhi\r\n"), ReplyError::Format);
    assert_eq!(reply_error(b">1\r\n:1\r\n"), ReplyError::Kind);
    assert_eq!(reply_error(&[&b":"[..], &[b'1'; 2000]].concat()), ReplyError::Line);
    assert_eq!(reply_error(&b"*1\r\n".repeat(101)), ReplyError::Depth);
    assert_eq!(replies([&b"*1\r\n".repeat(100)[..]]), Ok(Vec::new()));
}

const TEXT: &str = "[a-zA-Z0-9 ]{0,20}";

fn reply() -> impl Strategy<Value = Value> {
    let scalar = prop_oneof![
        Just(Value::Null),
        TEXT.prop_map(Value::Simple),
        TEXT.prop_map(|text| Value::Error(ErrorReply::new(text))),
        any::<i64>().prop_map(Value::Integer),
        prop::collection::vec(any::<u8>(), 0..40).prop_map(Value::Bulk),
        (-1e9f64..1e9).prop_map(Value::Double),
        any::<bool>().prop_map(Value::Boolean),
        "-?[0-9]{1,40}".prop_map(Value::BigNumber),
        TEXT.prop_map(|text| Value::Verbatim { format: "txt".to_owned(), text }),
    ];
    scalar.prop_recursive(4, 16, 4, |inner| {
        let values = prop::collection::vec(inner.clone(), 0..4);
        let pairs = prop::collection::vec((inner.clone(), inner.clone()), 0..3);
        prop_oneof![
            values.clone().prop_map(Value::Array),
            values.clone().prop_map(Value::Set),
            pairs.clone().prop_map(Value::Map),
            (TEXT, values).prop_map(|(kind, data)| Value::Push { kind, data }),
            (inner, pairs).prop_map(|(data, attributes)| Value::Attribute {
                data: Box::new(data),
                attributes
            }),
        ]
    })
}

fn write(value: &Value, reply: &mut Reply<'_>) {
    match value {
        Value::Null => reply.null(),
        Value::Simple(text) => reply.simple_string(text),
        Value::Error(error) => reply.error(&error.to_string()),
        Value::Integer(number) => reply.integer(*number),
        Value::Bulk(bytes) => reply.bulk(bytes),
        Value::Double(number) => reply.double(*number),
        Value::Boolean(truth) => reply.boolean(*truth),
        Value::Verbatim { text, .. } => reply.verbatim(text),
        Value::Array(values) => {
            reply.array_header(values.len());
            write_all(values, reply);
        }
        Value::Set(values) => {
            reply.set_header(values.len());
            write_all(values, reply);
        }
        Value::Map(pairs) => {
            reply.map_header(pairs.len());
            write_pairs(pairs, reply);
        }
        // Encode the remaining types by hand instead of through the server's encoder.
        Value::BigNumber(digits) => write_line(format!("({digits}"), reply),
        Value::Push { kind, data } => {
            write_line(format!(">{}", data.len() + 1), reply);
            reply.simple_string(kind);
            write_all(data, reply);
        }
        Value::Attribute { data, attributes } => {
            write_line(format!("|{}", attributes.len()), reply);
            write_pairs(attributes, reply);
            write(data, reply);
        }
    }
}

fn write_all(values: &[Value], reply: &mut Reply<'_>) {
    for value in values {
        write(value, reply);
    }
}

fn write_pairs(pairs: &[(Value, Value)], reply: &mut Reply<'_>) {
    for (key, value) in pairs {
        write(key, reply);
        write(value, reply);
    }
}

fn write_line(line: String, reply: &mut Reply<'_>) {
    reply.buffer().extend_from_slice(line.as_bytes());
    reply.buffer().extend_from_slice(b"\r\n");
}

/// Parses the reply at the start of `bytes` token by token.
fn by_parts(bytes: &mut &[u8]) -> Option<Value> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Some(match ReplyToken::parse_next(bytes)? {
        ReplyToken::Null => Value::Null,
        ReplyToken::Simple(line) => Value::Simple(text(line)),
        ReplyToken::Error(line) => Value::Error(ErrorReply::new(text(line))),
        ReplyToken::Integer(number) => Value::Integer(number),
        ReplyToken::Bulk(string) => Value::Bulk(string.to_vec()),
        ReplyToken::Double(number) => Value::Double(number),
        ReplyToken::Boolean(truth) => Value::Boolean(truth),
        ReplyToken::BigNumber(digits) => Value::BigNumber(text(digits)),
        ReplyToken::Verbatim { format, text: words } => {
            Value::Verbatim { format: text(format), text: text(words) }
        }
        ReplyToken::Array(count) => Value::Array(many_by_parts(count, bytes)?),
        ReplyToken::Set(count) => Value::Set(many_by_parts(count, bytes)?),
        ReplyToken::Map(count) => {
            let mut values = many_by_parts(2 * count, bytes)?.into_iter();
            Value::Map(std::iter::from_fn(|| values.next().zip(values.next())).collect())
        }
    })
}

fn many_by_parts(count: usize, bytes: &mut &[u8]) -> Option<Vec<Value>> {
    (0..count).map(|_| by_parts(bytes)).collect()
}

/// Returns whether a reply contains push messages or attributes, which no command returns.
fn contains_push_or_attribute(value: &Value) -> bool {
    match value {
        Value::Push { .. } | Value::Attribute { .. } => true,
        Value::Array(values) | Value::Set(values) => values.iter().any(contains_push_or_attribute),
        Value::Map(pairs) => pairs.iter().any(|(key, value)| {
            contains_push_or_attribute(key) || contains_push_or_attribute(value)
        }),
        _ => false,
    }
}

#[test]
fn an_invalid_part_is_refused() {
    let invalid = ["", ":1", ":1\n", ":x\r\n", "$3\r\nab", "$1\r\nabc\r\n", "$-2\r\n", "#x\r\n"];
    for bytes in invalid {
        assert_eq!(ReplyToken::parse_next(&mut bytes.as_bytes()), None, "{bytes:?}");
    }
}

#[test]
fn a_reply_is_cut_before_it_exceeds_its_limits() {
    let mut out = Vec::new();
    let mut reply = Reply::new_with_limit(&mut out, Protocol::Two, 10_000);
    for _ in 0..1000 {
        reply.bulk(&[b'x'; 1000]);
    }
    assert!(reply.is_truncated() && out.capacity() <= 20_000);
    let used = AtomicUsize::new(1 << 20);
    let budget = BufferBudget { used: &used, limit: 9 << 20 };
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, Protocol::Two).with_budget(budget);
    reply.bulk(&vec![b'x'; 100 << 20]);
    assert!(reply.is_truncated() && reply.charged_bytes() == 0 && out.capacity() == 0);
    let mut reply = Reply::new(&mut out, Protocol::Two).with_budget(budget);
    for _ in 0..1000 {
        reply.bulk(&[b'x'; 100_000]);
    }
    assert!(reply.is_truncated());
    assert_eq!(used.load(Ordering::Relaxed), (1 << 20) + reply.charged_bytes());
    assert!(out.capacity() <= 8 << 20 && out.len() >= 3 << 20);
}

proptest! {
    #[test]
    fn a_reply_is_decoded_as_it_was_written_wherever_it_is_cut(value in reply()) {
        let mut bytes = Vec::new();
        write(&value, &mut Reply::new(&mut bytes, Protocol::Three));
        let expected: Result<_, ReplyError> = Ok(vec![value]);
        for cut in 0..=bytes.len() {
            let (first, second) = bytes.split_at(cut);
            prop_assert_eq!(&replies([first, second]), &expected);
        }
        prop_assert_eq!(&replies(bytes.chunks(1)), &expected);
    }

    #[test]
    fn a_reply_is_read_by_parts_as_it_was_written(value in reply()) {
        let mut bytes = Vec::new();
        write(&value, &mut Reply::new(&mut bytes, Protocol::Three));
        let mut rest = &bytes[..];
        let found = by_parts(&mut rest);
        if contains_push_or_attribute(&value) {
            prop_assert_eq!(found, None);
        } else {
            prop_assert_eq!(found, Some(value));
            prop_assert_eq!(rest, b"");
        }
    }

    #[test]
    fn no_bytes_make_a_client_panic(
        bytes in prop::collection::vec(
            prop::sample::select(b"+-:$*%~|>=!,#_(\r\n0123".to_vec()), 0..60
        ),
    ) {
        let whole = replies([&bytes[..]]);
        prop_assert_eq!(replies(bytes.chunks(1)), whole);
    }
}
