//! Parses server addresses of the form `HOST:PORT` or
//! `redis[s]://[user:password@]host[:port][/database]`. The `valkey[s]://` scheme is equivalent,
//! and a bare number is a port on the local machine.

use std::fmt;

use aryavarth_resp::Value;
use percent_encoding::percent_decode_str;

/// The default port of Redis.
const DEFAULT_PORT: u16 = 6379;
const LOCAL_HOST: &str = "127.0.0.1";

/// The address of a server, and the other parts of its URL. `Display` and `Debug` omit the
/// password.
#[derive(Clone, PartialEq, Eq)]
pub struct Address {
    /// A host name, an IP address without brackets, or the absolute path of a Unix socket.
    pub host: String,
    pub port: u16,
    /// Whether the URL requires TLS.
    pub wants_tls: bool,
    pub user: Option<String>,
    pub password: Option<String>,
    /// The database number, or `None` if the address does not specify one, in which case database 0
    /// is used.
    pub database: Option<u64>,
}

impl Address {
    /// Returns the default address of a local server.
    pub fn local() -> Address {
        Address::plain(LOCAL_HOST, DEFAULT_PORT)
    }

    /// Parses an address. The error message never quotes `text`, because it may contain a password.
    pub fn parse(text: &str) -> Result<Address, String> {
        if text.contains("://") { from_url(text) } else { from_host_and_port(text) }
    }

    fn plain(host: &str, port: u16) -> Address {
        let user = None;
        let password = None;
        Address { host: host.to_owned(), port, wants_tls: false, user, password, database: None }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Address { host, port, .. } = self;
        if host.starts_with('/') {
            formatter.write_str(host)
        } else if host.contains(':') {
            write!(formatter, "[{host}]:{port}")
        } else {
            write!(formatter, "{host}:{port}")
        }
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Address({self})")
    }
}

/// The address of a node, as reported by a cluster or a Sentinel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// A host name or IP address. An empty string means the same host as the node that sent the
    /// address.
    pub host: String,
    pub port: u16,
}

impl NodeAddress {
    /// Parses `HOST:PORT`. An IPv6 address needs no brackets.
    pub fn parse(text: &str) -> Option<NodeAddress> {
        let (host, port) = text.rsplit_once(':')?;
        Some(NodeAddress {
            host: host.trim_matches(['[', ']']).to_owned(),
            port: port.parse().ok()?,
        })
    }

    /// Parses a reply array whose first two elements are a host and a port.
    pub(crate) fn from_reply(reply: &Value) -> Option<NodeAddress> {
        let [host, port, ..] = reply.elements() else { return None };
        let port = match port {
            Value::Integer(port) => u16::try_from(*port).ok()?,
            port => port.text()?.parse().ok()?,
        };
        Some(NodeAddress { host: host.text().unwrap_or_default().to_owned(), port })
    }
}

fn from_url(text: &str) -> Result<Address, String> {
    let (wants_tls, rest) = match text.split_once("://") {
        Some(("redis" | "valkey", rest)) => (false, rest),
        Some(("rediss" | "valkeys", rest)) => (true, rest),
        _ => {
            return Err(
                "the URL must begin with redis://, rediss://, valkey:// or valkeys://".to_owned()
            );
        }
    };
    let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
    if wants_tls && !fragment.is_empty() {
        return Err(
            "#insecure is not supported: name the certificate authority with --cacert".to_owned()
        );
    }
    // Options of other clients, such as `?protocol=resp3`, are ignored.
    let (rest, _options) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (login, place) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let database = match database.trim_matches('/') {
        "" => None,
        number => Some(number.parse().map_err(|_| "the database must be a number")?),
    };
    // Allow a trailing colon without a port.
    let place = from_host_and_port(place.strip_suffix(':').unwrap_or(place))?;
    Ok(Address { wants_tls, user: decode(user)?, password: decode(password)?, database, ..place })
}

