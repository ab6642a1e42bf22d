//! Tests for `redis-server` configuration. Error messages match those of Redis wherever it has an
//! equivalent.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use super::super::{
    Config, ConfigSources, LiveConfig, LogLevel, Secret, SettingOrigin, Switch, UserRewritePolicy,
    is_secret,
};
use super::RedisInvocation;

fn call(words: &[&str]) -> Result<RedisInvocation, String> {
    RedisInvocation::parse(words.iter().map(OsString::from))
}

fn sources(words: &[&str]) -> ConfigSources {
    let Ok(RedisInvocation::Serve(arguments)) = call(words) else { panic!("{words:?}") };
    ConfigSources { redis: Some(arguments), ..ConfigSources::default() }
}

fn started(words: &[&str]) -> Config {
    Config::load(&sources(words)).unwrap_or_else(|error| panic!("{words:?}: {error}"))
}

fn error(words: &[&str]) -> String {
    match call(words) {
        Ok(RedisInvocation::Serve(arguments)) => {
            let sources = ConfigSources { redis: Some(arguments), ..ConfigSources::default() };
            Config::load(&sources).unwrap_err().to_string()
        }
        other => other.unwrap_err(),
    }
}

fn shown(config: &Config, name: &str) -> String {
    config.display_value(name)
}

#[expect(clippy::disallowed_methods, reason = "the file of an operator")]
fn write(path: &Path, text: &str) {
    std::fs::write(path, text).unwrap();
}

#[expect(clippy::disallowed_methods, reason = "the file of an operator")]
fn read(path: &Path) -> String {
    String::from_utf8(std::fs::read(path).unwrap()).unwrap()
}

#[test]
fn options_have_several_forms() {
    let config =
        started(&["--port", "7777", "--requirepass my#pass", "--save", "60", "1", "300", "10"]);
    assert_eq!((config.port, &config.requirepass), (7777, &Secret::new("my#pass")));
    assert_eq!(shown(&config, "save"), "60 1 300 10");
    for empty in [
        &["--save", ""][..],
        &["--save", "--port", "7"],
        &["--port", "7", "--save"],
        &["--save \"\""],
    ] {
        assert_eq!(shown(&started(empty), "save"), "", "{empty:?}");
    }
    let repeated = started(&["--save", "900 1", "--save", "60", "5", "--LogLevel", "WARNING"]);
    assert_eq!(
        (shown(&repeated, "save").as_str(), repeated.log_level),
        ("900 1 60 5", LogLevel::Warn)
    );
    assert_eq!(shown(&started(&["--save", "900", "1", "--save", ""]), "save"), "");
    // An option without a value consumes the next argument, even if that starts with `--`.
    assert_eq!(started(&["--requirepass", "--secret"]).requirepass, Secret::new("--secret"));
    assert_eq!(started(&["--requirepass", ""]).requirepass, Secret::new(""));
    assert_eq!(call(&["--version"]), Ok(RedisInvocation::Version));
    assert_eq!(call(&["-h"]), Ok(RedisInvocation::Help));
}

#[test]
fn defaults_are_those_of_redis() {
    let config = started(&[]);
    let addresses: Vec<String> = config.bind.iter().map(ToString::to_string).collect();
    assert_eq!((addresses.join(" ").as_str(), config.admin_address), ("* -::*", None));
    assert_eq!((config.port, config.protected_mode), (6379, Switch::Yes));
    // Environment variables have lower precedence than the file and the command line.
    let environment = [("ARYAVARTH_PORT", "1"), ("ARYAVARTH_TIMEOUT", "9")];
    let environment = environment.map(|(name, value)| (name.into(), value.into())).to_vec();
    let config = Config::load(&ConfigSources { environment, ..sources(&["--port", "2"]) }).unwrap();
    assert_eq!((config.port, config.timeout.0), (2, 9));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the file of an operator")]
fn a_password_is_never_changed_silently() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("redis.conf");
    let file = [path.to_str().unwrap()];
    for line in
        [&b"requirepass hunter\xe9"[..], b"user a on >hunter\xe9", b"masterauth 'hunter\xff'"]
    {
        std::fs::write(&path, [b"port 7\n", line].concat()).unwrap();
        let said = error(&file);
        assert!(said.contains("redis.conf:2") && said.contains("not UTF-8"), "{said}");
        assert!(!said.contains("hunter"), "{said}");
    }
    // A comment may contain arbitrary bytes, and a password may end with a no-break space.
    std::fs::write(&path, b"# caf\xe9\nrequirepass caf\xc3\xa9\xc2\xa0\r\n").unwrap();
    assert_eq!(started(&file).requirepass, Secret::new("caf\u{e9}\u{a0}"));
    let words = [b"--requirepass".to_vec(), b"hunter\xe9".to_vec()].map(OsString::from_vec);
    assert_eq!(RedisInvocation::parse(words).unwrap_err(), "argument 2 is not UTF-8");
}

