//! Finds the masters to replicate from: the source itself, the master named by a Sentinel, or all
//! masters of a Redis Cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use aryavarth_client::{Connection, Info, NodeAddress, SlotRange};
use aryavarth_resp::{ErrorKind, Value, cmd};
use aryavarth_settings::Config;
use aryavarth_topology::Slot;

use super::follow::ReplicationFailure;
use super::transport::{self, Transport};
use super::{ReplicaOfAddress, link};
use crate::psync::position::ReplicationPosition;

/// Maximum time to wait for a reply during discovery.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum length of a reply during discovery, in bytes.
const MAX_ANSWER: u64 = 16 << 20;
/// Maximum number of masters, each of which needs its own thread.
const MAX_MASTERS: usize = 256;
/// Maximum number of fallback addresses to remember, in addition to the source.
const MAX_CONTACTS: usize = 8;

/// Master addresses, keyed by their slot ranges in `CLUSTER NODES` format. The key is empty for a
/// master outside a cluster.
pub(super) type Masters = BTreeMap<String, ReplicaOfAddress>;

pub(super) struct MasterDiscovery {
    /// The name of the master to ask the Sentinels about. If no name was configured, this is `None`
    /// until a Sentinel reports that it monitors exactly one master.
    name: Option<String>,
    /// The source address that the operator configured.
    source: ReplicaOfAddress,
    /// The Sentinels or cluster nodes to query, starting with the one that answered most recently.
    contacts: Vec<ReplicaOfAddress>,
    /// Whether the masters can change.
    pub has_failover: bool,
}

pub(super) struct DiscoveryConnection {
    connection: Connection<Box<dyn Transport>>,
    host: String,
}

impl MasterDiscovery {
    pub fn new(source: &ReplicaOfAddress) -> MasterDiscovery {
        let (name, host) = source.host.rsplit_once('@').unzip();
        let source = ReplicaOfAddress { host: host.unwrap_or(&source.host).to_owned(), ..*source };
        let contacts = vec![source.clone()];
        MasterDiscovery { name: name.map(str::to_owned), source, contacts, has_failover: false }
    }

    /// Queries one contact for the current masters. After a failure, the next call tries a
    /// different contact.
    ///
    /// # Errors
    /// Returns the reason if the contact did not report any masters.
    pub fn query_masters(&mut self, config: &Config) -> Result<Masters, ReplicationFailure> {
        self.query_masters_with_connection(
            DiscoveryConnection::open(&self.contacts[0], config),
            config,
        )
    }

    /// Like [`query_masters`](MasterDiscovery::query_masters), but takes the result of an earlier
    /// connection attempt.
    pub fn query_masters_with_connection(
        &mut self,
        contact: Result<DiscoveryConnection, ReplicationFailure>,
        config: &Config,
    ) -> Result<Masters, ReplicationFailure> {
        let asked = self.contacts[0].clone();
        let found = contact.and_then(|mut contact| {
            let info = contact.info(config)?;
            let mode = info.mode();
            match mode {
                Some("sentinel") => self.of_sentinel(&mut contact, &info),
                Some("cluster") => contact.masters_of_cluster(),
                _ if self.has_failover || self.name.is_some() => Err(ReplicationFailure::Broken(
                    format!("{asked} is no Sentinel and no node of a cluster"),
                )),
                _ => Ok((Masters::from([(String::new(), asked.clone())]), Vec::new())),
            }
            .inspect(|_| self.has_failover = matches!(mode, Some("sentinel" | "cluster")))
        });
        let (masters, others) = found.inspect_err(|_| self.contacts.rotate_left(1))?;
        self.contacts = vec![asked];
        for other in [self.source.clone()].into_iter().chain(others.into_iter().take(MAX_CONTACTS))
        {
            if !self.contacts.contains(&other) {
                self.contacts.push(other);
            }
        }
        Ok(masters)
    }

    /// Queries a Sentinel for its master and for the other Sentinels.
    fn of_sentinel(
        &mut self,
        contact: &mut DiscoveryConnection,
        info: &Info,
    ) -> Result<(Masters, Vec<ReplicaOfAddress>), ReplicationFailure> {
        let names = info.sentinel_masters().map(|(name, _)| name);
        let name = match (&self.name, &names.collect::<Vec<_>>()[..]) {
            (Some(name), _) => name.clone(),
            (None, [only]) => (*only).to_owned(),
            (None, names) => {
                let names = names.join(", ");
                let why = format!("name a master of the Sentinel, as in NAME@HOST: it has {names}");
                return Err(ReplicationFailure::Broken(why));
            }
        };
        let master = contact.connection.sentinel_master(&name)?.and_then(|it| contact.address(&it));
        let master = master
            .ok_or(ReplicationFailure::Broken(format!("the Sentinel has no master {name}")))?;
        let others = contact.connection.other_sentinels(&name)?;
        let others = others.iter().filter_map(|other| contact.address(other)).collect();
        self.name = Some(name);
        Ok((Masters::from([(String::new(), master)]), others))
    }
}

/// Returns whether the server at `address` is a valid failover target. It must respond, and it must
/// either run Aryavarth or be a promoted replica that shares this server's replication history.
/// `own` is this server's position in that history.
pub(super) fn is_valid_failover_target(
    address: &ReplicaOfAddress,
    config: &Config,
    own: Option<ReplicationPosition>,
) -> bool {
    let info =
        DiscoveryConnection::open(address, config).and_then(|mut contact| contact.info(config));
    info.is_ok_and(|info| {
        info.get("aryavarth_version").is_some()
            || own.is_some_and(|own| info.get("master_replid2") == Some(&*own.id))
    })
}

