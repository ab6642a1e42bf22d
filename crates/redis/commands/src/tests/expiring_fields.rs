//! Tests reading a hash while its expired fields are removed concurrently.

use aryavarth::WriteBatch;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::handles::probe::TestProbe;
use aryavarth_resp::{Protocol, Reply};
use aryavarth_topology::ELEMENTS;
use aryavarth_types::elements::{CollectionPart, ElementRef};

use super::client::with_client;

/// Deletes all expiring fields directly from the store. The server may do the same while a command
/// is reading on another thread.
fn remove_expiring(data: &Data) {
    let mut batch = WriteBatch::new();
    for key in data.databases().elements_keyspace().range(..).keys() {
        let key = key.unwrap();
        let element = ElementRef { key: &key, value: &[] };
        if element.belongs_to_part(CollectionPart::Expiring)
            || element.belongs_to_part(CollectionPart::Deadlines)
        {
            batch.in_keyspace(ELEMENTS.number).remove(&key);
        }
    }
    assert_eq!(batch.len(), 2);
    data.store_for_tests().write_unsynced(&batch).unwrap();
}

#[test]
fn fields_may_be_removed_while_a_hash_is_read() {
    with_client(|client, _| {
        client.run(&["HSET", "hash", "a", &"x".repeat(9000)]);
        client.run(&["HSETEX", "hash", "EX", "1000", "FIELDS", "1", "b", "1"]);
        client.with_context(&["HKEYS", "hash"], |cx, args| {
            TestProbe(cx).queue().propose_now();
            let mut bytes = Vec::new();
            let data = TestProbe(cx).data_access().data();
            let header = |reply: &mut Reply<'_>, count| {
                remove_expiring(data);
                reply.array_header(count);
            };
            let show = |reply: &mut Reply<'_>, name: &[u8], _: &[u8]| reply.bulk(name);
            let mut reply = Reply::new(&mut bytes, Protocol::Two);
            cx.hash(&args[1]).reply_with_all_fields(&mut reply, header, show).unwrap();
            assert_eq!(bytes, b"*2\r\n$1\r\na\r\n$1\r\nb\r\n");
        });
    });
}
