//! Everything needed to connect to a server: address, login, certificates, timeout.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aryavarth_client::{Address, Login, NodeAddress, Tls};
use rustls::ClientConfig;

use super::certificates;
use super::dialect::Dialect;
use super::link::Link;
use super::race::{Winner, first_to_answer};
use crate::arguments::Server;
use crate::command_line::CommandLine;
use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::output::Style;

/// The environment variable with the password. The command line is visible to other users.
const PASSWORD_VARIABLE: &str = "ARYAVARTH_PASSWORD";
/// The environment variable with the password for the source of `import --from`.
const FROM_PASSWORD_VARIABLE: &str = "ARYAVARTH_FROM_PASSWORD";

/// What names a server. Hints must name options that apply to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamedBy {
    /// `--addr`, with `--user`, `--tls` and similar options.
    Options,
    /// The URL of `import --from`, to which only the options for certificates apply.
    Url,
}

/// What happens to a single command whose connection the server closes before the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnClose {
    Fail,
    /// It is sent again on a new connection. For commands that do no harm if they run twice.
    Repeat,
}

/// The protocol that the connection begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Resp2,
    Resp3,
    /// RESP3 if the server supports it, as JSON needs maps.
    Resp3IfPossible,
}

/// A server, with login and TLS settings.
#[derive(Clone)]
pub struct Endpoint {
    pub address: Address,
    /// Other nodes of the same cluster, to connect to if this one cannot be reached.
    pub others: Vec<NodeAddress>,
    pub login: Option<Login>,
    pub tls: Option<Tls>,
    /// Timeout for each answer.
    pub timeout: Duration,
    /// How to report nodes that do not answer.
    pub style: Style,
    pub protocol: Protocol,
    pub dialect: Dialect,
    pub named_by: NamedBy,
    pub on_close: OnClose,
    /// The options for the login and for TLS, for command lines in hints.
    pub options: Vec<(&'static str, Option<OsString>)>,
}

impl Endpoint {
    /// A server without login and TLS.
    pub fn plain(address: Address, timeout: Duration) -> Endpoint {
        Endpoint {
            address,
            others: Vec::new(),
            login: None,
            tls: None,
            timeout,
            style: Style::Text,
            protocol: Protocol::Resp2,
            dialect: Dialect::Aryavarth,
            named_by: NamedBy::Options,
            on_close: OnClose::Fail,
            options: Vec::new(),
        }
    }

    /// The server of `--addr`. Fails with [`Exit::Usage`] if an option is invalid.
    pub fn of(arguments: &Server, address: Address, style: Style) -> Result<Endpoint> {
        let login = login(arguments, &address, style)?;
        Ok(Endpoint { style, ..Endpoint::with_login(arguments, address, login)? })
    }

    /// The server of `cli`. Without another password, it logs in as `redis-cli` does: with the
    /// single word before the `@` of a URL, or else with `fallback`.
    pub fn of_cli(
        arguments: &Server,
        mut address: Address,
        fallback: Option<String>,
        style: Style,
    ) -> Result<Endpoint> {
        let has_password = arguments.password.is_some()
            || arguments.password_file.is_some()
            || address.password.is_some()
            || variable(PASSWORD_VARIABLE).is_some();
        if !has_password {
            address.password = address.user.take().or(fallback).filter(|word| !word.is_empty());
        }
        Endpoint::of(arguments, address, style)
    }

    /// The server of a URL, with the URL's login. Only the certificates come from `arguments`.
    pub fn of_url(arguments: &Server, address: Address) -> Result<Endpoint> {
        let password = match &address.password {
            Some(password) => Some(password.clone().into_bytes()),
            None => variable(FROM_PASSWORD_VARIABLE),
        };
        let login = password.map(|password| Login { user: address.user.clone(), password });
        let foreign = Server { tls: false, ..arguments.clone() };
        let endpoint = Endpoint::with_login(&foreign, address, login)?;
        Ok(Endpoint { named_by: NamedBy::Url, ..endpoint })
    }

    fn with_login(arguments: &Server, address: Address, login: Option<Login>) -> Result<Endpoint> {
        let tls = (arguments.tls || address.wants_tls).then(|| tls(arguments)).transpose()?;
        let options = options(arguments, tls.is_some());
        Ok(Endpoint { login, tls, options, ..Endpoint::plain(address, arguments.wait) })
    }

