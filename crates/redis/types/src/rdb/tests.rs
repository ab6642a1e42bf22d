//! Tests the RDB string encoding against payloads from Redis 7.0.15 and against invalid input.

use proptest::prelude::*;

use super::string::COMPRESSED;
use super::*;

mod collections;

const LONGEST: usize = 1 << 20;

fn from_hex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text.chars().map(|digit| digit.to_digit(16).unwrap() as u8).collect();
    digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect()
}

/// Appends `version` and a valid checksum to `body`.
fn sealed(body: &[u8], version: u16) -> Vec<u8> {
    seal(body.to_vec(), version)
}

/// Decodes a payload that is expected to contain a string.
fn decode_string(payload: &[u8], longest: usize) -> Result<Vec<u8>, DumpError> {
    match decode(payload, longest)? {
        Object::String(value) => Ok(value),
        other => panic!("{other:?}"),
    }
}

const FOX: &str = "the quick brown fox jumps over the lazy dog. ";

/// Returns sample values paired with their `DUMP` payloads from Redis 7.0.15.
fn dumped() -> Vec<(Vec<u8>, &'static str)> {
    let text = |text: &str| text.as_bytes().to_vec();
    vec![
        (text(""), "00000a005d9b5c400f7fa2da"),
        (text("0"), "00c0000a009840a778f8500308"),
        (text("-1"), "00c0ff0a000c937e2485089dc5"),
        (text("127"), "00c07f0a000db5eb315254c514"),
        (text("128"), "00c180000a00eb7ab3b510cf4b65"),
        (text("-128"), "00c0800a009966326d2f0c5bd9"),
        (text("-129"), "00c17fff0a001760822854808480"),
        (text("32767"), "00c1ff7f0a00495a37da17f4d52b"),
        (text("-32769"), "00c2ff7fffff0a00aee34c4d06c68536"),
        (text("2147483647"), "00c2ffffff7f0a002c74e59ee02eada1"),
        (text("2147483648"), "000a323134373438333634380a00e7b129a34c1d76ee"),
        (text("00"), "000230300a00d2e5848f3d1d6f50"),
        (text("hello"), "000568656c6c6f0a006372df766534200a"),
        (
            text("aaaaaaaaaaaaaaaaaaaa"),
            "001461616161616161616161616161616161616161610a0083b46b5e1b11acf1",
        ),
        (text(&"a".repeat(200)), "00c30940c8016161e0bb000161610a001f99f72e01b20de3"),
        (
            text(&FOX.repeat(30)),
            "00c3404145461f74686520717569636b2062726f776e20666f78206a756d7073206f7665722074201e08\
             6c617a7920646f672e600de0ff2ce1ff0de2ff1be3ff29e4ea37012e200a0072426c4894a21aa0",
        ),
        (
            (0..70).collect(),
            "004046000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f20212223242526\
             2728292a2b2c2d2e2f303132333435363738393a3b3c3d3e3f4041424344450a00e02311b7571ca0ed",
        ),
        (
            text(&"0123456789".repeat(40)),
            "00c31541900a3031323334353637383930e0ff09e1720d0138390a0015506817a6245060",
        ),
    ]
}

#[test]
fn reads_what_redis_dumped() {
    for (value, payload) in dumped() {
        let payload = from_hex(payload);
        assert_eq!(decode_string(&payload, LONGEST), Ok(value));
    }
}

#[test]
fn writes_as_redis_but_for_version_and_compression() {
    for (value, payload) in dumped() {
        let redis = from_hex(payload);
        let ours = encode_string(&value);
        let body = |payload: &[u8]| payload[..payload.len() - 10].to_vec();
        if redis[1] != COMPRESSED {
            assert_eq!(body(&ours), body(&redis));
        }
        assert_eq!(ours[ours.len() - 10..][..2], [6, 0]);
    }
    assert_eq!(encode_string(&[0; 0x3fff])[..3], [0, 0x7f, 0xff]);
    assert_eq!(encode_string(&[0; 0x4000])[..6], [0, 0x80, 0, 0, 0x40, 0]);
}

#[test]
fn unknown_types_are_refused() {
    for kind in [6, 8, 28, 128, 255] {
        assert_eq!(decode(&sealed(&[kind, 1, b'a'], 11), LONGEST), Err(DumpError::Format));
    }
    for kind in [7, 28] {
        let payload = sealed(&[kind, 1, b'a'], NEWEST_VERSION);
        assert_eq!(decode(&payload, LONGEST), Err(DumpError::Unsupported));
    }
}

