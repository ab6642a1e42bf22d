//! Tests that a command that reads several keys sees a consistent snapshot of them during
//! concurrent writes.

use aryavarth_testkit::{Connection, Reply, quick_or_full};

use crate::host::GoldenServer;

fn words(words: &[&[u8]]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.to_vec()).collect()
}

fn host(durability: &str) -> GoldenServer {
    let mut host = GoldenServer::new();
    host.set("durability", durability);
    host.set("io-threads", "2");
    host
}

/// Calls `read` repeatedly while another client keeps setting two keys to the same new value.
fn while_both_change(
    durability: &str,
    rounds: u32,
    length: usize,
    mut read: impl FnMut(&mut Connection),
) {
    let mut host = host(durability);
    let socket = host.socket();
    let mut reader = Connection::open_unix(&socket).unwrap();
    // Connections are assigned to workers round-robin, so the writer and the reader use different
    // workers.
    let writer = std::thread::spawn(move || {
        let mut writer = Connection::open_unix(&socket).unwrap();
        for round in 0..rounds {
            let value = round.to_string().repeat(length);
            writer.call(&[b"MSET", b"a", value.as_bytes(), b"b", value.as_bytes()]);
        }
    });
    while !writer.is_finished() {
        read(&mut reader);
    }
    writer.join().unwrap();
    drop(reader);
    host.stop();
}

/// Number of keys that each transaction writes.
const KEYS: usize = 32;

/// Runs two clients. One repeatedly writes all keys in a transaction, while the other reads the
/// keys one at a time in a pipeline. Once the reader has seen the new value of one key, it must not
/// see an older value of any other.
fn reads_in_a_row(mut host: GoldenServer, rounds: u64) {
    let socket = host.socket();
    let mut reader = Connection::open_unix(&socket).unwrap();
    let key = |number: usize| format!("{{tag}}{number}").into_bytes();
    let writer = std::thread::spawn(move || {
        let mut writer = Connection::open_unix(&socket).unwrap();
        for round in 1..=rounds {
            let value = round.to_string().into_bytes();
            let mut transaction = aryavarth_testkit::encode_request(&words(&[b"MULTI"]));
            for number in 0..KEYS {
                transaction.extend(aryavarth_testkit::encode_request(&words(&[
                    b"SET",
                    &key(number),
                    &value,
                ])));
            }
            transaction.extend(aryavarth_testkit::encode_request(&words(&[b"EXEC"])));
            writer.send_bytes(&transaction).unwrap();
            let replies: Vec<Reply> = (0..KEYS + 2).map(|_| writer.read_reply().unwrap()).collect();
            assert!(matches!(replies.last(), Some(Reply::Array(done)) if done.len() == KEYS));
        }
    });
    let order: Vec<usize> = (0..KEYS).chain((0..KEYS).rev()).collect();
    let pipeline: Vec<u8> = order
        .iter()
        .flat_map(|number| aryavarth_testkit::encode_request(&words(&[b"GET", &key(*number)])))
        .collect();
    let mut newest = 0;
    while !writer.is_finished() {
        reader.send_bytes(&pipeline).unwrap();
        for number in &order {
            let seen = match reader.read_reply().unwrap() {
                Reply::Null => 0,
                Reply::Bulk(value) => std::str::from_utf8(&value).unwrap().parse().unwrap(),
                other => panic!("{other:?}"),
            };
            assert!(seen >= newest, "key {number} has {seen}, after {newest} was seen of another");
            newest = seen;
        }
    }
    writer.join().unwrap();
    drop(reader);
    host.stop();
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn reads_in_a_row_see_whole_transactions() {
    for (durability, rounds) in [("os", 20_000), ("interval:1s", 20_000), ("always", 1_000)] {
        reads_in_a_row(host(durability), rounds);
    }
}

#[test]
fn reads_in_a_row_see_whole_transactions_of_a_cluster() {
    let mut host = host("always");
    host.configure_as_node(Some(1));
    reads_in_a_row(host, quick_or_full(100, 1_000));
}

/// `DBSIZE` must always be 2: the reader's own key, plus a key that is being renamed back and
/// forth.
#[test]
fn dbsize_counts_whole_transactions() {
    let mut host = host("always");
    let socket = host.socket();
    let mut reader = Connection::open_unix(&socket).unwrap();
    reader.call(&[b"SET", b"a", b"x"]);
    let writer = std::thread::spawn(move || {
        let mut writer = Connection::open_unix(&socket).unwrap();
        for round in 0..quick_or_full(400, 2_000) {
            let (from, to) = if round % 2 == 0 { (b"a", b"b") } else { (b"b", b"a") };
            writer.call(&[b"RENAME", from, to]);
        }
    });
    let request = |request: &[&[u8]]| aryavarth_testkit::encode_request(&words(request));
    let pipeline = [request(&[b"SET", b"own", b"x"]), request(&[b"DBSIZE"])].concat();
    while !writer.is_finished() {
        reader.send_bytes(&pipeline).unwrap();
        assert_eq!(reader.read_reply().unwrap(), Reply::Simple("OK".to_owned()));
        assert_eq!(reader.read_reply().unwrap(), Reply::Integer(2));
        assert_eq!(reader.call(&[b"DBSIZE"]), Reply::Integer(2));
    }
    writer.join().unwrap();
    drop(reader);
    host.stop();
}

fn both_are_the_same(reader: &mut Connection) {
    let Reply::Array(values) = reader.call(&[b"MGET", b"a", b"b"]) else { panic!("no array") };
    let [one, other] = &values[..] else { panic!("not two: {values:?}") };
    assert_eq!(format!("{one:?}"), format!("{other:?}"));
}

#[test]
fn mget_reads_a_consistent_snapshot() {
    while_both_change("os", quick_or_full(2000, 20_000), 1, both_are_the_same);
    while_both_change("always", 200, 1, both_are_the_same);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_long_bitop_reads_a_consistent_snapshot() {
    for durability in ["os", "always"] {
        while_both_change(durability, 60, 1 << 20, |reader| {
            // Repeat each operand, so that the command runs long enough to overlap with a write.
            let mut request: Vec<&[u8]> = vec![b"BITOP", b"XOR", b"d"];
            request.extend([b"a".as_slice(); 5]);
            request.extend([b"b".as_slice(); 5]);
            reader.call(&request);
            let Reply::Integer(bits) = reader.call(&[b"BITCOUNT", b"d"]) else {
                panic!("no number")
            };
            assert_eq!(bits, 0);
        });
    }
}
