//! Tests the events of `LATENCY` with the real clock.

use super::service::{Service, assert_reply};

#[test]
fn debug_sleep_causes_a_latency_event() {
    let service = Service::start(&[("latency-monitor-threshold", "100")]);
    let mut client = service.connect();
    assert_reply(&mut client, "DEBUG SLEEP 0.15\r\n", "+OK\r\n");
    assert_reply(&mut client, "LATENCY RESET command\r\n", ":1\r\n");
}
