//! Applies `redis-server` configuration directives to the settings.

use std::net::ToSocketAddrs;
use std::path::{Path, PathBuf};

use super::super::aliases::{READ_ONLY_ALIAS, find_alias};
use super::super::disk;
use super::super::error::{ConfigProblem, SettingOrigin};
use super::super::refusal::InvalidValue;
use super::super::setting::{Bounds, Mutability, Secrecy, Setting, unknown_setting_error};
use super::super::table::Config;
use super::super::types::AclUserDefinition;
use super::super::units::parse_size;
use super::arguments::{RedisArguments, SENTINEL_UNSUPPORTED_MESSAGE, split};
use super::cluster::ClusterOptions;
use super::options::find_option;
use super::synonyms::canonical_name;

/// Maximum nesting depth of `include` directives, which stops include cycles.
const MAX_DEPTH: usize = 16;

/// The error for a line that is not UTF-8. Lossy decoding would alter a password and could make
/// different passwords match.
const NOT_UTF_8: &str = "this line is not UTF-8: convert the file. To keep the bytes of a password, \
    give its SHA-256 in a `user` line, as `#HASH`";

/// Obsolete options that Redis 7 ignores or has removed.
const IGNORED: [&str; 4] = [
    "gopher-enabled",
    "list-max-ziplist-entries",
    "list-max-ziplist-value",
    "lua-replicate-commands",
];

/// Name prefixes of the options of the Redis 8 modules.
const MODULE_OPTION_PREFIXES: [&str; 4] = ["bf-", "cf-", "search-", "ts-"];

/// File names, without the `lib` prefix and extension, of the modules whose commands are built into
/// this server.
const BUILT_IN_MODULES: [&str; 3] = ["redisbloom", "redisearch", "rejson"];

/// Settings that take several values on one line.
pub(super) const MULTI_VALUE_DIRECTIVES: [&str; 7] = [
    "shutdown-on-sigint",
    "shutdown-on-sigterm",
    "bind",
    "client-output-buffer-limit",
    "latency-tracking-info-percentiles",
    "replicaof",
    "save",
];

/// Numeric settings for which Redis allows a wider range. Out-of-range values are clamped, because
/// the nearest bound serves the same purpose.
const CLAMPED_SETTINGS: [&str; 13] = [
    "acllog-max-len",
    "client-query-buffer-limit",
    "databases",
    "io-threads",
    "latency-monitor-threshold",
    "maxclients",
    "proto-max-bulk-len",
    "slowlog-max-len",
    "tcp-backlog",
    "tcp-keepalive",
    "timeout",
    "tracking-table-max-keys",
    "unixsocketperm",
];

/// Security settings for which an empty value is an error, except in a configuration file. These
/// settings do not exist in Redis, so rejecting empty values cannot break a script written for
/// Redis.
const NEVER_EMPTY: [&str; 2] = ["cluster-secret-file", "sentinel-password"];

/// A Redis option from a source other than the configuration file or command line, such as an image
/// variable.
pub struct Directive {
    /// The option's name, followed by its values.
    pub words: Vec<String>,
    pub place: SettingOrigin,
}

impl Directive {
    pub fn new(words: &[&str], origin: SettingOrigin) -> Directive {
        Directive { words: words.iter().map(|word| (*word).to_owned()).collect(), place: origin }
    }
}

