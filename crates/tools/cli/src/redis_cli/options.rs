//! Parses the options of `redis-cli`. The first argument that is not an option starts the command.

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;
use std::time::Duration;

use aryavarth_client::{Address, LoginCredentials};

use super::keys::KeyMetric;
use super::url::Url;
use super::{failure, os_error_text, password, print_error_line, tls};
use crate::arguments::RepeatCount;
use crate::failure::Result;
use crate::remote::{CliFlavor, Endpoint, Protocol};
use crate::repl::{OnError, RedirectPolicy, ReplyFormat};

/// Environment variables that may hold the password, in order of precedence.
pub const PASSWORD_VARIABLES: [&str; 2] = ["VALKEYCLI_AUTH", "REDISCLI_AUTH"];
/// Default connect timeout, long enough that the operating system gives up first. Replies have no
/// timeout.
const TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Options of the real `redis-cli` that this emulation does not support.
const MISSING: [&str; 6] = [
    "--intrinsic-latency",
    "--latency-dist",
    "--lru-test",
    "--ldb",
    "--ldb-sync-mode",
    "--test_hint",
];

/// The mode of operation selected by the `redis-cli` options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Send the given command or, if it is empty, read commands from standard input.
    Command(Vec<Vec<u8>>),
    Version,
    Eval {
        file: PathBuf,
        words: Vec<Vec<u8>>,
    },
    Scan,
    Largest(KeyMetric),
    Pipe,
    Stat,
    Latency {
        has_history: bool,
    },
    Rdb {
        path: PathBuf,
        is_functions_only: bool,
    },
    Replica,
    Cluster(Vec<OsString>),
}

/// Selects which command argument is read from standard input (`-x` or `-X`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StdinArgument {
    Last,
    /// Replace the argument that equals this placeholder.
    Tagged(Vec<u8>),
}

/// The parsed command line.
pub struct Options {
    pub mode: Mode,
    pub endpoint: Endpoint,
    pub form: ReplyFormat,
    pub repeat: RepeatCount,
    pub interval: Duration,
    pub from_input: Option<StdinArgument>,
    pub on_moved: RedirectPolicy,
    pub on_error: OnError,
    pub pattern: Option<Vec<u8>>,
    pub count: u64,
    /// How long `--pipe` waits without a reply before failing. Zero disables the timeout.
    pub pipe_timeout: Duration,
    /// Number of elements that `--memkeys` samples from each collection.
    pub memory_samples: Option<u64>,
}

impl Options {
    /// Parses the arguments. Returns `None` if the user asked for help.
    pub fn read(arguments: Vec<OsString>) -> Result<Option<Options>> {
        Reader::new(arguments).read()
    }
}

/// Parser state: the remaining arguments and the options collected so far.
struct Reader {
    words: std::collections::VecDeque<OsString>,
    options: Options,
    address: Address,
    user: Option<String>,
    password: Option<Vec<u8>>,
    asks_for_password: bool,
    has_warning: bool,
    is_quoted: bool,
    tls: tls::Options,
    json_protocol: Option<Protocol>,
    bulk_delimiter: Vec<u8>,
    command_delimiter: Vec<u8>,
}

impl Reader {
    fn new(arguments: Vec<OsString>) -> Reader {
        let form =
            if io::stdout().is_terminal() { ReplyFormat::Formatted } else { ReplyFormat::raw() };
        let endpoint = Endpoint {
            dialect: CliFlavor::RedisCli,
            ..Endpoint::plaintext(Address::local(), TIMEOUT)
        };
        let options = Options {
            mode: Mode::Command(Vec::new()),
            endpoint,
            form,
            repeat: RepeatCount::Times(1),
            interval: Duration::ZERO,
            from_input: None,
            on_moved: RedirectPolicy::Print,
            on_error: OnError::Print,
            pattern: None,
            count: 10,
            pipe_timeout: Duration::from_secs(30),
            memory_samples: None,
        };
        Reader {
            words: arguments.into(),
            options,
            address: Address::local(),
            user: None,
            password: None,
            asks_for_password: false,
            has_warning: true,
            is_quoted: false,
            tls: tls::Options::default(),
            json_protocol: None,
            bulk_delimiter: b"\n".to_vec(),
            command_delimiter: b"\n".to_vec(),
        }
    }

