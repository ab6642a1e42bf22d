//! Loads and saves ACL files, which contain one `user NAME rules...` line per user.
//!
//! A file is applied atomically. `ACL SAVE` overwrites the file and does not preserve its comments.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use aryavarth_settings::replace_file;

use super::error::SetUserError;
use super::selector::has_spaces;
use super::shared::UserSaveScope;
use super::store::{AclStore, DEFAULT, UserSet};
use super::user::{User, UserId, check_name, to_string_lossy};
use crate::spec::CommandList;

/// An error in loading or saving an ACL file. The users and the file are left unchanged.
#[derive(Debug)]
pub enum FileError {
    /// The file could not be read or written.
    Io(PathBuf, io::Error),
    /// The file contains invalid lines, which must be corrected.
    Lines(PathBuf, Vec<LineError>),
    /// The file does not define the `default` user, which would leave that user with full access
    /// and no password.
    NoDefault(PathBuf),
    /// The file allows `default` to log in without a password, although `requirepass` is set.
    OpenDefault(PathBuf),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LineError {
    /// The line number, starting at 1.
    pub line: usize,
    pub message: String,
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileError::Io(path, error) => {
                write!(f, "Error loading or saving ACLs, file '{}': {error}", path.display())
            }
            FileError::NoDefault(path) => write!(
                f,
                "{} has no line for the user `default`, who could do everything without a password: add \
                 `user default off`, or `user default on nopass ~* &* +@all` if that is meant",
                path.display()
            ),
            FileError::OpenDefault(path) => write!(
                f,
                "{} gives the user `default` the rule `nopass`, so `requirepass` would have no effect: \
                 remove that line or `requirepass`",
                path.display()
            ),
            FileError::Lines(path, errors) => {
                for LineError { line, message } in errors {
                    write!(f, "{}:{line}: {message}. ", path.display())?;
                }
                f.write_str(
                    "WARNING: ACL errors detected, no change to the previously active ACL rules \
                     was performed",
                )
            }
        }
    }
}

impl std::error::Error for FileError {}

impl UserSet {
    /// Returns whether clients can use the server without authenticating.
    pub fn allows_anonymous_access(&self) -> bool {
        self.by_name.get(DEFAULT).is_some_and(|user| user.is_enabled() && user.is_passwordless())
    }
}

impl AclStore {
    /// Replaces all users with those in an ACL file. Used at startup and by `ACL LOAD`.
    pub fn load(&self, path: &Path) -> Result<(), FileError> {
        self.load_with_default_password(path, None)
    }

    /// Like [`load`](AclStore::load), but protects the `default` user with `password` if the file
    /// does not define that user.
    pub fn load_with_default_password(
        &self,
        path: &Path,
        password: Option<&[u8]>,
    ) -> Result<(), FileError> {
        let mut users = self.read_file(path)?;
        match password {
            Some(_) if users.allows_anonymous_access() => {
                return Err(FileError::OpenDefault(path.to_owned()));
            }
            // As in Redis, a `default` user defined in the ACL file takes precedence over the
            // configured password.
            _ if users.contains(DEFAULT) => {}
            Some(password) => users.set_default_user_password(password, self.commands),
            None => return Err(FileError::NoDefault(path.to_owned())),
        }
        self.replace(users);
        Ok(())
    }

    /// Parses the users in an ACL file without applying them.
    pub fn read_file(&self, path: &Path) -> Result<UserSet, FileError> {
        let text = read(path).map_err(|error| FileError::Io(path.to_owned(), error))?;
        parse(&text, self.commands).map_err(|errors| FileError::Lines(path.to_owned(), errors))
    }

    /// Returns whether parsing the user's [ACL line](User::to_acl_line) reproduces the same user.
    ///
    /// There are two cases where it may not. A pattern ending in `)` can be mistaken for the end of
    /// its selector, and an empty username cannot be written in the settings.
    pub fn can_round_trip_user(&self, user: &User) -> bool {
        let line = user.to_acl_line();
        let read = parse_line(&line, &UserSet::empty(), self.commands);
        let has_other_spaces = line.split(|byte| *byte == b' ').any(has_spaces);
        !user.name().is_empty()
            && !has_other_spaces
            && read.is_ok_and(|read| read.is_some_and(|it| it.to_acl_line() == line))
    }

    /// Writes users to a file for `ACL SAVE`. On error, the file is left unchanged.
    pub fn save(&self, path: &Path, scope: UserSaveScope) -> Result<(), FileError> {
        let _writing = self.lock_for_saving();
        let mut text = self.acl_lines_to_save(scope).join(&b'\n');
        text.push(b'\n');
        replace_file(path, &text).map_err(|error| FileError::Io(path.to_owned(), error))
    }
}

/// Parses the contents of an ACL file, and returns either its users or all the errors found.
pub fn parse(text: &[u8], commands: CommandList) -> Result<UserSet, Vec<LineError>> {
    let mut users = UserSet::empty();
    let mut errors = Vec::new();
    for (index, line) in text.split(|byte| *byte == b'\n').enumerate() {
        match parse_line(line, &users, commands) {
            Ok(Some(user)) => users.insert(user),
            Ok(None) => {}
            Err(message) => errors.push(LineError { line: index + 1, message }),
        }
    }
    if errors.is_empty() { Ok(users) } else { Err(errors) }
}

/// Parses one user definition. Returns `None` for a blank line or a comment.
fn parse_line(line: &[u8], users: &UserSet, commands: CommandList) -> Result<Option<User>, String> {
    let line = line.trim_ascii();
    if line.is_empty() || line.starts_with(b"#") {
        return Ok(None);
    }
    let mut words = line.split(|byte| *byte == b' ').map(<[u8]>::trim_ascii);
    let (Some(b"user"), Some(name)) = (words.next(), words.next()) else {
        return Err("should start with user keyword followed by the username".to_owned());
    };
    if has_spaces(name) {
        return Err(format!("username '{}' contains invalid characters", to_string_lossy(name)));
    }
    check_name(name).map_err(|error| error.to_string())?;
    if users.contains(name) {
        return Err(format!("duplicate user '{}'", to_string_lossy(name)));
    }
    // The id is a placeholder until `AclStore::replace` assigns the real one.
    let mut user = User::new(UserId(0), name);
    let rules: Vec<&[u8]> = words.collect();
    user.apply_rules(&rules, commands).map_err(|error| match error {
        SetUserError::Rule(rule, error) => format!("'{rule}': {error}"),
        SetUserError::Parenthesis(start) => {
            format!("unmatched parenthesis in selector definition starting at '{start}'")
        }
        SetUserError::Name | SetUserError::LongName => error.to_string(),
    })?;
    Ok(Some(user))
}

#[expect(clippy::disallowed_methods, reason = "the file of users is not part of the store")]
fn read(path: &Path) -> io::Result<Vec<u8>> {
    std::fs::read(path)
}
