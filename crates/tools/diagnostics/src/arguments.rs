//! Hides secrets in the command-line arguments of this process. Any user on the machine can read
//! the arguments, so secrets are overwritten in place and `ps` shows `--requirepass ******`.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

/// Which values of an option are secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretValueScope {
    None,
    First,
    /// All arguments up to the next option are secret.
    All,
}

/// Returns the original program name and arguments, including the secrets that are masked in
/// `std::env::args_os`.
pub fn original_arguments() -> &'static [OsString] {
    static GIVEN: OnceLock<Vec<OsString>> = OnceLock::new();
    GIVEN.get_or_init(|| std::env::args_os().collect())
}

/// Returns a replacement for clap's `--version` option that also accepts `-v`, as the Redis
/// programs do.
pub fn version_option() -> clap::Arg {
    let option = clap::Arg::new("version").long("version").short('V').short_alias('v');
    option.action(clap::ArgAction::Version).help("Print version")
}

/// Masks secrets in the process's command-line arguments. This covers the values of secret options,
/// as well as the credentials and query strings in URLs.
///
/// `classify_option` is called with each option name, without its dashes, to determine which of its
/// values are secret. This function does nothing on systems without Linux's `/proc`.
pub fn hide_secrets(classify_option: impl Fn(&[u8]) -> SecretValueScope) {
    let mut words: Vec<Vec<u8>> =
        original_arguments().iter().map(|word| word.as_encoded_bytes().to_vec()).collect();
    let line = words.join(&0);
    mask(&mut words, classify_option);
    let masked = words.join(&0);
    if masked != line {
        overwrite(&line, &masked);
    }
}

fn mask(words: &mut [Vec<u8>], secrets_of: impl Fn(&[u8]) -> SecretValueScope) {
    let mut secrets = SecretValueScope::None;
    let mut lacks_value = false;
    for word in words.iter_mut().skip(1) {
        if std::mem::take(&mut lacks_value)
            || (secrets == SecretValueScope::All && !word.starts_with(b"--"))
        {
            word.fill(b'*');
            continue;
        }
        let dashes = word.iter().take_while(|byte| **byte == b'-').count();
        let end = word.iter().position(|byte| *byte == b'=' || byte.is_ascii_whitespace());
        let name = &word[dashes..end.unwrap_or(word.len())];
        secrets = if dashes == 0 { SecretValueScope::None } else { secrets_of(name) };
        match (secrets, end) {
            (SecretValueScope::None, _) => mask_url(word),
            (_, Some(end)) => word[end + 1..].fill(b'*'),
            (_, None) => lacks_value = true,
        }
    }
}

fn mask_url(word: &mut [u8]) {
    let Some(scheme) = word.windows(3).position(|bytes| bytes == b"://") else { return };
    let rest = &mut word[scheme + 3..];
    let login = rest.iter().rposition(|byte| *byte == b'@').unwrap_or(0);
    let query = rest.iter().position(|byte| *byte == b'?').map_or(rest.len(), |at| at + 1);
    rest[..login].fill(b'*');
    rest[query..].fill(b'*');
}

/// Overwrites `line` with `masked` in the memory from which the kernel reads the process's
/// arguments.
#[expect(clippy::disallowed_methods, reason = "the process is no part of the store")]
fn overwrite(line: &[u8], masked: &[u8]) -> Option<()> {
    // `arg_start` is field 48 in proc_pid_stat(5). Field 2 is the name, which may have spaces.
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let start = stat.rsplit_once(')')?.1.split_whitespace().nth(48 - 3)?.parse().ok()?;
    let memory = File::options().read(true).write(true).open("/proc/self/mem").ok()?;
    let mut found = vec![0; line.len()];
    memory.read_exact_at(&mut found, start).ok()?;
    // Overwrite the memory only if it contains the expected command line. Under an emulator or
    // loader, this address holds different arguments.
    (found == line).then(|| memory.write_all_at(masked, start).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_secrets_are_masked() {
        for (line, expected) in [
            ("p|-a|--b|get|a", "p|-a|***|get|a"),
            ("p|--a=bc|--a bc|--port|7", "p|--a=**|--a **|--port|7"),
            ("p|--user|al|-x|>pw|--port|7", "p|--user|**|**|***|--port|7"),
            ("p|--from=redis://u:p@w@h|s3://b?k=v|-", "p|--from=redis://*****@h|s3://b?***|-"),
        ] {
            let mut words: Vec<Vec<u8>> = line.split('|').map(Vec::from).collect();
            mask(&mut words, |name| match name {
                b"a" => SecretValueScope::First,
                b"user" => SecretValueScope::All,
                _ => SecretValueScope::None,
            });
            assert_eq!(String::from_utf8(words.join(&b'|')).unwrap(), expected);
        }
    }
}
