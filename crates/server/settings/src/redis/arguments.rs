//! Parses the `redis-server` command line.
//!
//! ```text
//!  redis-server [FILE] [--name value …]… [-]
//!  (a name and its value may also be passed as one argument: "--requirepass secret")
//! ```

use std::ffi::OsString;
use std::path::PathBuf;

use aryavarth_resp::split_inline;

/// The error shown when this program is started as a Sentinel.
pub const SENTINEL_UNSUPPORTED_MESSAGE: &str = "this program is no Sentinel. There are two ways on: run a replicated \
    server with `sentinel-port`, whose nodes answer as Sentinels and need no further process; or keep \
    the Sentinels of Redis or Valkey, with their own image, and let them watch these servers. See \
    docs/sentinel.md";

/// The action requested by a `redis-server` command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RedisInvocation {
    Version,
    Help,
    Serve(RedisArguments),
}

/// The configuration passed to `redis-server`: a file, standard input and command-line options.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RedisArguments {
    pub file: Option<PathBuf>,
    /// The working directory at startup, against which relative includes are resolved. It is saved
    /// because the server later changes directory.
    pub directory: PathBuf,
    /// Whether additional configuration is read from standard input.
    pub reads_input: bool,
    /// The configuration text read from standard input.
    pub input: String,
    /// The command-line options, each as its name without `--` followed by its values.
    pub options: Vec<Vec<String>>,
}

impl std::fmt::Debug for RedisArguments {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Omit the options, because their values can be passwords.
        f.debug_struct("RedisArguments").field("file", &self.file).finish_non_exhaustive()
    }
}

impl RedisInvocation {
    /// Parses the arguments that follow the program name. On failure, returns a one-line message.
    pub fn parse(words: impl IntoIterator<Item = OsString>) -> Result<RedisInvocation, String> {
        // Identify an invalid argument by position only, because it may be a password.
        let words = words.into_iter().zip(1..).map(|(word, number)| {
            word.into_string().map_err(|_| format!("argument {number} is not UTF-8"))
        });
        let words = words.collect::<Result<Vec<String>, String>>()?;
        let texts: Vec<&str> = words.iter().map(String::as_str).collect();
        match texts[..] {
            ["-v" | "--version"] => return Ok(RedisInvocation::Version),
            ["-h" | "--help"] => return Ok(RedisInvocation::Help),
            ["--test-memory", ..] => {
                return Err(
                    "--test-memory is not supported: test the memory with memtest86+ or memtester"
                        .to_owned(),
                );
            }
            ["--check-system", ..] => return Err("--check-system is not supported".to_owned()),
            _ if texts.contains(&"--sentinel") => {
                return Err(SENTINEL_UNSUPPORTED_MESSAGE.to_owned());
            }
            _ => {}
        }
        let mut arguments = RedisArguments::default();
        let mut rest = &texts[..];
        if let [file, after @ ..] = rest
            && !file.starts_with('-')
        {
            // Ignore an empty file name, which a script may pass from an unset variable.
            arguments.file = Some(PathBuf::from(file)).filter(|_| !file.is_empty());
            rest = after;
        }
        if let ["-", others @ ..] | [others @ .., "-"] = rest {
            arguments.reads_input = true;
            rest = others;
        }
        arguments.options = options(rest)?;
        Ok(RedisInvocation::Serve(arguments))
    }
}

fn options(words: &[&str]) -> Result<Vec<Vec<String>>, String> {
    let mut options: Vec<Vec<String>> = Vec::new();
    // An option that has no value yet consumes the next argument, even if that starts with dashes.
    let mut lacks_value = false;
    for (place, word) in words.iter().enumerate() {
        match word.strip_prefix("--").filter(|_| !lacks_value) {
            Some(option) => {
                let mut option = split(option)?;
                let is_followed = words.get(place + 1).is_some_and(|next| !next.starts_with("--"));
                lacks_value = option.len() == 1;
                // Scripts commonly pass `--save` without a value to mean no save points.
                if lacks_value && !is_followed && option[0].eq_ignore_ascii_case("save") {
                    option.push(String::new());
                    lacks_value = false;
                }
                options.push(option);
            }
            None => {
                let Some(option) = options.last_mut() else {
                    return Err(format!("`{word}` is not an option: options begin with --"));
                };
                option.push((*word).to_owned());
                lacks_value = false;
            }
        }
    }
    Ok(options)
}

/// Splits a configuration line into arguments, honoring quotes. Fails if there are none.
pub(super) fn split(line: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    split_inline(line.as_bytes(), |word| words.push(String::from_utf8(word.to_vec())))
        .map_err(|_| "Unbalanced quotes in configuration line".to_owned())?;
    let words = words.into_iter().collect::<Result<Vec<String>, _>>();
    let words = words.map_err(|_| "a value is not UTF-8".to_owned())?;
    if words.is_empty() { Err("an option has no name".to_owned()) } else { Ok(words) }
}