/// Applies `defaults`, then the `redis-server` arguments, then `overrides`, and returns all errors.
pub fn load(
    config: &mut Config,
    defaults: &[Directive],
    arguments: &RedisArguments,
    overrides: &[Directive],
) -> Vec<ConfigProblem> {
    let start = &arguments.directory;
    let (base, problems, cluster) = Default::default();
    let mut loader = Loader { start, base, depth: 0, problems, cluster, config };
    for Directive { words, place } in defaults {
        loader.directive(words, place.clone());
    }
    if let Some(path) = &arguments.file {
        loader.file(path);
    }
    loader.text(Path::new("standard input"), arguments.input.as_bytes());
    for option in &arguments.options {
        loader.directive(option, SettingOrigin::Flag(without_value(&option[0]).to_owned()));
    }
    // Skip overrides that also appear on the command line. An override comes from an environment
    // variable, which a shell may already have expanded into arguments.
    for extra in overrides.iter().filter(|extra| !arguments.options.contains(&extra.words)) {
        loader.directive(&extra.words, extra.place.clone());
    }
    loader.problems.extend(loader.cluster.apply(loader.config).err());
    loader.problems
}

/// Strips `=value` from an option name, so that the error for `--name=value` does not reveal the
/// value.
fn without_value(name: &str) -> &str {
    name.split_once('=').map_or(name, |(name, _)| name)
}

struct Loader<'a> {
    config: &'a mut Config,
    /// The server's working directory at startup.
    start: &'a Path,
    /// The base directory for relative paths. It tracks `dir`, because Redis changes directory as
    /// soon as it reads that option.
    base: PathBuf,
    depth: usize,
    problems: Vec<ConfigProblem>,
    cluster: ClusterOptions,
}

/// The reason why a directive was rejected, with advice on fixing it.
struct Refused {
    what: String,
    advice: Option<String>,
}

impl From<&str> for Refused {
    fn from(what: &str) -> Refused {
        Refused { what: what.to_owned(), advice: None }
    }
}

