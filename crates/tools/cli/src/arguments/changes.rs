//! Arguments of `aryavarth changes`.

use std::ffi::OsString;

use clap::Args;

#[derive(Debug, Args)]
pub struct Changes {
    /// Begin after this position, or at this time in milliseconds since 1970; 0 for the oldest change that is kept, `now` for new ones only
    #[arg(long, value_name = "POSITION", default_value = "0")]
    pub from: String,
    /// Only changes of keys that begin with this prefix
    #[arg(long)]
    pub prefix: Option<OsString>,
    /// End after this many changes
    #[arg(long, value_name = "N")]
    pub limit: Option<u64>,
    /// End after the newest change, instead of waiting for more
    #[arg(long)]
    pub no_wait: bool,
}
