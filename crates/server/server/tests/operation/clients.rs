//! Tests the handling of many clients and the resources that they consume.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::time::Duration;

use aryavarth_connections::clients::ConnectionEvent;
use aryavarth_server::start_with_disk;
use aryavarth_testkit::{TestServer, eventually};

use super::service::{Service, assert_reply, is_closed};
use crate::embedded::InProcessServer;
use crate::test_disk::TestDisk;

const PING: &str = "*1\r\n$4\r\nPING\r\n";
const PONG: &str = "+PONG\r\n";

#[test]
fn many_clients_are_served() {
    let service = Service::start(&[]);
    let mut streams: Vec<_> = (0..2000).map(|_| service.connect()).collect();
    for stream in &mut streams {
        assert_reply(stream, PING, PONG);
    }
    assert_eq!(service.server().clients.count(), 2000);
    assert_eq!(
        service.server().data.client_memory().total_bytes() / 2000 / 1024,
        0,
        "an idle client is nearly free"
    );
    drop(streams);
    eventually("all have gone", || service.server().clients.count() == 0);
    eventually("their memory is free", || service.server().data.client_memory().total_bytes() == 0);
}

#[test]
fn maxclients_is_enforced() {
    let service = Service::start(&[("maxclients", "2")]);
    let mut first = service.connect();
    let mut second = service.connect();
    assert_reply(&mut first, PING, PONG);
    assert_reply(&mut second, PING, PONG);
    let mut reported = String::new();
    service.connect().read_to_string(&mut reported).unwrap();
    assert_eq!(reported, "-ERR max number of clients reached\r\n");
    drop(first);
    eventually("one has gone", || service.server().clients.count() == 1);
    assert_reply(&mut service.connect(), PING, PONG);
    let refused = service.set("maxclients", "1000000");
    if let Err(error) = refused {
        assert!(error.to_string().contains("not able to handle the specified number of clients"));
    }
}

/// A paused command must be discarded when its client disconnects, because the client may since
/// have retried it and sent later commands.
#[test]
fn a_paused_command_is_discarded_when_its_client_disconnects() {
    let service = Service::start(&[]);
    let mut other = service.connect();
    assert_reply(&mut other, "CLIENT PAUSE 100000 WRITE\r\n", "+OK\r\n");
    let mut impatient = service.connect();
    impatient.write_all(b"INCR n\r\n").unwrap();
    eventually("it waits", || service.server().clients.count() == 2);
    drop(impatient);
    eventually("it has gone", || service.server().clients.count() == 1);
    assert_reply(&mut other, "CLIENT UNPAUSE\r\n", "+OK\r\n");
    assert_reply(&mut other, "INCR n\r\n", ":1\r\n");
}

#[test]
fn requests_before_a_discarded_paused_command_are_answered() {
    let service = Service::start(&[("io-threads", "1")]);
    let mut other = service.connect();
    let mut client = service.connect();
    assert_reply(&mut client, PING, PONG);
    assert_reply(&mut other, "SETRANGE large 4000000 x\r\n", ":4000001\r\n");
    assert_reply(&mut other, "CLIENT PAUSE 100000 WRITE\r\n", "+OK\r\n");
    // Keep the only worker busy, so that it receives the client's requests and the end of its input
    // together.
    let busy = 300;
    other.write_all("BITCOUNT large\r\n".repeat(busy).as_bytes()).unwrap();
    client.write_all(b"PING\r\nINCR n\r\nPING\r\n").unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    let mut reported = String::new();
    client.read_to_string(&mut reported).unwrap();
    assert_eq!(reported, PONG);
    assert_reply(&mut other, "", &":4\r\n".repeat(busy));
    assert_reply(&mut other, "EXISTS n\r\n", ":0\r\n");
}

/// A long write runs as a background job while other connections are served, so `CLIENT PAUSE` must
/// wait for it before replying.
#[test]
fn who_pauses_writes_is_answered_once_a_long_one_has_ended() {
    let disk = TestDisk::new();
    let host = InProcessServer::start_with_launcher(TestServer::new(), |config, sources| {
        start_with_disk(disk.clone(), config, sources)
    });
    let mut other = host.connect_raw();
    let mut writer = host.connect_raw();
    assert_reply(&mut writer, "SETRANGE source 33554431 x\r\n", ":33554432\r\n");
    eventually("no job writes", || host.server().jobs.pending_write_jobs().all_finished());
    let long = format!("BITOP OR target{}\r\n", " source".repeat(8));
    let held = disk.suspend_job(1, || writer.write_all(long.as_bytes()).unwrap());
    other.write_all(b"CLIENT PAUSE 1000000 WRITE\r\nSTRLEN target\r\n").unwrap();
    // Allow time for a premature reply, which would make the check below fail.
    std::thread::sleep(Duration::from_millis(20));
    drop(held);
    assert_reply(&mut other, "", "+OK\r\n:33554432\r\n");
    assert_reply(&mut writer, "", ":33554432\r\n");
}

#[cfg(target_os = "linux")]
const LONG_SCRIPT: &str = "EVAL 'local n = 0 for i = 1, 4000000 do n = n + 1 end return 1' 0\r\n";

