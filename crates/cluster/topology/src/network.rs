//! Groups addresses that one party controls.

use std::net::IpAddr;

/// The network of an address that one party usually controls as a whole: an IPv4 address by itself, or the 2^64 IPv6
/// addresses with the same first half.
pub fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        address => address,
    }
}