impl Loader<'_> {
    fn file(&mut self, path: &Path) {
        match disk::read(path) {
            Ok(bytes) => self.text(path, &bytes),
            Err(problem) => self.problems.push(problem),
        }
    }

    fn text(&mut self, path: &Path, text: &[u8]) {
        for (number, line) in text.split(|byte| *byte == b'\n').enumerate() {
            let line = line.trim_ascii();
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }
            let place = SettingOrigin::File { path: path.to_owned(), line: number + 1, column: 1 };
            match str::from_utf8(line).map_err(|_| NOT_UTF_8.to_owned()).and_then(split) {
                Ok(words) => self.directive(&words, place),
                Err(what) => {
                    self.problems.push(ConfigProblem { place, setting: None, what, advice: None });
                }
            }
        }
    }

    fn directive(&mut self, words: &[String], place: SettingOrigin) {
        let name = canonical_name(without_value(&words[0])).to_ascii_lowercase();
        let values: Vec<&str> = words[1..].iter().map(String::as_str).collect();
        let outcome = match (name.as_str(), &values[..]) {
            _ if words[0].contains('=') => Err("wrong number of arguments: write a space instead of `=`".into()),
            (name, [""]) if NEVER_EMPTY.contains(&name) && !matches!(place, SettingOrigin::File { .. }) => {
                Err("must not be empty: set a value, or remove the option".into())
            }
            (name, _) if IGNORED.contains(&name) => Ok(()),
            // Ignore Valkey's log formats, and an empty `tls-protocols`, which selects the default
            // versions.
            ("log-format", ["legacy" | "logfmt"]) | ("tls-protocols", [""]) => Ok(()),
            ("include", [pattern]) => self.include(pattern),
            ("user", [_, ..]) => self.user(&values, &place),
            ("rename-command", [old, new]) => {
                let renamed = ((*old).to_owned(), (*new).to_owned());
                self.config.redis.renamed_commands.push(renamed);
                Ok(())
            }
            ("loadmodule", [file]) if is_built_in(file) => Ok(()),
            ("loadmodule", [file, arguments @ ..]) if module_name(file) == "redisearch" => {
                self.search_arguments(arguments, &place)
            }
            ("loadmodule", [file, ..]) if is_built_in(file) => {
                Err("this module is built in, and takes no arguments: remove them".into())
            }
            ("loadmodule", _) => Err("modules cannot be loaded: remove this line".into()),
            ("sentinel", _) => Err(SENTINEL_UNSUPPORTED_MESSAGE.into()),
            // If this option were ignored, clients with certificates would get the permissions of
            // the `default` user.
            ("tls-auth-clients-user", [field]) if !field.eq_ignore_ascii_case("off") => Err(
                "a certificate cannot log a client in: give the users passwords, and remove this line"
                    .into(),
            ),
            (name, _) if is_module_option(name) => {
                Err("this is an option of a module, and modules cannot be loaded: remove this line".into())
            }
            _ => match self.assign(&name, &values, &place) {
                Some(outcome) => outcome,
                None => {
                    self.problems.push(unknown_setting_error(place, &name, |setting| setting.name.to_owned()));
                    return;
                }
            },
        };
        if let Err(Refused { what, advice }) = outcome {
            self.problems.push(ConfigProblem { place, setting: Some(name), what, advice });
        }
    }

    fn search_arguments(
        &mut self,
        arguments: &[&str],
        place: &SettingOrigin,
    ) -> Result<(), Refused> {
        arguments.chunks(2).try_for_each(|pair| {
            let outcome = super::search_setting(pair[0].as_bytes())
                .and_then(|name| self.assign(name, &pair[1..], place));
            let outcome = outcome.unwrap_or_else(|| Err("not supported: remove it".into()));
            outcome.map_err(|it| Refused { what: format!("{}: {}", pair[0], it.what), ..it })
        })
    }

    fn include(&mut self, pattern: &str) -> Result<(), Refused> {
        if self.depth == MAX_DEPTH {
            return Err("too many files include each other".into());
        }
        let paths = if pattern.contains(['*', '?', '[']) {
            let start = PathBuf::from(glob::Pattern::escape(&self.start.to_string_lossy()));
            let found = glob::glob(&start.join(&self.base).join(pattern).to_string_lossy());
            let found = found.map_err(|error| Refused::from(error.msg))?;
            // Fail on an unreadable directory, because it may contain the file that sets the
            // password.
            let found = found.collect::<Result<Vec<PathBuf>, _>>();
            found.map_err(|error| Refused::from(error.to_string().as_str()))?
        } else {
            vec![self.start.join(&self.base).join(pattern)]
        };
        self.depth += 1;
        for path in paths {
            self.file(&path);
        }
        self.depth -= 1;
        Ok(())
    }

    fn user(&mut self, values: &[&str], place: &SettingOrigin) -> Result<(), Refused> {
        let is_split = |word: &&str| {
            word.contains(|it: char| it.is_ascii_whitespace()) && !word.starts_with('(')
        };
        if values.iter().any(is_split) {
            return Err("a rule of a user contains a space: use an `aclfile`".into());
        }
        self.config.user.push(AclUserDefinition { line: values.join(" "), place: place.clone() });
        self.config.origins.record("user", place.clone());
        Ok(())
    }

    /// Assigns a value to a setting, an alias or an ignored Redis option. Returns `None` if the
    /// name is unknown.
    fn assign(
        &mut self,
        name: &str,
        values: &[&str],
        place: &SettingOrigin,
    ) -> Option<Result<(), Refused>> {
        let setting = Setting::find(name).filter(|setting| setting.reach != Mutability::FileOnly);
        let option = find_option(name);
        let takes_several = MULTI_VALUE_DIRECTIVES.contains(&name)
            || option.is_some_and(|option| option.rule.takes_multiple_values());
        let text = match values {
            [text] => (*text).to_owned(),
            [_, ..] if takes_several => values.join(" "),
            _ => return Some(Err("wrong number of arguments".into())),
        };
        if let Some(setting) = setting {
            return Some(self.set(setting, &text, place));
        }
        if let Some(alias) = find_alias(name) {
            let taken = (alias.amend)(self.config, &text);
            if taken == Err(READ_ONLY_ALIAS) {
                self.cluster.record(alias.name, text, place.clone());
                return Some(Ok(()));
            }
            self.config.origins.record(alias.of, place.clone());
            return Some(taken.map_err(|refusal| refusal.client_message().as_str().into()));
        }
        let option = option?;
        self.config.origins.record(option.name, place.clone());
        let taken = option.rule.parse(&text).map(|value| self.config.redis.set(option, value));
        Some(taken.map_err(|refusal| refusal.client_message().as_str().into()))
    }

    fn set(
        &mut self,
        setting: &'static Setting,
        text: &str,
        place: &SettingOrigin,
    ) -> Result<(), Refused> {
        let text = match setting.name {
            "bind" => addresses(text)?,
            "dir" => {
                self.base.push(text);
                self.base.display().to_string()
            }
            // Each `save` line adds to the save points of earlier lines.
            "save" if !text.trim().is_empty() && !self.config.save.is_empty() => {
                format!("{} {text}", (setting.show)(self.config))
            }
            // Drop the `a` event class, because this server does not implement arrays.
            "notify-keyspace-events" => text.replace('a', ""),
            _ => text.to_owned(),
        };
        let taken = match (setting.amend)(self.config, &text, setting.bounds) {
            Err(refusal) => self.nearest(setting, &text).ok_or(refusal),
            taken => taken,
        };
        let problem = |refusal: InvalidValue| {
            let shown = Some(text.as_str()).filter(|_| setting.secrecy == Secrecy::Plain);
            let ConfigProblem { what, advice, .. } =
                setting.invalid_value_error(SettingOrigin::Default, shown, &refusal);
            Refused { what, advice }
        };
        taken.map_err(problem)?;
        self.config.origins.record(setting.name, place.clone());
        Ok(())
    }

    /// Handles a number that Redis accepts but that is out of range for this server. Clamps it to
    /// the nearest bound and records a message for the log.
    fn nearest(&mut self, setting: &Setting, text: &str) -> Option<()> {
        let Bounds { least, most } =
            setting.bounds.filter(|_| CLAMPED_SETTINGS.contains(&setting.name))?;
        let number = i64::try_from(parse_size(text)?).unwrap_or(i64::MAX);
        let bound = number.clamp(least, most);
        (setting.amend)(self.config, &bound.to_string(), setting.bounds).ok()?;
        self.config.redis.notes.push(format!("{} is {bound} instead of {text}", setting.name));
        Some(())
    }
}

