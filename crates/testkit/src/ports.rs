//! Ports for servers of tests.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering};

/// A free port of a host, that no other test of this process was given. Below those that the
/// system gives to outgoing connections: one of another test could take it before its server listens, or one
/// of a node, which leaves from the address that others listen on, while a node is down.
pub fn free_port(host: &str) -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let first = 200 * (std::process::id() % 100);
    let next = || 12_000 + ((first + NEXT.fetch_add(1, Ordering::SeqCst)) % 20_000) as u16;
    let mut ports = std::iter::repeat_with(next);
    ports.find(|port| TcpListener::bind((host, *port)).is_ok()).unwrap()
}
