//! Checks that a security setting is never silently ignored, no matter how it is specified. Either
//! it takes effect, or startup fails with an error that says where it was specified.

use self::Outcome::{Fails, Has};
use crate::{Config, ConfigSources, RedisInvocation, Setting};

enum Outcome {
    /// Startup succeeds, and the named setting has the given value.
    Has(&'static str, &'static str),
    /// Startup fails with an error that contains this text.
    Fails(&'static str),
}

const PROTECTED: Outcome = Has("requirepass", "hunter2");
const OPEN: Outcome = Has("requirepass", "");
const NO_PASSWORD: Outcome = Fails("asks for a password");
const NO_TLS: Outcome = Fails("asks for TLS");

/// A test case: environment variables separated by `;`, `redis-server` options, and the expected
/// outcome. `@` expands to the directory of files created by [`load`], and `CERTS` to the three
/// certificate variables.
type Case = (&'static str, &'static str, Outcome);

/// Cases that apply in the container image, whether or not the container has a command.
const IN_IMAGE: &[Case] = &[
    ("REDIS_PASSWORD=hunter2", "", PROTECTED),
    ("VALKEY_PASSWORD=hunter2", "--appendonly yes", PROTECTED),
    ("REDIS_PASSWORD=hunter2;REDIS_HOST=redis;REDIS_URL=redis://redis", "", PROTECTED),
    ("REDIS_PASSWORD=hunter2;REDIS_USER=default;REDIS_PORT=tcp://10.0.0.1:6379", "", PROTECTED),
    ("REDIS_PASSWORD=hunter2;ALLOW_EMPTY_PASSWORD=yes", "", PROTECTED),
    ("REDIS_PASSWORD=hunter2", "--user default on nopass", PROTECTED),
    ("REDIS_PASSWORD_FILE=@/secret;REDIS_PASSWORD=", "", PROTECTED),
    ("REDIS_ARGS=--save '' --requirepass hunter2", "", PROTECTED),
    ("REDIS_ARGS=@/conf", "", PROTECTED),
    ("VALKEY_EXTRA_FLAGS=--requirepass hunter2", "", PROTECTED),
    ("REDIS_OVERRIDES_FILE=@/conf", "", PROTECTED),
    ("REDIS_TLS_ENABLED=true;CERTS", "", Has("port", "0")),
    ("VALKEY_TLS_ENABLED=1;CERTS", "", Has("tls-port", "6379")),
    ("REDIS_TLS_ENABLED=YES;REDIS_TLS_PORT=7;CERTS", "", Has("tls-port", "7")),
    ("REDIS_TLS_ENABLED=on;REDIS_TLS_AUTH_CLIENTS=false;CERTS", "", Has("tls-auth-clients", "no")),
    ("REDIS_ACLFILE=/users", "", Has("aclfile", "/users")),
    (
        "REDIS_DISABLE_COMMANDS=KEYS, DEBUG",
        "--rename-command keys ''",
        Has("removed", "KEYS DEBUG"),
    ),
    ("REDIS_ALLOW_REMOTE_CONNECTIONS=False", "", Has("bind", "127.0.0.1")),
    // Variables that name an unreadable file.
    ("REDIS_PASSWORD_FILE=@/missing", "", Fails("missing cannot be read")),
    ("VALKEY_PASSWORD_FILE=@", "", Fails("cannot be read")),
    ("REDIS_TLS_ENABLED_FILE=@/missing", "", Fails("cannot be read")),
    ("REDIS_DISABLE_COMMANDS_FILE=@/missing", "", Fails("cannot be read")),
    ("REDIS_EXTRA_FLAGS_FILE=@/missing", "", Fails("cannot be read")),
    ("REDIS_OVERRIDES_FILE=@/missing", "", Fails("cannot be read")),
    // Variables and files with empty or missing values.
    ("REDIS_PASSWORD_FILE=@/empty;ALLOW_EMPTY_PASSWORD=yes", "", Fails("empty is empty")),
    ("REDIS_PASSWORD_FILE=@/empty", "--requirepass ''", Fails("empty is empty")),
    ("REDIS_PASSWORD=", "", Fails("REDIS_PASSWORD: must not be empty")),
    ("REDIS_PASSWORD_FILE=", "", Fails("REDIS_PASSWORD_FILE: must not be empty")),
    ("REDIS_ACLFILE=", "", NO_PASSWORD),
    ("ALLOW_EMPTY_PASSWORD=no", "", NO_PASSWORD),
    ("REDIS_ARGS=--requirepass ", "", Fails("wrong number of arguments")),
    ("REDIS_ARGS=--requirepass ''", "", NO_PASSWORD),
    ("REDIS_TLS_ENABLED=true", "", Fails("the certificate is missing")),
    ("REDIS_TLS_ENABLED=;CERTS", "", NO_TLS),
    ("REDIS_ARGS=--tls-cert-file /c", "", NO_TLS),
    ("REDIS_ACLFILE=@/open;ALLOW_EMPTY_PASSWORD=no", "", NO_PASSWORD),
    ("REDIS_ACLFILE=@/open;REDIS_PASSWORD=", "", Fails("must not be empty")),
    ("REDIS_ACLFILE=@/closed;ALLOW_EMPTY_PASSWORD=no", "", Has("requirepass", "")),
    // Misspelled variable names and values.
    ("REDIS_PASWORD=hunter2", "", NO_PASSWORD),
    ("REDIS_PASS=hunter2", "", NO_PASSWORD),
    ("REDSI_PASSWORD=hunter2", "", NO_PASSWORD),
    ("redis_password=hunter2", "", NO_PASSWORD),
    ("REDIS_PASSWORD_FIEL=@/secret", "", NO_PASSWORD),
    ("REDIS_REQUIREPASS=hunter2", "", NO_PASSWORD),
    ("REQUIREPASS=hunter2", "", NO_PASSWORD),
    ("REDIS_EXTRA_ARGS=--requirepass hunter2", "", NO_PASSWORD),
    ("REDIS_ARGS=requirepass hunter2", "", Fails("not a list of options")),
    ("REDIS_ARGS=--requirepas hunter2", "", Fails("did you mean `requirepass`")),
    ("REDIS_ARGS=--requirepass=hunter2", "", Fails("wrong number of arguments")),
    ("REDIS_TLS_ENABLED=ture;CERTS", "", Fails("neither yes nor no")),
    ("REDIS_TLS_ENABLE=yes", "", NO_TLS),
    ("VALKEY_TLS=true", "", NO_TLS),
    ("REDIS_ACL_FILE=/users", "", Fails("asks for a file of users")),
    ("REDIS_DISABLED_COMMANDS=KEYS", "", Fails("asks for disabled commands")),
    ("REDIS_ALLOW_REMOTE_CONNECTIONS=never", "", Fails("neither yes nor no")),
    // Sources that contradict each other.
    ("REDIS_PASSWORD=hunter2;VALKEY_PASSWORD=other", "", Fails("differs from REDIS_PASSWORD")),
    ("REDIS_PASSWORD=other;REDIS_PASSWORD_FILE=@/secret", "", Fails("differs from")),
    ("REDIS_PASSWORD=hunter2;ARYAVARTH_REQUIREPASS=other", "", Fails("differs from")),
    ("REDIS_PASSWORD=hunter2", "--requirepass ''", Fails("--requirepass overrides it")),
    ("REDIS_TLS_ENABLED=no;VALKEY_TLS_ENABLED=yes", "", Fails("differs from")),
    ("REDIS_TLS_ENABLED=yes;CERTS", "--tls-port 0 --port 7", NO_TLS),
    ("REDIS_ALLOW_REMOTE_CONNECTIONS=no", "--bind 0.0.0.0", Fails("--bind overrides it")),
    // Variables that applications and Kubernetes commonly set, which must not prevent startup.
    ("REDIS_PASSWORD=other;REDISPASS=other", "--requirepass hunter2", PROTECTED),
    ("REDIS_PASSWORD_FILE=@/missing", "--requirepass hunter2", PROTECTED),
    ("REDIS_PASSWORD=other", "--user default on >a", Has("requirepass", "")),
    ("REDIS_ARGS=--user a on", "--user a on", Has("user", "a on")),
    ("REDIS_PASSWORD=;ALLOW_EMPTY_PASSWORD=yes", "", OPEN),
    ("REDIS_PASSWORD=hunter2;REDIS_USER=default;REDIS_PORT=6379", "", PROTECTED),
    ("REDIS_TLS_ENABLED=no;CERTS;REDIS_SSL=false;REDIS_TTL=5;REDIS_AOF_ENABLED=yes", "", OPEN),
    ("REDIS_TLS_PORT=tcp://10.0.0.1:1;REDIS_REPLICA_PORT=tcp://10.0.0.1:1", "", OPEN),
    ("REDIS_AUTH_SERVICE_HOST=10.0.0.1;REDIS_TLS_PORT_1_TCP_PORT=1;REDISCLI_AUTH=a", "", OPEN),
];

const EVERYWHERE: &[Case] = &[
    ("ARYAVARTH_PASSWORD=hunter2", "", NO_PASSWORD),
    ("ARYAVARTH_USER=default on >hunter2", "", NO_PASSWORD),
    ("ARYAVARTH_PASSWORD=other", "--requirepass hunter2", PROTECTED),
    ("ARYAVARTH_PASSWORD_FILE=@/secret", "", Fails("no setting is called")),
    ("ARYAVART_REQUIREPASS=hunter2", "", NO_PASSWORD),
    ("aryavarth_requirepass=hunter2", "", NO_PASSWORD),
    ("ARYAVARTHA_TLS_PORT=7", "", NO_TLS),
    ("ARYAVARTH_TLS_CERT_FILE=/c;ARYAVARTH_TLS_KEY_FILE=/k", "", NO_TLS),
    ("", "--tls-cert-file /c --tls-key-file /k", NO_TLS),
    ("", "--tls-key-file /k", NO_TLS),
    ("", "--tls-cert-file /c --tls-key-file /k --tls-port 0", Has("tls-port", "0")),
    ("", "--tls-cert-file /c --tls-key-file /k --tls-replication yes", Has("tls-port", "0")),
    ("ARYAVARTH_REQUIREPASS=hunter2", "--requirepass ''", NO_PASSWORD),
    ("ARYAVARTH_ACLFILE=/users", "--aclfile ''", Fails("--aclfile overrides it")),
    ("", "--cluster-secret-file ''", Fails("must not be empty")),
];

#[expect(clippy::disallowed_methods, reason = "the files of an operator")]
fn load(variables: &str, options: &str) -> Result<Config, String> {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("secret", "hunter2\n"),
        ("empty", "\n"),
        ("conf", "requirepass hunter2"),
        ("open", "user default on nopass +@all\n"),
        ("closed", "user default off\n"),
    ] {
        std::fs::write(directory.path().join(name), text).unwrap();
    }
    let variables = variables
        .replace("CERTS", "REDIS_TLS_CERT_FILE=/c;REDIS_TLS_KEY_FILE=/k;REDIS_TLS_CA_FILE=/a")
        .replace('@', directory.path().to_str().unwrap());
    let pairs = variables.split(';').filter_map(|pair| pair.split_once('='));
    let environment = pairs.map(|(name, value)| (name.into(), value.into())).collect();
    let words = options.split_whitespace().map(|word| word.replace("''", "").into());
    let Ok(RedisInvocation::Serve(arguments)) = RedisInvocation::parse(words) else {
        panic!("{options}")
    };
    let sources = ConfigSources { environment, redis: Some(arguments), ..ConfigSources::default() };
    Config::load(&sources).map_err(|error| error.to_string())
}

