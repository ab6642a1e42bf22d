//! Tests that endless scripts inside `MULTI` do not block the only worker thread, which must stay
//! free for the commands that kill them.

use std::io::Read;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use aryavarth_client::Connection;
use aryavarth_resp::{Value, cmd};
use aryavarth_testkit::eventually;
use aryavarth_types::catalog::CatalogEntry;
use aryavarth_types::rdb;

use super::service::Service;

const ENDLESS: &str = "EVAL 'redis.call(\"INCR\", \"half\") while true do end' 0";
const IDLE: &str = "EVAL 'while true do end' 0";
/// A script that exceeds the instruction budget of a worker thread, and so moves to a script
/// thread.
const SLOW: &str = "EVAL 'for i = 1, 2000000 do end return redis.call(\"INCR\", \"n\")' 0";

struct Client(Connection<TcpStream>);

impl Client {
    fn of(service: &Service) -> Client {
        Client(Connection::new(service.connect()))
    }

    fn send(&mut self, line: &str) {
        self.0.send(format!("{line}\r\n").as_bytes()).unwrap();
    }

    fn reply(&mut self) -> Value {
        self.0.receive().unwrap()
    }

    fn ask(&mut self, line: &str) -> Value {
        self.send(line);
        self.reply()
    }

    /// Sends a transaction, and leaves the reply to `EXEC` unread.
    fn begin(&mut self, lines: &[&str]) {
        self.ask("MULTI");
        for line in lines {
            assert_eq!(self.ask(line), Value::Simple("QUEUED".into()), "{line}");
        }
        self.send("EXEC");
    }

    fn await_script(&mut self) {
        eventually("a script runs", || {
            *self.ask("FUNCTION STATS").field("running_script") != Value::Null
        });
    }
}

fn start() -> (Service, Client, Client) {
    let service = Service::start(&[("io-threads", "1"), ("busy-reply-threshold", "60000")]);
    let user = Client::of(&service);
    let operator = Client::of(&service);
    (service, user, operator)
}

#[track_caller]
fn assert_error(reply: &Value, part: &str) {
    assert!(matches!(reply, Value::Error(error) if error.to_string().contains(part)), "{reply:?}");
}

#[test]
fn one_kill_ends_all_scripts_of_a_transaction() {
    let (_service, mut user, mut operator) = start();
    let library = "#!lua name=l\\nredis.register_function('f', function() while true do end end)";
    user.ask(&format!("FUNCTION LOAD \"{library}\""));
    for (script, kill) in [
        (ENDLESS, "SCRIPT KILL"),
        ("EVAL_RO 'while true do end' 0", "SCRIPT KILL"),
        ("FCALL f 0", "FUNCTION KILL"),
    ] {
        let others = "PING,KEYS *,FLUSHALL,SELECT 1,CLIENT SETNAME a,SCRIPT FLUSH,HELLO 2,\
                      AUTH default any,CLIENT REPLY ON,CLIENT TRACKING OFF,UNSUBSCRIBE,READWRITE,\
                      HIMPORT DISCARDALL,WAITAOF 0 0 0,DEBUG RELOAD,REPLICAOF localhost 1";
        for other in others.split(',') {
            user.begin(&[other, "INCR n", script, script, "INCR n"]);
            operator.await_script();
            assert!(operator.ask(kill).is_ok(), "{script} after {other}");
            let reply = user.reply();
            assert_error(&reply, "EXECABORT");
            assert_error(&reply, "killed by user");
            assert_eq!(user.ask("GET n"), Value::Null, "{other}");
            assert_eq!(user.ask("GET half"), Value::Null);
        }
    }
}

#[test]
fn a_killed_script_undoes_its_transaction_only_if_it_has_written() {
    let (_service, mut user, mut operator) = start();
    user.begin(&["INCR n", IDLE, "INCR n"]);
    operator.await_script();
    operator.ask("SCRIPT KILL");
    assert_error(&user.reply().elements()[1], "killed by user");
    operator.ask("CONFIG RESETSTAT");
    user.begin(&["HELLO 2", ENDLESS, "DEL n"]);
    eventually("the script has written", || {
        operator.ask("INFO commandstats").text().unwrap().contains("cmdstat_incr:")
    });
    operator.ask("SCRIPT KILL");
    assert_error(&user.reply(), "EXECABORT");
    assert_eq!(user.ask("GET n").text(), Some("2"));
}

#[test]
fn a_transaction_that_moves_takes_effect_once() {
    let (_service, mut user, mut subscriber) = start();
    subscriber.ask("SUBSCRIBE news");
    user.ask("WATCH n");
    user.begin(&["INCR n", "PUBLISH news first", SLOW, "SELECT 2", "INCRBY n 7"]);
    assert_eq!(user.reply().elements()[2], Value::Integer(2));
    assert_eq!(user.ask("GET n").text(), Some("7"));
    user.ask("PUBLISH news second");
    for message in ["first", "second"] {
        assert_eq!(subscriber.reply().elements()[2].text(), Some(message));
    }
    user.ask("WATCH n");
    user.ask("SET n 0");
    user.begin(&[SLOW]);
    assert_eq!(user.reply(), Value::Null);
}

