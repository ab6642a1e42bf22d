//! Tests that `maxmemory-clients` is enforced when clients try to exhaust the server's memory.

use aryavarth_connections::net::PeerRequests;
use aryavarth_connections::net::WorkerMessage;
use aryavarth_resp::{Command, Protocol, Value, cmd};
use aryavarth_testkit::eventually;
use aryavarth_topology::{Database, NodeId};

use super::allocator;
use super::cases::{LONG_ARGUMENT_BYTES, RequestSizeParameters};
use super::host::{Client, MeasuredServer, parse_command};

const LIMIT: (&str, &str) = ("maxmemory-clients", "8mb");
const EVENTS: (&str, &str) = ("notify-keyspace-events", "AKEm");
/// Maximum number of bytes that an attack may make the server allocate: four times
/// `maxmemory-clients`.
const MAX_ALLOCATED: isize = 32 << 20;

fn requests(text: &str, many: usize) -> Vec<Command> {
    RequestSizeParameters { long: &["label"], width: 0, many }.expand_requests(text, &[])
}

/// Sends the requests, asserts that the server's allocations stay below `MAX_ALLOCATED`, and
/// returns the first error reply.
#[track_caller]
fn attack(host: &MeasuredServer, requests: &[Command]) -> Option<String> {
    let mut error = None;
    let peaks = allocator::measure(host.server(), || error = host.client().first_error(requests));
    assert!(peaks.allocated < MAX_ALLOCATED, "{peaks:?}");
    error
}

#[track_caller]
fn assert_refused(host: &MeasuredServer, requests: &[Command]) {
    let error = attack(host, requests);
    assert!(error.as_ref().is_some_and(|it| it.contains("maxmemory-clients")), "{error:?}");
    eventually("the memory is returned", || {
        host.server().data.client_memory().total_bytes() < 1 << 20
    });
}

fn subscriber(host: &MeasuredServer, patterns: usize) -> Client {
    let patterns = (0..patterns).map(|it| format!("[_{it}]*"));
    let mut client = host.client();
    client.run(&[parse_command("HELLO 3"), patterns.fold(cmd("PSUBSCRIBE"), Command::arg)]);
    client
}

#[test]
fn a_sort_by_one_long_value_is_refused() {
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[LIMIT]);
    host.client().run(&requests("RPUSH l { 1 }", 2000));
    host.client().run(&[parse_command("SET v1").arg(vec![b'x'; 1 << 20])]);
    assert_refused(&host, &[parse_command("SORT l BY v* ALPHA")]);
    assert_refused(&host, &[parse_command("SORT l GET v* STORE d")]);
}

#[test]
fn many_messages_for_many_patterns_end_only_their_subscriber() {
    let output = ("client-output-buffer-limit", "pubsub 256kb 0 0");
    let _process = allocator::acquire_test_lock();
    for text in ["MSET { key 1 }", "MGET { name }", "{ PUBLISH _ 1 ; }"] {
        let host = MeasuredServer::start(&[LIMIT, EVENTS, output]);
        let _subscriber = subscriber(&host, 1000);
        assert_eq!(attack(&host, &requests(text, 1000)), None, "{text}");
        eventually("the subscriber is closed", || host.server().clients.count() == 0);
    }
}

#[test]
fn many_events_arrive_in_order_at_earlier_subscribers_only() {
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[EVENTS, ("io-threads", "2")]);
    let mut early = [subscriber(&host, 2), subscriber(&host, 2)];
    host.client().run(&requests("MSET { key 1 } ; DEL k:1", 2000));
    let mut late = subscriber(&host, 2);
    let mut expected: Vec<String> = (1..=2000).map(|it| format!("set set k:{it} k:{it}")).collect();
    expected.push("del del k:1 k:1".to_owned());
    for client in &mut early {
        let mut payloads = Vec::new();
        eventually("all events arrive", || {
            for message in client.send_requests(&[]).unwrap() {
                let Value::Push { data, .. } = message else { panic!("{message:?}") };
                let Some(Value::Bulk(payload)) = data.last() else { panic!("{data:?}") };
                payloads.push(String::from_utf8(payload.clone()).unwrap());
            }
            payloads.len() >= 4 * expected.len()
        });
        assert!(payloads.join(" ") == expected.join(" "));
    }
    assert_eq!(late.send_requests(&[]).unwrap().len(), 0);
}

