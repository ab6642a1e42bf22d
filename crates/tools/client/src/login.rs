//! The credentials of a connection.

use aryavarth_resp::{Command, cmd};

#[derive(Clone, PartialEq, Eq)]
pub struct LoginCredentials {
    /// The user name, or `None` for the default user.
    pub user: Option<String>,
    pub password: Vec<u8>,
}

impl LoginCredentials {
    /// Builds the `AUTH [user] password` command for these credentials.
    pub fn auth_command(&self) -> Command {
        self.user.iter().fold(cmd("AUTH"), Command::arg).arg(&self.password)
    }
}
