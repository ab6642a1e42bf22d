//! Tests that commands read only the chunks they need from a long string.

use aryavarth_keyspace::handles::probe::TestProbe;
use aryavarth_types::elements::{CollectionPart, encode_position_suffix};

use super::client::{Client, try_run, with_client};

/// Replaces a chunk of the string `s` by a malformed one.
fn break_chunk(client: &mut Client<'_>, first: u64) {
    client.with_context(&["STRLEN", "s"], |cx, _| {
        let key = TestProbe(cx)
            .collection_id(b"s")
            .unwrap()
            .element_key(CollectionPart::Chunks, &encode_position_suffix(first));
        TestProbe(cx).queue().stage_element(&key, Some(b""));
    });
}

fn fails(client: &mut Client<'_>, words: &[&str]) -> bool {
    client.with_context(words, |cx, args| try_run(cx, args).is_err())
}

#[test]
fn commands_read_only_the_chunks_that_they_need() {
    with_client(|client, _| {
        client.run(&["SETRANGE", "s", "100000", "x"]);
        client.run(&["SETBIT", "s", "9", "1"]);
        break_chunk(client, 8192);
        for (words, reply) in [
            (&["STRLEN", "s"][..], ":100001\r\n"),
            (&["GETBIT", "s", "9"], ":1\r\n"),
            (&["GETRANGE", "s", "99999", "-1"], "$2\r\n\0x\r\n"),
            (&["BITFIELD_RO", "s", "GET", "u8", "#100000"], "*1\r\n:120\r\n"),
            (&["BITCOUNT", "s", "0", "8191"], ":1\r\n"),
            (&["BITCOUNT", "s", "98304", "800002", "BIT"], ":2\r\n"),
            (&["BITPOS", "s", "1"], ":9\r\n"),
            (&["BITPOS", "s", "0", "1"], ":8\r\n"),
            (&["BITPOS", "s", "1", "12288"], ":800001\r\n"),
            (&["BITPOS", "s", "1", "2", "8191"], ":-1\r\n"),
        ] {
            assert_eq!(client.run(words), reply, "{words:?}");
        }
        for words in [&["BITCOUNT", "s"][..], &["BITPOS", "s", "1", "2"], &["GET", "s"]] {
            assert!(fails(client, words), "{words:?}");
        }
    });
}