/// Percent-decodes a URL component. Returns `None` if it is empty.
fn decode(part: &str) -> Result<Option<String>, String> {
    let text = percent_decode_str(part)
        .decode_utf8()
        .map_err(|_| "not a URL such as redis://user:password@host:6379/0")?;
    Ok((!text.is_empty()).then(|| text.into_owned()))
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn from_host_and_port(text: &str) -> Result<Address, String> {
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => {
            let (host, port) = rest.split_once(']').ok_or("the ] after the address is missing")?;
            (host, port.strip_prefix(':').or(port.is_empty().then_some("")))
        }
        // An IPv6 address without a port has more than one colon.
        None if text.matches(':').count() > 1 => (text, Some("")),
        None => match text.split_once(':') {
            Some((host, port)) if !port.is_empty() => (host, Some(port)),
            Some(_) => (text, None),
            // Treat a bare number as a port. The resolver would otherwise interpret it as an IPv4
            // address.
            None if is_number(text) => (LOCAL_HOST, Some(text)),
            None => (text, Some("")),
        },
    };
    let port = match port {
        Some("") => DEFAULT_PORT,
        port => port
            .and_then(|port| port.parse().ok())
            .filter(|port| *port != 0)
            .ok_or("write HOST:PORT, with a port from 1 to 65535")?,
    };
    match host {
        "" => Err("the host is missing; write HOST:PORT".to_owned()),
        _ if host.contains(['/', '@', ' ']) => Err("write HOST:PORT or a redis:// URL".to_owned()),
        _ => Ok(Address::plain(host, port)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(text: &str) -> (String, u16) {
        let address = Address::parse(text).unwrap();
        (address.host, address.port)
    }

    #[test]
    fn hosts_and_ports_are_read() {
        for (text, host, port) in [
            ("localhost", "localhost", 6379),
            ("db.example:7000", "db.example", 7000),
            ("127.0.0.1:1", "127.0.0.1", 1),
            ("[::1]:7000", "::1", 7000),
            ("[::1]", "::1", 6379),
            ("fe80::1", "fe80::1", 6379),
        ] {
            assert_eq!(place(text), (host.to_owned(), port), "{text}");
        }
        for wrong in ["", ":1", "h:", "h:0", "h:65536", "h:x", "[::1", "[::1]7", "u@h:1", "h/0"] {
            assert!(Address::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_number_is_a_port_on_this_machine() {
        for text in ["7000", "07000", "redis://7000/1"] {
            assert_eq!(place(text), ("127.0.0.1".to_owned(), 7000), "{text}");
        }
        assert_eq!(place("7000a"), ("7000a".to_owned(), 6379));
        for wrong in ["0", "65536", "2130706433", "99999999999999999999999"] {
            assert!(Address::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn urls_are_read_and_passwords_not_shown() {
        let address = Address::parse("rediss://ann:p%40ss@db:7000/3").unwrap();
        assert_eq!(
            (address.user.as_deref(), address.password.as_deref()),
            (Some("ann"), Some("p@ss"))
        );
        assert!(address.wants_tls);
        assert_eq!(address.database, Some(3));
        assert_eq!(
            (address.to_string(), format!("{address:?}")),
            ("db:7000".into(), "Address(db:7000)".into())
        );
        assert_eq!(Address::parse("valkeys://ann:p%40ss@db:7000/3"), Ok(address));
        assert_eq!(Address::parse("valkey://db/1"), Address::parse("redis://db/1"));
        let address = Address::parse("redis://:secret@[::1]").unwrap();
        assert_eq!((address.user, address.password.as_deref()), (None, Some("secret")));
        assert_eq!((address.host.as_str(), address.port, address.wants_tls), ("::1", 6379, false));
        let address = Address::parse("redis://ann@h:/?protocol=resp3").unwrap();
        assert_eq!((address.user.as_deref(), address.password), (Some("ann"), None));
        assert_eq!((address.host.as_str(), address.port, address.database), ("h", 6379, None));
        for wrong in [
            "http://h",
            "unix:///run/redis.sock",
            "redis://",
            "redis://h/x",
            "redis://h/-1",
            "redis://h:99999",
            "redis://:%ff@h",
            "rediss://h#insecure",
        ] {
            assert!(Address::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn displayed_addresses_round_trip() {
        for text in ["localhost:7000", "[::1]:6379"] {
            assert_eq!(Address::parse(text).unwrap().to_string(), text);
        }
    }
}
