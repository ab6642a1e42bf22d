//! Errors in ACL rules, with the same messages as in Redis.

use std::fmt;

/// Maximum length of a username, in bytes. It is limited because every connection and log entry
/// stores a copy.
pub(super) const MAX_USERNAME_LENGTH: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleError {
    /// The rule is not recognized, or its pattern contains a space.
    Syntax,
    /// The rule names an unknown command or category.
    Unknown,
    /// A key pattern was added although all keys are already allowed.
    AfterAllKeys,
    /// A channel pattern was added although all channels are already allowed.
    AfterAllChannels,
    /// The user does not have the password that the rule removes.
    NoSuchPassword,
    /// The password hash is not a valid SHA-256 digest.
    BadDigest,
    /// The rule restricts the first argument of a subcommand, which is not supported.
    FirstArgument,
    /// The database number is out of range.
    Database,
    /// The user's patterns would be too expensive to match.
    Cost,
    /// The request or the user would have too many rules.
    TooMany,
}

impl fmt::Display for RuleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RuleError::Syntax => "Syntax error",
            RuleError::Unknown => "Unknown command or category name in ACL",
            RuleError::AfterAllKeys => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and \
                 does not have any effect. Try 'resetkeys' to start with an empty list of patterns"
            }
            RuleError::AfterAllChannels => {
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and \
                 does not have any effect. Try 'resetchannels' to start with an empty list of \
                 channels"
            }
            RuleError::NoSuchPassword => {
                "The password you are trying to remove from the user does not exist"
            }
            RuleError::BadDigest => {
                "The password hash must be exactly 64 characters and contain only lowercase \
                 hexadecimal characters"
            }
            RuleError::FirstArgument => "Allowing first-arg of a subcommand is not supported",
            RuleError::Database => "The provided database ID is out of range",
            RuleError::Cost => "The patterns of the user are too many or too complex",
            RuleError::TooMany => "The user has too many rules",
        })
    }
}

impl std::error::Error for RuleError {}

/// An error from `ACL SETUSER`, which leaves the user unchanged. The reply is its message prefixed
/// with `ERR `.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetUserError {
    /// The username contains a space or a NUL character.
    Name,
    /// The username is too long.
    LongName,
    /// A rule is invalid. Holds the rule and the reason.
    Rule(String, RuleError),
    /// A selector has no closing parenthesis. Holds the start of the selector.
    Parenthesis(String),
}

impl fmt::Display for SetUserError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SetUserError::Name => f.write_str("Usernames can't contain spaces or null characters"),
            SetUserError::LongName => {
                write!(f, "names of users have at most {MAX_USERNAME_LENGTH} bytes")
            }
            SetUserError::Rule(rule, error) => {
                write!(f, "Error in ACL SETUSER modifier '{rule}': {error}")
            }
            SetUserError::Parenthesis(start) => {
                write!(f, "Unmatched parenthesis in acl selector starting at '{start}'.")
            }
        }
    }
}

impl std::error::Error for SetUserError {}
