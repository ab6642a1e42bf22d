//! Tests what the web console allows a browser to see and do. `tests/console/test` exercises its
//! pages in a real browser.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::time::{Duration, Instant};

use aryavarth_acl::{LoginAttempt, LoginErrorDelay};
use aryavarth_base::clock;
use aryavarth_testkit::{eventually, poll};
use serde_json::{Value, json};

use super::admin::http_request;
use super::certificates::{CertificateAuthority, TlsTestFiles};
use super::service::{Service, assert_reply, connect};

const PASSWORD: (&str, &str) = ("requirepass", "open-sesame");
/// The headers that the console's page adds to each request.
const PAGE: &str = "Content-Type: application/json\r\nX-Console-Page: 1\r\n";

/// A simulated browser that sends the same headers with every request.
struct Browser<'s> {
    service: &'s Service,
    headers: String,
}

impl<'s> Browser<'s> {
    fn new(service: &'s Service) -> Browser<'s> {
        Browser::with(service, &format!("Host: localhost\r\n{PAGE}"))
    }

    fn with(service: &'s Service, headers: &str) -> Browser<'s> {
        Browser { service, headers: headers.to_owned() }
    }

    fn send(&self, method: &str, path: &str, body: &str) -> (u16, Value) {
        let headers = &self.headers;
        let length = body.len();
        let text =
            format!("{method} {path} HTTP/1.1\r\n{headers}Content-Length: {length}\r\n\r\n{body}");
        let (status, text) = http_request(self.service.admin_address(), &text);
        (status, serde_json::from_str(&text).unwrap_or(Value::String(text)))
    }

    fn get(&self, path: &str) -> Value {
        let (status, answer) = self.send("GET", path, "");
        assert_eq!(status, 200, "{path}: {answer}");
        answer
    }

    fn log_in(&mut self, user: &str, password: &str) -> u16 {
        let body = json!({ "user": user, "password": password }).to_string();
        let (status, answer) = self.send("POST", "/api/session", &body);
        if let Some(token) = answer["token"].as_str() {
            self.headers += &format!("X-Console-Token: {token}\r\n");
        }
        status
    }

    /// Runs a command in `database` through the console API. Returns its reply, or the HTTP status
    /// if it is rejected.
    fn run_in(&self, database: u16, command: &str) -> Result<Value, u16> {
        let words: Vec<&str> = command.split(' ').collect();
        let body = json!({ "database": database, "commands": [words] }).to_string();
        match self.send("POST", "/api/commands", &body) {
            (200, answer) => Ok(answer["replies"][0].clone()),
            (status, _) => Err(status),
        }
    }

    fn run(&self, command: &str) -> Result<Value, u16> {
        self.run_in(0, command)
    }

    /// Submits a line to the console's prompt. Returns its reply, or the HTTP status if it is
    /// rejected.
    fn type_line(&self, line: &str) -> Result<Value, u16> {
        let body = json!({ "database": 0, "line": line }).to_string();
        match self.send("POST", "/api/prompt", &body) {
            (200, answer) => Ok(answer["reply"].clone()),
            (status, _) => Err(status),
        }
    }
}

fn logged_in<'s>(service: &'s Service, user: &str, password: &str) -> Browser<'s> {
    let mut browser = Browser::new(service);
    assert_eq!(browser.log_in(user, password), 200);
    browser
}