    /// The beginning of a command line for this server.
    pub fn command_line(&self) -> CommandLine {
        let line = CommandLine::at_server(&self.address.to_string());
        self.options.iter().fold(line, |line, (name, value)| match value {
            Some(value) => line.words(name).argument(value),
            None => line.words(name),
        })
    }

    /// The URL of this server for `import --from`, without the login.
    pub fn url(&self) -> String {
        let scheme = if self.tls.is_some() { "rediss" } else { "redis" };
        format!("{scheme}://{}", self.address)
    }

    /// How to log in.
    pub fn login_advice(&self) -> &'static str {
        match self.named_by {
            NamedBy::Options => {
                "log in with --password-file (and --user), or the variable ARYAVARTH_PASSWORD"
            }
            NamedBy::Url => {
                "log in with the variable ARYAVARTH_FROM_PASSWORD (and a user in the URL: \
                 redis://USER@HOST:PORT)"
            }
        }
    }

    /// What to do if the server uses TLS and this program does not.
    pub fn advice_to_add_tls(&self) -> &'static str {
        match self.named_by {
            NamedBy::Options => "if the server uses TLS at this port, add --tls",
            NamedBy::Url => "if the server uses TLS at this port, write rediss:// in the URL",
        }
    }

    /// What to do if this program uses TLS and the server does not.
    pub fn advice_to_omit_tls(&self) -> &'static str {
        if self.address.wants_tls {
            "if the server does not use TLS at this port, write redis:// in the URL"
        } else {
            "if the server does not use TLS at this port, omit --tls"
        }
    }

    /// Another node of the same cluster, with the same login.
    pub fn at(&self, place: &NodeAddress) -> Endpoint {
        let mut other = Endpoint { others: Vec::new(), ..self.clone() };
        if !place.host.is_empty() {
            other.address.host.clone_from(&place.host);
        }
        other.address.port = place.port;
        other
    }

    /// Connects to the first node that answers, and logs in. Warns about nodes that do not answer.
    /// Fails with [`Exit::Unreachable`] if none answers, and with [`Exit::Refused`] if the login
    /// fails.
    pub fn connect(&self) -> Result<Link> {
        if self.others.is_empty() {
            return Link::open(self);
        }
        let others = self.others.iter().map(|place| self.at(place));
        let Winner { link, silent } =
            first_to_answer(std::iter::once(self.clone()).chain(others).collect())?;
        for name in silent {
            let text = format!("{name} does not answer: using {}", link.name());
            warn(self.style, Exit::Unreachable, &text);
        }
        Ok(link)
    }
}

/// The options of a connection that a command line in a hint must repeat.
fn options(arguments: &Server, has_tls: bool) -> Vec<(&'static str, Option<OsString>)> {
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

fn login(arguments: &Server, address: &Address, style: Style) -> Result<Option<Login>> {
    let password = match (&arguments.password, &arguments.password_file) {
        (Some(password), _) => {
            warn_of_password("--password", style);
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
        (user, Some(password)) => Ok(Some(Login { user, password })),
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

/// All users of the machine can read the command line.
pub fn warn_of_password(place: &str, style: Style) {
    if aryavarth_diagnostics::arguments::given().iter().any(|word| word == "--no-auth-warning") {
        return;
    }
    let instead = match place {
        "--from" => format!("use the variable {FROM_PASSWORD_VARIABLE}"),
        _ => format!("use --password-file or the variable {PASSWORD_VARIABLE}"),
    };
    let message =
        format!("other users of this machine can read the password in {place}: {instead}");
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

fn tls(arguments: &Server) -> Result<Tls> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider speaks the versions that rustls does")
        .with_root_certificates(certificates::authorities(arguments.cacert.as_slice())?);
    let config =
        certificates::of_client(builder, arguments.cert.as_deref(), arguments.tls_key.as_deref())?;
    Ok(Tls { config, name: None })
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
            let server = Arguments::read(&words).unwrap().server;
            let address = Address::parse(server.addr.as_ref().unwrap()).unwrap();
            let endpoint = Endpoint::of_cli(&server, address, Some("fallback".into()), Style::Text);
            let login = endpoint.unwrap().login.unwrap();
            assert_eq!(login.user.as_deref(), user, "{line}");
            assert_eq!(login.password, password.as_bytes(), "{line}");
        }
    }
}