#[test]
fn nested_prefixes_do_not_multiply_invalidated_keys() {
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[]);
    let prefixes: Vec<String> = (1..=100).map(|length| "a".repeat(length)).collect();
    let mut trackers: Vec<Client> = prefixes.iter().map(|_| host.client()).collect();
    for (client, prefix) in trackers.iter_mut().zip(&prefixes) {
        client.run(&[
            parse_command("HELLO 3"),
            parse_command("CLIENT TRACKING ON BCAST PREFIX").arg(prefix),
        ]);
    }
    let keys =
        prefixes.into_iter().chain((0..15).map(|less| "a".repeat(LONG_ARGUMENT_BYTES - less)));
    assert_eq!(attack(&host, &[keys.fold(cmd("MSET"), |it, key| it.arg(key).arg("1"))]), None);
    for client in &mut trackers {
        eventually("each client is notified", || !client.send_requests(&[]).unwrap().is_empty());
    }
}

#[test]
fn invalidated_keys_leave_the_table_of_tracked_keys() {
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[]);
    let mut client = host.client();
    let round = requests("GET label ; SET label 1", 0);
    client.run(&[parse_command("CLIENT TRACKING ON")]);
    let peaks = allocator::measure(host.server(), || (0..200).for_each(|_| client.run(&round)));
    assert!(peaks.allocated < 6 << 20, "{peaks:?}");
}

#[test]
fn a_change_with_a_very_long_description_is_refused_whole() {
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[LIMIT, ("changes-keep", "1h")]);
    host.client().run(&requests("{ XADD x i F V ; } XGROUP CREATE x G 0", 1000));
    assert_refused(&host, &requests("XREADGROUP GROUP G label STREAMS x >", 0));
    let pending = host.client().send_requests(&[parse_command("XPENDING x G - + 1")]);
    assert_eq!(pending, Some(vec![Value::Array(Vec::new())]));
}

#[test]
fn patterns_with_many_stars_are_small_and_match() {
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[LIMIT]);
    let key = format!("{}z", "-ab-c".repeat(10));
    host.client().run(&[cmd("SET").arg(&key).arg("1")]);
    assert_eq!(attack(&host, &[cmd("KEYS").arg("*".repeat(2 << 20))]), None);
    for (segments, found) in [(10, vec![Value::Bulk(key.into())]), (11, Vec::new())] {
        let keys = cmd("KEYS").arg("**a?*c".repeat(segments) + "**z");
        assert_eq!(host.client().send_requests(&[keys]), Some(vec![Value::Array(found)]));
    }
    let patterns = (0..5000).map(|it| format!("{it}*?*?*?*?*?*?*"));
    assert_refused(&host, &[patterns.fold(cmd("PSUBSCRIBE"), Command::arg)]);
}

#[test]
fn writes_that_fit_as_requests_are_not_refused() {
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[LIMIT, ("changes-keep", "1h")]);
    let mut client = host.client();
    let value = vec![b'x'; 5 << 20];
    for write in ["SET s", "RPUSH l", "HSET h F", "XADD x * F"] {
        client.run(&[parse_command(write).arg(&value)]);
    }
    client.run(&requests("EXPIRE s 9000 ; RENAME s d ; APPEND d 1 ; LTRIM l 1 1 ; HDEL h F", 0));
    client.run(&requests("SET s label ; MULTI ; { COPY s key ; } EXEC", 100));
    assert_eq!(
        client.send_requests(&requests("EXISTS { key }", 100)),
        Some(vec![Value::Integer(100)])
    );
}

#[test]
fn a_popped_element_reaches_its_client_although_two_copies_exceed_the_limit() {
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[LIMIT]);
    let mut client = host.client();
    let value = vec![b'x'; 5 << 20];
    for (write, pop) in [("RPUSH l", "LPOP l"), ("SADD t", "SPOP t"), ("SET s", "GETDEL s")] {
        client.run(&[parse_command(write).arg(&value)]);
        assert!(
            client.send_requests(&[parse_command(pop)]) == Some(vec![Value::Bulk(value.clone())]),
            "{pop}"
        );
    }
}

/// Sends the semicolon-separated requests in `text` and returns their replies.
fn replies(client: &mut Client, text: &str) -> Vec<Value> {
    client.send_requests(&Vec::from_iter(text.split(';').map(parse_command))).expect(text)
}

