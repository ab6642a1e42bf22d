//! Options for connecting to a server.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::units::parse_duration;

/// The `--help` heading under which the connection options are listed.
const SERVER: &str = "Options to work with a server";

#[derive(Clone, Debug, Args)]
pub struct ConnectionArgs {
    /// Use the server at this address instead of a directory. Also accepts a local PORT, a socket
    /// /PATH, redis://[USER:PASSWORD@]HOST, and rediss:// for TLS. Given a list of nodes,
    /// HOST:PORT,HOST:PORT,…, the first to respond is used. `serve` listens on this option's
    /// address, but ignores its environment variable and reads ARYAVARTH_BIND and ARYAVARTH_PORT
    /// instead
    #[arg(
        long,
        visible_short_aliases = ['p', 'u'],
        global = true,
        help_heading = SERVER,
        env = "ARYAVARTH_ADDR",
        hide_env_values = true,
        value_name = "HOST:PORT"
    )]
    pub addr: Option<String>,

    /// User name to authenticate as
    #[arg(long, global = true, help_heading = SERVER, env = "ARYAVARTH_USER", value_name = "NAME")]
    pub user: Option<String>,

    /// Read the password from the first line of this file [default: the ARYAVARTH_PASSWORD
    /// environment variable]
    #[arg(
        long,
        global = true,
        help_heading = SERVER,
        value_name = "FILE",
        conflicts_with = "password"
    )]
    pub password_file: Option<PathBuf>,

    /// Password to authenticate with; other users of this machine can see it in the process list
    #[arg(long, global = true, help_heading = SERVER, alias = "pass")]
    pub password: Option<OsString>,

    /// Connect using TLS
    #[arg(long, global = true, help_heading = SERVER)]
    pub tls: bool,

    /// CA certificates used to verify the server [default: the system trust store]
    #[arg(long, global = true, help_heading = SERVER, value_name = "FILE")]
    pub cacert: Option<PathBuf>,

    /// Client certificate, if the server requires one
    #[arg(long, global = true, help_heading = SERVER, value_name = "FILE", requires = "tls_key")]
    pub cert: Option<PathBuf>,

    /// Private key of the client certificate
    #[arg(
        id = "tls_key",
        long = "key",
        global = true,
        help_heading = SERVER,
        value_name = "FILE",
        requires = "cert"
    )]
    pub tls_key: Option<PathBuf>,

    /// How long to wait for each reply from the server, and for a failover to complete
    #[arg(
        long,
        global = true,
        help_heading = SERVER,
        default_value = "30s",
        value_name = "TIME",
        value_parser = parse_timeout
    )]
    pub wait: Duration,
}

/// Parses a timeout, which must be greater than zero.
fn parse_timeout(text: &str) -> std::result::Result<Duration, String> {
    let timeout = parse_duration(text)?;
    if timeout.is_zero() { Err("at least 1ms".to_owned()) } else { Ok(timeout) }
}
