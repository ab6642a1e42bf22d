//! Tests for loading settings from the file, the environment and flags, including error reporting.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use aryavarth::Durability;

use super::super::{
    BindAddress, BindFailurePolicy, Bytes, ClientCertificatePolicy, Config, FileMode, LogFormat,
    LogLevel, Seconds, SettingOrigin, SizeOrPercent, Switch, TimeSpan, TlsVersion,
};
use super::{Scratch, differing, errors_of, from};

#[test]
fn empty_sources_give_the_defaults() {
    let config = Config::load(&from(&[("HOME", "/root"), ("PATH", "")], &[])).unwrap();
    assert_eq!(differing(&config, &Config::default()), Vec::<&str>::new());
    assert_eq!(config.setting_origin("port"), SettingOrigin::Default);
}

#[test]
fn a_port_alone_is_a_local_address() {
    for text in ["9122", "localhost:9122"] {
        let config = Config::load(&from(&[], &[("admin-address", text)])).unwrap();
        assert_eq!(config.admin_address, Some((Ipv4Addr::LOCALHOST, 9122).into()));
    }
    assert!(Config::load(&from(&[], &[("admin-address", "65536")])).is_err());
}

#[test]
fn a_node_of_a_cluster_writes_fewer_checkpoints_unless_set_otherwise() {
    let interval = |flags: &[(&str, &str)]| {
        let config = Config::load(&from(&[], flags)).unwrap();
        config.checkpoint_interval
    };
    assert_eq!(interval(&[("cluster", "yes")]), Bytes(128 << 20));
    assert_eq!(interval(&[("cluster", "yes"), ("checkpoint-interval", "32mb")]), Bytes(32 << 20));
    assert_eq!(interval(&[]), Bytes(32 << 20));
}

#[test]
fn a_file_gives_every_kind_of_value() {
    let config = Scratch::new(
        r#"
        bind = ["-10.0.0.1", "*", "::1"]   # a list
        port = 7000
        tls-port = 0
        timeout = 30
        protected-mode = false
        unixsocket = "/run/a.sock"
        unixsocketperm = 700
        requirepass = "hunter2"
        user = ["alice on >x ~* +@all", "bob off"]
        tls-auth-clients = "optional"
        tls-protocols = ["TLSv1.3"]
        auth-timeout = "5s"
        proto-max-bulk-len = "1gb"
        maxmemory-clients = 1000000
        client-output-buffer-limit = "normal 1mb 0 0"
        dir = "/var/lib/aryavarth"
        durability = "interval:100ms"
        admin-address = ""
        log-level = "debug"
        log-format = "json"
        slowlog-log-slower-than = -1
        "#,
    )
    .load()
    .unwrap();
    let any = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let local = IpAddr::V6(Ipv6Addr::LOCALHOST);
    assert_eq!(
        config.bind,
        [
            BindAddress {
                address: "10.0.0.1".parse().unwrap(),
                absence: BindFailurePolicy::Skipped
            },
            BindAddress { address: any, absence: BindFailurePolicy::Fails },
            BindAddress { address: local, absence: BindFailurePolicy::Fails },
        ]
    );
    assert_eq!((config.port, config.tls_port, config.timeout), (7000, 0, Seconds(30)));
    assert_eq!(config.protected_mode, Switch::No);
    assert_eq!(config.unixsocket, Some(PathBuf::from("/run/a.sock")));
    assert_eq!(config.unixsocketperm, FileMode(0o700));
    assert_eq!(config.requirepass.reveal(), Some("hunter2"));
    assert_eq!(config.user[1].line, "bob off");
    assert!(matches!(config.user[1].place, SettingOrigin::File { line: 10, column: 41, .. }));
    assert_eq!(config.tls_auth_clients, ClientCertificatePolicy::Optional);
    assert_eq!(config.tls_protocols, [TlsVersion::V13]);
    assert_eq!(config.auth_timeout, TimeSpan(Duration::from_secs(5)));
    assert_eq!(config.proto_max_bulk_len, Bytes(1 << 30));
    assert_eq!(config.maxmemory_clients, SizeOrPercent::Size(Bytes(1_000_000)));
    assert_eq!(config.client_output_buffer_limit.normal.hard, 1 << 20);
    assert_eq!(config.dir, PathBuf::from("/var/lib/aryavarth"));
    assert_eq!(config.durability, Durability::Interval(Duration::from_millis(100)));
    assert_eq!((config.admin_address, config.log_level), (None, LogLevel::Debug));
    assert_eq!(config.log_format, LogFormat::Json);
    assert_eq!(config.slowlog_log_slower_than.non_negative_duration(), None);
    assert!(matches!(
        config.setting_origin("port"),
        SettingOrigin::File { line: 3, column: 9, .. }
    ));
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let scratch = Scratch::new("port = 1\nmaxclients = 1\ntimeout = 1\n");
    let mut sources = from(
        &[("ARYAVARTH_MAXCLIENTS", "2"), ("ARYAVARTH_TIMEOUT", "2"), ("ARYAVARTH_DIR", "/d")],
        &[("timeout", "7"), ("timeout", "3")],
    );
    sources.file = Some(scratch.path());
    let config = Config::load(&sources).unwrap();
    assert_eq!((config.port, config.maxclients, config.timeout), (1, 2, Seconds(3)));
    assert_eq!(config.dir, PathBuf::from("/d"));
    assert_eq!(
        config.setting_origin("maxclients"),
        SettingOrigin::Variable("ARYAVARTH_MAXCLIENTS".to_owned())
    );
    assert_eq!(config.setting_origin("timeout"), SettingOrigin::Flag("timeout".to_owned()));
}

