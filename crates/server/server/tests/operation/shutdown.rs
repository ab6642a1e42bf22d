//! Tests that a primary waits for its replicas during shutdown. The tests act as the replica, so
//! they control when it acknowledges.

use aryavarth_os::signals::Signal;
use aryavarth_testkit::{Connection, Reply, eventually};

use super::roles::{info_field, send, start_primary};
use crate::embedded::InProcessServer;

/// Starts a primary with a write that its replica has not acknowledged. Returns the primary and the
/// replica's connection.
fn followed() -> (InProcessServer, Connection) {
    let primary = start_primary();
    let mut replica = primary.client();
    replica.send(&["PSYNC", "?", "-1"]).unwrap();
    eventually("the replica is online", || info_field(&primary, "slave0").contains("state=online"));
    send(&primary, "SET a 1");
    (primary, replica)
}

/// Sends `SHUTDOWN`, and returns that connection once the server is waiting for its replicas.
fn begin_shutdown(primary: &InProcessServer) -> Connection {
    let mut operator = primary.client();
    operator.send(&["SHUTDOWN"]).unwrap();
    await_wait(primary);
    operator
}

fn await_wait(primary: &InProcessServer) {
    eventually("the server waits", || !info_field(primary, "shutdown_in_milliseconds").is_empty());
}

fn is_stopping(primary: &InProcessServer) -> bool {
    primary.server().data.shutdown_signal().is_requested()
}

#[test]
fn writes_pause_until_the_replica_has_acknowledged_all() {
    let (mut primary, mut replica) = followed();
    primary.server().handle_signal(Signal::Terminate);
    await_wait(&primary);
    let mut writer = primary.client();
    writer.send(&["SET", "a", "2"]).unwrap();
    assert_eq!(send(&primary, "CLIENT UNPAUSE, GET a").as_u64(), Some(1));
    assert!(!is_stopping(&primary));
    eventually("the server stops", || {
        // Acknowledge a very large offset, which the server clamps to what it has actually sent.
        let _ = replica.send(&["REPLCONF", "ACK", "1000000"]);
        is_stopping(&primary)
    });
    primary.restart();
    assert_eq!(writer.read_reply_or_eof(), Reply::Closed);
    assert_eq!(send(&primary, "GET a").as_u64(), Some(1));
}

#[test]
fn an_aborted_shutdown_lets_writes_go_on() {
    let (primary, _replica) = followed();
    let mut operator = begin_shutdown(&primary);
    let mut writer = primary.client();
    writer.send(&["INCR", "a"]).unwrap();
    send(&primary, "SHUTDOWN ABORT");
    let refusal = Reply::Error("ERR Errors trying to SHUTDOWN. Check logs.".to_owned());
    assert_eq!(operator.read_reply().unwrap(), refusal);
    assert_eq!(writer.read_reply().unwrap(), Reply::Integer(2));
    assert!(operator.query(&["SHUTDOWN", "ABORT"]).unwrap().has_error());
    assert!(!is_stopping(&primary));
}

#[test]
fn the_wait_ends_on_timeout_or_shutdown_now() {
    let ways: [fn(&InProcessServer); 4] = [
        |primary| drop(primary.client().query(&["SHUTDOWN", "NOW"])),
        |primary| {
            let _operator = begin_shutdown(primary);
            drop(primary.client().query(&["SHUTDOWN", "NOW"]));
        },
        |primary| {
            send(primary, "CONFIG SET shutdown-timeout 1");
            primary.server().handle_signal(Signal::Terminate);
        },
        |primary| {
            send(primary, "CONFIG SET shutdown-on-sigint now");
            primary.server().handle_signal(Signal::Interrupt);
        },
    ];
    for stop in ways {
        let (primary, _replica) = followed();
        stop(&primary);
        eventually("the server stops", || is_stopping(&primary));
    }
}

#[test]
fn a_signal_saves_if_its_setting_says_so() {
    let mut primary = start_primary();
    send(&primary, "SET a 1, CONFIG SET shutdown-on-sigterm save");
    primary.server().handle_signal(Signal::Terminate);
    eventually("the server stops", || is_stopping(&primary));
    primary.stop().unwrap();
    assert!(primary.store_path().join("dump.rdb").exists());
}
