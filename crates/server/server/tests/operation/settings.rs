//! Tests that settings and users changed by clients can be saved and survive a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use aryavarth_settings::{
    Config, ConfigSources, LiveConfig, Mutability, RedisArguments, SETTINGS, Setting,
    UserRewritePolicy,
};
use aryavarth_testkit::{Connection, Reply, sample};

use super::service::{Service, assert_reply, write};

fn words(words: &[&str]) -> String {
    let parts = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
    format!("*{}\r\n{}", words.len(), parts.collect::<String>())
}

/// `requirepass` sets the password of the `default` user, but must stop applying once `ACL SETUSER`
/// has replaced that password.
#[test]
fn a_new_password_outlives_requirepass() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("aryavarth.toml");
    write(&file, "requirepass = 'old'\n");
    let service = Service::start_with_config_file(&file);
    let mut client = service.connect();
    assert_reply(&mut client, &words(&["AUTH", "old"]), "+OK\r\n");
    assert_reply(
        &mut client,
        &words(&["ACL", "SETUSER", "default", "resetpass", ">new"]),
        "+OK\r\n",
    );
    assert_reply(&mut client, &words(&["CONFIG", "REWRITE"]), "+OK\r\n");
    drop((client, service));

    let service = Service::start_with_config_file(&file);
    let mut client = service.connect();
    assert_reply(&mut client, &words(&["AUTH", "old"]), "-WRONGPASS");
    let mut client = service.connect();
    assert_reply(&mut client, &words(&["AUTH", "new"]), "+OK\r\n");
}

/// Sample values for every type of setting, including strings that must be escaped in a
/// configuration file.
const VALUES: &[&str] = &[
    "",
    " a  b ",
    "\"a\" 'b' \\ \\x41 '''\"\"\"",
    "a\nport 1\r\n# b\r",
    "\0\t\x0b\x7f\u{85}\u{a0}é\u{2028}",
    "#a.rdb",
    "true",
    "-1",
    "1500",
    "3g",
    "7%",
    "1500ms",
    "interval:1500ms",
    "KEAnm",
    "0 1e-9 100",
    "1 0 9223372036854775807 2",
    "pubsub 1k 18446744073709551615 18446744073709551615",
    "A.example b.example",
    "TLSv1.3",
    "nosave now",
    "everysec",
    "verbose",
];

/// Returns the values to try for a setting: the generic samples, plus the bounds and choices
/// declared in the settings table.
fn values_of(name: &str) -> Vec<String> {
    let mut values: Vec<String> = VALUES.iter().map(ToString::to_string).collect();
    values.extend(["no", "yes"].map(String::from));
    if let Some(setting) = Setting::find(name) {
        let bounds = setting.bounds.iter().flat_map(|it| [it.least, it.most]);
        values.extend(bounds.flat_map(|it| [it.to_string(), format!("{it}ms")]));
        values.extend(setting.allowed_values().split(", ").map(String::from));
    }
    values
}

fn shown(service: &Service) -> BTreeMap<String, String> {
    let all = service.server().config.get(&[b"*"], |_, _| true).into_iter();
    // Exclude the port, which differs on every startup.
    all.filter(|(name, _)| name != "port").collect()
}

fn own_file(file: &Path) -> ConfigSources {
    ConfigSources { file: Some(file.to_owned()), ..ConfigSources::default() }
}

fn redis_file(file: &Path) -> ConfigSources {
    let redis = RedisArguments { file: Some(file.to_owned()), ..RedisArguments::default() };
    ConfigSources { redis: Some(redis), ..ConfigSources::default() }
}

/// The two configuration file formats: this server's own and that of `redis.conf`.
const FILES: [fn(&Path) -> ConfigSources; 2] = [own_file, redis_file];

/// Each round sets every setting to its next accepted value, rewrites the configuration file, and
/// restarts the server.
#[test]
fn each_accepted_value_of_each_setting_is_read_back() {
    for sources in FILES {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("settings");
        write(&file, "");
        let start = || Service::open_in(directory.path(), sources(&file), &[]).unwrap();
        let mut service = start();
        let mut untried: Vec<_> =
            shown(&service).into_keys().map(|name| (values_of(&name).into_iter(), name)).collect();
        let mut unchanged: BTreeSet<&str> =
            SETTINGS.iter().filter(|it| it.reach == Mutability::Live).map(|it| it.name).collect();
        let mut checked_rounds = sample(0.., 4).peekable();
        for round in 0.. {
            let before = shown(&service);
            untried.retain_mut(|(values, name)| values.any(|it| service.set(name, &it).is_ok()));
            if untried.is_empty() {
                break;
            }
            let saved = shown(&service);
            unchanged.retain(|name| before[*name] == saved[*name]);
            if checked_rounds.next_if_eq(&round).is_none() {
                continue;
            }
            service.server().config.rewrite(&UserRewritePolicy::Keep).unwrap();
            service.stop().unwrap();
            service = start();
            shown(&service).iter().for_each(|(name, it)| assert_eq!(*it, saved[name], "{name}"));
        }
        // Exempt the `peer-tls-*` settings, which need real certificates. They are paths, just like
        // `tls-cert-file`.
        unchanged.retain(|name| !name.starts_with("peer-tls-"));
        assert!(unchanged.is_empty(), "add values for {unchanged:?}");
    }
}