#[test]
fn a_write_whose_reply_is_cut_is_undone() {
    let output = ("client-output-buffer-limit", "normal 100kb 0 0");
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[output]);
    let mut client = host.client();
    let long_script = "EVAL for\ti=1,1e7\tdo\tend\treturn(redis.call('LPOP','l')) 0";
    // The smaller value is handled on the worker thread, and the larger one on a background thread.
    for length in [200 << 10, 5 << 20] {
        client.run(&[parse_command("FLUSHALL")]);
        for write in ["RPUSH l", "SADD t", "SET s", "ZADD z 1", "HSET h f"] {
            client.run(&[parse_command(write).arg(vec![b'x'; length])]);
        }
        for text in [
            "RPUSH l a;RPUSH l b;LPOP l",
            "SPOP t",
            "GETDEL s",
            "SET s 1 GET",
            "ZPOPMIN z",
            "HGETDEL h FIELDS 1 f",
            "BLPOP l 0",
            "MULTI;SET new 1;LPOP l;EXEC",
            "MULTI;SET new 1;CLIENT ID;LPOP l 1;EXEC",
            "MULTI;GET s;DEL s;EXEC",
            "EVAL return(redis.call('LPOP','l')) 0",
            long_script,
        ] {
            let last = replies(&mut client, text).pop();
            let is_refused = |it: &str| it.ends_with("nothing was written");
            assert!(
                matches!(last, Some(Value::Error(it)) if is_refused(&it.to_string())),
                "{text}"
            );
            let kept = replies(&mut client, "EXISTS l t s z h;DBSIZE;LLEN l;STRLEN s");
            assert_eq!(kept, [5, 5, 3, length as i64].map(Value::Integer), "{text}");
        }
        let silent = format!("CLIENT REPLY OFF;SPOP t;{long_script};CLIENT REPLY ON;DBSIZE;LLEN l");
        assert_eq!(replies(&mut client, &silent)[1..], [4, 2].map(Value::Integer));
    }
}

#[test]
fn a_change_of_an_index_whose_reply_is_cut_is_undone() {
    let output = ("client-output-buffer-limit", "normal 100kb 0 0");
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[output]);
    let mut client = host.client();
    client.run(&[
        parse_command("SET s").arg(vec![b'x'; 200 << 10]),
        parse_command("FT.CREATE i SCHEMA t TEXT"),
    ]);
    let got = replies(&mut client, "MULTI;FT.DROPINDEX i;GET s;EXEC;FT._LIST");
    assert!(matches!(&got[..], [.., Value::Error(_), Value::Array(names)] if names.len() == 1));
}

#[test]
fn a_waiting_client_gets_its_element_beyond_the_hard_limit() {
    let output = ("client-output-buffer-limit", "normal 100kb 0 0");
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[output]);
    let [mut waiting, mut writer] = [(); 2].map(|()| host.client());
    waiting.connection.send(&parse_command("BLPOP l 0").to_resp_bytes()).unwrap();
    eventually("the client waits", || {
        let info = replies(&mut writer, "INFO clients");
        String::from_utf8_lossy(info[0].bytes().unwrap()).contains("blocked_clients:1")
    });
    writer.run(&[parse_command("RPUSH l").arg(vec![b'x'; 20 << 20])]);
    assert!(matches!(waiting.connection.receive(), Ok(Value::Array(_))));
    assert_eq!(replies(&mut writer, "LLEN l"), [Value::Integer(0)]);
}

#[test]
fn the_hard_limit_drops_no_reply_of_a_committed_write() {
    let output = ("client-output-buffer-limit", "normal 100kb 0 0");
    // With `durability always`, replies are held until their sync, so the replies of a pipeline
    // accumulate.
    let settings = [output, ("durability", "always")];
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&settings);
    let mut client = host.client();
    let items = [40, 90, 1, 200].map(|it| vec![b'x'; it << 10]);
    client.run(&[items.iter().fold(parse_command("RPUSH l"), Command::arg)]);
    let popped = items.map(Value::Bulk);
    assert!(replies(&mut client, "LPOP l;LPOP l") == popped[..2]);
    assert_eq!(client.connection.send(b"LPOP l\r\nLINDEX l 0\r\n").ok(), Some(()));
    assert_eq!(client.connection.receive().ok().as_ref(), Some(&popped[2]));
    assert!(client.connection.receive().is_err());
}

