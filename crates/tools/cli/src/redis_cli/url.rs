//! Parses the URL given to `redis-cli -u`: `redis[s]://[[user:]password@][host[:port]][/database]`.
//!
//! This needs its own parser. Client libraries and `Address` treat a single value before the `@` as
//! a user name, whereas `redis-cli` treats it as the password, in which only `%` and `@` are
//! special.

/// The components of a `redis-cli` URL.
#[derive(Default)]
pub struct Url {
    pub wants_tls: bool,
    pub user: Option<String>,
    pub password: Option<Vec<u8>>,
    pub host: Option<String>,
    pub port: Option<u16>,
    pub database: Option<u64>,
}

impl Url {
    /// Parses a URL. Errors never quote `text`, because it may contain a password.
    pub fn parse(text: &[u8]) -> Result<Url, &'static str> {
        let scheme =
            split(text, b':').and_then(|(scheme, rest)| Some((scheme, rest.strip_prefix(b"//")?)));
        let (scheme, mut rest) = scheme.unwrap_or_default();
        let wants_tls = match &scheme.to_ascii_lowercase()[..] {
            b"redis" | b"valkey" => false,
            b"rediss" | b"valkeys" => true,
            _ => return Err("Invalid URI scheme"),
        };
        let mut url = Url { wants_tls, ..Url::default() };
        if let Some(at) = rest.iter().rposition(|byte| *byte == b'@') {
            let (user, password) = split(&rest[..at], b':').unwrap_or((b"", &rest[..at]));
            // Treat an empty user name as absent. The real `redis-cli` sends it, but no server has
            // such a user.
            url.user = Some(lossy(&decode(user)?)).filter(|user| !user.is_empty());
            url.password = Some(decode(password)?);
            rest = &rest[at + 1..];
        }
        let rest = split(rest, b'?').map_or(rest, |(rest, _options)| rest);
        let (place, path) = split(rest, b'/').unwrap_or((rest, b""));
        let (host, port) = match place.strip_prefix(b"[").and_then(|place| split(place, b']')) {
            Some((host, port)) => (host, port.strip_prefix(b":").unwrap_or(port)),
            None => split(place, b':').unwrap_or((place, b"")),
        };
        url.host = (!host.is_empty()).then(|| lossy(host));
        url.port = leading_number(port)?.map(u16::try_from).transpose().map_err(|_| NUMBER)?;
        url.database = leading_number(path)?;
        Ok(url)
    }
}

const NUMBER: &str = "Invalid number in URI";

fn split(text: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let at = text.iter().position(|byte| *byte == separator)?;
    Some((&text[..at], &text[at + 1..]))
}

fn lossy(text: &[u8]) -> String {
    String::from_utf8_lossy(text).into_owned()
}

/// Parses the leading digits of a URL component. Returns 0 if there are none, and `None` if the
/// component is empty.
fn leading_number(part: &[u8]) -> Result<Option<u64>, &'static str> {
    match (part.first(), part.iter().take_while(|byte| byte.is_ascii_digit()).count()) {
        (None, _) => Ok(None),
        (Some(b'-'), _) => Err(NUMBER),
        (_, 0) => Ok(Some(0)),
        (_, digits) => lossy(&part[..digits]).parse().map(Some).map_err(|_| NUMBER),
    }
}

fn decode(part: &[u8]) -> Result<Vec<u8>, &'static str> {
    let mut bytes = part.iter().copied();
    let mut decoded = Vec::new();
    while let Some(byte) = bytes.next() {
        let mut digit = || {
            let digit = bytes.next().and_then(|digit| char::from(digit).to_digit(16));
            digit.map(|digit| digit as u8).ok_or("Illegal character in URI encoding")
        };
        decoded.push(if byte == b'%' { (digit()? << 4) | digit()? } else { byte });
    }
    Ok(decoded)
}
