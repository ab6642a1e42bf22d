//! Arguments of `aryavarth changes`.

use std::ffi::OsString;

use clap::Args;

#[derive(Debug, Args)]
pub struct ChangesArgs {
    /// Start after this position, or at this Unix time in milliseconds; use 0 for the oldest
    /// retained change, or `now` for new changes only
    #[arg(long, value_name = "POSITION", default_value = "0")]
    pub from: String,
    /// Show only changes to keys that begin with this prefix
    #[arg(long)]
    pub prefix: Option<OsString>,
    /// Exit after printing this many changes
    #[arg(long, value_name = "N")]
    pub limit: Option<u64>,
    /// Exit after the newest change instead of waiting for more
    #[arg(long)]
    pub no_wait: bool,
}