    fn read(mut self) -> Result<Option<Options>> {
        let mut eval = None;
        while let Some(word) = self.words.front() {
            if !word.as_bytes().starts_with(b"-") || matches!(self.options.mode, Mode::Cluster(_)) {
                break;
            }
            let option = self.words.pop_front().unwrap_or_default();
            match option.to_str().unwrap_or_default() {
                "--help" => return Ok(None),
                "-h" if self.words.is_empty() => return Ok(None),
                "--eval" => eval = Some(PathBuf::from(self.value(&option)?)),
                _ => self.option(&option)?,
            }
        }
        let words = std::mem::take(&mut self.words);
        let rest = words.into_iter().map(OsString::into_vec).collect();
        if let Some(file) = eval {
            self.options.mode = Mode::Eval { file, words: rest };
        } else if self.options.mode == Mode::Command(Vec::new()) {
            self.options.mode = Mode::Command(self.unquoted(rest)?);
        }
        self.finish().map(Some)
    }

    fn option(&mut self, option: &OsStr) -> Result<()> {
        let options = &mut self.options;
        match option.to_str().unwrap_or_default() {
            "-v" | "--version" => options.mode = Mode::Version,
            "-x" => options.from_input = Some(StdinArgument::Last),
            "-c" => options.on_moved = RedirectPolicy::Follow,
            "-e" => options.on_error = OnError::Fail,
            "-2" => self.json_protocol = Some(Protocol::Resp2),
            "-3" => self.json_protocol = Some(Protocol::Resp3),
            "--raw" => options.form = ReplyFormat::raw(),
            "--no-raw" => options.form = ReplyFormat::Formatted,
            "--csv" => options.form = ReplyFormat::Csv,
            "--json" => options.form = ReplyFormat::Json,
            "--quoted-json" => options.form = ReplyFormat::QuotedJson,
            "--quoted-input" => self.is_quoted = true,
            "--no-auth-warning" => self.has_warning = false,
            "--askpass" => self.asks_for_password = true,
            // Accepted but ignored. `-4` and `-6` are unnecessary, because all of a host's
            // addresses are tried.
            "--verbose" | "-4" | "-6" => {}
            "--scan" => options.mode = Mode::Scan,
            "--bigkeys" => options.mode = Mode::Largest(KeyMetric::Elements),
            "--memkeys" => options.mode = Mode::Largest(KeyMetric::Memory),
            "--hotkeys" => options.mode = Mode::Largest(KeyMetric::Uses),
            "--pipe" => options.mode = Mode::Pipe,
            "--stat" => options.mode = Mode::Stat,
            "--latency" => options.mode = Mode::Latency { has_history: false },
            "--latency-history" => options.mode = Mode::Latency { has_history: true },
            "--replica" | "--slave" => options.mode = Mode::Replica,
            "--tls" => self.tls.is_on = true,
            "--insecure" => self.tls.is_insecure = true,
            name if MISSING.contains(&name) => {
                return Err(failure(format!("{name} is not supported by this redis-cli")));
            }
            _ => return self.option_with_value(option),
        }
        Ok(())
    }

    fn option_with_value(&mut self, option: &OsStr) -> Result<()> {
        let value = self.value(option)?;
        let bytes = || value.as_bytes().to_vec();
        let options = &mut self.options;
        match option.to_str().unwrap_or_default() {
            "-h" => self.address.host = text(option, &value)?,
            "-p" => self.address.port = number(option, &value)?,
            // A Unix socket is represented as a host that is an absolute path.
            "-s" => self.address.host = socket(&value)?,
            "-t" => {
                let timeout = Some(seconds(option, &value)?).filter(|time| !time.is_zero());
                options.endpoint.timeout = timeout.unwrap_or(TIMEOUT);
            }
            "-n" => self.address.database = Some(number(option, &value)?),
            "-u" => self.url(value.as_bytes())?,
            "-a" | "--pass" => self.password = Some(bytes()),
            "--user" => self.user = Some(text(option, &value)?),
            "-r" => {
                let times: i64 = number(option, &value)?;
                options.repeat = times.try_into().map_or(RepeatCount::Forever, RepeatCount::Times);
            }
            "-i" => options.interval = seconds(option, &value)?,
            "-d" => self.bulk_delimiter = bytes(),
            "-D" => self.command_delimiter = bytes(),
            "-X" => options.from_input = Some(StdinArgument::Tagged(bytes())),
            "--show-pushes" => {}
            "--pattern" => options.pattern = Some(bytes()),
            "--quoted-pattern" => options.pattern = Some(unquote(value.as_bytes())?),
            "--count" => options.count = number(option, &value)?,
            "--pipe-timeout" => options.pipe_timeout = seconds(option, &value)?,
            "--memkeys-samples" => {
                options.mode = Mode::Largest(KeyMetric::Memory);
                options.memory_samples = Some(number(option, &value)?);
            }
            "--rdb" | "--functions-rdb" => {
                let is_functions_only = option == "--functions-rdb";
                options.mode = Mode::Rdb { path: value.into(), is_functions_only };
            }
            "--cluster" => {
                let rest = std::mem::take(&mut self.words);
                options.mode = Mode::Cluster(std::iter::once(value).chain(rest).collect());
            }
            "--cacert" => self.tls.authorities = Some(value.into()),
            "--cacertdir" => self.tls.directory = Some(value.into()),
            "--cert" => self.tls.certificate = Some(value.into()),
            "--key" => self.tls.key = Some(value.into()),
            "--sni" => self.tls.server_name = Some(text(option, &value)?),
            // Cipher options are ignored, because all supported ciphers are secure.
            "--tls-ciphers" | "--tls-ciphersuites" => {}
            _ => return Err(unrecognized(option)),
        }
        Ok(())
    }