#[test]
fn a_variable_names_the_file_unless_a_flag_does() {
    let one = Scratch::new("port = 1");
    let other = Scratch::new("port = 2");
    let path = one.path();
    let mut sources = from(&[("ARYAVARTH_CONFIG", path.to_str().unwrap())], &[]);
    assert_eq!(Config::load(&sources).unwrap().port, 1);
    sources.file = Some(other.path());
    assert_eq!(Config::load(&sources).unwrap().port, 2);
    assert_eq!(Config::load(&from(&[("ARYAVARTH_CONFIG", "")], &[])).unwrap().port, 6379);
}

#[test]
fn all_errors_are_reported_at_once_with_their_places() {
    let scratch = Scratch::new(
        "# comment\nmaxclients = 0\nprot = 1\n\n\ttimeout = \"5m\"\nprotected-mode = \"maybe\"\n",
    );
    let mut sources = from(
        &[("ARYAVARTH_MAXCLIENT", "2"), ("ARYAVARTH_LOG_LEVEL", "loud")],
        &[("port", "70000"), ("tcp_backlog", "1")],
    );
    sources.file = Some(scratch.path());
    let message = Config::load(&sources).unwrap_err().to_string();
    let message = message.replace(&format!("{}/", scratch.directory.path().display()), "");
    assert_eq!(
        message.lines().collect::<Vec<_>>(),
        [
            "a.toml:2:14: maxclients: `0` is out of bounds; allowed: whole number (clients), 1 to 1000000",
            "a.toml:3:1: no setting is called `prot`; did you mean `port`?",
            "a.toml:5:12: timeout: `5m`: a string is not allowed here; allowed: whole number \
             (seconds), 0 to 2147483647; for example 0",
            "a.toml:6:18: protected-mode: `maybe` is neither yes nor no; allowed: yes or no; true or \
             false in the file",
            "ARYAVARTH_MAXCLIENT: no setting is called `MAXCLIENT`; did you mean \
             `ARYAVARTH_MAXCLIENTS`?",
            "ARYAVARTH_LOG_LEVEL: log-level: `loud` is not an allowed value; \
             allowed: error, warn, info, debug, trace",
            "--port: port: `70000` is out of bounds; allowed: whole number, 0 to 65535",
            "--tcp_backlog: no setting is called `tcp_backlog`; did you mean `--tcp-backlog`?",
        ]
    );
}

