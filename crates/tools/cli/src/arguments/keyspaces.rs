//! Arguments of `aryavarth keyspaces`, and ranges of ordered keyspaces.

use std::ffi::OsString;

use clap::{Args, Subcommand};

use super::KeySpelling;
use crate::failure::Result;

#[derive(Debug, Args)]
pub struct Keyspaces {
    /// Without a command, lists the keyspaces
    #[command(subcommand)]
    pub command: Option<KeyspacesCommand>,
}

#[derive(Debug, Subcommand)]
pub enum KeyspacesCommand {
    /// Create a keyspace, unless it exists
    Create {
        /// Its name
        name: String,
        /// Keep the keys in order, for `list --from`; this can never be changed
        #[arg(long)]
        ordered: bool,
    },
    /// Remove a keyspace with all its keys
    Drop {
        /// Its name
        name: String,
    },
}

/// A range of keys.
#[derive(Debug, Args)]
pub struct Span {
    /// Only this key and later ones; only in an ordered keyspace
    #[arg(long, value_name = "KEY")]
    pub from: Option<OsString>,
    /// Only keys before this one; only in an ordered keyspace
    #[arg(long, value_name = "KEY")]
    pub to: Option<OsString>,
}

impl Span {
    /// The bytes of both keys.
    pub fn bounds(&self, spelling: KeySpelling) -> Result<[Option<Vec<u8>>; 2]> {
        let key = |text: &Option<OsString>| text.as_ref().map(|text| spelling.bytes(text));
        Ok([key(&self.from).transpose()?, key(&self.to).transpose()?])
    }
}