#[test]
fn a_complete_redis_conf_is_parsed() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    write(&path("b.conf"), "maxmemory 100mb\n");
    write(&path("a.conf"), "maxmemory 50mb\nhz 100000\n");
    write(
        &path("redis.conf"),
        &format!(
            "# a comment\r\n\r\nbind 127.0.0.1 -::1\r\n\tPORT 7000\r\n\
             requirepass \"a \\\"b\\\" \\x41\"\nsave 900 1\nsave 300 10\n\
             client-output-buffer-limit normal 0 0 0\nclient-output-buffer-limit replica 256mb 64mb 60\n\
             client-output-buffer-limit pubsub 1mb 2mb 3\n\
             rename-command CONFIG \"\"\nrename-command flushall wipe\n\
             user alice on >secret ~app:* \"(+get ~x y*)\" +@read\nuser bob off\n\
             maxclients 4294967295\ncommandlog-slow-execution-max-len 7\nlist-max-ziplist-entries 5\nslave-lazy-flush yes\n\
             include {0}/*.conf.none\ninclude {0}/[ab].conf\n",
            directory.path().display()
        ),
    );
    let config = started(&[path("redis.conf").to_str().unwrap(), "--timeout", "5"]);
    assert_eq!((config.port, config.timeout.0, config.maxmemory.0), (7000, 5, 100 << 20));
    assert_eq!(config.requirepass, Secret::new("a \"b\" A"));
    assert_eq!(
        (shown(&config, "save").as_str(), shown(&config, "hz").as_str()),
        ("900 1 300 10", "500")
    );
    assert_eq!(shown(&config, "replica-lazy-flush"), "yes");
    let pubsub = config.client_output_buffer_limit.pubsub;
    assert_eq!((pubsub.hard, pubsub.soft, pubsub.soft_seconds), (1 << 20, 2 << 20, 3));
    let renamed = [("CONFIG", ""), ("flushall", "wipe")];
    assert_eq!(
        config.redis.renamed_commands,
        renamed.map(|(old, new)| (old.to_owned(), new.to_owned()))
    );
    let users: Vec<&str> = config.user.iter().map(|user| user.line.as_str()).collect();
    assert_eq!(users, ["alice on >secret ~app:* (+get ~x y*) +@read", "bob off"]);
    assert_eq!((config.maxclients, config.redis.notes.len()), (1_000_000, 1));
    assert_eq!(config.slowlog_max_len, 7);
}

#[test]
fn settings_files_of_other_releases_are_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("redis.conf");
    write(
        &path,
        "databases 20000\nmaxmemory 1gb\nmaxmemory-clients 5%\ntls-replication yes\ncluster-announce-ip 10.0.0.1\n\
         loglevel nothing\nlog-format logfmt\ntls-protocols \"\"\ngopher-enabled no\nio-threads 256\n\
         repl-rdb-channel no\nmptcp no\n",
    );
    let config = started(&[path.to_str().unwrap()]);
    assert_eq!((config.databases, config.io_threads, config.redis.notes.len()), (16_384, 128, 2));
    assert_eq!(config.announce_address, None);
}