#[test]
fn columns_count_characters() {
    assert!(errors_of("\"é\" = 1\n").starts_with("a.toml:1:1: "));
    let message = errors_of("requirepass = \"ünïcödé\" # é\nlog-level = 'é'");
    assert!(
        message.starts_with("a.toml:2:13: log-level: `é` is not an allowed value"),
        "{message}"
    );
}

#[test]
fn values_of_the_wrong_type_are_refused() {
    for (line, what) in [
        ("port = \"1\"", "port: `1`: a string is not allowed here"),
        ("port = 1.5", "port: a fraction is not allowed here"),
        ("port = true", "port: a boolean is not allowed here"),
        ("port = [1]", "port: a list is not allowed here"),
        ("port = 1979-05-27", "port: a date is not allowed here"),
        ("dir = 1", "dir: `1`: a number is not allowed here"),
        ("bind = [1]", "bind: a number is not allowed here"),
        ("bind = 1", "bind: `1`: a number is not allowed here"),
        ("protected-mode = 1", "protected-mode: `1`: a number is not allowed here"),
        ("user = \"alice\"", "user: a string is not allowed here"),
        ("port = {}", "port: a table is not allowed here"),
    ] {
        let message = errors_of(line);
        assert!(message.contains(what), "{line}: {message}");
    }
}

#[test]
fn malformed_values_are_rejected() {
    for (line, what) in [
        ("bind = [\"localhost\"]", "`localhost` is not an IP address"),
        ("dir = \"\"", "empty"),
        ("unixsocketperm = 888", "not an octal number up to 777"),
        ("unixsocketperm = \"1000\"", "not an octal number up to 777"),
        ("unixsocketperm = 0x1ff", "a number is not allowed here"),
        ("tls-protocols = \"TLSv1.1\"", "`TLSv1.1` is not a supported version of TLS"),
        ("tls-protocols = []", "a version of TLS is required"),
        ("durability = \"never\"", "not always, interval:TIME or os"),
        ("durability = \"interval:2h\"", "1 to 3600000"),
        ("durability = \"interval:5\"", "not always, interval:TIME or os"),
        ("auth-timeout = \"60\"", "not a whole number and its unit"),
        (
            "auth-timeout = \"2d\"",
            "out of bounds; allowed: time, such as 500ms, 10s or 5m, 0s to 1d",
        ),
        ("segment-size = \"1gb\"", "`1gb` is out of bounds; allowed: size, 4kb to 128mb"),
        (
            "segment-size = \"big\"",
            "`big` is not a size; allowed: size, 4kb to 128mb; for example 65536, 64kb, 16mb",
        ),
        ("maxmemory = \"1.5Gi\"", "allowed: size; for example 65536, 64kb, 16mb, 512Mi, 1gb"),
        ("segment-size = -1", "`-1` is out of bounds"),
        ("maxmemory-clients = \"101%\"", "`101%` is not a size"),
        ("admin-address = \"localhost\"", "not an address and a port"),
        ("log-level = \"notice\"", "not an allowed value"),
        ("port = 99999999999999999999", "`99999999999999999999` is not a whole number"),
        ("client-output-buffer-limit = \"normal 1\"", "Wrong number of arguments"),
        ("client-output-buffer-limit = \"replica 1 1 1\"", "Invalid client class"),
        ("user = [\" \"]", "a line lacks the name of the user"),
    ] {
        let message = errors_of(line);
        assert!(message.contains(what), "{line}: {message}");
    }
}

