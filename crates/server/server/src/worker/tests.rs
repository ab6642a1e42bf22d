//! Tests how a worker handles events that coincide.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Mutex;

use aryavarth::disk::sim::SimDisk;
use aryavarth_connections::clients::ConnectionOrigin;
use aryavarth_connections::net::WorkerMessage;
use aryavarth_connections::net::listener::Encryption;
use aryavarth_connections::net::socket::Socket;
use aryavarth_node::StartupMode;
use aryavarth_settings::{Config, ConfigSources};

use super::connection::EARLY_SEND_THRESHOLD;
use super::*;
use crate::startup::build_server;
use crate::tls::{self, Tls};

pub(super) fn server() -> Arc<Server> {
    let mut config = Config::default();
    config.dir = PathBuf::from("/store");
    config.io_threads = 1;
    let tls = Tls::new(tls::load(&config).unwrap());
    let disk = Arc::new(SimDisk::new());
    build_server(disk, config, &ConfigSources::default(), tls, &StartupMode::Resume).unwrap().0
}

#[test]
fn a_connection_arriving_during_shutdown_is_not_accepted() {
    let server = server();
    let (poll, handle) = prepare_workers(&server.workers, 1).unwrap().remove(0);
    let any = "127.0.0.1:0".parse().unwrap();
    let listener = Listener::bind_tcp(any, 8, Encryption::None).unwrap();
    let address = listener.address().unwrap();
    let mut worker = Worker::new(0, server, poll, Arc::clone(&handle), vec![listener]).unwrap();

    handle.send(WorkerMessage::Stop);
    let _client = TcpStream::connect(address).unwrap();
    let mut events = Events::with_capacity(16);
    worker.poll_once(&mut events, Duration::from_secs(10)).unwrap();
    assert_eq!(events.iter().count(), 2, "of the waker and of the listener");
    assert!(worker.connections.stopping.is_some() && worker.connections.slab.is_empty());
}

#[test]
fn a_slow_reader_is_disconnected_only_when_it_stops_reading() {
    let server = server();
    let limit = server.config.hot_settings().output_limit().stall_timeout();
    let (poll, handle) = prepare_workers(&server.workers, 1).unwrap().remove(0);
    let mut connections = Connections::new(0, server, poll, handle);
    let (mut client, socket) = mio::net::UnixStream::pair().unwrap();
    connections.assign_to_worker(Socket::Unix(socket), ConnectionOrigin::File("peer".into()));
    connections.slab[0].output.append(vec![b'x'; 32 << 20]);
    connections.slab[0].output.finish_reply(0, None);
    let mut is_closed_at = |now| {
        connections.slab[0].writable = true;
        while connections.slab[0].writable {
            connections.send_replies(0, now);
        }
        connections.slab[0].blocked_on = Some(WaitCondition::Output);
        connections.enforce_limits(now);
        connections.slab[0].ended
    };
    for round in 0..4 {
        assert!(!is_closed_at(limit * round), "round {round}");
        let emptied = client.read_to_end(&mut Vec::new()).unwrap_err();
        assert_eq!(emptied.kind(), io::ErrorKind::WouldBlock);
    }
    assert!(!is_closed_at(limit * 4));
    assert!(!is_closed_at(limit * 5 - TICK));
    assert!(is_closed_at(limit * 5));
}

/// A large reply must be sent while its own connection is being served, because only that phase of
/// the event loop has a time limit. The other phases may send to any number of connections.
#[test]
#[cfg(target_os = "linux")] // Its sockets take more than `EARLY_SEND_THRESHOLD` at once.
fn most_of_a_long_reply_is_sent_in_the_turn_of_its_connection() {
    let server = server();
    let (poll, handle) = prepare_workers(&server.workers, 1).unwrap().remove(0);
    let mut worker = Worker::new(0, server, poll, handle, Vec::new()).unwrap();
    let (mut client, socket) = mio::net::UnixStream::pair().unwrap();
    let mut received = || {
        let mut bytes = Vec::new();
        client.read_to_end(&mut bytes).unwrap_err();
        bytes.len()
    };
    worker
        .connections
        .assign_to_worker(Socket::Unix(socket), ConnectionOrigin::File("peer".into()));
    worker.connections.slab[0].output.append(vec![b'x'; 8 << 20]);
    worker.connections.slab[0].output.finish_reply(0, None);

    worker.connections.send_replies(0, Duration::ZERO);
    assert_eq!(received(), EARLY_SEND_THRESHOLD);
    assert_eq!(worker.serve_some(SchedulingClass::Heavy, Duration::ZERO), [0]);
    assert!(received() > EARLY_SEND_THRESHOLD);
}

#[test]
fn a_long_message_takes_its_receiver_out_of_the_queue_of_short_turns() {
    let server = server();
    let (poll, handle) = prepare_workers(&server.workers, 1).unwrap().remove(0);
    let mut worker = Worker::new(0, server, poll, handle, Vec::new()).unwrap();
    let (_client, socket) = mio::net::UnixStream::pair().unwrap();
    worker
        .connections
        .assign_to_worker(Socket::Unix(socket), ConnectionOrigin::File("peer".into()));
    worker.serve_some(SchedulingClass::Heavy, Duration::ZERO);
    for (bytes, weight) in [(100, SchedulingClass::Light), (8 << 20, SchedulingClass::Heavy)] {
        worker.connections.slab[0].recent_turns.add(Duration::ZERO);
        worker.connections.append_output(0, |_, it| it.output.append(vec![b'x'; bytes]));
        worker.connections.mark_ready(0);
        assert_eq!(worker.serve_some(weight, Duration::ZERO), [0]);
    }
}

/// A writer that captures log output.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn clients_are_logged_at_debug_without_their_passwords_and_keys() {
    let server = server();
    let lines = Lines::default();
    let writer = lines.clone();
    let log = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::DEBUG)
        .with_ansi(false)
        .with_writer(move || writer.clone())
        .finish();
    // Register a second subscriber. If there were only one, `tracing` would disable an event for
    // this test too whenever another test reached that event first.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default());
    tracing::subscriber::with_default(log, || {
        let mut client = ManualWorker::new(&server).unwrap();
        client.send(b"ACL SETUSER bob on >s3cret +get ~*\r\nAUTH bob s3cret\r\nSET hidden 1\r\n");
        client.finish();
    });
    let text = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
    for expected in [
        "client connected",
        "login succeeded client=1 user=\"bob\"",
        "command refused by ACL client=1 user=\"bob\" command=\"set\" reason=\"command\"",
        "reason=\"closed by the client\"",
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
    assert!(!text.contains("s3cret") && !text.contains("hidden"), "{text}");
}

#[test]
fn a_message_to_a_connection_that_has_ended_is_dropped() {
    let server = server();
    let (poll, handle) = prepare_workers(&server.workers, 1).unwrap().remove(0);
    let mut worker = Worker::new(0, server, poll, handle, Vec::new()).unwrap();
    worker.connections.append_output(3, |_, _| unreachable!("there is no such connection"));
}
