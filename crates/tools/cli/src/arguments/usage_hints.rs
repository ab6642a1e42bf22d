//! Detects mistakes that `redis-cli` users are likely to make, and reports them with a hint.
//!
//! A command line with a misplaced server address must be rejected. Otherwise the command would be
//! sent to the wrong server, or not sent at all.

use std::ffi::OsString;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use clap::builder::{StringValueParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgMatches, Command, CommandFactory, Error};

use super::Arguments;

/// The long options that select the server, database or credentials, separated by spaces.
const CONNECTION_OPTIONS: &str = "--addr --host --port --socket --db --user --password --pass \
                                  --password-file --tls --cacert --cert --key";

/// Parses the arguments with clap, rejecting duplicate server addresses and adding hints for
/// `redis-cli` users to any error.
pub fn parse_with_hints(command: &mut Command, words: &[OsString]) -> Result<ArgMatches, Error> {
    let mut error = match command.try_get_matches_from_mut(words) {
        Ok(_) if count_addresses(words)? > 1 => {
            let message = "name the server once: each of --addr, -p, -u and `migrate --to` is a \
                           whole address, such as HOST:PORT";
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
        Ok(matches) => return Ok(matches),
        Err(error) => error,
    };
    // In `cli`, `-h` asks for help only if no host follows.
    if let [before @ .., last] = words
        && last == "-h"
        && error.kind() == ErrorKind::InvalidValue
    {
        return command.try_get_matches_from_mut([before, &["--help".into()]].concat());
    }
    if error.kind() == ErrorKind::DisplayHelp && means_host(command, words) {
        let message = "-h names a host only after `cli`: write `aryavarth cli -h HOST -p PORT …`, \
                       or --addr HOST:PORT";
        return Err(command.error(ErrorKind::UnknownArgument, message));
    }
    if let Some(tip) = tip(command, words, &error) {
        let mut tips = vec![tip.into()];
        if let Some(ContextValue::StyledStrs(others)) = error.get(ContextKind::Suggested) {
            tips.extend(others.iter().cloned());
        }
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
    Err(error)
}

/// Counts how many times a server address is given. Counting happens in the value parser, because
/// clap keeps only the last value of a global option that appears both before and after a
/// subcommand.
fn count_addresses(words: &[OsString]) -> Result<usize, Error> {
    let count = Arc::new(AtomicUsize::new(0));
    let counted = |option: Arg| {
        let count = Arc::clone(&count);
        let parser = StringValueParser::new().map(move |_| count.fetch_add(1, Ordering::Relaxed));
        option.env(None::<&str>).value_parser(parser)
    };
    Arguments::command()
        .mut_arg("addr", counted)
        .mut_subcommand("migrate", |migrate| migrate.mut_arg("to", counted))
        .try_get_matches_from(words)?;
    Ok(count.load(Ordering::Relaxed))
}

/// Returns whether `-h` appears to name a host, because it is followed by something other than a
/// help topic.
fn means_host(command: &Command, words: &[OsString]) -> bool {
    let at = words.iter().position(|word| word.as_encoded_bytes().starts_with(b"-h"));
    let Some([option, rest @ ..]) = at.map(|at| &words[at..]) else { return false };
    let topic = rest.iter().try_fold(command, |command, word| command.find_subcommand(word));
    (option != "-h" || topic.is_none()) && !words.iter().any(|word| word == "--help")
}

/// Returns a hint if the rejected argument would have been valid for the `cli` subcommand.
fn tip(command: &Command, words: &[OsString], error: &Error) -> Option<&'static str> {
    const COMMANDS: &str = "`aryavarth cli COMMAND …` sends a command of Redis to a server";
    const OPTIONS: &str =
        "the options of redis-cli follow `cli`: `aryavarth cli OPTION … COMMAND …`";
    let name = words.iter().find_map(|word| command.find_subcommand(word)).map(Command::get_name);
    let word = match error.kind() {
        ErrorKind::InvalidSubcommand => return name.is_none().then_some(COMMANDS),
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg)?.to_string(),
        _ => return None,
    };
    // Only these subcommands can be mistaken for a Redis command of the same name.
    if !matches!(name, None | Some("cli" | "set" | "get" | "rm" | "list" | "count" | "stats")) {
        return None;
    }
    if !word.starts_with('-') {
        return Some(COMMANDS);
    }
    let is_named = |option: &Arg| {
        option.get_short().is_some_and(|short| word == format!("-{short}"))
            || option.get_long().is_some_and(|long| word == format!("--{long}"))
    };
    command.find_subcommand("cli")?.get_arguments().any(is_named).then_some(OPTIONS)
}