#[test]
fn misspelled_names_are_rejected_with_a_suggestion() {
    for (line, what) in [
        ("MAXCLIENTS = 1", "did you mean `maxclients`?"),
        ("tls_port = 1", "did you mean `tls-port`?"),
        ("loglevel = \"notice\"", "did you mean `log-level`?"),
        ("appendfsync = \"always\"", "did you mean `durability`?"),
        ("hz = 'x'", "a.toml:1:6: hz: argument couldn't be parsed into an integer"),
        ("[network]\nport = 1", "write the settings without tables"),
        ("network.port = 1", "write the settings without tables"),
    ] {
        let message = errors_of(line);
        assert!(message.contains(what), "{line}: {message}");
    }
    let nothing_near = errors_of("zzzzzz = 1");
    assert_eq!(nothing_near, "a.toml:1:1: no setting is called `zzzzzz`");
}

#[test]
fn each_toml_syntax_error_is_reported_with_the_other_errors() {
    let message = errors_of(
        "port = 1\nmaxclients 100\ntimeout = \nprot = 4\nport = 2\nsave é\n\nlog-level = 'x'\n[a\n",
    );
    let lines: Vec<&str> = message.lines().collect();
    for (line, begins) in lines.iter().zip([
        "a.toml:2:12: key with no value, expected `=`; the file is TOML, such as `maxclients = 100`",
        "a.toml:3:11: string values must be quoted",
        "a.toml:4:1: no setting is called `prot`",
        "a.toml:5:1: duplicate key",
        "a.toml:6:6: key with no value",
        "a.toml:8:13: log-level: `x` is not an allowed value",
        "a.toml:9:3: unclosed table",
    ]) {
        assert!(line.starts_with(begins), "{line}");
    }
    assert_eq!(lines.len(), 7, "{message}");
    for text in ["\"", "'''", "bind = [\n'::1'\n", "a = {", "=", "\u{0}", "a = \"\n\n\n", "\n\n["] {
        assert!(errors_of(text).contains("the file is TOML"), "{text}");
    }
}

#[test]
fn files_that_cannot_be_read_are_named() {
    let scratch = Scratch::new("");
    scratch.write(b"port = 1\nrequirepass = \"\xff\"\n");
    assert_eq!(scratch.errors(), "a.toml:2:16: the bytes here are not UTF-8");
    let missing =
        super::ConfigSources { file: Some(scratch.path().join("x")), ..Default::default() };
    let message = Config::load(&missing).unwrap_err().to_string();
    assert!(message.contains("a.toml/x: cannot be read: "), "{message}");
}

#[test]
fn variables_have_one_spelling_too() {
    for (name, what) in [
        ("ARYAVARTH_maxclients", "did you mean `ARYAVARTH_MAXCLIENTS`?"),
        ("ARYAVARTH_LOG-LEVEL", "did you mean `ARYAVARTH_LOG_LEVEL`?"),
        ("ARYAVARTH_APPENDFSYNC", "did you mean `ARYAVARTH_DURABILITY`?"),
        ("ARYAVARTH_", "no setting is called ``"),
    ] {
        let message = Config::load(&from(&[(name, "1")], &[])).unwrap_err().to_string();
        assert!(message.contains(what), "{name}: {message}");
    }
    let mut sources = from(&[], &[]);
    let bytes = std::ffi::OsString::from_vec(vec![0xff]);
    sources.environment.push(("ARYAVARTH_DIR".into(), bytes));
    let message = Config::load(&sources).unwrap_err().to_string();
    assert_eq!(message, "ARYAVARTH_DIR: dir: the value is not UTF-8");
}

#[test]
fn client_variables_are_ignored() {
    let variables = ["ARYAVARTH_ADDR", "ARYAVARTH_FROM_PASSWORD", "ARYAVARTH_PEERS_SERVICE_HOST"];
    let config = Config::load(&from(&variables.map(|name| (name, "x")), &[])).unwrap();
    assert_eq!(differing(&config, &Config::default()), Vec::<&str>::new());
    let message = Config::load(&from(&[], &[("user", "alice on")])).unwrap_err().to_string();
    assert_eq!(message, "--user: user: is allowed only in the file");
}