fn set_user(service: &Service, name: &str, rules: &str) {
    let rules: Vec<&str> = rules.split(' ').collect();
    service.server().acl.set_user(name.as_bytes(), &rules).unwrap();
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn keys_and_arguments_need_a_login_and_a_permission() {
    let service = Service::start(&[PASSWORD, ("slowlog-log-slower-than", "0")]);
    set_user(&service, "reader", "on >pw ~* +@read");
    let mut client = service.connect();
    assert_reply(
        &mut client,
        "AUTH open-sesame\r\nCLIENT SETNAME hidden-name\r\n",
        "+OK\r\n+OK\r\n",
    );
    assert_reply(&mut client, "SET hidden-key hidden-value\r\n", "+OK\r\n");
    let operator = logged_in(&service, "default", PASSWORD.1);
    eventually("the key is busy", || {
        assert_reply(&mut client, &"STRLEN hidden-key\r\n".repeat(200), &":12\r\n".repeat(200));
        operator.get("/api/activity")["busy_keys"][0]["key"] == "hidden-key"
    });
    let activity = operator.get("/api/activity");
    assert_eq!(activity["slow"]["rows"][0]["words"], json!(["STRLEN", "hidden-key"]));
    assert_eq!(activity["clients"]["rows"][0]["name"], "hidden-name");
    for browser in [Browser::new(&service), logged_in(&service, "reader", "pw")] {
        assert_eq!(browser.get("/api/activity")["slow"]["rows"][5]["command"], "strlen");
        for path in ["activity", "history", "events", "backups", "cluster", "session"] {
            let text = browser.get(&format!("/api/{path}")).to_string();
            assert!(!text.contains("hidden") && !text.contains("127.0.0.1"), "{text}");
        }
    }
    assert_eq!(Browser::new(&service).run("TYPE hidden-key"), Err(401));
    let history = operator.get("/api/history");
    let values = |name: &str| {
        let column = history["columns"].as_array().unwrap().iter().position(|it| it == name);
        let points = history["nodes"][0]["points"].as_array().unwrap().iter();
        points.filter_map(|point| point[column.unwrap()].as_f64()).collect::<Vec<_>>()
    };
    assert!(values("reads").iter().any(|rate| *rate > 1.0));
    assert!(values("keyspace_hits").iter().any(|rate| *rate > 1.0));
    assert!(values("keyspace_misses").iter().all(|rate| *rate < 1.0));
    assert!(values("resident")[0] > 1e6);
}

#[test]
fn commands_have_the_current_permissions_of_their_user() {
    let service = Service::start(&[PASSWORD]);
    set_user(&service, "app", "on >pw ~app:* +@read +set");
    let browser = logged_in(&service, "app", "pw");
    let error = |command| browser.run(command).unwrap()["error"].as_str().unwrap().to_owned();
    assert_eq!(browser.run("SET app:1 \u{0}\u{ff} NX"), Ok(json!("OK")));
    assert_eq!(browser.run("STRLEN app:1"), Ok(json!(2)));
    assert_eq!(browser.run("GETRANGE app:1 0 9"), Ok(json!("\u{0}\u{ff}")));
    assert!(error("SET other x NX").starts_with("NOPERM"));
    assert!(error("DEL app:1").starts_with("NOPERM"));
    assert_eq!(browser.run_in(1, "TYPE app:1"), Err(403));
    set_user(&service, "app", "+del +select");
    assert_eq!(browser.run_in(1, "DEL app:1"), Ok(json!(0)));
    assert_eq!(browser.run("DEL app:1"), Ok(json!(1)));
}

#[test]
fn a_session_ends_by_logout_and_with_its_password_or_user() {
    let service = Service::start(&[PASSWORD]);
    let endings: [&dyn Fn(&Browser<'_>); 4] = [
        &|browser| assert_eq!(browser.send("DELETE", "/api/session", "").0, 200),
        &|_| set_user(&service, "app", "resetpass >other"),
        &|_| set_user(&service, "app", "off"),
        &|_| assert_eq!(service.server().acl.delete_users(&["app"]), Ok(1)),
    ];
    for end in endings {
        set_user(&service, "app", "on >pw ~* +@all");
        let browser = logged_in(&service, "app", "pw");
        assert_eq!(browser.run("TYPE k"), Ok(json!("none")));
        end(&browser);
        assert_eq!(browser.run("TYPE k"), Err(401));
    }
}

#[test]
fn without_a_password_only_a_local_browser_reads_and_only_a_login_writes() {
    let service = Service::start(&[]);
    assert_eq!(Browser::new(&service).run("TYPE k"), Ok(json!("none")));
    assert_eq!(Browser::new(&service).run("SET k v NX"), Err(403));
    assert_eq!(logged_in(&service, "default", "").run("SET k v NX"), Ok(json!("OK")));
    for headers in [
        "Host: rebound.local\r\n",
        "Host: localhost\r\nX-Forwarded-For: 192.0.2.1\r\n",
        "Host: localhost\r\nOrigin: https://proxy.example\r\nSec-Fetch-Site: same-origin\r\n",
    ] {
        let mut browser = Browser::with(&service, &format!("{headers}{PAGE}"));
        assert_eq!(browser.run("TYPE k"), Err(401), "{headers}");
        assert_eq!(browser.log_in("default", ""), 403, "{headers}");
    }
    let rebound = Browser::with(&service, &format!("Host: attacker.example\r\n{PAGE}"));
    assert_eq!(rebound.run("TYPE k"), Err(421));
}

#[test]
fn behind_a_proxy_no_browser_is_local() {
    let service = Service::start(&[("admin-hosts", "proxy.example")]);
    assert_eq!(Browser::new(&service).run("TYPE k"), Err(401));
    assert_eq!(Browser::new(&service).log_in("default", ""), 403);
}

#[test]
fn a_delayed_login_frees_its_client_when_the_browser_leaves() {
    let service = Service::start(&[PASSWORD]);
    let server = service.server();
    // Record failed logins dated one hour ahead, which delays all logins from this address until
    // then.
    let attempt = LoginAttempt {
        address: service.admin_address().ip(),
        user: b"default",
        password: b"guess",
    };
    let later = clock::monotonic_now() + Duration::from_secs(3600);
    for _ in 0..4 {
        server
            .acl
            .failed_logins
            .throttle(&attempt, later, &mut LoginErrorDelay::default(), || false);
    }
    let body = r#"{"user": "default", "password": "wrong"}"#;
    let head = format!("Host: localhost\r\n{PAGE}Content-Length: {}", body.len());
    let mut browser = connect(service.admin_address().port());
    write!(browser, "POST /api/session HTTP/1.1\r\n{head}\r\n\r\n{body}").unwrap();
    eventually("the login waits", || server.clients.traffic().received > 0);
    assert_eq!(server.clients.count(), 1);
    browser.shutdown(Shutdown::Write).unwrap();
    assert_eq!(browser.read(&mut [0]).unwrap(), 0, "the request has outlived its browser");
    // Wait for less than a minute, because after a minute the server removes every disconnected
    // client anyway, which would hide a failure.
    poll(Duration::from_secs(45), || (server.clients.count() == 0).then_some(()))
        .expect("its client is closed");
}

#[test]
fn the_console_does_not_bypass_the_permissions_of_a_unix_socket() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("socket");
    let service = Service::start(&[("port", "0"), ("unixsocket", socket.to_str().unwrap())]);
    assert_eq!(Browser::new(&service).run("TYPE k"), Err(401));
    assert_eq!(Browser::new(&service).log_in("default", ""), 403);
}

#[test]
fn the_console_does_not_bypass_client_certificates() {
    let authority = CertificateAuthority::new();
    let files = TlsTestFiles::new(&authority.issue_certificate(), &authority);
    let settings = files.settings(&[PASSWORD, ("port", "0"), ("tls-auth-clients", "optional")]);
    let settings: Vec<(&str, &str)> =
        settings.iter().map(|(name, value)| (&**name, &**value)).collect();
    let service = Service::start(&settings);
    let browser = logged_in(&service, "default", PASSWORD.1);
    service.set("tls-auth-clients", "yes").unwrap();
    assert_eq!(browser.run("TYPE k"), Err(401));
    assert_eq!(Browser::new(&service).log_in("default", PASSWORD.1), 403);
}

#[test]
fn a_request_that_a_local_application_is_tricked_into_has_no_user() {
    let service = Service::start(&[("slowlog-log-slower-than", "0")]);
    assert_reply(&mut service.connect(), "GET hidden-key\r\n", "$-1\r\n");
    assert!(Browser::new(&service).get("/api/activity").to_string().contains("hidden-key"));
    // Simulate two kinds of forged request: one sent by an application that fetches a URL, and one
    // sent by an application that calls a webhook.
    for headers in ["", "Content-Type: application/json\r\n"] {
        let mut tricked = Browser::with(&service, &format!("Host: localhost\r\n{headers}"));
        let activity = tricked.get("/api/activity").to_string();
        assert!(!activity.contains("hidden-key") && !activity.contains("127.0.0.1"), "{activity}");
        assert!(matches!(tricked.type_line("SLOWLOG GET"), Err(401 | 403)));
        assert!(matches!(tricked.run("TYPE hidden-key"), Err(401 | 403)));
        assert_eq!(tricked.log_in("default", ""), 403);
    }
}

#[test]
fn requests_of_other_sites_are_refused() {
    let service = Service::start(&[PASSWORD]);
    let log_in = |headers: &str| {
        Browser::with(&service, &format!("Host: db:9121\r\n{headers}"))
            .log_in("default", PASSWORD.1)
    };
    assert_eq!(log_in(&format!("Origin: http://db:9121\r\n{PAGE}")), 200);
    assert_eq!(log_in("Content-Type: text/plain\r\n"), 403);
    for header in ["Origin: http://db:8080", "Origin: null", "Sec-Fetch-Site: same-site"] {
        assert_eq!(log_in(&format!("{header}\r\n{PAGE}")), 403, "{header}");
    }
}

#[test]
fn wrong_passwords_delay_further_logins_and_are_in_the_acl_log() {
    let service = Service::start(&[PASSWORD]);
    let mut client = service.connect();
    assert_reply(&mut client, "AUTH open-sesame\r\n", "+OK\r\n");
    let began = Instant::now();
    for _ in 0..10 {
        assert_eq!(Browser::new(&service).log_in("default", "guess"), 403);
    }
    logged_in(&service, "default", PASSWORD.1);
    assert!(began.elapsed() >= Duration::from_secs(1));
    assert_reply(&mut client, "ACL LOG\r\n", "*1\r\n*20\r\n$5\r\ncount\r\n:10\r\n");
}

#[test]
fn only_bounded_commands_of_the_key_browser_run() {
    let service = Service::start(&[]);
    let browser = logged_in(&service, "default", "");
    for command in ["LRANGE k 5 1004", "GETRANGE k 0 65535", "SCAN 0 MATCH * COUNT 1000"] {
        assert!(browser.run(command).is_ok(), "{command}");
    }
    for command in [
        "FLUSHALL",
        "CONFIG SET dir x",
        "EVAL return 0",
        "KEYS *",
        &format!("DEL{}", " k".repeat(1001)),
        "XPENDING k g - + 1001",
        "ZSCAN k 0 MATCH * COUNT 1001",
        "LRANGE k 5 1005",
        "LRANGE k 0 -1",
        "ZRANGE k -9999 5 WITHSCORES",
        "GETRANGE k 0 65536",
        "SCAN 0 MATCH * COUNT 1001",
        "FT.SEARCH i * NOCONTENT LIMIT 0 1001 DIALECT 2",
        "FT.DROPINDEX i",
    ] {
        assert_eq!(browser.run(command), Err(403), "{command}");
    }
    let status = |count: usize, words: &[&str]| {
        let body = json!({ "database": 0, "commands": vec![words; count] }).to_string();
        browser.send("POST", "/api/commands", &body).0
    };
    assert_eq!((status(1000, &["TYPE", "k"]), status(1001, &["TYPE", "k"])), (200, 400));
    assert_eq!(status(1, &["SET", "k", &"x".repeat(1 << 20), "NX"]), 413);
    assert_eq!(status(1, &["SET", "k", &"x".repeat(1 << 16), "NX"]), 200);
    assert_eq!(status(70, &["GETRANGE", "k", "0", "65535"]), 413);
    assert_eq!(Browser::new(&service).log_in("default", &"x".repeat(9000)), 413);
    eventually("its connections are closed", || service.server().clients.count() == 0);
}

#[test]
fn the_prompt_has_the_logins_and_permissions_of_the_key_browser() {
    let open = Service::start(&[]);
    assert_eq!(Browser::new(&open).type_line("get k"), Ok(Value::Null));
    assert_eq!(Browser::new(&open).type_line("FT._LIST"), Ok(json!([])));
    assert_eq!(Browser::new(&open).type_line("FT.DROPINDEX i"), Err(403));
    for line in ["SET k v", "GETDEL k", "SORT k STORE other", "XREADGROUP GROUP g c STREAMS s >"] {
        assert_eq!(Browser::new(&open).type_line(line), Err(403), "{line}");
    }
    let service = Service::start(&[PASSWORD]);
    assert_eq!(Browser::new(&service).type_line("PING"), Err(401));
    set_user(&service, "app", "on >pw ~app:* +@string");
    let browser = logged_in(&service, "app", "pw");
    assert_eq!(browser.type_line(r#"SET app:1 "a \xff""#), Ok(json!({ "status": "OK" })));
    assert_eq!(browser.type_line("GET 'app:1'"), Ok(json!("a \u{ff}")));
    let large = json!({ "integer": "9007199254740993" });
    assert_eq!(browser.type_line("INCRBY app:2 9007199254740993"), Ok(large));
    for line in ["GET other", "DEL app:1", "INFO"] {
        let reply = browser.type_line(line).unwrap();
        assert!(reply["error"].as_str().unwrap().starts_with("NOPERM"), "{line}");
    }
    for line in ["", "GET \"k", "NOSUCH k"] {
        assert_eq!(browser.type_line(line), Err(400), "{line}");
    }
}

#[test]
fn the_prompt_neither_administers_nor_waits() {
    let service = Service::start(&[]);
    let browser = logged_in(&service, "default", "");
    let refused = "FLUSHALL, SWAPDB 0 1, CONFIG GET *, ACL LIST, ACL SETUSER x, SHUTDOWN, \
        DEBUG SLEEP 9, REPLICAOF a 1, EVAL return 1 k, EVAL_RO return 1 k, FCALL f 1 k, \
        FUNCTION FLUSH, CLUSTER REPAIR k, BLPOP k 0, XREAD block 0 STREAMS k $, WAIT 1 0, \
        SUBSCRIBE c, SSUBSCRIBE c, SPUBLISH c m, MONITOR, PSYNC ? -1, MULTI, WATCH k, AUTH x, \
        HELLO 3, CLIENT REPLY OFF, CLIENT PAUSE 9999, FT.DROP i, FT.DROPINDEX i DD, FT.CONFIG GET *, \
        FT._DROPIFX i, FT._DROPINDEXIFX i DD";
    for line in refused.split(", ") {
        assert_eq!(browser.type_line(line), Err(403), "{line}");
    }
    for line in ["FT.CREATE i SCHEMA n TAG", "FT.DROPINDEX i"] {
        assert_eq!(browser.type_line(line), Ok(json!({ "status": "OK" })), "{line}");
    }
    assert_eq!(browser.type_line("XREAD STREAMS k 0"), Ok(Value::Null));
}

#[test]
fn only_a_failed_write_says_that_a_change_may_have_been_made() {
    let service = Service::start(&[]);
    let browser = logged_in(&service, "default", "");
    let mut client = service.connect();
    assert_reply(&mut client, "CLIENT PAUSE 1000000 ALL\r\n", "+OK\r\n");
    let requests = [
        ("/api/commands", json!({ "database": 0, "commands": [["TYPE", "k"]] }), false),
        ("/api/prompt", json!({ "database": 0, "line": "GET k" }), false),
        ("/api/commands", json!({ "database": 0, "commands": [["DEL", "k"]] }), true),
        ("/api/prompt", json!({ "database": 0, "line": "DEL k" }), true),
    ];
    let admin = service.admin_address();
    let headers = &browser.headers;
    std::thread::scope(|scope| {
        for (path, body, writes) in requests {
            scope.spawn(move || {
                let body = body.to_string();
                let head = format!("{headers}Content-Length: {}", body.len());
                let (_, text) =
                    http_request(admin, &format!("POST {path} HTTP/1.1\r\n{head}\r\n\r\n{body}"));
                assert!(text.contains("did not answer"), "{body}: {text}");
                assert_eq!(text.contains("may have been made"), writes, "{body}: {text}");
            });
        }
    });
}

#[test]
fn backups_are_listed_with_their_span_and_the_url_needs_a_permission() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("file://{}", directory.path().display());
    let service = Service::start(&[PASSWORD, ("backup-to", &url), ("backup-lag", "1s")]);
    let is_restorable = || {
        let listing = &Browser::new(&service).get("/api/backups")["listing"];
        let history = &listing["histories"][0];
        history["spans"][0][1].is_u64() && history["id"] == listing["own"]
    };
    eventually("a span can be restored", is_restorable);
    assert_eq!(Browser::new(&service).get("/api/backups")["url"], Value::Null);
    assert_eq!(logged_in(&service, "default", PASSWORD.1).get("/api/backups")["url"], url);
}

#[test]
fn the_console_can_be_closed_while_metrics_are_open() {
    for (reach, at_localhost) in [("local", 200), ("none", 403)] {
        let service = Service::start(&[PASSWORD, ("admin-console", reach)]);
        let mut remote = Browser::with(&service, &format!("Host: 10.0.0.7:9121\r\n{PAGE}"));
        for path in ["/", "/api/activity", "/api/history", "/api/events", "/api/backups"] {
            assert_eq!(remote.send("GET", path, "").0, 403, "{path}");
        }
        assert_eq!(remote.log_in("default", PASSWORD.1), 403);
        assert_eq!(remote.send("GET", "/metrics", "").0, 200);
        assert_eq!(Browser::new(&service).log_in("default", PASSWORD.1), at_localhost);
    }
}