impl DiscoveryConnection {
    fn open(
        address: &ReplicaOfAddress,
        config: &Config,
    ) -> Result<DiscoveryConnection, ReplicationFailure> {
        let stream = transport::connect(address, config, TIMEOUT, drop)?;
        Ok(DiscoveryConnection::from_transport(stream, address.host.clone()))
    }

    pub fn from_transport(stream: Box<dyn Transport>, host: String) -> DiscoveryConnection {
        DiscoveryConnection {
            connection: Connection::new(stream).with_max_reply_size(MAX_ANSWER),
            host,
        }
    }

    /// Logs in and returns the reply to `INFO`, which is empty if the user is only permitted to
    /// replicate.
    fn info(&mut self, config: &Config) -> Result<Info, ReplicationFailure> {
        // A rejected login is not necessarily an error, because a Sentinel may have no password
        // even if its master has one.
        let login =
            link::auth_command(config).map(|login| self.connection.request(&login)).transpose()?;
        match (self.connection.request(&cmd("INFO"))?, login) {
            (Value::Error(error), Some(Value::Error(refusal)))
                if error.kind() == ErrorKind::NoAuth =>
            {
                Err(link::failure_from_reply(&refusal.to_string()))
            }
            (Value::Error(error), _) if error.kind() == ErrorKind::NoAuth => {
                Err(link::password_required_error())
            }
            (Value::Error(error), _)
                if matches!(error.kind(), ErrorKind::NoPermission | ErrorKind::Generic) =>
            {
                tracing::warn!(%error, "the source rejected INFO: treating it as a standalone Redis");
                Ok(Info::default())
            }
            (Value::Error(error), _) => Err(link::failure_from_reply(&error.to_string())),
            (info, _) => Ok(Info::from_reply(&info).unwrap_or_default()),
        }
    }

    /// Queries a Redis Cluster node for the masters and for the addresses of all nodes.
    fn masters_of_cluster(
        &mut self,
    ) -> Result<(Masters, Vec<ReplicaOfAddress>), ReplicationFailure> {
        let reply = self.connection.request(&cmd("CLUSTER").arg("SLOTS"))?;
        if let Value::Error(error) = &reply {
            return Err(link::failure_from_reply(&error.to_string()));
        }
        let mut ranges = Vec::new();
        let mut nodes = Vec::new();
        for SlotRange { first, last, leader, replicas } in SlotRange::parse_all(&reply) {
            ranges.extend(self.address(&leader).map(|it| (first, last, it)));
            nodes.extend([leader].iter().chain(&replicas).filter_map(|node| self.address(node)));
        }
        Ok((by_slots(ranges).map_err(|why| ReplicationFailure::Broken(why.to_owned()))?, nodes))
    }

    /// Converts a node's address, using the contact's host if the node reports none. Returns `None`
    /// if the host contains characters that cannot appear in `INFO`.
    fn address(&self, node: &NodeAddress) -> Option<ReplicaOfAddress> {
        let host = if node.host.is_empty() { &self.host } else { &node.host };
        let is_plain = host.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',');
        is_plain.then(|| ReplicaOfAddress { host: host.clone(), port: node.port })
    }
}

/// Groups slot ranges by master, checking that every slot has exactly one.
fn by_slots(mut ranges: Vec<(i64, i64, ReplicaOfAddress)>) -> Result<Masters, &'static str> {
    ranges.sort_by_key(|(first, ..)| *first);
    let mut masters: Vec<(ReplicaOfAddress, Vec<String>)> = Vec::new();
    let mut next: i64 = 0;
    for same in
        ranges.chunk_by(|one, other| one.2 == other.2 && one.1.checked_add(1) == Some(other.0))
    {
        let (first, _, address) = &same[0];
        let (_, last, _) = &same[same.len() - 1];
        if *first != next || !(*first..Slot::COUNT.into()).contains(last) {
            return Err("some slots of its cluster have no master");
        }
        next = last + 1;
        let range = if first == last { first.to_string() } else { format!("{first}-{last}") };
        match masters.iter().position(|(known, _)| known == address) {
            Some(place) => masters[place].1.push(range),
            None if masters.len() == MAX_MASTERS => return Err("its cluster has too many masters"),
            None => masters.push((address.clone(), vec![range])),
        }
    }
    if next != i64::from(Slot::COUNT) {
        return Err("some slots of its cluster have no master");
    }
    Ok(masters.into_iter().map(|(address, ranges)| (ranges.join(" "), address)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(ranges: &[(i64, i64, u16)]) -> Result<String, &'static str> {
        let address = |port| ReplicaOfAddress { host: "h".to_owned(), port };
        let ranges = ranges.iter().map(|(first, last, port)| (*first, *last, address(*port)));
        let masters = by_slots(ranges.collect())?;
        Ok(masters.iter().map(|(slots, address)| format!("{address}: {slots}; ")).collect())
    }

    #[test]
    fn each_slot_needs_one_master() {
        let ranges = [(101, 16383, 1), (0, 49, 1), (100, 100, 2), (50, 99, 1)];
        assert_eq!(shown(&ranges).unwrap(), "h:1: 0-99 101-16383; h:2: 100; ");
        for wrong in [&[][..], &[(0, 16382, 1)], &[(0, 5, 1), (5, 16383, 2)], &[(0, i64::MAX, 1)]] {
            assert!(shown(wrong).is_err(), "{wrong:?}");
        }
    }
}
