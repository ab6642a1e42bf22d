//! Options for connecting to a server.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::units::parse_span;

/// The help heading of these options.
const SERVER: &str = "Options to work with a server";

#[derive(Clone, Debug, Args)]
pub struct Server {
    /// Use the server at this address instead of a directory. Also a PORT of this machine, the
    /// /PATH of a socket, redis://[USER:PASSWORD@]HOST, and rediss:// with TLS. Of several nodes,
    /// HOST:PORT,HOST:PORT,…, the first that answers is used. `serve` listens on the address of
    /// this option, but ignores the variable: it reads ARYAVARTH_BIND and ARYAVARTH_PORT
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

    /// User name for the login
    #[arg(long, global = true, help_heading = SERVER, env = "ARYAVARTH_USER", value_name = "NAME")]
    pub user: Option<String>,

    /// File whose first line is the password for the login [default: the variable
    /// ARYAVARTH_PASSWORD]
    #[arg(
        long,
        global = true,
        help_heading = SERVER,
        value_name = "FILE",
        conflicts_with = "password"
    )]
    pub password_file: Option<PathBuf>,

    /// Password for the login; other users of this machine can see it in the list of processes
    #[arg(long, global = true, help_heading = SERVER, alias = "pass")]
    pub password: Option<OsString>,

    /// Encrypt the connection
    #[arg(long, global = true, help_heading = SERVER)]
    pub tls: bool,

    /// File of the certificate authorities that may sign the server's certificate [default: those
    /// of the operating system]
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

    /// Timeout for each answer of the server, and for a failover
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

/// Parses a timeout. Zero is invalid.
fn parse_timeout(text: &str) -> std::result::Result<Duration, String> {
    let timeout = parse_span(text)?;
    if timeout.is_zero() { Err("at least 1ms".to_owned()) } else { Ok(timeout) }
}