#[test]
fn a_file_of_redis_can_have_each_setting() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for setting in SETTINGS.iter().filter(|it| it.reach != Mutability::FileOnly) {
        let value = Config::default().display_value(setting.name);
        write(file.path(), &format!("{} {value:?}\n", setting.name));
        let config = Config::load(&redis_file(file.path())).unwrap();
        assert_eq!(config.display_value(setting.name), value, "{}", setting.name);
    }
}

#[test]
fn an_included_file_does_not_override_a_saved_value() {
    let directory = tempfile::tempdir().unwrap();
    let [file, included] = ["main", "included"].map(|name| directory.path().join(name));
    write(&file, "timeout 1\nsave 1 1\ninclude included\n");
    write(&included, "timeout 2\nsave 2 2\nreplicaof old 1\n");
    let mut sources = redis_file(&file);
    sources.redis.as_mut().unwrap().directory = directory.path().to_owned();
    let live = LiveConfig::new(Config::load(&sources).unwrap(), &sources);
    live.set(&[(b"timeout", b"3"), (b"save", b"3 3")], |_| Ok(())).unwrap();
    live.set_replicaof(None);
    for _ in 0..2 {
        live.rewrite(&UserRewritePolicy::Keep).unwrap();
        let next = Config::load(&sources).unwrap();
        assert_eq!(
            ["timeout", "save", "replicaof"].map(|it| next.display_value(it)),
            ["3", "3 3", ""]
        );
    }
}

#[test]
fn no_file_is_saved_that_the_next_start_would_refuse() {
    for sources in FILES {
        let file = tempfile::NamedTempFile::new().unwrap();
        let sources = sources(file.path());
        let live = LiveConfig::new(Config::load(&sources).unwrap(), &sources);
        live.set(&[(b"tls-cert-file", b"unused.pem")], |_| Ok(())).unwrap();
        let error = live.rewrite(&UserRewritePolicy::Keep).unwrap_err().to_string();
        assert!(error.contains("next start") && error.contains("tls-port"), "{error}");
        assert_eq!(std::fs::read(file.path()).unwrap(), b"");
    }
}

#[test]
fn each_accepted_user_is_read_back() {
    const WORDS: [&str; 10] = ["", "a)", "(a", "a\"b", "'", "\\", "#", "é\u{a0}", "a b", "a\nb"];
    const RULES: [&str; 7] = ["~?", "&?", ">?", "(~?)", "(&? +get)", "+select|?", "(+select|?)"];
    // Test both configuration file formats, and finally an `aclfile`.
    let files = [FILES[0], FILES[1], |_| ConfigSources::default()];
    for (sources, text) in files.into_iter().zip(["", "", "user default on nopass ~* &* +@all"]) {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("settings");
        write(&file, text);
        let aclfile = (!text.is_empty()).then(|| ("aclfile", file.to_str().unwrap()));
        let start =
            || Service::open_in(directory.path(), sources(&file), aclfile.as_slice()).unwrap();
        let connect = |it: &Service| Connection::open(&format!("127.0.0.1:{}", it.port)).unwrap();
        let service = start();
        let mut client = connect(&service);
        for (number, word) in WORDS.into_iter().enumerate() {
            client.query(&["ACL", "SETUSER", word, "on"]).unwrap();
            for (place, rule) in RULES.into_iter().enumerate() {
                let name = format!("user-{number}-{place}");
                let rule = rule.replace('?', word);
                client.query(&["ACL", "SETUSER", &name, &rule]).unwrap();
            }
        }
        client.call(&if text.is_empty() {
            [&b"CONFIG"[..], b"REWRITE"]
        } else {
            [b"ACL", b"SAVE"]
        });
        let users = client.call(&[b"ACL", b"LIST"]);
        assert!(matches!(&users, Reply::Array(users) if users.len() > 50));
        service.stop().unwrap();
        assert_eq!(connect(&start()).call(&[b"ACL", b"LIST"]), users);
    }
}
