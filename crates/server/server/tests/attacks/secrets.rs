//! Tests that clients cannot guess passwords, read copies of the data, or forge log lines.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::chown;
use std::time::{Duration, Instant};

use aryavarth_acl::{LoginAttempt, LoginErrorDelay};
use aryavarth_base::clock;
use aryavarth_resp::{Value, cmd};
use aryavarth_testkit::{TestServer, eventually};
use socket2::{Domain, Socket, Type};

use super::process::{Client, Server, TIMEOUT, parse_command};
use crate::embedded::InProcessServer;

/// Connects to the server from the given local address.
fn connect_from(address: [u8; 4], port: u16) -> Socket {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((address, 0)).into()).unwrap();
    socket.connect(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
    socket
}

/// Sends wrong passwords over many connections for a while. Returns the number of guesses checked
/// and the elapsed whole seconds.
fn guesses(port: u16, addresses: u8) -> (usize, usize) {
    const WRONG: &str = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
    const CONNECTIONS: u8 = 120;
    let mut sockets: Vec<Socket> = (0..CONNECTIONS)
        .map(|number| connect_from([127, 0, addresses, 1 + number % addresses], port))
        .collect();
    let began = Instant::now();
    let mut read = 0;
    for (number, socket) in sockets.iter_mut().enumerate() {
        let guesses: String = (0..100).map(|guess| format!("AUTH {number}-{guess}\r\n")).collect();
        socket.write_all(guesses.as_bytes()).unwrap();
    }
    while began.elapsed() < Duration::from_secs(2) || read < 3 * WRONG.len() {
        assert!(began.elapsed() < TIMEOUT, "not even the free guesses were checked");
        for socket in &mut sockets {
            read += socket.read(&mut [0; 10_000]).unwrap_or(0);
        }
    }
    (read / WRONG.len(), began.elapsed().as_secs() as usize)
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn many_connections_and_addresses_do_not_allow_many_guesses() {
    let server = Server::start(&["--requirepass", "secret"]);
    // Each address gets three undelayed guesses, and then ten per second.
    let (of_one, seconds) = guesses(server.port(), 1);
    assert!(of_one <= 20 + 10 * seconds, "{of_one} guesses from one address in {seconds} s");
    // All addresses together are limited to a hundred guesses per second.
    let (of_many, seconds) = guesses(server.port(), 60);
    assert!(
        of_many <= 60 * 3 + 50 + 100 * seconds,
        "{of_many} guesses from 60 addresses in {seconds} s"
    );
    // The right password still works.
    assert!(server.connect().query(&parse_command("AUTH secret")).unwrap().is_ok());
}

#[test]
fn a_client_with_a_wrong_password_does_not_stop_others_at_its_address() {
    let host =
        InProcessServer::start(TestServer::new().with_free_tcp_port().set("requirepass", "secret"));
    let connect = || Client::connect(host.port());
    let logs_in = |password: &str| connect().query(&cmd("AUTH").arg(password)).unwrap().is_ok();
    for guess in ["0", "1", "2", "3", "outdated"] {
        assert!(!logs_in(guess));
    }
    assert!(logs_in("secret"));
    let unpaused = clock::monotonic_now();
    assert!(!logs_in("outdated"));
    let outdated: Vec<Client> = (0..30).map(|_| connect()).collect();
    for client in &outdated {
        client.stream().write_all(&b"AUTH outdated\r\n".repeat(100)).unwrap();
    }
    assert!(logs_in("secret"));
    // Check that repeating a wrong password has not caused the address to be throttled at any time
    // since `unpaused`. If it had, this correct login would be delayed.
    let right =
        LoginAttempt { address: Ipv4Addr::LOCALHOST.into(), user: b"default", password: b"secret" };
    let logins = &host.server().acl.failed_logins;
    assert_eq!(logins.throttle(&right, unpaused, &mut LoginErrorDelay::default(), || true), None);
    // Kill the throttled clients, because the shutdown would otherwise wait until their delayed
    // replies have been sent.
    let mut operator = host.client();
    operator.call(&[b"AUTH", b"secret"]);
    operator.call(&[b"CLIENT", b"KILL", b"TYPE", b"normal"]);
}

#[test]
fn each_way_to_log_in_is_slowed_down() {
    for (before, login) in
        [("PING", "HELLO 2 AUTH default"), ("MULTI", "AUTH"), ("AUTH secret", "AUTH default")]
    {
        let server = Server::start(&["--requirepass", "secret"]);
        let began = Instant::now();
        for guess in 0..8 {
            let mut client = server.connect();
            for line in ["AUTH secret", before, &format!("{login} {guess}")] {
                client.query(&parse_command(line)).unwrap();
            }
        }
        assert!(began.elapsed() >= Duration::from_millis(400), "{before}, {login}");
    }
}

#[test]
fn the_list_of_processes_shows_no_password() {
    let server = Server::start(&["--requirepass", "hunter2", "--sentinel-password=hunter3"]);
    let line = server.command_line();
    assert!(line.contains("--dir") && !line.contains("hunter"), "{line}");
    assert!(server.connect().query(&parse_command("AUTH hunter2")).unwrap().is_ok());
}

#[test]
fn other_users_can_read_no_copy_of_the_data() {
    let backups = tempfile::tempdir().unwrap();
    let copies = tempfile::tempdir().unwrap();
    let server = Server::start(&["--backup-to", &format!("file://{}", backups.path().display())]);
    let mut client = server.connect();
    for line in ["SET key secret", "SAVE", &format!("BGSAVE TO {}/new", copies.path().display())] {
        assert!(!matches!(client.query(&parse_command(line)).unwrap(), Value::Error(_)), "{line}");
    }
    for directory in [&*server.store_path(), backups.path(), copies.path()] {
        let files = |mode: &str| {
            let mut find = std::process::Command::new("find");
            find.arg(directory).args(["-type", "f", "-size", "+0", "-perm", mode]);
            String::from_utf8(find.output().unwrap().stdout).unwrap()
        };
        eventually("the files are written", || files("/400").lines().count() >= 2);
        assert_eq!(files("/077"), "");
    }
}

#[test]
fn no_client_can_add_a_line_to_the_log() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    let forged = "x\n2026-12-22T00:00:00Z  INFO forged\r\u{2028}forged";
    for script in [
        "return redis.log(redis.LOG_WARNING, ARGV[1])",
        "return redis.log(redis.LOG_WARNING, 'a', ARGV[1], 'b')",
        "error(ARGV[1])",
    ] {
        assert!(client.query(&cmd("EVAL").arg(script).arg("0").arg(forged)).is_some());
    }
    client.query(&cmd("CONFIG").arg("SET").arg("dir").arg(forged));
    client.query(&cmd("BGSAVE").arg("TO").arg(format!("/dev/null/{forged}")));
    let log = server.log();
    assert!(log.contains("forged"), "{log}");
    assert!(log.lines().all(|line| !line.trim_start().starts_with("forged")), "{log}");
    assert!(!log.contains("\n2026-12-22T00:00:00Z") && !log.contains(['\r', '\u{2028}']), "{log}");
}

#[test]
#[ignore = "needs root"]
fn no_backup_goes_into_a_directory_of_another_user() {
    let server = Server::start(&[]);
    let scratch = tempfile::tempdir().unwrap();
    let foreign = scratch.path().join("foreign");
    std::fs::create_dir(&foreign).unwrap();
    chown(&foreign, Some(12_345), None).unwrap();
    let mut client = server.connect();
    client.query(&parse_command("SET key secret"));
    for directory in [foreign.clone(), foreign.join("new")] {
        let request = cmd("BGSAVE").arg("TO").arg(directory.to_str().unwrap());
        let reply = client.query(&request);
        assert!(matches!(&reply, Some(Value::Error(_))), "{directory:?}: {reply:?}");
    }
    assert_eq!(foreign.read_dir().unwrap().count(), 0);
}