fn shown(config: &Config, name: &str) -> String {
    let removed = config.redis.renamed_commands.iter().map(|(old, _)| old.as_str());
    match Setting::find(name) {
        Some(setting) => (setting.show)(config),
        None if name == "removed" => removed.collect::<Vec<_>>().join(" "),
        None => config.display_value(name),
    }
}

fn assert_cases(scope: &str, cases: &[Case]) {
    let wrong = cases.iter().filter_map(|(variables, options, expected)| {
        let loaded = load(&format!("{scope};{variables}"), options);
        let is_right = match (&loaded, expected) {
            (Ok(config), Has(name, value)) => shown(config, name) == *value,
            (Err(error), Fails(text)) => error.contains(text) && !error.contains("hunter2"),
            _ => false,
        };
        (!is_right).then(|| format!("{variables} {options}: {:?}\n", loaded.err()))
    });
    let wrong: String = wrong.collect();
    assert!(wrong.is_empty(), "{scope}\n{wrong}");
}

#[test]
fn a_requested_protection_is_in_force_or_the_start_fails() {
    assert_cases("", EVERYWHERE);
    for scope in ["ARYAVARTH_IMAGE_VARIABLES=all", "ARYAVARTH_IMAGE_VARIABLES=protections"] {
        assert_cases(scope, IN_IMAGE);
        assert_cases(scope, EVERYWHERE);
    }
}