/// Rejects connection options that are placed after the Redis command, where `cli` would send them
/// to the server as data. `command_words` is the trailing part of `words` that forms the command.
pub fn reject_misplaced_options(
    words: &[OsString],
    command_words: &[OsString],
) -> Result<(), String> {
    if words.iter().nth_back(command_words.len()).is_some_and(|word| word == "--") {
        return Ok(());
    }
    for (at, word) in command_words.iter().enumerate() {
        let word = word.to_string_lossy();
        let name = word.split('=').next().unwrap_or_default();
        let next = command_words.get(at + 1).and_then(|next| next.to_str()).unwrap_or_default();
        // `-p` and `-u` could easily be data, so treat them as options only if a plausible port or
        // URL follows.
        let is_option = match name {
            "-p" => next.parse::<u16>().is_ok(),
            "-u" => next.contains("://"),
            _ => CONNECTION_OPTIONS.split(' ').any(|option| option == name),
        };
        if is_option {
            return Err(format!(
                "{name} must come before the command: `aryavarth cli {name} … COMMAND …`. To send \
                 it as data, write `aryavarth cli -- COMMAND …`"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<Arguments, Error> {
        let words = ["aryavarth"].into_iter().chain(line.split(' ')).map(OsString::from);
        Arguments::parse_command_line(&Vec::from_iter(words))
    }

    fn assert_refused(lines: &[&str], text: &str) {
        for line in lines {
            let error = read(line).expect_err(line);
            assert!(error.use_stderr() && error.to_string().contains(text), "{line}: {error}");
        }
    }

    #[test]
    fn options_of_the_connection_are_not_sent_as_data() {
        let lines = [
            "cli del a --addr db:7",
            "cli del --addr=db:7 a",
            "cli del a -- --port 7",
            "-p 7 cli del a --db 2",
            "cli del a -p 7",
            "cli del a -u redis://db",
            "cli --eval script a --host db",
        ];
        assert_refused(&lines, "must come before the command");
        for line in ["cli -- set a --addr", "cli set --address --json", "cli set -p a", "cli"] {
            read(line).expect(line);
        }
    }

    #[test]
    fn two_addresses_are_refused() {
        let lines = [
            "--addr db cli -p 7 set a 1",
            "-u rediss://:secret@db cli -p7",
            "--addr=db cli -h other -p 7",
            "--addr db cli -h other",
            "--addr db del a -p 7",
            "--addr db:7 serve -p 8",
            "cluster --addr db status -p 7",
            "--addr db migrate finish --to other",
            "migrate --to db finish --to other",
        ];
        assert_refused(&lines, "name the server once");
        for line in ["-p 7 cluster status", "migrate --to db finish", "-p 7 set -- -p 8"] {
            read(line).expect(line);
        }
    }

    #[test]
    fn a_host_option_is_not_mistaken_for_help() {
        let lines = ["-h db -p 7 del a", "-h db", "-hdb", "del a -h db", "-h db cli", "-h del a"];
        assert_refused(&lines, "only after `cli`");
        for line in ["-h", "del -h", "-h del", "cli -h", "cli -h db --help", "help del"] {
            assert_eq!(read(line).unwrap_err().kind(), ErrorKind::DisplayHelp, "{line}");
        }
    }

    #[test]
    fn arguments_meant_for_cli_get_a_hint() {
        assert_refused(&["-p 7 -a s get a", "-n 2 cli", "--scan", "get a -n 2"], "follow `cli`");
        assert_refused(&["hgetall a", "-p 7 set a 1 EX 10", "info memory"], "cli COMMAND");
    }
}