/// Resolves any host names in a `bind` line to IP addresses.
fn addresses(text: &str) -> Result<String, Refused> {
    let resolve = |word: &str| {
        let name = word.strip_prefix('-').unwrap_or(word);
        if name.contains(['*', ':']) || name.parse::<std::net::IpAddr>().is_ok() {
            return Ok(word.to_owned());
        }
        let mut found = (name, 0).to_socket_addrs().into_iter().flatten();
        let address = found.next().ok_or_else(|| Refused {
            what: format!("`{name}` is neither an address nor the name of a host"),
            advice: None,
        })?;
        Ok(format!("{}{}", &word[..word.len() - name.len()], address.ip()))
    };
    let words = text.split_whitespace().map(resolve).collect::<Result<Vec<String>, Refused>>()?;
    Ok(words.join(" "))
}

/// Returns whether `name` is a module option. Known settings are excluded, because some share a
/// prefix with the built-in modules.
fn is_module_option(name: &str) -> bool {
    let has_prefix = MODULE_OPTION_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    name.contains('.') || has_prefix && Setting::find(name).is_none() && find_option(name).is_none()
}

fn is_built_in(module: &str) -> bool {
    BUILT_IN_MODULES.contains(&module_name(module))
}

fn module_name(file: &str) -> &str {
    Path::new(file)
        .file_stem()
        .and_then(|name| name.to_str())
        .unwrap_or_default()
        .trim_start_matches("lib")
}
