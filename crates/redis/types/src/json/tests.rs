//! Tests the validation of JSON text and its conversion from CBOR.

use super::*;
use crate::module::ModuleValue;
use crate::rdb::Object;
use crate::types::{self, ModuleType};

fn cbor(bytes: &[u8]) -> Option<String> {
    let document = Json::decode(&compact::from_cbor(bytes)?)?;
    Some(String::from_utf8(document.0).unwrap())
}

#[test]
fn only_valid_text_is_a_state() {
    let nested = |count| ["[".repeat(count), "]".repeat(count)].concat();
    for text in [r#"{"a":[1,2.0,1e20,null,"é,\n"],"b":{}}"#, "\",\"", &nested(127)] {
        assert_eq!(Json::decode(text.as_bytes()), Some(Json(text.into())));
    }
    for text in ["", "{", "[1,]", "1 2", "1e999", r#""\ud800""#, &nested(128)] {
        assert_eq!(Json::decode(text.as_bytes()), None, "{text}");
    }
    assert_eq!(Json::decode(b"\"\xff\""), None);
}

#[test]
fn a_record_shows_its_text() {
    let value = ModuleValue::new(ModuleType::of::<Json>(), b"[1]".to_vec(), Vec::new()).unwrap();
    let (tag, packed) = types::pack(Object::Module(value)).unwrap();
    assert_eq!(document_text(tag, &packed), Some(&b"[1]"[..]));
    assert_eq!(packed.len(), Json::record_length(3));
    assert_eq!(packed, Json::encode_record(b"[1]"));
    assert_eq!(document_text(ValueTag::PLAIN, &packed), None);
    assert_eq!(document_text(tag, b"\x08\x00[1]"), None);
}

#[test]
fn cbor_becomes_text() {
    for (bytes, text) in [
        (&b"\xa2\x61b\x83\xf6\xf5\x20\x61a\xf9\x3c\x00"[..], r#"{"b":[null,true,-1],"a":1.0}"#),
        (b"\xd8\x40\x42\x01\xff", "[1,255]"),
        (b"\xd8\x48\x42\x01\xff", "[1,-1]"),
        (b"\xd8\x45\x42\x01\xff", "[65281]"),
        (b"\xd8\x4d\x42\x01\xff", "[-255]"),
        (b"\xd8\x46\x44\xfe\xff\xff\xff", "[4294967294]"),
        (b"\xd8\x4e\x44\xfe\xff\xff\xff", "[-2]"),
        (b"\xd8\x47\x48\xff\xff\xff\xff\xff\xff\xff\xff", "[18446744073709551615]"),
        (b"\xd8\x4f\x48\xff\xff\xff\xff\xff\xff\xff\xff", "[-1]"),
        (b"\xd8\x54\x44\x00\x3e\x00\xc0", "[1.5,-2.0]"),
        (b"\xd8\x55\x44\xcd\xcc\xcc\x3d", "[0.1]"),
        (b"\xd8\x56\x48\x40\x8c\xb5\x78\x1d\xaf\x15\x44", "[1e20]"),
        (b"\x82\xda\x00\x01\x00\x00\x42\xc0\x3f\xd8\x55\x40", "[[1.5],[]]"),
    ] {
        assert_eq!(cbor(bytes).as_deref(), Some(text));
    }
}

#[test]
fn malformed_cbor_is_refused() {
    for bytes in [
        &b"\x01\x01"[..],
        b"\xa1\x01\x01",
        b"\x41a",
        b"\xd8\x55\x43abc",
        b"\xd8\x41\x42ab",
        b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\xd8\x40\x5b\x7f\xff\xff\xff\xff\xff\xff\xff",
        &[0x81; 100_000],
        &[0xc6; 100_000],
    ] {
        assert_eq!(cbor(bytes), None, "{:x?}", &bytes[..2]);
    }
}

#[test]
fn the_longest_loadable_document_is_read_within_its_memory() {
    for memory in [3 << 20, 5 << 20, 9 << 20] {
        let text =
            format!("\"{}\"", "x".repeat(Json::max_loadable_text_length(memory) as usize - 2));
        let value = ModuleValue::new(ModuleType::of::<Json>(), text.into(), Vec::new()).unwrap();
        let payload = crate::rdb::encode(&Object::Module(value));
        let mut taken = 0;
        let mut take = |bytes: usize| {
            taken += bytes as u64;
            taken <= memory
        };
        assert!(
            crate::rdb::decode_with_memory_accounting(&payload, usize::MAX, &mut take).is_ok(),
            "{memory}"
        );
    }
}
