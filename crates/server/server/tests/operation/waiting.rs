//! Tests large numbers of clients that are blocked on keys.

use std::io::Write;
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use aryavarth_testkit::{TIMEOUT, assert_low_latency, eventually};

use super::service::{Service, assert_reply};

/// Returns the number of blocked clients.
fn waiting(service: &Service) -> usize {
    let clients = service.server().clients.all();
    clients.iter().filter(|client| client.is_blocked()).count()
}

/// Opens `count` connections and sends the blocking command `request(i)` on the `i`-th one.
fn wait_together(
    service: &Service,
    count: usize,
    request: impl Fn(usize) -> String,
) -> Vec<TcpStream> {
    let mut streams: Vec<TcpStream> = (0..count).map(|_| service.connect()).collect();
    for (number, stream) in streams.iter_mut().enumerate() {
        stream.write_all(request(number).as_bytes()).unwrap();
    }
    streams
}

#[test]
fn consumers_that_begin_to_wait_together_delay_no_client() {
    const CONSUMERS: usize = 400;
    let service = Service::start(&[("io-threads", "1")]);
    let mut client = service.connect();
    assert_reply(&mut client, "XGROUP CREATE s g $ MKSTREAM\r\n", "+OK\r\n");
    let read = |number| format!("XREADGROUP GROUP g consumer-{number} BLOCK 0 STREAMS s >\r\n");
    let mut consumers = wait_together(&service, CONSUMERS, read);
    let mut longest = Duration::ZERO;
    while waiting(&service) < CONSUMERS {
        let asked = Instant::now();
        assert_reply(&mut client, "PING\r\n", "+PONG\r\n");
        longest = longest.max(asked.elapsed());
    }
    assert_low_latency(longest);
    let begun = Instant::now();
    for _ in 0..20 {
        assert_reply(&mut client, "XACK s g 1-1\r\n", ":0\r\n");
    }
    assert_low_latency(begun.elapsed());
    // A new entry is delivered to exactly one consumer, in the order in which they blocked.
    assert_reply(&mut client, "XADD s 1-1 a b\r\n", "$3\r\n1-1\r\n");
    eventually("one is served", || waiting(&service) == CONSUMERS - 1);
    assert_reply(&mut client, "XGROUP DESTROY s g\r\n", ":1\r\n");
    eventually("all are answered", || waiting(&service) == 0);
    let error =
        "-NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option\r\n";
    let mut refused = 0;
    for consumer in &mut consumers {
        let mut first = [0];
        std::io::Read::read_exact(consumer, &mut first).unwrap();
        if first == *b"-" {
            assert_reply(consumer, "", &error[1..]);
            refused += 1;
        }
    }
    assert_eq!(refused, CONSUMERS - 1);
}

#[test]
fn jobs_do_not_go_to_workers_that_have_left() {
    const WORKERS: usize = 40;
    let service = Service::start(&[("io-threads", "4")]);
    let mut client = service.connect();
    for round in 0..10 {
        let workers = wait_together(&service, WORKERS, |_| "BLPOP jobs 0\r\n".to_owned());
        eventually("all wait", || waiting(&service) == WORKERS);
        // Shut the sockets down explicitly. Dropping one does not close it while a process being
        // spawned by another test holds a copy of its descriptor.
        workers.iter().for_each(|worker| worker.shutdown(Shutdown::Both).unwrap());
        for number in 1..=WORKERS {
            assert_reply(&mut client, "RPUSH jobs job\r\n", &format!(":{number}\r\n"));
        }
        assert_reply(&mut client, "LLEN jobs\r\n", &format!(":{WORKERS}\r\n"));
        assert_reply(&mut client, "DEL jobs\r\n", ":1\r\n");
        eventually(&format!("all have gone in round {round}"), || {
            service.server().clients.count() == 1
        });
    }
}

#[test]
fn blocked_clients_are_served_in_order_and_before_later_commands() {
    const WORKERS: usize = 1000;
    let service = Service::start(&[("io-threads", "2")]);
    let mut client = service.connect();
    let mut rival = service.connect();
    let mut workers = Vec::new();
    for number in 0..WORKERS {
        workers.extend(wait_together(&service, 1, |_| "BLPOP jobs 0\r\n".to_owned()));
        eventually("the client waits", || waiting(&service) > number);
    }
    let jobs: String = (0..=WORKERS).map(|number| format!(" {:04}", number)).collect();
    assert_reply(&mut client, &format!("RPUSH jobs{jobs}\r\n"), &format!(":{}\r\n", WORKERS + 1));
    assert_reply(&mut rival, "LPOP jobs\r\n", &format!("$4\r\n{WORKERS:04}\r\n"));
    for (number, worker) in workers.iter_mut().enumerate() {
        assert_reply(worker, "", &format!("*2\r\n$4\r\njobs\r\n$4\r\n{number:04}\r\n"));
    }
}

#[test]
fn many_blocked_clients_time_out_simultaneously() {
    const CLIENTS: usize = 1000;
    let service = Service::start(&[("io-threads", "1")]);
    let mut clients = wait_together(&service, CLIENTS, |_| "BLPOP a b c 0.5\r\n".to_owned());
    clients.iter_mut().for_each(|client| assert_reply(client, "", "*-1\r\n"));
    assert_eq!(waiting(&service), 0);
    assert_reply(&mut clients[0], "RPUSH a x\r\n", ":1\r\n");
    drop(clients);
    eventually("all have gone", || service.server().clients.count() == 0);
}

#[test]
fn a_client_that_has_left_takes_no_element_though_its_requests_filled_the_socket() {
    let service = Service::start(&[]);
    let mut leaving = service.connect();
    let mut other = service.connect();
    let long = "v".repeat(8 << 20);
    let requests = format!("BLPOP jobs 0\r\n*2\r\n$4\r\nECHO\r\n${}\r\n{long}\r\n", long.len());
    leaving.set_write_timeout(Some(TIMEOUT)).unwrap();
    leaving.write_all(requests.as_bytes()).unwrap();
    assert_reply(&mut other, "PING\r\n", "+PONG\r\n");
    drop(leaving);
    eventually("the client is gone", || service.server().clients.all().len() == 1);
    assert_reply(&mut other, "RPUSH jobs 1\r\nLLEN jobs\r\n", ":1\r\n:1\r\n");
}
