//! Groups IP addresses that are likely to be controlled by the same party.

use std::net::IpAddr;

/// Returns the network that a single party typically controls: the address itself for IPv4, or its
/// /64 prefix for IPv6.
pub fn network_prefix(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        address => address,
    }
}
