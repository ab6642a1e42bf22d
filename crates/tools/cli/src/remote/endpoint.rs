//! Everything needed to connect to a server: its address, credentials, certificates and timeout.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aryavarth_client::{Address, LoginCredentials, NodeAddress, TlsClientSettings};
use rustls::ClientConfig;

use super::certificates;
use super::dialect::CliFlavor;
use super::link::ServerConnection;
use super::race::{ConnectRaceResult, connect_to_any};
use crate::arguments::ConnectionArgs;
use crate::command_line::CommandLine;
use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::output::OutputStyle;

/// The environment variable that supplies the password without exposing it to other users on the
/// command line.
const PASSWORD_VARIABLE: &str = "ARYAVARTH_PASSWORD";
/// The environment variable that supplies the password for the source of `import --from`.
const FROM_PASSWORD_VARIABLE: &str = "ARYAVARTH_FROM_PASSWORD";

/// How the user specified a server, so that hints suggest only the options that apply to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndpointOrigin {
    /// The server was specified with `--addr`, so options such as `--user` and `--tls` apply to it.
    Options,
    /// Specified as a URL with `import --from`. Of the connection options, only those for
    /// certificates apply to such an endpoint.
    Url,
}

/// What to do when the server closes the connection before replying to a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisconnectPolicy {
    Fail,
    /// Resend the command on a new connection. Use this only for idempotent commands.
    Repeat,
}

/// The RESP version to negotiate when connecting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Resp2,
    Resp3,
    /// Use RESP3 if the server supports it. JSON output prefers RESP3 because it has maps.
    Resp3IfPossible,
}

/// A server's address, together with the credentials and settings used to connect to it.
#[derive(Clone)]
pub struct Endpoint {
    pub address: Address,
    /// Other nodes of the same cluster, tried if the primary address is unreachable.
    pub others: Vec<NodeAddress>,
    pub login: Option<LoginCredentials>,
    pub tls: Option<TlsClientSettings>,
    /// How long to wait for each reply.
    pub timeout: Duration,
    /// Output style for warnings about unresponsive nodes.
    pub style: OutputStyle,
    pub protocol: Protocol,
    pub dialect: CliFlavor,
    pub named_by: EndpointOrigin,
    pub on_close: DisconnectPolicy,
    /// The authentication and TLS options to repeat in suggested command lines.
    pub options: Vec<(&'static str, Option<OsString>)>,
}

impl Endpoint {
    /// Creates an endpoint that uses neither authentication nor TLS.
    pub fn plaintext(address: Address, timeout: Duration) -> Endpoint {
        Endpoint {
            address,
            others: Vec::new(),
            login: None,
            tls: None,
            timeout,
            style: OutputStyle::Text,
            protocol: Protocol::Resp2,
            dialect: CliFlavor::Aryavarth,
            named_by: EndpointOrigin::Options,
            on_close: DisconnectPolicy::Fail,
            options: Vec::new(),
        }
    }

    /// Creates the endpoint for `--addr` from the connection options. Fails with [`Exit::Usage`] if
    /// an option is invalid.
    pub fn from_args(
        arguments: &ConnectionArgs,
        address: Address,
        style: OutputStyle,
    ) -> Result<Endpoint> {
        let login = login(arguments, &address, style)?;
        Ok(Endpoint { style, ..Endpoint::with_login(arguments, address, login)? })
    }

    /// Creates the endpoint for the `cli` subcommand. As in `redis-cli`, a URL of the form
    /// `secret@host` supplies a password rather than a user name. `fallback` is used if no password
    /// is given at all.
    pub fn from_cli_args(
        arguments: &ConnectionArgs,
        mut address: Address,
        fallback: Option<String>,
        style: OutputStyle,
    ) -> Result<Endpoint> {
        let has_password = arguments.password.is_some()
            || arguments.password_file.is_some()
            || address.password.is_some()
            || variable(PASSWORD_VARIABLE).is_some();
        if !has_password {
            address.password = address.user.take().or(fallback).filter(|word| !word.is_empty());
        }
        Endpoint::from_args(arguments, address, style)
    }