#[test]
fn a_shutdown_ends_a_transaction_without_its_effects() {
    let directory = tempfile::tempdir().unwrap();
    let options: &[&[&str]] = &[&["io-threads", "1"], &["busy-reply-threshold", "60000"]];
    let service = Service::start_with_redis_options(directory.path(), options);
    let [mut user, mut operator] = [(); 2].map(|()| Client::of(&service));
    let loaded = user.ask("FUNCTION LOAD \"#!lua name=l\\nwhile true do end\"");
    assert_error(&loaded, "FUNCTION LOAD timeout");
    user.begin(&["SET n 1", ENDLESS]);
    operator.await_script();
    operator.send("SHUTDOWN NOSAVE");
    assert_eq!(operator.0.read(&mut [0]).unwrap(), 0);
    drop(service);
    assert_error(&user.reply(), "The server stops");
    let service = Service::start_in(directory.path()).unwrap();
    assert_eq!(Client::of(&service).ask("DBSIZE"), Value::Integer(0));
}

#[test]
fn a_script_that_runs_too_long_ends_the_later_ones() {
    let (_service, mut user, _) = start();
    user.ask("CONFIG SET busy-reply-threshold 20");
    user.begin(&["HELLO 2", ENDLESS, ENDLESS]);
    assert_error(&user.reply(), "no longer than busy-reply-threshold");
}

#[test]
fn a_transaction_that_moves_changes_its_connection_and_loses_no_message() {
    let (_service, mut user, mut operator) = start();
    operator.ask("ACL SETUSER ann on >secret ~* &* +@all");
    user.ask("HIMPORT PREPARE fields name");
    user.begin(&["HELLO 3 AUTH ann secret", "HIMPORT SET h fields 1", "SUBSCRIBE news", IDLE]);
    operator.await_script();
    assert_eq!(operator.ask("PUBLISH news early"), Value::Integer(1));
    operator.ask("SCRIPT KILL");
    assert!(user.reply().elements()[1].is_ok());
    assert!(matches!(user.reply(), Value::Push { data, .. } if data[1].text() == Some("early")));
    assert_eq!(user.ask("ACL WHOAMI").text(), Some("ann"));
    assert!(user.ask("HIMPORT SET h fields 2").is_ok());

    // Kill the connection while its subscriptions are held by the transaction that is still
    // running.
    user.begin(&["SUBSCRIBE more", ENDLESS]);
    operator.await_script();
    operator.ask("CLIENT KILL USER ann");
    assert_eq!(user.0.read(&mut [0]).unwrap(), 0);
    operator.ask("SCRIPT KILL");
    eventually("the subscriptions end", || operator.ask("PUBSUB CHANNELS").elements().is_empty());
}

#[test]
fn a_changed_user_does_not_cut_a_transaction_in_two() {
    let (_service, mut user, mut operator) = start();
    user.begin(&["INCR n", IDLE, "INCR n"]);
    operator.await_script();
    operator.ask("ACL SETUSER default -incr");
    operator.ask("SCRIPT KILL");
    assert_eq!(user.reply().elements()[2], Value::Integer(2));
}

#[test]
fn code_that_is_slow_to_compile_can_be_stopped() {
    let (_service, mut user, mut operator) = start();
    // Lua's parser needs quadratic time for this chain.
    let code = format!("local a return a{}", " and a".repeat(200_000));
    let load = cmd("FUNCTION").arg("LOAD").arg(format!("#!lua name=l\n{code}"));
    user.0.send(&load.to_resp_bytes()).unwrap();
    assert_error(&user.reply(), "FUNCTION LOAD timeout");

    user.0.send(&cmd("EVAL").arg(code).arg("0").to_resp_bytes()).unwrap();
    operator.await_script();
    assert!(operator.ask("SCRIPT KILL").is_ok());
    assert_error(&user.reply(), "killed by user");
}

/// Starts a `FUNCTION RESTORE` of many libraries that each compile within their own time limit, and
/// waits until it has begun to compile them.
fn begin_slow_restore(user: &mut Client, operator: &mut Client) {
    let library = |number| {
        let code = format!(
            "#!lua name=l{number}\nfor i = 1, 2000000 do end \
             redis.register_function('f{number}', function(a) return a{} end)",
            " and a".repeat(200)
        );
        CatalogEntry::Library(code.into())
    };
    let payload = rdb::encode_functions(&(0..3000).map(library).collect::<Vec<_>>());
    user.0.send(&cmd("FUNCTION").arg("RESTORE").arg(payload).to_resp_bytes()).unwrap();
    eventually("the command has arrived", || {
        let Value::Bulk(list) = operator.ask("CLIENT LIST") else { panic!("no client list") };
        String::from_utf8_lossy(&list).contains("function|restore")
    });
    // Nothing that a client can observe shows that the command's thread has locked the catalog.
    std::thread::sleep(Duration::from_millis(500));
}

#[test]
fn deleting_a_user_stops_the_compilation_of_its_libraries() {
    let (_service, mut user, mut operator) = start();
    assert!(operator.ask("ACL SETUSER loader on nopass +function").is_ok());
    assert!(user.ask("AUTH loader x").is_ok());
    let began = Instant::now();
    begin_slow_restore(&mut user, &mut operator);
    assert_eq!(operator.ask("ACL DELUSER loader"), Value::Integer(1));
    assert_error(&operator.ask("FUNCTION DELETE l0"), "not found");
    // After 5 seconds, the restore would have yielded to the deletion anyway.
    assert!(began.elapsed() < Duration::from_secs(5));
}

#[test]
fn a_slow_function_restore_yields_to_other_changes() {
    let (_service, mut user, mut operator) = start();
    begin_slow_restore(&mut user, &mut operator);
    assert!(operator.ask("FUNCTION FLUSH").is_ok());
    assert_error(&user.reply(), "nothing was restored");
}