#[test]
fn other_variables_count_only_in_a_container_without_a_command() {
    const REPLICA: &str = "REDIS_REPLICATION_MODE=slave;REDIS_SENTINEL_HOST=s";
    assert_cases("", &[("REDIS_PASSWORD=a;REDIS_TLS=yes", "", OPEN)]);
    assert_cases("ARYAVARTH_IMAGE_VARIABLES=none", &[("REDIS_PASSWORD=a", "", OPEN)]);
    assert_cases("ARYAVARTH_IMAGE_VARIABLES=protections", &[(REPLICA, "", Has("replicaof", ""))]);
    let cases = [
        (REPLICA, "", Has("replicaof", "mymaster@s 26379")),
        ("VALKEY_REPLICATION_MODE=replica;VALKEY_PRIMARY_HOST=p", "", Has("replicaof", "p 6379")),
        ("REDIS_REPLICATION_MODE=slave", "", Fails("needs a primary")),
        (
            "REDIS_REPLICATION_MODE=master;REDIS_TLS_ENABLED=true;CERTS",
            "",
            Has("tls-replication", "yes"),
        ),
        ("REDIS_MASTER_HOST=m", "", Fails("two ways on")),
        ("VALKEY_PRIMARY_HOST=m;ALLOW_EMPTY_PASSWORD=yes", "", Fails("two ways on")),
        ("REDIS_SENTINEL_DOWN_AFTER_MILLISECONDS=5", "", Fails("two ways on")),
        ("REDIS_MASTER_HOST=m;REDIS_REPLICATION_MODE=master", "", Has("replicaof", "")),
        ("REDIS_PORT_NUMBER=7", "--port 8", Has("port", "8")),
    ];
    assert_cases("ARYAVARTH_IMAGE_VARIABLES=all", &cases);
}

#[test]
fn each_restriction_of_clients_needs_authenticated_nodes() {
    for (options, expected) in [
        ("--peer-address 127.0.0.1:7", None),
        ("--peer-address 10.0.0.1:7 --protected-mode no", None),
        ("--peer-address 10.0.0.1:7", Some("protected-mode")),
        ("--peer-address 10.0.0.1:7 --protected-mode no --bind 127.0.0.1", Some("bind")),
        ("--requirepass a", Some("requirepass")),
        ("--user default off", Some("user")),
        ("--aclfile a", Some("aclfile")),
        ("--rename-command keys ''", Some("rename-command")),
        ("--tls-port 7 --tls-cert-file c --tls-key-file k --tls-ca-cert-file a", Some("tls-port")),
    ] {
        assert_eq!(
            load("", options).unwrap().active_access_control_setting(),
            expected,
            "{options}"
        );
    }
}