#[test]
fn the_names_of_valkey_mean_the_same_everywhere() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("valkey.conf");
    write(&path, "primaryauth a\ncommandlog-execution-slower-than 5\n");
    let sources = sources(&[path.to_str().unwrap()]);
    let live = LiveConfig::new(Config::load(&sources).unwrap(), &sources);
    let get = |name: &str| live.get(&[name.as_bytes()], |_, _| false).swap_remove(0).1;
    assert_eq!((get("primaryauth"), get("masterauth")), ("a".to_owned(), "a".to_owned()));
    assert_eq!(get("slowlog-log-slower-than"), "5");
    let pairs: [(&[u8], &[u8]); 2] =
        [(b"PrimaryAuth", b"b"), (b"commandlog-slow-execution-max-len", b"7")];
    live.set(&pairs, |_| Ok(())).unwrap();
    assert_eq!((get("masterauth"), get("slowlog-max-len")), ("b".to_owned(), "7".to_owned()));
    assert!(is_secret(b"primaryauth"));
    live.rewrite(&UserRewritePolicy::Keep).unwrap();
    assert_eq!(read(&path).matches("auth").count(), 1, "{}", read(&path));
}

#[test]
fn an_empty_file_argument_is_ignored() {
    assert_eq!(started(&["", "--port", "7"]).port, 7);
}

#[test]
fn built_in_modules_need_no_file() {
    for file in ["/modules/rejson.so", "librejson.so", "redisearch.so", "./redisbloom.so"] {
        assert_eq!(started(&["--loadmodule", file, "--port", "7"]).port, 7);
    }
    let config = started(&["--loadmodule", "redisearch.so", "MINPREFIX", "1", "workers", "4"]);
    assert_eq!((config.search_min_prefix, &*config.display_value("search-workers")), (1, "4"));
    for wrong in ["EXTLOAD", "MINPREFIX"] {
        assert!(error(&["--loadmodule", "redisearch.so", wrong]).contains(wrong));
    }
    assert!(error(&["--loadmodule", "redisbloom.so", "ERROR_RATE", "0.1"]).contains("built in"));
}

#[test]
fn unsupported_options_fail_at_startup() {
    for (words, text) in [
        (&["--loadmodule", "/a.so"][..], "--loadmodule: loadmodule: modules cannot be loaded"),
        (&["--replicaof", "host", "x"], "Invalid master port"),
        (&["/missing.conf", "--sentinel"], "two ways on"),
        (&["--sentinel monitor", "main", "host", "6379", "2"], "two ways on"),
        (&["--tls-auth-clients-user", "CN"], "a certificate cannot log a client in"),
        (&["--search-ext-load", "a.so"], "modules cannot be loaded"),
        (&["--test-memory", "5"], "--test-memory is not supported"),
        (&["--redisbloom.error", "1"], "modules cannot be loaded"),
        (&["--prot", "1"], "no setting is called `prot`; did you mean `port`?"),
        (&["--port"], "--port: port: wrong number of arguments"),
        (&["--port", "70000"], "`70000` is out of bounds"),
        (&["--requirepass", "a", "b"], "wrong number of arguments"),
        (&["--requirepass \"a"], "Unbalanced quotes in configuration line"),
        (&["--maxmemory-policy", "lru"], "`lru` is not an allowed value; allowed: volatile-lru"),
        (&["--save", "60"], "Invalid save parameters"),
        (&["/no/such/file"], "/no/such/file: cannot be read"),
    ] {
        let error = error(words);
        assert!(error.contains(text), "{words:?}: {error}");
        assert!(!error.contains("secret"), "{error}");
    }
    assert_eq!(shown(&started(&["--replicaof", "no", "one"]), "replicaof"), "");
    assert_eq!(shown(&started(&["--slaveof", "host  6379"]), "replicaof"), "host 6379");
}