#[test]
fn a_transaction_whose_reply_exceeds_the_memory_of_clients_is_undone() {
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[LIMIT]);
    let mut client = host.client();
    client.run(&[parse_command("SET s").arg(vec![b'x'; 1 << 20]), parse_command("RPUSH l a")]);
    let text = format!("MULTI;LPOP l;{}EXEC;LLEN l", "GET s;".repeat(10));
    let got = replies(&mut client, &text);
    assert!(matches!(got[..], [.., Value::Error(_), Value::Integer(1)]));
}

#[test]
fn the_parts_of_a_restore_are_limited() {
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[LIMIT]);
    let mut client = host.client();
    client.run(&[parse_command("REPLACEDATA BEGIN")]);
    let part = [parse_command("REPLACEDATA PART").arg(vec![b'x'; 1 << 20])];
    let error = (0..9).find_map(|_| client.first_error(&part));
    assert!(error.as_ref().is_some_and(|it| it.contains("maxmemory-clients")), "{error:?}");
    eventually("the memory is returned", || {
        host.server().data.client_memory().total_bytes() < 1 << 20
    });
}

#[test]
fn requests_of_nodes_count_and_are_not_evicted() {
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[LIMIT]);
    let (requests, replies) =
        PeerRequests::new(parse_command("SET k").arg(vec![b'x'; 12 << 20]).to_resp_bytes());
    let from = NodeId(2);
    let protocol = Protocol::Two;
    let database = Database::FIRST;
    let mut bystander = host.client();
    bystander.run(&[]);
    let peaks = allocator::measure(host.server(), || {
        let state = Default::default();
        let message =
            WorkerMessage::PeerRequests { requests, from, login: None, protocol, database, state };
        host.server().workers.all()[0].send(message);
        assert_eq!(replies.blocking_recv().unwrap().bytes, b"+OK\r\n");
    });
    assert!(peaks.counted >= 12 << 20, "{peaks:?}");
    bystander.run(&[]);
}

#[test]
fn an_idle_connection_retains_nothing_from_a_request_with_many_arguments() {
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[]);
    let request = [&b"*100000\r\n"[..], &b"$0\r\n\r\n".repeat(100_000), b"*"].concat();
    let before = allocator::allocated_bytes();
    let mut clients = [(); 6].map(|()| host.client());
    for client in &mut clients {
        client.connection.send(&request).unwrap();
        std::io::Read::read_exact(client.connection.get_mut(), &mut [0]).unwrap();
    }
    let kept = || {
        allocator::allocated_bytes()
            - before
            - host.server().data.client_memory().total_bytes() as isize
    };
    eventually("the memory is freed", || kept() < 3 << 20);
}

#[test]
fn a_transaction_or_script_that_lacks_memory_writes_nothing() {
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[LIMIT]);
    host.client().run(&[parse_command("SET v").arg(vec![b'x'; 2 << 20])]);
    let script = "redis.call('INCR', 'n') for i = 1, 20 do redis.call('COPY', 'v', 'c' .. i) end";
    let transaction = requests("MULTI ; INCR n ; { COPY v key ; } EXEC", 20);
    let eval = |start: &str| vec![cmd("EVAL").arg(format!("{start} {script}")).arg("0")];
    for requests in [transaction, eval(""), eval("for i = 1, 2000000 do end")] {
        assert_refused(&host, &requests);
        assert_eq!(host.client().send_requests(&[cmd("DBSIZE")]), Some(vec![Value::Integer(1)]));
    }
}

#[test]
fn a_flush_holds_few_long_keys_at_a_time() {
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[LIMIT]);
    let shape = RequestSizeParameters { long: &[], width: LONG_ARGUMENT_BYTES, many: 600 };
    host.client().run(&shape.expand_requests("{ SET key 1 ; }", &[]));
    assert_refused(&host, &requests("MULTI ; FLUSHALL ; EXEC", 0));
    assert_eq!(attack(&host, &[cmd("FLUSHALL")]), None);
    assert_eq!(host.client().send_requests(&[cmd("DBSIZE")]), Some(vec![Value::Integer(0)]));
}