#[test]
fn errors_never_contain_secrets() {
    let message = errors_of("requirepass = 12345\nuser = 67890\n");
    assert!(!message.contains("12345") && !message.contains("67890"), "{message}");
    assert!(message.contains("requirepass: a number is not allowed here"), "{message}");
    let users = Scratch::new("user = [\"alice on >hunter2\"]").load().unwrap().user;
    let shown = format!("{users:?}");
    assert!(shown.contains("alice") && !shown.contains("hunter2"), "{shown}");
}

#[test]
fn conflicting_settings_are_rejected() {
    for (text, what) in [
        ("port = 0", "a.toml:1:1: port: there is no address to listen on"),
        ("bind = []", "by default: port: there is no address to listen on"),
        ("tls-port = 6379", "a.toml:1:1: tls-port: the same as `port`"),
        ("tls-port = 1\ntls-key-file = 'k'", "the certificate is missing"),
        ("tls-port = 1\ntls-cert-file = 'c'", "the private key is missing"),
        ("tls-port = 1", "by default: tls-auth-clients: the certificate authority"),
        ("aclfile = 'a'\nuser = ['alice']", "a.toml:2:1: user: there are also users in `aclfile`"),
        ("cluster = true\ndatabases = 17", "databases: a cluster has at most 16 databases"),
    ] {
        let message = errors_of(text);
        assert!(message.contains(what), "{text}: {message}");
    }
    for text in [
        "port = 0\nunixsocket = '/s'",
        "bind = []\nunixsocket = '/s'",
        "tls-port = 1\ntls-key-file = 'k'\ntls-cert-file = 'c'\ntls-auth-clients = 'no'",
        "tls-port = 1\ntls-key-file = 'k'\ntls-cert-file = 'c'\ntls-ca-cert-file = 'a'\nport = 0",
        "aclfile = 'a'",
        "",
    ] {
        assert!(Scratch::new(text).load().is_ok(), "{text}");
    }
}

#[test]
fn lists_are_space_separated_in_flags() {
    let flags = [("bind", "127.0.0.1  -::1"), ("tls-protocols", "TLSv1.3 TLSv1.2")];
    let config = Config::load(&from(&[], &flags)).unwrap();
    assert_eq!(differing(&config, &Config::default()), Vec::<&str>::new());
}

/// Kubernetes injects these variables into every pod if a service is named `aryavarth`.
#[test]
fn kubernetes_service_variables_are_ignored() {
    let url = "tcp://10.96.0.7:6379";
    let variables = [
        ("ARYAVARTH_SERVICE_HOST", "10.96.0.7"),
        ("ARYAVARTH_SERVICE_PORT", "6379"),
        ("ARYAVARTH_SERVICE_PORT_REDIS", "6379"),
        ("ARYAVARTH_PORT", url),
        ("ARYAVARTH_PORT_6379_TCP", url),
        ("ARYAVARTH_PORT_6379_TCP_ADDR", "10.96.0.7"),
        ("ARYAVARTH_PEERS_PORT", url),
    ];
    assert_eq!(Config::load(&from(&variables, &[])).unwrap().port, 6379);
    assert_eq!(Config::load(&from(&[("ARYAVARTH_PORT", "7000")], &[])).unwrap().port, 7000);
    assert!(Config::load(&from(&[("ARYAVARTH_PORTS", "7000")], &[])).is_err());
}

/// A script that leaves a security setting empty by mistake must not start an unprotected server.
#[test]
fn empty_secrets_outside_the_file_are_refused() {
    for name in ["requirepass", "aclfile", "cluster-secret-file"] {
        let variable = format!("ARYAVARTH_{}", name.to_ascii_uppercase().replace('-', "_"));
        for sources in [from(&[], &[(name, " ")]), from(&[(variable.as_str(), "")], &[])] {
            let message = Config::load(&sources).unwrap_err().to_string();
            assert!(message.contains("must not be empty"), "{name}: {message}");
        }
    }
}
