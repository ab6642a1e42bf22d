//! Queries a Sentinel for the masters that it monitors and for its peer Sentinels.

use std::io::{Read, Write};

use aryavarth_resp::{Value, cmd};

use crate::address::NodeAddress;
use crate::connection::{Connection, ConnectionError};
use crate::info::Info;

impl Info {
    /// Returns the names and addresses of the masters that a Sentinel monitors.
    pub fn sentinel_masters(&self) -> impl Iterator<Item = (&str, Option<NodeAddress>)> {
        self.fields().filter(|(field, _)| field.starts_with("master")).filter_map(|(_, master)| {
            let address = Info::subfield(master, "address").and_then(NodeAddress::parse);
            Some((Info::subfield(master, "name")?, address))
        })
    }
}

impl<S: Read + Write> Connection<S> {
    /// Asks a Sentinel for the master with this name.
    pub fn sentinel_master(&mut self, name: &str) -> Result<Option<NodeAddress>, ConnectionError> {
        let reply = self.request(&cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(name))?;
        Ok(NodeAddress::from_reply(&reply))
    }

    /// Asks a Sentinel for the other Sentinels that monitor the named master.
    pub fn other_sentinels(&mut self, name: &str) -> Result<Vec<NodeAddress>, ConnectionError> {
        let reply = self.request(&cmd("SENTINEL").arg("SENTINELS").arg(name))?;
        let address = |other: &Value| {
            let (host, port) = other.field("ip").text().zip(other.field("port").text())?;
            Some(NodeAddress { host: host.to_owned(), port: port.parse().ok()? })
        };
        Ok(reply.elements().iter().filter_map(address).collect())
    }
}