    fn value(&mut self, option: &OsStr) -> Result<OsString> {
        self.words.pop_front().ok_or_else(|| unrecognized(option))
    }

    /// Applies the URL given with `-u`. Components that it omits keep the values from earlier
    /// options.
    fn url(&mut self, url: &[u8]) -> Result<()> {
        let url = Url::parse(url).map_err(failure)?;
        self.tls.is_on |= url.wants_tls;
        self.user = url.user.or(self.user.take());
        self.password = url.password.or(self.password.take());
        // As in the real `redis-cli`, a Unix socket takes precedence over the URL's host.
        if let Some(host) = url.host.filter(|_| !self.address.host.starts_with('/')) {
            self.address.host = host;
        }
        self.address.port = url.port.unwrap_or(self.address.port);
        self.address.database = url.database.or(self.address.database);
        Ok(())
    }

    fn unquoted(&self, words: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>> {
        if !self.is_quoted {
            return Ok(words);
        }
        words.iter().map(|word| unquote(word)).collect()
    }

    fn finish(mut self) -> Result<Options> {
        if self.password.is_some() && self.has_warning && !self.asks_for_password {
            print_error_line(
                "Warning: Using a password with '-a' or '-u' option on the command line interface \
                 may not be safe.",
            );
        }
        if self.asks_for_password {
            let failed = |error| failure(format!("Error: {}", os_error_text(&error)));
            self.password = Some(password::prompt_password().map_err(failed)?);
        } else if self.password.is_none() {
            self.password =
                PASSWORD_VARIABLES.iter().find_map(std::env::var_os).map(OsString::into_vec);
        }
        let mut options = self.options;
        if let ReplyFormat::Raw { between_values, after_reply } = &mut options.form {
            *between_values = self.bulk_delimiter;
            *after_reply = self.command_delimiter;
        }
        let is_json = matches!(options.form, ReplyFormat::Json | ReplyFormat::QuotedJson);
        let usual = if is_json { Protocol::Resp3IfPossible } else { Protocol::Resp2 };
        if !matches!(options.mode, Mode::Cluster(_)) {
            options.endpoint.protocol = self.json_protocol.unwrap_or(usual);
        }
        options.endpoint.address = self.address;
        let user = self.user;
        options.endpoint.login = self.password.map(|password| LoginCredentials { user, password });
        options.endpoint.tls = self.tls.config()?;
        Ok(options)
    }
}

fn unrecognized(option: &OsStr) -> crate::failure::Failure {
    let option = option.to_string_lossy();
    failure(format!("Unrecognized option or bad number of args for: '{option}'"))
}

fn text(option: &OsStr, value: &OsStr) -> Result<String> {
    value.to_str().map(str::to_owned).ok_or_else(|| unrecognized(option))
}

fn number<T: std::str::FromStr>(option: &OsStr, value: &OsStr) -> Result<T> {
    let value = value.to_string_lossy();
    let invalid = || failure(format!("Invalid number for {}: '{value}'", option.to_string_lossy()));
    value.parse().map_err(|_| invalid())
}

fn seconds(option: &OsStr, value: &OsStr) -> Result<Duration> {
    Duration::try_from_secs_f64(number(option, value)?).map_err(|_| unrecognized(option))
}

/// Converts a Unix socket path to an absolute path.
fn socket(path: &OsStr) -> Result<String> {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
    path.into_os_string()
        .into_string()
        .map_err(|path| failure(format!("Invalid path of a socket: {}", path.to_string_lossy())))
}

/// Decodes an argument written as a quoted string.
fn unquote(word: &[u8]) -> Result<Vec<u8>> {
    let mut words = Vec::new();
    let split = aryavarth_resp::split_inline(word, |word| words.push(word.to_vec()));
    match (split, words.len()) {
        (Ok(()), 1) => Ok(words.remove(0)),
        _ => Err(failure("Invalid quoted string")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Options {
        Options::read(line.split(' ').map(OsString::from).collect()).unwrap().unwrap()
    }

    fn refusal(line: &str) -> String {
        let read = Options::read(line.split(' ').map(OsString::from).collect());
        match read.err() {
            Some(crate::failure::Failure::Reported { message, .. }) => message,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_command_begins_at_the_first_non_option_argument() {
        let options = read("-h db -p 7000 -n 3 --no-auth-warning -a secret --user ann set -x -p");
        let words = [b"set".to_vec(), b"-x".to_vec(), b"-p".to_vec()];
        assert_eq!(options.mode, Mode::Command(words.to_vec()));
        let address = &options.endpoint.address;
        assert_eq!((address.host.as_str(), address.port, address.database), ("db", 7000, Some(3)));
        let login = options.endpoint.login.unwrap();
        assert_eq!((login.user.as_deref(), &login.password[..]), (Some("ann"), &b"secret"[..]));
    }

    #[test]
    fn a_timeout_of_zero_is_none() {
        assert_eq!(read("-4 -t 1.5 ping").endpoint.timeout, Duration::from_millis(1500));
        assert_eq!(read("-t 0 ping").endpoint.timeout, TIMEOUT);
    }

    #[test]
    fn a_url_sets_host_port_database_and_password() {
        let options = read("--no-auth-warning -u redis://ann:secret@db:7000/2 ping");
        let address = &options.endpoint.address;
        assert_eq!((address.host.as_str(), address.port, address.database), ("db", 7000, Some(2)));
        assert_eq!(options.endpoint.login.unwrap().password, b"secret");
    }

    #[test]
    fn a_url_is_read_as_by_the_original() {
        for (line, expected) in [
            ("-u redis://secret@db", "db:6379 None None secret"),
            ("-u redis://:secret@db", "db:6379 None None secret"),
            ("-u redis://ann:@db", "db:6379 None Some(\"ann\") "),
            ("-u redis://ann:a:b@db:1", "db:1 None Some(\"ann\") a:b"),
            ("-u redis://a/b#c?d+e@db/1", "db:6379 Some(1) None a/b#c?d+e"),
            ("-u redis://a%40%ff@db", "db:6379 None None a@\\xff"),
            ("--user ann -u redis://secret@db", "db:6379 None Some(\"ann\") secret"),
            ("-a a -p 7 -n 2 -u REDIS://db/", "db:7 Some(2) None a"),
            ("-a a -h db -u redis:///4?x=y", "db:6379 Some(4) None a"),
            ("-h db -u valkey://a@", "db:6379 None None a"),
            ("-u redis://a@[::1]:7/x", "[::1]:7 Some(0) None a"),
            ("-s /socket -u redis://a@db", "/socket None None a"),
        ] {
            let Endpoint { address, login, .. } =
                read(&format!("--no-auth-warning {line}")).endpoint;
            let LoginCredentials { user, password } = login.unwrap();
            let found =
                format!("{address} {:?} {user:?} {}", address.database, password.escape_ascii());
            assert_eq!(found, expected, "{line}");
        }
        assert_eq!(refusal("-u db:7000"), "Invalid URI scheme");
        assert_eq!(refusal("-u redis://a%4@db"), "Illegal character in URI encoding");
    }

    #[test]
    fn what_is_unknown_or_missing_is_named() {
        let unknown = "Unrecognized option or bad number of args for: '--nope'";
        assert_eq!(refusal("--nope ping"), unknown);
        assert!(refusal("-p").contains("'-p'"));
        assert!(
            refusal("--intrinsic-latency 5").starts_with("--intrinsic-latency is not supported")
        );
    }

    #[test]
    fn json_uses_resp3_by_default() {
        assert_eq!(read("--json ping").endpoint.protocol, Protocol::Resp3IfPossible);
        assert_eq!(read("--json -2 ping").endpoint.protocol, Protocol::Resp2);
        assert_eq!(read("-3 ping").endpoint.protocol, Protocol::Resp3);
    }
}
