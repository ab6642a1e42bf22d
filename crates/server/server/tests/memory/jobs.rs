//! Tests that jobs which copy all data report their memory, and need little of it.

use aryavarth_testkit::{Connection, Reply, TestServer, encode_request, eventually};

use super::allocator;
use crate::embedded::InProcessServer;

fn call(client: &mut Connection, line: &str) -> Reply {
    client.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

#[test]
fn a_stream_with_many_pending_entries_is_replicated_in_little_memory() {
    let _process = allocator::acquire_test_lock();
    let setup = || TestServer::new().with_free_tcp_port().set("durability", "os");
    let primary = InProcessServer::start(setup());
    let mut source = primary.client();
    call(&mut source, "XADD s 1 f v");
    call(&mut source, "XCFGSET s IDMP-DURATION 86400");
    for number in 2..=2000 {
        call(&mut source, &format!("XADD s {number} f v"));
    }
    call(&mut source, "XADD s IDMP producer message * f v");
    for group in 0..50 {
        call(&mut source, &format!("XGROUP CREATE s {group} 0"));
        call(&mut source, &format!("XREADGROUP GROUP {group} bob COUNT 1500 STREAMS s >"));
        call(&mut source, &format!("XREADGROUP GROUP {group} ann STREAMS s >"));
    }
    call(&mut source, "XNACK s 7 FAIL IDS 2 1900 3");

    let address = format!("127.0.0.1 {}", primary.port());
    let replica = InProcessServer::start(setup().set("replicaof", address));
    eventually("the replica has loaded the snapshot", || {
        replica.client().info_field("master_link_status") == "up"
    });
    let mut copy = replica.client();
    for line in ["XINFO GROUPS s", "XPENDING s 7", "DUMP s"] {
        assert!(call(&mut source, line) == call(&mut copy, line), "{line}");
    }
    for job in ["sync_send", "sync_receive"] {
        let report = source.info_field(&format!("aryavarth_job_{job}"));
        let peak: u64 = report.split(['=', ',']).nth(1).unwrap().parse().unwrap();
        assert!((1..10 << 20).contains(&peak), "{job}: {report}");
    }

    // These changes would make the primary resend a stream with small groups.
    let offset = |client: &mut Connection| client.info_field("master_repl_offset").parse::<u64>();
    let before = offset(&mut source).unwrap();
    let add = "XADD s IDMP producer trimmed MAXLEN 0 * f v";
    let id = call(&mut source, add);
    call(&mut source, "XNACK s 7 FAIL IDS 1 5");
    assert_eq!(call(&mut source, "WAIT 1 0"), Reply::Integer(1));
    assert!(offset(&mut source).unwrap() - before < 10_000);
    for line in ["XLEN s", "XPENDING s 7"] {
        assert_eq!(call(&mut source, line), call(&mut copy, line), "{line}");
    }
    call(&mut copy, "REPLICAOF NO ONE");
    assert_eq!(call(&mut copy, add), id);
}

#[test]
fn only_a_fragment_can_be_merged_into_a_stream_and_only_by_a_load() {
    let _process = allocator::acquire_test_lock();
    let server = InProcessServer::start(TestServer::new());
    let mut client = server.client();
    for line in ["XGROUP CREATE fragment g 0 MKSTREAM", "XADD s 1 f v", "SET text v"] {
        call(&mut client, line);
    }
    let mut dumps = Vec::new();
    for key in ["fragment", "s", "text"] {
        let Reply::Bulk(payload) = call(&mut client, &format!("DUMP {key}")) else { panic!() };
        let words: [&[u8]; 4] = [b"RESTORE", key.as_bytes(), b"0", &payload];
        dumps.extend(encode_request(&words));
    }
    let mut loader = server.client();
    call(&mut loader, "REPLACEDATA BEGIN");
    loader.call(&[b"REPLACEDATA", b"ADD", &dumps]);
    let mut request = Vec::new();
    for (from, to, is_refused) in [
        ("s", "fragment", true),
        ("text", "s", true),
        ("fragment", "text", true),
        ("fragment", "missing", true),
        ("fragment", "s", false),
    ] {
        let Reply::Bulk(payload) = call(&mut client, &format!("DUMP {from}")) else { panic!() };
        let words: [&[u8]; 5] = [b"RESTORE", to.as_bytes(), b"0", &payload, b"MERGEGROUPS"];
        request = encode_request(&words);
        let refused = loader.call(&[b"REPLACEDATA", b"TRY", &request]);
        assert_eq!(refused != Reply::Array(Vec::new()), is_refused, "{from} into {to}");
    }
    call(&mut loader, "REPLACEDATA COMMIT");
    client.send_bytes(&request).unwrap();
    assert_eq!(client.read_reply().unwrap(), Reply::Error("ERR syntax error".into()));
    assert_eq!(call(&mut client, "XGROUP DESTROY s g"), Reply::Integer(1));
}
