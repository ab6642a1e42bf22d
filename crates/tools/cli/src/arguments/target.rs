//! The `redis-cli`-style connection options of the `cli` subcommand. `-p` and `-u` are not defined
//! here, because they are aliases of `--addr` in every command.

use std::ffi::OsString;
use std::net::Ipv6Addr;
use std::path::PathBuf;

use clap::Args;

use super::ConnectionArgs;

#[derive(Debug, Args)]
pub struct RedisCliTarget {
    /// Server host name; use -p for the port
    #[arg(short, long, value_name = "HOST")]
    host: Option<String>,
    #[arg(long, hide = true)]
    port: Option<u16>,
    /// Unix socket of the server
    #[arg(short, long, value_name = "PATH", conflicts_with_all = ["host", "port"])]
    socket: Option<PathBuf>,
    /// Database number to select after connecting
    #[arg(short = 'n', long = "db", value_name = "N")]
    pub database: Option<u64>,
    /// Alias for --password
    #[arg(short, value_name = "PASSWORD", conflicts_with_all = ["password", "password_file"])]
    auth: Option<OsString>,
    /// Do not warn about a password on the command line
    #[arg(long)]
    no_auth_warning: bool,
}

impl RedisCliTarget {
    /// Merges these options into `server`. `explicit_address` is the value of `--addr` if it was
    /// given on the command line. An address from the environment is replaced entirely, so that its
    /// credentials are never sent to a different server.
    pub fn apply(
        &self,
        server: &mut ConnectionArgs,
        explicit_address: Option<&str>,
    ) -> Result<(), String> {
        server.addr = self.address(explicit_address)?.or(server.addr.take());
        server.password = self.auth.clone().or(server.password.take());
        Ok(())
    }

    fn address(&self, typed: Option<&str>) -> Result<Option<String>, String> {
        let port = match typed.map(str::parse::<u16>) {
            _ if self.host.is_none() && self.port.is_none() && self.socket.is_none() => {
                return Ok(None);
            }
            None => self.port,
            Some(Ok(port)) if self.port.is_none() && self.socket.is_none() => Some(port),
            Some(_) => {
                return Err(
                    "name the server once: with -h HOST and -p PORT, with -s, or with --addr"
                        .to_owned(),
                );
            }
        };
        if let Some(socket) = &self.socket {
            let path = std::path::absolute(socket).map_err(|error| format!("-s: {error}"))?;
            return Ok(Some(path.display().to_string()));
        }
        Ok(match (self.host.as_deref(), port) {
            (Some(""), _) => return Err("-h: the host is empty".to_owned()),
            (Some(host), Some(port)) if host.parse::<Ipv6Addr>().is_ok() => {
                Some(format!("[{host}]:{port}"))
            }
            (Some(host), Some(port)) => Some(format!("{host}:{port}")),
            (Some(host), None) => Some(host.to_owned()),
            (None, port) => port.map(|port| port.to_string()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::Arguments;

    fn address(line: &str) -> Option<String> {
        let words = ["aryavarth"].into_iter().chain(line.split(' ')).map(OsString::from);
        Arguments::parse_command_line(&Vec::from_iter(words)).ok().map(|it| it.server.addr.unwrap())
    }

    #[test]
    fn the_options_give_one_address() {
        for (line, expected) in [
            ("cli -p 7 set -p -h", "7"),
            ("cli --port 7", "7"),
            ("-p 7 del a", "7"),
            ("cli -h db", "db"),
            ("cli -h db -p 7 ping", "db:7"),
            ("-p 7 cli -h ::1", "[::1]:7"),
            ("cli -u redis://db/2", "redis://db/2"),
            ("cli -s /run/s", "/run/s"),
        ] {
            assert_eq!(address(line).as_deref(), Some(expected), "{line}");
        }
        for line in ["--addr a:7 cli -h b", "cli -s s -p 7", "cli -p 7 --port 8", "cli --host="] {
            assert_eq!(address(line), None, "{line}");
        }
    }
}
