//! The addresses in the `bind` setting.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::super::kind::{SettingType, TomlValue, parse_list, toml_string_array};
use super::super::refusal::InvalidValue;
use super::super::setting::Bounds;

/// What to do if a bind address is not available on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BindFailurePolicy {
    /// Startup fails.
    Fails,
    /// The address is skipped.
    Skipped,
}

/// An address to listen on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BindAddress {
    pub address: IpAddr,
    /// What to do if the address is not available on this machine.
    pub absence: BindFailurePolicy,
}

impl BindAddress {
    /// Parses `*`, `::*` or an IP address. A leading `-` marks the address as optional.
    fn parse(text: &str) -> Option<BindAddress> {
        let (absence, address) = match text.strip_prefix('-') {
            Some(rest) => (BindFailurePolicy::Skipped, rest),
            None => (BindFailurePolicy::Fails, text),
        };
        let address = match address {
            "*" => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            "::*" => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            other => other.parse().ok()?,
        };
        Some(BindAddress { address, absence })
    }

    /// Returns the wildcard addresses. IPv6 is optional, because some machines do not support it.
    pub(crate) fn wildcards() -> Vec<BindAddress> {
        vec![
            BindAddress {
                address: Ipv4Addr::UNSPECIFIED.into(),
                absence: BindFailurePolicy::Fails,
            },
            BindAddress {
                address: Ipv6Addr::UNSPECIFIED.into(),
                absence: BindFailurePolicy::Skipped,
            },
        ]
    }

    /// Returns the loopback addresses. IPv6 is optional, because some machines do not support it.
    pub(crate) fn loopback() -> Vec<BindAddress> {
        vec![
            BindAddress {
                address: IpAddr::V4(Ipv4Addr::LOCALHOST),
                absence: BindFailurePolicy::Fails,
            },
            BindAddress {
                address: IpAddr::V6(Ipv6Addr::LOCALHOST),
                absence: BindFailurePolicy::Skipped,
            },
        ]
    }
}

impl fmt::Display for BindAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let minus = if self.absence == BindFailurePolicy::Skipped { "-" } else { "" };
        match self.address {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => write!(f, "{minus}*"),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => write!(f, "{minus}::*"),
            address => write!(f, "{minus}{address}"),
        }
    }
}

impl SettingType for Vec<BindAddress> {
    const SHAPE: &'static str = "IP addresses, `*` for all IPv4 addresses, `::*` for all IPv6 addresses; \
                                a list in the file, elsewhere separated by spaces";

    fn parse(text: &str, _: Option<Bounds>) -> Result<Vec<BindAddress>, InvalidValue> {
        parse_list(text, |word| {
            BindAddress::parse(word)
                .ok_or_else(|| InvalidValue::other(format!("`{word}` is not an IP address")))
        })
    }

    fn read(
        written: TomlValue<'_>,
        bounds: Option<Bounds>,
    ) -> Result<Vec<BindAddress>, InvalidValue> {
        Self::parse(&written.joined_strings()?, bounds)
    }

    fn show(&self) -> String {
        self.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    }

    fn literal(&self) -> String {
        toml_string_array(self.show().split_whitespace())
    }
}