    /// Creates an endpoint for a source URL, using the URL's credentials. Only the certificates and
    /// the timeout come from `arguments`.
    pub fn from_url(arguments: &ConnectionArgs, address: Address) -> Result<Endpoint> {
        let password = match &address.password {
            Some(password) => Some(password.clone().into_bytes()),
            None => variable(FROM_PASSWORD_VARIABLE),
        };
        let login =
            password.map(|password| LoginCredentials { user: address.user.clone(), password });
        let foreign = ConnectionArgs { tls: false, ..arguments.clone() };
        let endpoint = Endpoint::with_login(&foreign, address, login)?;
        Ok(Endpoint { named_by: EndpointOrigin::Url, ..endpoint })
    }

    fn with_login(
        arguments: &ConnectionArgs,
        address: Address,
        login: Option<LoginCredentials>,
    ) -> Result<Endpoint> {
        let tls = (arguments.tls || address.wants_tls).then(|| tls(arguments)).transpose()?;
        let options = options(arguments, tls.is_some());
        Ok(Endpoint { login, tls, options, ..Endpoint::plaintext(address, arguments.wait) })
    }

    /// Starts a suggested command line that connects to this server.
    pub fn command_line(&self) -> CommandLine {
        let line = CommandLine::for_server(&self.address.to_string());
        self.options.iter().fold(line, |line, (name, value)| match value {
            Some(value) => line.append_unquoted(name).argument(value),
            None => line.append_unquoted(name),
        })
    }

    /// Returns this server's URL without credentials, for use with `import --from`.
    pub fn url(&self) -> String {
        let scheme = if self.tls.is_some() { "rediss" } else { "redis" };
        format!("{scheme}://{}", self.address)
    }

    /// Returns a hint that explains how to supply credentials for this server.
    pub fn login_hint(&self) -> &'static str {
        match self.named_by {
            EndpointOrigin::Options => {
                "log in with --password-file (and --user), or the variable ARYAVARTH_PASSWORD"
            }
            EndpointOrigin::Url => {
                "log in with the variable ARYAVARTH_FROM_PASSWORD (and a user in the URL: \
                 redis://USER@HOST:PORT)"
            }
        }
    }

    /// Returns the hint for a plaintext connection to a server that appears to require TLS.
    pub fn enable_tls_hint(&self) -> &'static str {
        match self.named_by {
            EndpointOrigin::Options => "if the server uses TLS at this port, add --tls",
            EndpointOrigin::Url => {
                "if the server uses TLS at this port, write rediss:// in the URL"
            }
        }
    }

    /// Returns the hint for a TLS connection to a server that does not appear to use TLS.
    pub fn hint_to_disable_tls(&self) -> &'static str {
        if self.address.wants_tls {
            "if the server does not use TLS at this port, write redis:// in the URL"
        } else {
            "if the server does not use TLS at this port, omit --tls"
        }
    }

    /// Returns an endpoint for another node of the same cluster, with the same credentials.
    pub fn for_node(&self, address: &NodeAddress) -> Endpoint {
        let mut other = Endpoint { others: Vec::new(), ..self.clone() };
        if !address.host.is_empty() {
            other.address.host.clone_from(&address.host);
        }
        other.address.port = address.port;
        other
    }

    /// Connects and authenticates to the first node that responds, warning about any that do not.
    /// Fails with [`Exit::Unreachable`] if none responds, and with [`Exit::Refused`] if
    /// authentication fails.
    pub fn connect(&self) -> Result<ServerConnection> {
        if self.others.is_empty() {
            return ServerConnection::open(self);
        }
        let others = self.others.iter().map(|place| self.for_node(place));
        let ConnectRaceResult { link, silent } =
            connect_to_any(std::iter::once(self.clone()).chain(others).collect())?;
        for name in silent {
            let text = format!("{name} does not answer: using {}", link.name());
            warn(self.style, Exit::Unreachable, &text);
        }
        Ok(link)
    }
}