/// Returns the `/proc` directories of the threads that run long scripts in a process.
#[cfg(target_os = "linux")]
fn script_threads(process: u32) -> Vec<std::path::PathBuf> {
    let tasks = std::fs::read_dir(format!("/proc/{process}/task")).unwrap();
    let threads = tasks.filter_map(|task| {
        let thread = task.ok()?.path();
        // The thread may have exited since the directory was listed.
        let name = std::fs::read_to_string(thread.join("comm")).ok()?;
        name.starts_with("aryavarth-lua-").then_some(thread)
    });
    threads.collect()
}

/// Runs the server as a separate process, because other tests in this process also start script
/// threads.
#[cfg(target_os = "linux")]
#[test]
fn each_concurrent_long_script_of_a_user_starts_a_thread_up_to_four() {
    let server = TestServer::new().with_free_tcp_port().start();
    let threads = || script_threads(server.process_id()).len();
    let mut client = super::service::connect(server.port());
    assert_reply(&mut client, "EVAL 'return 1' 0\r\n", ":1\r\n");
    assert_eq!(threads(), 0);
    let mut clients = Vec::new();
    for expected in [1, 2, 3, 4, 4] {
        let mut client = server.client();
        client.send(&["EVAL_RO", "while true do end", "0"]).unwrap();
        clients.push(client);
        eventually("the thread has started", || threads() == expected);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn the_threads_for_long_scripts_end_with_the_server() {
    let service = Service::start(&[]);
    let before = script_threads(std::process::id());
    assert_reply(&mut service.connect(), LONG_SCRIPT, ":1\r\n");
    let mut started = script_threads(std::process::id());
    started.retain(|thread| !before.contains(thread));
    drop(service);
    // Require only one new thread to exit, because concurrent tests may have started long-lived
    // script threads too.
    eventually("its thread has ended", || started.iter().any(|thread| !thread.exists()));
}

#[test]
fn a_request_that_makes_buffers_too_large_costs_its_client_the_connection() {
    let service = Service::start(&[("maxmemory-clients", "4mb")]);
    let mut small = service.connect();
    assert_reply(&mut small, PING, PONG);
    let mut large = service.connect();
    large.write_all(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$16777216\r\n").unwrap();
    let part = vec![b'x'; 1 << 20];
    let sent = (0..15).try_for_each(|_| large.write_all(&part));
    assert!(sent.is_err() || is_closed(&mut large));
    assert_reply(&mut small, PING, PONG);
    assert_eq!(service.server().clients.event_count(ConnectionEvent::Evicted), 1);
    eventually("it has gone", || service.server().clients.count() == 1);
    eventually("its memory is free", || {
        service.server().data.client_memory().total_bytes() < 1 << 20
    });
}

#[test]
fn unread_replies_cost_the_connection_within_the_round() {
    let service = Service::start(&[("maxmemory-clients", "8mb"), ("io-threads", "2")]);
    let mut protected = service.connect();
    assert_reply(&mut protected, PING, PONG);
    for client in service.server().clients.all() {
        client.forbid_eviction();
    }
    let value = "x".repeat(1 << 20);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{value}\r\n", value.len());
    assert_reply(&mut protected, &set, "+OK\r\n");
    let requests = "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n".repeat(40);
    let mut greedy: Vec<_> = (0..4).map(|_| service.connect()).collect();
    for stream in &greedy {
        stream.set_nonblocking(true).unwrap();
    }
    // A client can be disconnected in two ways, so count both. It may be evicted, or its connection
    // may be closed because a reply did not fit within `maxmemory-clients` and was truncated.
    let server = service.server();
    let total = |event| server.clients.event_count(event);
    let closed = || total(ConnectionEvent::Evicted) + total(ConnectionEvent::OverOutputLimit);
    eventually("they have gone", || {
        // Keep sending requests. While the other clients hold all the memory, a client may receive
        // only short error replies, which are not enough to get it disconnected.
        for stream in &mut greedy {
            let _ = stream.write_all(requests.as_bytes());
        }
        closed() == 4 && server.clients.count() == 1
    });
    assert_reply(&mut protected, PING, PONG);
}

#[test]
fn a_lowered_memory_limit_applies_without_new_traffic() {
    let service = Service::start(&[]);
    let mut stream = service.connect();
    stream.write_all(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$8388608\r\n").unwrap();
    stream.write_all(&vec![b'x'; 2 << 20]).unwrap();
    eventually("it has been read", || {
        service.server().data.client_memory().total_bytes() > 1 << 20
    });
    service.set("maxmemory-clients", "1mb").unwrap();
    assert!(is_closed(&mut stream));
}

#[test]
fn an_invalidation_follows_the_late_reply_with_the_old_value() {
    let service = Service::start(&[("busy-reply-threshold", "60000")]);
    let mut client = service.connect();
    let quietly = "CLIENT REPLY OFF\r\nHELLO 3\r\nCLIENT TRACKING ON\r\nCLIENT REPLY ON\r\n";
    assert_reply(&mut client, quietly, "+OK\r\n");
    for key in 'a'..'f' {
        let script = "EVAL \"for i = 1, 5e6 do end\" 0";
        let queued = format!("MULTI\r\nGET {key}\r\nSET {key} new\r\n{script}\r\n");
        assert_reply(&mut client, &queued, "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n");
        assert_reply(&mut client, "EXEC\r\n", "*3\r\n_\r\n+OK\r\n_\r\n");
        assert_reply(&mut client, "", &format!(">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\n{key}\r\n"));
    }
}
