//! Tests for how large lists assign storage positions to their items.

use aryavarth_keyspace::handles::probe::TestProbe;
use aryavarth_types::list::ListEnd;

use super::client::{Client, try_run, with_client};

/// Returns the storage positions of the first and last items of the large list stored at `list`.
fn positions(client: &mut Client<'_>) -> [u64; 2] {
    client.with_context(&["LRANGE", "list", "0", "-1"], |cx, _| {
        [ListEnd::Left, ListEnd::Right]
            .map(|end| TestProbe(cx).list_end_position(b"list", end).unwrap())
    })
}

#[test]
fn a_list_with_missing_items_is_not_deleted() {
    with_client(|client, _| {
        client.run(&["RPUSH", "list", &"x".repeat(9000), "1"]);
        client.with_context(&["LTRIM", "list", "0", "-1"], |cx, _| {
            TestProbe(cx).simulate_item_loss(b"list", 2).unwrap();
        });
        let popped = client.with_context(&["LPOP", "list"], try_run);
        assert!(popped.is_err());
        assert_eq!(client.run(&["EXISTS", "list"]), ":1\r\n");
    });
}

#[test]
fn positions_of_popped_items_are_used_again() {
    with_client(|client, _| {
        client.run(&["RPUSH", "list", &"x".repeat(9000), "1", "2", "3"]);
        let before = positions(client);
        for _ in 0..3 {
            client.run(&["RPOP", "list"]);
            client.run(&["RPUSH", "list", "3"]);
            client.run(&["LPOP", "list", "2"]);
            client.run(&["LPUSH", "list", "1", "0"]);
            client.run(&["LINSERT", "list", "AFTER", "3", "4"]);
            assert_eq!(client.run(&["RPOP", "list", "2"]), "*2\r\n$1\r\n4\r\n$1\r\n3\r\n");
            client.run(&["RPUSH", "list", "3"]);
        }
        assert_eq!(positions(client), before);
        let items = client.run(&["LRANGE", "list", "0", "-1"]);
        assert_eq!(items, "*4\r\n$1\r\n0\r\n$1\r\n1\r\n$1\r\n2\r\n$1\r\n3\r\n");
    });
}
