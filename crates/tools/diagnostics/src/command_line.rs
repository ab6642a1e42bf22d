//! Builds the command lines suggested in error hints, quoted so that users can paste them into a
//! shell.

use std::ffi::OsStr;
use std::fmt;

/// A suggested `aryavarth` command line. Its `Display` implementation wraps it in backticks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandLine(String);

impl CommandLine {
    /// Starts a command line that operates on the store in `directory`.
    pub fn in_directory(directory: impl AsRef<OsStr>) -> CommandLine {
        CommandLine("aryavarth --dir".to_owned()).argument(directory)
    }

    /// Starts a command line that connects to the server at `address`, such as `127.0.0.1:6379`.
    pub fn for_server(address: &str) -> CommandLine {
        CommandLine("aryavarth --addr".to_owned()).argument(address)
    }

    /// Appends text that needs no quoting, such as command names, option names and placeholders.
    pub fn append_unquoted(mut self, words: &str) -> CommandLine {
        self.0.push(' ');
        self.0.push_str(words);
        self
    }

    /// Appends an argument, quoted if necessary.
    pub fn argument(self, argument: impl AsRef<OsStr>) -> CommandLine {
        self.append_unquoted(&shell_quote(argument))
    }
}

impl fmt::Display for CommandLine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "`{}`", self.0)
    }
}

/// Formats an argument for a shell, quoting it if it contains special characters.
pub fn shell_quote(argument: impl AsRef<OsStr>) -> String {
    let text = argument.as_ref().display().to_string();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+,:@%=".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_plain) {
        text
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_quoted_for_the_shell() {
        let line = |path: &str| CommandLine::in_directory(path).append_unquoted("set KEY VALUE");
        for (path, expected) in [
            ("/data/one", "`aryavarth --dir /data/one set KEY VALUE`"),
            ("my data", "`aryavarth --dir 'my data' set KEY VALUE`"),
            ("it's", r"`aryavarth --dir 'it'\''s' set KEY VALUE`"),
        ] {
            assert_eq!(line(path).to_string(), expected);
        }
        let line = CommandLine::for_server("[::1]:6379").append_unquoted("restore").argument("a b");
        assert_eq!(line.to_string(), "`aryavarth --addr '[::1]:6379' restore 'a b'`");
    }
}
