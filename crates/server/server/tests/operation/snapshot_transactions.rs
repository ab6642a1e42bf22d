//! Tests read-only transactions that are large enough to run concurrently with writers.

use aryavarth_testkit::{Connection, Reply, TestServer, eventually};

use super::search::{run, run_command};

/// Begins a transaction that reads the key `first` many times, and then the key `last`.
fn queue_reads(client: &mut Connection) {
    run(client, "MULTI");
    let line = format!("EXISTS{}", " first".repeat(1000));
    (0..50).for_each(|_| run(client, &line));
    run(client, "EXISTS last");
}

#[test]
fn a_transaction_reads_one_database_despite_swaps() {
    let server = TestServer::new().start();
    let reader = &mut server.client();
    let writer = &mut server.client();
    run(writer, "SET first 1");
    queue_reads(reader);
    let reply = std::thread::scope(|scope| {
        let reply = scope.spawn(|| run_command(reader, "EXEC"));
        while !reply.is_finished() {
            run(writer, "SWAPDB 0 1");
        }
        reply.join().unwrap()
    });
    let Reply::Array(counts) = &reply else { panic!("{reply:?}") };
    assert!(counts[..50].iter().all(|count| *count == counts[0]), "{counts:?}");
}

#[test]
fn a_write_during_a_transaction_invalidates_the_key_that_it_reads_last() {
    let server = TestServer::new().start();
    let reader = &mut server.client();
    let writer = &mut server.client();
    run(reader, "CLIENT TRACKING ON");
    queue_reads(reader);
    reader.send(&["EXEC"]).unwrap();
    eventually("no key is read", || writer.info_field("tracking_total_keys") != "0");
    run(writer, "SET last 1");
    assert!(!reader.read_reply().unwrap().has_error());
    eventually("the key stays cached", || writer.info_field("tracking_total_keys") == "1");
}
