//! Parses the reply to `INFO`.

use aryavarth_resp::Value;

/// The text of an `INFO` reply, which consists of `name:value` lines.
#[derive(Default)]
pub struct Info(String);

impl Info {
    pub fn new(text: impl Into<String>) -> Info {
        Info(text.into())
    }

    /// Wraps an `INFO` reply. Returns `None` if the reply is not a string.
    pub fn from_reply(reply: &Value) -> Option<Info> {
        match reply {
            Value::Bulk(bytes) => Some(Info::new(String::from_utf8_lossy(bytes))),
            Value::Simple(text) | Value::Verbatim { text, .. } => Some(Info::new(text)),
            _ => None,
        }
    }

    pub fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':'))
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.fields().find(|(field, _)| *field == name).map(|(_, value)| value)
    }

    pub fn numeric_field(&self, name: &str) -> Option<u64> {
        self.get(name)?.parse().ok()
    }

    /// Returns the server mode (`standalone`, `cluster` or `sentinel`), accepting both the Redis
    /// and the Valkey field name.
    pub fn mode(&self) -> Option<&str> {
        self.get("redis_mode").or_else(|| self.get("server_mode"))
    }

    /// Returns a `(database number, key count)` pair for each non-empty database.
    pub fn databases(&self) -> impl Iterator<Item = (u64, u64)> {
        self.fields().filter_map(|(name, value)| {
            Some((
                name.strip_prefix("db")?.parse().ok()?,
                Info::subfield(value, "keys")?.parse().ok()?,
            ))
        })
    }

    /// Extracts the subfield `name` from a comma-separated field value such as `keys=1,expires=0`.
    pub fn subfield<'v>(value: &'v str, name: &str) -> Option<&'v str> {
        value.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_are_found_among_other_lines() {
        let lines =
            ["# Keyspace", "db0:keys=1,expires=0,avg_ttl=0", "db12:keys=3", "db_size:1", ""];
        assert_eq!(Info(lines.join("\r\n")).databases().collect::<Vec<_>>(), [(0, 1), (12, 3)]);
    }
}