/// Collects the connection options that a suggested command line must repeat.
fn options(arguments: &ConnectionArgs, has_tls: bool) -> Vec<(&'static str, Option<OsString>)> {
    let user = arguments.user.clone().map(OsString::from);
    let path = |path: &Option<PathBuf>| path.clone().map(PathBuf::into_os_string);
    let with_value = [
        ("--user", user),
        ("--password-file", path(&arguments.password_file)),
        ("--cacert", path(&arguments.cacert)),
        ("--cert", path(&arguments.cert)),
        ("--key", path(&arguments.tls_key)),
    ];
    let given = with_value.into_iter().filter(|(_, value)| value.is_some());
    has_tls.then_some(("--tls", None)).into_iter().chain(given).collect()
}

fn login(
    arguments: &ConnectionArgs,
    address: &Address,
    style: OutputStyle,
) -> Result<Option<LoginCredentials>> {
    let password = match (&arguments.password, &arguments.password_file) {
        (Some(password), _) => {
            warn_about_visible_password("--password", style);
            Some(password.clone().into_encoded_bytes())
        }
        (None, Some(path)) => Some(password_in(path)?),
        (None, None) => match &address.password {
            Some(password) => Some(password.clone().into_bytes()),
            None => variable(PASSWORD_VARIABLE),
        },
    };
    let user = arguments.user.clone().or_else(|| address.user.clone());
    match (user, password) {
        (user, Some(password)) => Ok(Some(LoginCredentials { user, password })),
        (Some(_), None) => {
            let message = "--user needs a password: --password-file, or the variable \
                           ARYAVARTH_PASSWORD";
            Err(Failure::new(Exit::Usage, message))
        }
        (None, None) => Ok(None),
    }
}

fn variable(name: &str) -> Option<Vec<u8>> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(OsString::into_encoded_bytes)
}

/// Warns that a password on the command line is visible to other users, unless `--no-auth-warning`
/// was given.
pub fn warn_about_visible_password(password_source: &str, style: OutputStyle) {
    if aryavarth_diagnostics::arguments::original_arguments()
        .iter()
        .any(|word| word == "--no-auth-warning")
    {
        return;
    }
    let instead = match password_source {
        "--from" => format!("use the variable {FROM_PASSWORD_VARIABLE}"),
        _ => format!("use --password-file or the variable {PASSWORD_VARIABLE}"),
    };
    let message = format!(
        "other users of this machine can read the password in {password_source}: {instead}"
    );
    warn(style, Exit::Usage, &message);
}

fn password_in(path: &Path) -> Result<Vec<u8>> {
    let bytes = certificates::read(path)?;
    let line = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    if line.is_empty() {
        let message = format!("{}: the first line must be the password", path.display());
        return Err(Failure::new(Exit::Usage, message));
    }
    Ok(line.to_vec())
}

fn tls(arguments: &ConnectionArgs) -> Result<TlsClientSettings> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider speaks the versions that rustls does")
        .with_root_certificates(certificates::load_root_certificates(arguments.cacert.as_slice())?);
    let config = certificates::client_config(
        builder,
        arguments.cert.as_deref(),
        arguments.tls_key.as_deref(),
    )?;
    Ok(TlsClientSettings { config, name: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::Arguments;

    #[test]
    fn cli_finds_the_password_where_redis_cli_does() {
        for (line, user, password) in [
            ("aryavarth cli -p 7", None, "fallback"),
            ("aryavarth cli -p 7 --user ann", Some("ann"), "fallback"),
            ("aryavarth cli -u redis://s@db:7/2", None, "s"),
            ("aryavarth cli -u redis://ann:s@db", Some("ann"), "s"),
            ("aryavarth cli -u redis://ann@db -a s", Some("ann"), "s"),
        ] {
            let words = Vec::from_iter(line.split(' ').map(OsString::from));
            let server = Arguments::parse_command_line(&words).unwrap().server;
            let address = Address::parse(server.addr.as_ref().unwrap()).unwrap();
            let endpoint = Endpoint::from_cli_args(
                &server,
                address,
                Some("fallback".into()),
                OutputStyle::Text,
            );
            let login = endpoint.unwrap().login.unwrap();
            assert_eq!(login.user.as_deref(), user, "{line}");
            assert_eq!(login.password, password.as_bytes(), "{line}");
        }
    }
}