#[test]
fn options_without_effect_are_named_and_kept() {
    let config = started(&[
        "--save",
        "60",
        "1",
        "--hz",
        "15",
        "--activedefrag",
        "yes",
        "--daemonize",
        "yes",
    ]);
    assert_eq!(config.redis.ignored_options().collect::<Vec<_>>(), ["activedefrag", "hz"]);
    let live = LiveConfig::new(config, &ConfigSources::default());
    let set =
        |name: &str, value: &str| live.set(&[(name.as_bytes(), value.as_bytes())], |_| Ok(()));
    let get = |name: &str| live.get(&[name.as_bytes()], |_, _| false).swap_remove(0).1;
    for (name, value, shown) in [
        ("zset-max-ziplist-entries", "0", "0"),
        ("zset-max-listpack-value", "1kb", "1024"),
        ("SAVE", "3600 1 300 100", "3600 1 300 100"),
        ("save", "", ""),
        ("maxmemory-policy", "AllKeys-LRU", "allkeys-lru"),
        ("appendonly", "no", "no"),
        ("hz", "1000", "500"),
        ("shutdown-on-sigterm", "nosave now", "nosave now"),
        ("oom-score-adj-values", "1 2 3", "1 2 3"),
    ] {
        set(name, value).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(get(name), shown, "{name}");
    }
    assert_eq!(get("zset-max-listpack-entries"), "0");
    for (name, value, why) in [
        (
            "zset-max-listpack-entries",
            "-1",
            "argument must be between 0 and 9223372036854775807 inclusive",
        ),
        ("active-expire-effort", "11", "argument must be between 1 and 10 inclusive"),
        ("repl-backlog-size", "x", "argument must be a memory value"),
        ("activedefrag", "maybe", "argument must be 'yes' or 'no'"),
        ("dbfilename", "a/b", "dbfilename can't be a path, just a filename"),
        ("replicaof", "host 1", "can't set immutable config"),
        ("save", "60 1 5", "Invalid save parameters"),
    ] {
        assert!(set(name, value).unwrap_err().to_string().ends_with(why), "{name}");
    }
}

#[test]
fn rewriting_preserves_the_format_and_unchanged_lines() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("redis.conf");
    write(&path, "# mine\nsave 900 1\nport 7000\nsave 60 5\nslave-priority 5\nuser bob off\n");
    let sources = sources(&[path.to_str().unwrap()]);
    let live = LiveConfig::new(Config::load(&sources).unwrap(), &sources);
    let pairs: [(&[u8], &[u8]); 6] = [
        (b"save", b"30 1"),
        (b"replica-priority", b"7"),
        (b"requirepass", b"a \"b"),
        (b"appendfsync", b"everysec"),
        (b"timeout", b"5"),
        (b"activedefrag", b"yes"),
    ];
    live.set(&pairs, |_| Ok(())).unwrap();
    live.rewrite(&UserRewritePolicy::Replace(vec!["eve on".to_owned()])).unwrap();
    assert_eq!(
        read(&path),
        "# mine\nsave 30 1\nport 7000\nreplica-priority 7\nuser eve on\n# Generated by CONFIG REWRITE\n\
         activedefrag yes\nappendfsync everysec\nrequirepass \"a \\\"b\"\ntimeout 5\n"
    );
    let again = Config::load(&sources).unwrap();
    assert_eq!((again.requirepass.reveal(), again.timeout.0), (Some("a \"b"), 5));
    assert!(matches!(again.setting_origin("timeout"), SettingOrigin::File { line: 10, .. }));
}

#[test]
fn a_file_in_toml_keeps_options_of_redis() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.toml");
    write(&path, "hz = 20\nactivedefrag = true\n");
    let sources = ConfigSources { file: Some(path.clone()), ..ConfigSources::default() };
    let live = LiveConfig::new(Config::load(&sources).unwrap(), &sources);
    assert_eq!(shown(&live.snapshot(), "activedefrag"), "yes");
    live.set(&[(b"hz", b"30")], |_| Ok(())).unwrap();
    live.rewrite(&UserRewritePolicy::Keep).unwrap();
    assert_eq!(read(&path), "hz = \"30\"\nactivedefrag = true\n");
    assert_eq!(shown(&Config::load(&sources).unwrap(), "hz"), "30");
}
