//! The credentials of a connection.

use aryavarth_resp::{Command, cmd};

#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// `None` for the default user.
    pub user: Option<String>,
    pub password: Vec<u8>,
}

impl Login {
    /// `AUTH [user] password`
    pub fn command(&self) -> Command {
        self.user.iter().fold(cmd("AUTH"), Command::arg).arg(&self.password)
    }
}