#[test]
fn versions_and_checksums() {
    assert_eq!(decode(b"", LONGEST), Err(DumpError::VersionOrChecksum));
    assert_eq!(decode(b"\0\x01a", LONGEST), Err(DumpError::VersionOrChecksum));
    assert!(decode(&sealed(b"\0\x01a", NEWEST_VERSION), LONGEST).is_ok());
    let newer = sealed(b"\0\x01a", NEWEST_VERSION + 1);
    assert_eq!(decode(&newer, LONGEST), Err(DumpError::VersionOrChecksum));
    let payload = encode_string(b"value");
    for place in 0..payload.len() {
        for bit in 0..8 {
            let mut corrupt = payload.clone();
            corrupt[place] ^= 1 << bit;
            assert_eq!(decode(&corrupt, LONGEST), Err(DumpError::VersionOrChecksum));
        }
    }
}

#[test]
fn bodies() {
    let read = |body: &[u8]| decode_string(&sealed(body, 11), LONGEST);
    // Like Redis, accept overlong length encodings, trailing bytes and empty compressed data.
    assert_eq!(read(b"\0\x01abc"), Ok(b"a".to_vec()));
    assert_eq!(read(b"\0\x80\0\0\0\x01a"), Ok(b"a".to_vec()));
    assert_eq!(read(b"\0\x81\0\0\0\0\0\0\0\x01a"), Ok(b"a".to_vec()));
    assert_eq!(read(b"\0\xc0\x05"), Ok(b"5".to_vec()));
    assert_eq!(read(b"\0\xc3\x00\x00"), Ok(b"".to_vec()));
    assert_eq!(read(b"\0\xc3\x02\x01\x00a"), Ok(b"a".to_vec()));
    for body in [
        &b""[..],
        b"\0",
        b"\0\x05ab",
        b"\0\xc4a",
        b"\0\x82a",
        b"\0\xc1a",
        b"\0\x81\x7f\0\0\0\0\0\0\x01a",
        b"\0\xc3\x02\x02\x00a",
        b"\0\xc3\x02\x00\x00a",
        b"\0\xc3\x02\x81\0\0\0\x7f\0\0\0\0\0a",
        b"\0\xc3\x03\x01\x00a",
        b"\0\xc3\xc0\x01\x00a",
    ] {
        assert_eq!(read(body), Err(DumpError::Format), "{}", body.escape_ascii());
    }
}

#[test]
fn longest() {
    assert!(decode(&encode_string(b"12345x"), 6).is_ok());
    assert_eq!(decode(&encode_string(b"12345x"), 5), Err(DumpError::Unsupported));
    let packed = from_hex("00c30940c8016161e0bb000161610a001f99f72e01b20de3");
    assert!(decode(&packed, 200).is_ok());
    assert_eq!(decode(&packed, 199), Err(DumpError::Unsupported));
}

proptest! {
    #[test]
    fn reads_what_it_writes(value: Vec<u8>, number: i64) {
        for value in [value, number.to_string().into_bytes()] {
            let payload = encode_string(&value);
            prop_assert_eq!(decode_string(&payload, LONGEST), Ok(value));
        }
    }

    #[test]
    fn survives_any_bytes(body: Vec<u8>, packed: Vec<u8>) {
        let _ = decode(&body, LONGEST);
        let _ = decode(&sealed(&body, 11), LONGEST);
        let string = [&[0][..], &body].concat();
        let _ = decode(&sealed(&string, 11), LONGEST);
        let mut string = vec![0, COMPRESSED, packed.len().min(63) as u8, 0x41, 0];
        string.extend_from_slice(&packed);
        let _ = decode(&sealed(&string, 11), LONGEST);
    }
}

#[test]
fn a_suggestion_dictionary_is_read_whole_or_in_pieces() {
    const COUNT: u8 = 60;
    let mut file = b"REDIS0011\x07\x01k\x81\xb6\xb8\x9e\xb7*^\xd0\x01\x02".to_vec();
    file.push(COUNT);
    let mut expected = vec![(b"\0suggestions-v1\0".to_vec(), 0.0)];
    for byte in 1..=COUNT {
        file.extend([5, 3, b'A', byte, 0, 4]);
        file.extend(2.0_f64.to_le_bytes());
        file.extend([5, 2, b'p', 0]);
        expected.push((vec![b'a', byte, 0, b'A', byte, 0, 64, 0, 0, 0], 0.0));
        expected.push((vec![255, b'A', byte, 0, 0, 0, 0, 0, b'p'], 0.0));
    }
    // The value and the file end, and the checksum is disabled.
    file.extend([0, 255, 0, 0, 0, 0, 0, 0, 0, 0]);
    let open = |longest| RdbReader::open(file.as_slice(), longest).unwrap();
    let chunked = open(512).with_chunked_reading(|| Ok(std::io::Cursor::new(Vec::<u8>::new())));
    for (mut reader, is_chunked) in [(open(LONGEST), false), (chunked, true)] {
        let mut pieces = Vec::new();
        while let Some(RdbItem::Entry(entry) | RdbItem::More(entry)) = reader.read_item().unwrap() {
            match entry.value {
                RdbValue::Object(Object::SortedSet(members)) => pieces.push(members),
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(pieces.len() > 1, is_chunked);
        assert_eq!(pieces.concat(), expected);
    }
}
