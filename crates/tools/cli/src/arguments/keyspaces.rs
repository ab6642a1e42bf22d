//! Arguments of `aryavarth keyspaces`, and the options that select a key range in an ordered
//! keyspace.

use std::ffi::OsString;

use clap::{Args, Subcommand};

use super::KeyEncoding;
use crate::failure::Result;

#[derive(Debug, Args)]
pub struct KeyspacesArgs {
    /// Action to perform; if omitted, the keyspaces are listed
    #[command(subcommand)]
    pub command: Option<KeyspacesCommand>,
}

#[derive(Debug, Subcommand)]
pub enum KeyspacesCommand {
    /// Create a keyspace if it does not already exist
    Create {
        /// Name of the keyspace to create
        name: String,
        /// Keep the keys sorted, which enables `list --from`; this cannot be changed later
        #[arg(long)]
        ordered: bool,
    },
    /// Remove a keyspace with all its keys
    Drop {
        /// Name of the keyspace to remove
        name: String,
    },
}

/// A range of keys.
#[derive(Debug, Args)]
pub struct KeyRangeArgs {
    /// Start at this key, inclusive (requires an ordered keyspace)
    #[arg(long, value_name = "KEY")]
    pub from: Option<OsString>,
    /// Stop before this key (requires an ordered keyspace)
    #[arg(long, value_name = "KEY")]
    pub to: Option<OsString>,
}

impl KeyRangeArgs {
    /// Returns the decoded `--from` and `--to` keys, in that order.
    pub fn bounds(&self, encoding: KeyEncoding) -> Result<[Option<Vec<u8>>; 2]> {
        let key = |text: &Option<OsString>| text.as_ref().map(|text| encoding.decode_key(text));
        Ok([key(&self.from).transpose()?, key(&self.to).transpose()?])
    }
}
