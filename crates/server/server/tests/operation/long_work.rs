//! Tests that one user's long-running commands delay neither the operator nor other users, and are
//! cancelled when their client is killed.
//!
//! Each server has a single worker thread. The long commands would run far longer than the tests
//! do. If one of them completes and returns a reply, it must therefore have made the operator wait.

use aryavarth_testkit::{Connection, Reply, TestServer, eventually, quick_or_full};

/// A JSON path that takes many seconds to evaluate on the key `doc`.
const COSTLY_PATH: &str = "$[?(@ =~ 'a[ab]{9000}c')]";
const COSTLY_READ: [&str; 3] = ["JSON.GET", "doc", COSTLY_PATH];
const ENDLESS_WRITE: [&str; 3] = ["EVAL", "redis.call('SET', 'half', 1) while true do end", "0"];

#[track_caller]
fn run(client: &mut Connection, line: &str) -> Reply {
    client.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

fn text(client: &mut Connection, line: &str) -> String {
    let Reply::Bulk(text) = run(client, line) else { panic!("{line} returns no text") };
    String::from_utf8(text).unwrap()
}

/// Starts a server with the key `doc` and the users `ann` and `bob`. Returns the server and a
/// connection for administrative commands.
fn start() -> (TestServer, Connection) {
    let server = TestServer::new().set("io-threads", 1).start();
    let mut operator = server.client();
    let mut rng = fastrand::Rng::with_seed(1);
    let letters: String = (0..180_000).map(|_| rng.char('a'..='b')).collect();
    run(&mut operator, &format!("JSON.SET doc $ [\"{letters}\"]"));
    for user in ["ann", "bob"] {
        run(&mut operator, &format!("ACL SETUSER {user} on nopass ~* &* +@all"));
    }
    (server, operator)
}

fn log_in(server: &TestServer, user: &str) -> Connection {
    let mut client = server.client();
    run(&mut client, &format!("AUTH {user} any"));
    client
}

/// Sends requests as `bob`, and reads all replies but the last.
fn begin(server: &TestServer, requests: &[&[&str]]) -> Connection {
    let mut client = log_in(server, "bob");
    let (last, earlier) = requests.split_last().unwrap();
    earlier.iter().for_each(|words| assert!(!client.query(words).unwrap().has_error()));
    client.send(last).unwrap();
    client
}

fn await_clients(operator: &mut Connection, command: &str, count: usize) {
    eventually(&format!("{count} clients run {command}"), || {
        text(operator, "CLIENT LIST").matches(&format!(" cmd={command} ")).count() == count
    });
}

/// Waits until `INFO commandstats` reports `count` failed calls of `command`. A background job is
/// counted only once it has finished.
fn await_failures(operator: &mut Connection, command: &str, count: usize) {
    eventually(&format!("{count} calls of {command} have failed"), || {
        text(operator, "INFO commandstats").lines().any(|line| {
            line.starts_with(&format!("cmdstat_{command}:"))
                && line.split(',').any(|field| field == format!("failed_calls={count}"))
        })
    });
}

#[test]
fn saturated_threads_delay_no_other_user_and_a_revocation_frees_them() {
    let (server, mut operator) = start();
    for revocation in ["CLIENT KILL USER bob", "ACL SETUSER bob -json.get", "ACL DELUSER bob"] {
        run(&mut operator, "ACL SETUSER bob +@all");
        run(&mut operator, "CONFIG RESETSTAT");
        let mut clients: Vec<_> = (0..30).map(|_| begin(&server, &[&COSTLY_READ])).collect();
        await_clients(&mut operator, "json.get", 30);
        run(&mut log_in(&server, "ann"), "KEYS *");
        run(&mut log_in(&server, "bob"), "SAVE");
        run(&mut operator, revocation);
        clients.iter_mut().for_each(|it| assert_eq!(it.read_reply_or_eof(), Reply::Closed));
        await_failures(&mut operator, "json.get", 30);
    }
}

#[test]
fn work_is_cancelled_when_any_permission_it_may_use_is_revoked() {
    let (server, mut operator) = start();
    let read: &[&[&str]] = &[&COSTLY_READ];
    let transaction: &[&[&str]] = &[&["MULTI"], &["SET", "half", "1"], &COSTLY_READ, &["EXEC"]];
    let script: &[&[&str]] = &[&ENDLESS_WRITE];
    for (command, requests, revocation) in [
        ("json.get", read, "resetkeys ~other"),
        ("json.get", read, "resetkeys %W~*"),
        ("json.get", read, "db=1"),
        ("exec", transaction, "-json.get"),
        ("exec", transaction, "resetkeys"),
        ("eval", script, "-set"),
        ("eval", script, "resetchannels"),
    ] {
        run(&mut operator, "ACL SETUSER bob allkeys allchannels alldbs +@all");
        run(&mut operator, "CONFIG RESETSTAT");
        let mut client = begin(&server, requests);
        await_clients(&mut operator, command, 1);
        run(&mut operator, &format!("ACL SETUSER bob {revocation}"));
        assert_eq!(client.read_reply_or_eof(), Reply::Closed, "{command} after {revocation}");
        await_failures(&mut operator, command, 1);
        assert_eq!(run(&mut operator, "GET half"), Reply::Null);
    }
}

#[test]
fn a_queued_transaction_of_a_killed_client_leaves_nothing_behind() {
    let (server, mut operator) = start();
    let _running: Vec<_> = (0..3).map(|_| begin(&server, &[&COSTLY_READ])).collect();
    await_clients(&mut operator, "json.get", 3);
    let mut client = log_in(&server, "bob");
    let Reply::Integer(id) = run(&mut client, "CLIENT ID") else { panic!("no id") };
    run(&mut client, "HELLO 3");
    for line in ["SUBSCRIBE news", "WATCH n", "MULTI", "INCR n", "CLIENT ID", "KEYS *"] {
        run(&mut client, line);
    }
    client.send(&["EXEC"]).unwrap();
    await_clients(&mut operator, "exec", 1);
    run(&mut operator, &format!("CLIENT KILL ID {id}"));
    await_failures(&mut operator, "exec", 1);
    assert_eq!(run(&mut operator, "PUBSUB CHANNELS"), Reply::Array(Vec::new()));
    assert_eq!(run(&mut operator, "GET n"), Reply::Null);
    assert!(!text(&mut operator, "INFO commandstats").contains("cmdstat_json.get:"));
}

#[test]
fn long_work_in_a_transaction_or_a_script_leaves_the_worker_and_is_undone() {
    let (server, mut operator) = start();
    let script = "redis.call('SET', 'half', 1) return redis.pcall('JSON.GET', 'doc', ARGV[1])";
    let write = ["SET", "half", "1"];
    let cases: [(&str, &[&[&str]]); 4] = [
        ("exec", &[&["MULTI"], &write, &COSTLY_READ, &["EXEC"]]),
        ("exec", &[&["MULTI"], &write, &["CLIENT", "ID"], &COSTLY_READ, &["EXEC"]]),
        ("eval", &[&["EVAL", script, "0", COSTLY_PATH]]),
        ("eval", &[&ENDLESS_WRITE]),
    ];
    for (command, requests) in cases {
        run(&mut operator, "CONFIG RESETSTAT");
        let mut client = begin(&server, requests);
        await_clients(&mut operator, command, 1);
        run(&mut operator, "CLIENT KILL USER bob");
        assert_eq!(client.read_reply_or_eof(), Reply::Closed, "{requests:?}");
        await_failures(&mut operator, command, 1);
        assert_eq!(run(&mut operator, "DEL half"), Reply::Integer(0));
    }
}

#[test]
fn the_requests_of_queued_jobs_count_as_memory_of_clients() {
    let (server, mut operator) = start();
    run(&mut operator, "CONFIG SET maxmemory-clients 64mb");
    let _running: Vec<_> = (0..3).map(|_| begin(&server, &[&COSTLY_READ])).collect();
    await_clients(&mut operator, "json.get", 3);
    let value = "x".repeat(5 << 20);
    let queue = |count| {
        let client = begin(&server, &[&["SET", "k", &value]]);
        await_clients(&mut operator, "set", count);
        client
    };
    let _queued: Vec<_> = (1..=7).map(queue).collect();
    let refused = begin(&server, &[&["SET", "k", &value]]).read_reply();
    assert!(format!("{refused:?}").contains("maxmemory-clients"), "{refused:?}");
    run(&mut log_in(&server, "ann"), "KEYS *");
    run(&mut operator, "CLIENT KILL USER bob");
    await_failures(&mut operator, "set", 8);
    run(&mut operator, &format!("SET k {value}"));
}

#[test]
fn the_patterns_of_a_user_have_a_limited_cost() {
    let (_server, mut client) = start();
    let many =
        |rule: &str| String::from_iter((0..1200).map(|it| rule.replace('#', &it.to_string())));
    let quadratic = format!("*a{}b*", "?".repeat(300));
    for rules in
        [format!(" ~{quadratic}"), format!(" (&{quadratic})"), many(" ~*#*"), many(" (&*#*)")]
    {
        let line = format!("ACL SETUSER new{rules}");
        let reply = client.query(&line.split(' ').collect::<Vec<_>>()).unwrap();
        assert!(matches!(reply, Reply::Error(text) if text.contains("too complex")), "{rules:.20}");
    }
    run(&mut client, &format!("ACL SETUSER new{}", many(" ~tenant:#:*")));
}

#[test]
fn a_transaction_of_the_operator_does_not_wait_for_a_script() {
    let (server, mut operator) = start();
    let _client = begin(&server, &[&ENDLESS_WRITE]);
    eventually("the script has locked all keys", || {
        let Reply::Array(stats) = run(&mut operator, "FUNCTION STATS") else { panic!("no map") };
        stats[1] != Reply::Null
    });
    for line in ["MULTI", "ACL SETUSER bob off", "CLIENT KILL USER bob", "EXEC"] {
        run(&mut operator, line);
    }
    await_failures(&mut operator, "eval", 1);
}

#[test]
fn a_kill_does_not_divide_a_transaction_that_changes_the_server() {
    let (server, mut operator) = start();
    run(&mut operator, "CONFIG SET busy-reply-threshold 600000");
    let await_subscriber = "while redis.call('PUBSUB', 'NUMSUB', 'go')[2] == 0 do end";
    let [first, second] = ["first", "second"].map(|user| ["ACL", "SETUSER", user]);
    let _client =
        begin(&server, &[&["MULTI"], &first, &["EVAL", await_subscriber, "0"], &second, &["EXEC"]]);
    let has_user = |operator: &mut Connection, name: &str| {
        let Reply::Array(users) = run(operator, "ACL USERS") else { panic!("no users") };
        users.contains(&Reply::Bulk(name.into()))
    };
    eventually("the transaction has begun", || has_user(&mut operator, "first"));
    assert_eq!(run(&mut operator, "CLIENT KILL USER bob"), Reply::Integer(1));
    let mut subscriber = server.client();
    run(&mut subscriber, "SUBSCRIBE go");
    eventually("the transaction has ended", || has_user(&mut operator, "second"));
}

#[test]
fn a_shutdown_refuses_the_jobs_that_wait() {
    let (server, mut operator) = start();
    let _running: Vec<_> = (0..3).map(|_| begin(&server, &[&COSTLY_READ])).collect();
    await_clients(&mut operator, "json.get", 3);
    let mut waiting = begin(&server, &[&["KEYS", "*"]]);
    await_clients(&mut operator, "keys", 1);
    operator.send(&["SHUTDOWN"]).unwrap();
    assert!(format!("{:?}", waiting.read_reply()).contains("the command has not run"));
    server.kill();
}

/// Returns a client that has subscribed to `count` patterns. Matching them against a long channel
/// name that consists only of the letter `a` is slow and always fails.
fn subscribe_slowly(server: &TestServer, count: usize) -> Connection {
    let mut subscriber = server.client();
    for number in 0..count {
        run(&mut subscriber, &format!("PSUBSCRIBE *a{}b{number}*", "?".repeat(200)));
    }
    subscriber
}

#[test]
fn long_comparisons_with_channels_leave_the_worker() {
    let (server, mut operator) = start();
    let _subscriber = subscribe_slowly(&server, quick_or_full(300, 2000));
    let channel = "a".repeat(1 << 20);
    let publish = ["PUBLISH", &channel, "x"];
    let cases: [(&str, &[&[&str]]); 2] =
        [("publish", &[&publish]), ("exec", &[&["MULTI"], &publish, &["EXEC"]])];
    for (command, requests) in cases {
        let mut client = begin(&server, requests);
        await_clients(&mut operator, command, 1);
        run(&mut log_in(&server, "ann"), "PSUBSCRIBE other*");
        run(&mut operator, "CLIENT KILL USER bob");
        assert_eq!(client.read_reply_or_eof(), Reply::Closed);
        await_failures(&mut operator, command, 1);
    }
}

#[test]
fn messages_with_long_comparisons_arrive_in_order() {
    let (server, mut client) = start();
    let mut subscriber = subscribe_slowly(&server, 5);
    let long = "a".repeat(60_000) + "b3";
    run(&mut subscriber, "SUBSCRIBE short");
    run(&mut client, "CONFIG SET notify-keyspace-events K$");
    let requests = [
        vec!["SET", "n", "1"],
        vec!["PUBLISH", "short", "first"],
        vec!["PUBLISH", &long, "second"],
        vec!["PUBLISH", "short", "third"],
        vec!["SET", &long, "1"],
    ];
    client.send_all(&requests).unwrap();
    let replies = requests.map(|_| client.read_reply().unwrap());
    assert_eq!(replies[2], Reply::Integer(1));
    for payload in ["first", "second", "third", "set"] {
        let Reply::Array(message) = subscriber.read_reply().unwrap() else { panic!("no message") };
        assert_eq!(message.last(), Some(&Reply::Bulk(payload.into())));
    }
    let Reply::Array(channels) = run(&mut client, "PUBSUB CHANNELS *h?r*") else { panic!() };
    assert_eq!(channels, [Reply::Bulk("short".into())]);
}

#[test]
fn messages_of_other_threads_arrive_once_and_in_order() {
    let (server, mut client) = start();
    let mut subscriber = server.client();
    run(&mut subscriber, "SSUBSCRIBE news");
    let long = "x".repeat(5 << 20);
    let script = "for i = 1, 3e6 do end redis.call('SPUBLISH', 'news', 'script')";
    let jobs: [(&[&[&str]], &str); 3] = [
        (&[&["SPUBLISH", "news", &long]], &long),
        (&[&["EVAL", script, "0"]], "script"),
        (&[&["MULTI"], &["SET", "k", &long], &["SPUBLISH", "news", "exec"], &["EXEC"]], "exec"),
    ];
    for (job, payload) in jobs {
        let mut requests = vec![vec!["SET", "n", "1"], vec!["SPUBLISH", "news", "before"]];
        requests.extend(job.iter().map(|words| words.to_vec()));
        requests.push(vec!["SPUBLISH", "news", "after"]);
        client.send_all(&requests).unwrap();
        requests.iter().for_each(|_| assert!(!client.read_reply().unwrap().has_error()));
        for payload in ["before", payload, "after"] {
            let Reply::Array(message) = subscriber.read_reply().unwrap() else {
                panic!("no message")
            };
            assert!(message.last() == Some(&Reply::Bulk(payload.into())), "no {payload:.9}");
        }
    }
}

#[test]
fn each_command_refuses_a_pattern_that_takes_quadratic_time() {
    let (_server, mut client) = start();
    let any = "?".repeat(30_000);
    let commands = "KEYS,SCAN 0 MATCH,HSCAN k 0 MATCH,SSCAN k 0 MATCH,ZSCAN k 0 MATCH,PUBSUB CHANNELS,\
         PUBSUB SHARDCHANNELS,CONFIG GET,COMMAND LIST FILTERBY PATTERN,FUNCTION LIST LIBRARYNAME,\
         PSUBSCRIBE";
    for command in commands.split(',') {
        let line = format!("{command} *a{any}b*");
        let reply = client.query(&line.split(' ').collect::<Vec<_>>()).unwrap();
        assert!(matches!(reply, Reply::Error(text) if text.contains("too complex")), "{command}");
        run(&mut client, &format!("{command} *{any}b*"));
    }
}

/// Returns the CPU time of the process or thread whose `/proc` directory is `path`, in clock ticks.
#[cfg(target_os = "linux")]
fn cpu_ticks(path: &std::path::Path) -> u64 {
    let stat = std::fs::read_to_string(path.join("stat")).unwrap();
    let fields = stat.rsplit_once(") ").unwrap().1.split(' ');
    fields.skip(11).take(2).map(|ticks| ticks.parse::<u64>().unwrap()).sum()
}

/// Returns the `/proc` directory of the server's worker thread.
#[cfg(target_os = "linux")]
fn worker_of(server: &TestServer) -> std::path::PathBuf {
    aryavarth_testkit::wait_for_value("the worker has its name", || {
        let threads = std::fs::read_dir(format!("/proc/{}/task", server.process_id())).ok()?;
        let name = |thread: &std::path::Path| std::fs::read_to_string(thread.join("comm"));
        let mut threads = threads.flatten().map(|it| it.path());
        threads.find(|it| name(it).is_ok_and(|name| name.contains("-io-")))
    })
}

#[test]
#[cfg(target_os = "linux")]
fn a_worker_makes_no_copy_of_a_long_request() {
    const LENGTH: usize = 40 << 20;
    let (server, mut client) = start();
    let worker = worker_of(&server);
    let value = vec![b'x'; LENGTH];
    // Detect copies by counting page faults. The allocator creates a new mapping for every block
    // this large, so each copy faults in its pages.
    let faults = || {
        let stat = std::fs::read_to_string(worker.join("stat")).unwrap();
        stat.rsplit_once(") ").unwrap().1.split(' ').nth(7).unwrap().parse::<usize>().unwrap()
    };
    for (command, reply) in [("SET", Reply::Simple("OK".into())), ("RPUSH", Reply::Integer(1))] {
        let before = faults();
        assert_eq!(client.call(&[command.as_bytes(), command.as_bytes(), &value]), reply);
        let touched = (faults() - before) * 4096;
        assert!(touched < 2 * LENGTH, "{command}: {touched} bytes");
    }
    assert_eq!(run(&mut client, "STRLEN SET"), Reply::Integer(LENGTH as i64));
}

#[test]
#[cfg(target_os = "linux")]
fn a_worker_reads_no_long_record() {
    let (server, mut client) = start();
    let value = vec![b'x'; 40 << 20];
    client.call(&[b"SET", b"long", &value]);
    client.call(&[b"RPUSH", b"list", &value]);
    client.call(&[b"HSET", b"hash", b"field", &value]);
    let worker = worker_of(&server);
    let process = format!("/proc/{}", server.process_id());
    let ticks = || (cpu_ticks(&worker), cpu_ticks(process.as_ref()));
    // The replies are short, but each request reads a whole record.
    for lines in [
        "BITCOUNT long 0 999999",
        "BITFIELD_RO long GET u8 0 GET u8 9999999",
        "MULTI,BITCOUNT long 0 999999,EXEC",
        "LPOS list other",
        "HSTRLEN hash field",
    ] {
        let before = ticks();
        while ticks().1 < before.1 + 20 {
            lines.split(',').for_each(|line| assert!(!run(&mut client, line).has_error()));
        }
        let of_worker = ticks().0 - before.0;
        let of_all = ticks().1 - before.1;
        assert!(of_worker < of_all / 3, "{lines}: {of_worker} of {of_all} ticks");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_worker_loads_no_slow_library_after_a_start() {
    let (mut server, mut client) = start();
    for number in 0..20 {
        let library = format!(
            "#!lua name=l{number}\nlocal n = 0 for i = 1, 2000000 do n = n + 1 end \
             redis.register_function('f{number}', function() return n end)"
        );
        client.call(&[b"FUNCTION", b"LOAD", library.as_bytes()]);
    }
    client.send(&["SHUTDOWN"]).unwrap();
    assert_eq!(server.await_exit(), Some(0));
    let server = server.start();
    let mut client = server.client();
    let process = format!("/proc/{}", server.process_id());
    run(&mut client, "FUNCTION STATS");
    let worker = worker_of(&server);
    let ticks = || (cpu_ticks(&worker), cpu_ticks(process.as_ref()));
    let before = ticks();
    for number in (0..20).chain([19, 19]) {
        assert_eq!(run(&mut client, &format!("FCALL f{number} 0")), Reply::Integer(2_000_000));
    }
    let of_worker = ticks().0 - before.0;
    let of_all = ticks().1 - before.1;
    assert!(of_worker < of_all / 2, "{of_worker} of {of_all} ticks");
}
