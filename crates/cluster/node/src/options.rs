//! A node's configuration: options that are fixed at startup, and settings that can change at
//! runtime.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use aryavarth_replication::{Secret, Timing, Tls};
use aryavarth_settings::{Config, OnCorruption, warn_if_world_readable};
use aryavarth_topology::{Address, ClusterVersion, Mode, SplitLimits, UsageHistory, Zone};

use crate::data_dir::DataDir;
use crate::error::NodeError;

/// Minimum recommended length of a cluster secret, in bytes. Generated secrets are at least this
/// long.
const SHORTEST_SECRET: usize = 16;

/// The cluster options of a node that are fixed at startup.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    pub data_dir: DataDir,
    /// The address at which this node accepts connections from other nodes, and from which it
    /// connects to them.
    pub peer: SocketAddr,
    /// The address at which clients reach this node.
    pub client: Address,
    /// The address at which clients reach this node's Sentinel port, if it has one.
    pub sentinel: Option<Address>,
    /// Whether clients see a sharded cluster or a single replicated server.
    pub mode: Mode,
    /// The failure domain. Replicas of a shard are spread over zones.
    pub zone: Option<Zone>,
    /// The shared secret with which nodes authenticate each other.
    pub secret: Secret,
    /// Certificates for connections between nodes; `None` without TLS.
    pub tls: Option<Tls>,
    /// The timeouts for communication between nodes.
    pub timing: Timing,
    /// The newest cluster version that this release supports. Tests can override it.
    pub newest_version: ClusterVersion,
    /// The simulated network, if any.
    #[cfg(feature = "simulated-cluster")]
    pub simulated: Option<crate::simulation::SimulatedEnvironment>,
}

/// Settings that may change while the node runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterPolicy {
    /// How long a node may go without a heartbeat before it is removed. `None` disables automatic
    /// removal.
    pub lost_after: Option<Duration>,
    /// Maximum number of entries that each Raft log retains for lagging followers.
    pub log_keep: u64,
    /// The period over which the scrubber reads every record to detect corruption. `None` disables
    /// scrubbing.
    pub scrub_period: Option<Duration>,
    /// What to do with a store whose corruption cannot be repaired.
    pub on_damage: OnCorruption,
    /// How long the node runs a new release before it agrees to finalize the upgrade. `None`
    /// disables automatic finalization.
    pub finalize_after: Option<Duration>,
    /// Whether the server records a change stream.
    pub records_changes: bool,
    pub split_limits: SplitLimits,
    /// Interval at which the size and load of shards are sampled.
    pub sample_interval: Duration,
    /// The zone that is preferred for leaders.
    pub leader_zone: Option<Zone>,
}

impl ClusterOptions {
    /// Builds the cluster options from the server configuration.
    ///
    /// # Errors
    /// Returns [`NodeError::Setting`] if a setting is missing or invalid.
    pub fn from_config(
        data_dir: DataDir,
        config: &Config,
        tls: Option<Tls>,
    ) -> Result<ClusterOptions, NodeError> {
        let missing =
            |setting, detail: &str| NodeError::Setting { setting, detail: detail.to_owned() };
        let peer = config.peer_address.ok_or_else(|| {
            missing("peer-address", "say where other nodes reach this one (--peer-addr HOST:PORT)")
        })?;
        if peer.ip().is_unspecified() {
            return Err(missing(
                "peer-address",
                "name one address of this machine, not all of them",
            ));
        }
        let client = match &config.announce_address {
            Some(address) => address.clone(),
            None => announced(config).ok_or_else(|| {
                missing("announce-address", "say where clients reach this node (host:port)")
            })?,
        };
        if config.announce_address.is_none() && config.port != 0 && config.tls_port != 0 {
            tracing::warn!(
                "clients are redirected to {client}, without TLS. For TLS, set `port` to 0, or `announce-address` \
                 to the port with TLS"
            );
        }
        let secret = match &config.cluster_secret_file {
            Some(path) => read_secret(path)?,
            None if tls.is_some() => Secret::new(Vec::new()),
            None => Secret::new(secret_without_file(config)?),
        };
        if secret.is_empty() && tls.is_none() && !peer.ip().is_loopback() {
            tracing::warn!(
                "no `cluster-secret-file`: any process that reaches {peer} can join this cluster"
            );
        }
        Ok(ClusterOptions {
            data_dir,
            peer,
            sentinel: announced_sentinel(config, &client),
            client,
            mode: config.mode(),
            zone: config.zone.clone(),
            secret,
            tls,
            timing: Timing::from_cluster_timeout(config.cluster_timeout.0),
            newest_version: newest_version()?,
            #[cfg(feature = "simulated-cluster")]
            simulated: None,
        })
    }

    /// Reads the secret file again, and uses its secrets for new connections. If the file is
    /// invalid, logs the reason and keeps the current secrets.
    pub fn reload_secret(&self, path: &Path) {
        match read_secret(path) {
            Ok(secret) => {
                let before = self.secret.fingerprints();
                let after = secret.fingerprints();
                if after.first() == before.first() && after.len() > before.len() {
                    tracing::warn!(
                        "a cluster secret was added after the current one. If you are rotating to \
                         this secret, put it first, because the cluster status will advise keeping \
                         only the first one"
                    );
                }
                self.secret.replace(&secret);
                tracing::info!(secrets = after.len(), "cluster secret reloaded");
            }
            Err(error) => {
                tracing::error!(%error, "cluster secret not reloaded: the old one stays in use");
            }
        }
    }

    /// Returns the timeouts for this node's Raft groups. A replicated server uses faster elections,
    /// because all its clients depend on a single leader.
    pub(crate) fn raft_timing(&self) -> Timing {
        match self.mode {
            Mode::Replicated => self.timing.with_fast_elections(),
            Mode::Sharded => self.timing,
        }
    }
}

/// Returns the newest cluster version that this release supports. In test builds,
/// `TEST_CLUSTER_VERSION` overrides it, so that one binary can act as both releases of an upgrade.
fn newest_version() -> Result<ClusterVersion, NodeError> {
    #[cfg(feature = "simulation")]
    if let Ok(version) = std::env::var("TEST_CLUSTER_VERSION") {
        return Ok(version.parse()?);
    }
    Ok(ClusterVersion::NEWEST)
}

impl ClusterPolicy {
    pub fn from_config(config: &Config) -> ClusterPolicy {
        ClusterPolicy {
            lost_after: config.node_lost_after.nonzero_duration(),
            log_keep: u64::from(config.raft_log_keep),
            scrub_period: config.scrub_period.nonzero_duration(),
            on_damage: config.on_damage,
            finalize_after: config.finalize_after.nonzero_duration(),
            records_changes: config.change_retention().is_some(),
            split_limits: SplitLimits {
                bytes: Some(config.shard_split_size.0).filter(|limit| *limit > 0),
                load: Some(u64::from(config.shard_split_load)).filter(|limit| *limit > 0),
            },
            sample_interval: config.balance_period.0 / (UsageHistory::SAMPLES as u32 - 1),
            leader_zone: config.leader_zone.clone(),
        }
    }
}

/// Returns the cluster secret for a node that has neither a secret file nor certificates. The
/// secret is empty if client access is unrestricted, and is the `masterauth` password otherwise.
fn secret_without_file(config: &Config) -> Result<Vec<u8>, NodeError> {
    let Some(protection) = config.active_access_control_setting() else { return Ok(Vec::new()) };
    // Fall back on `masterauth`, the password that authorizes replication in Redis Cluster.
    let Some(password) = config.masterauth.reveal() else {
        let detail = format!(
            "`{protection}` restricts clients, but any process could join as a node and read all \
             data: give all nodes the same file, made with `openssl rand -base64 32`"
        );
        return Err(NodeError::Setting { setting: "cluster-secret-file", detail });
    };
    tracing::warn!(
        "no `cluster-secret-file`: `masterauth` is the secret, and must stay the same on all nodes"
    );
    Ok(password.into())
}

/// Reads the cluster secret file, which contains several secrets during a rotation.
#[expect(clippy::disallowed_methods, reason = "the file is no part of the store")]
fn read_secret(path: &Path) -> Result<Secret, NodeError> {
    let wrong = |why: &dyn std::fmt::Display| NodeError::Setting {
        setting: "cluster-secret-file",
        detail: format!("{}: {why}", path.display()),
    };
    let content = std::fs::read(path).map_err(|error| wrong(&error))?;
    let secret = Secret::parse(&content).map_err(|error| wrong(&error))?;
    if secret.min_key_len() < SHORTEST_SECRET {
        tracing::warn!("cluster secret shorter than {SHORTEST_SECRET} bytes: it can be guessed");
    }
    warn_if_world_readable("cluster-secret-file", path);
    Ok(secret)
}

/// Derives the address to announce to clients from the `bind` and port settings. Returns `None` if
/// only wildcard addresses are bound.
fn announced(config: &Config) -> Option<Address> {
    let named = config.bind.iter().find(|bind| !bind.address.is_unspecified())?;
    let port = if config.port == 0 { config.tls_port } else { config.port };
    Address::new(&named.address.to_string(), port).ok()
}

/// Returns the address at which clients reach the Sentinel port, or `None` if that port is
/// disabled.
fn announced_sentinel(config: &Config, client: &Address) -> Option<Address> {
    if config.sentinel_port == 0 {
        return None;
    }
    let beside_clients = || Address::new(client.host(), config.sentinel_port).ok();
    config.sentinel_announce_address.clone().or_else(beside_clients)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the file of an operator")]
    fn a_blank_secret_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        for blank in ["", "\n", " \t\r\n"] {
            std::fs::write(&path, blank).unwrap();
            let error = read_secret(&path).unwrap_err().to_string();
            assert!(error.contains("no secret is in it"), "{blank:?}: {error}");
        }
        std::fs::write(&path, "the secret of a cluster\n").unwrap();
        let expected = Secret::new("the secret of a cluster").fingerprints();
        assert_eq!(read_secret(&path).unwrap().fingerprints(), expected);
    }

    #[test]
    fn only_a_line_of_dashes_separates_secrets() {
        let parse = |text: &str| Secret::parse(text.as_bytes()).map(|it| it.fingerprints());
        let single = |text: &str| Secret::new(text).fingerprints()[0];
        assert_eq!(parse("wrapped\nsecret\n"), Ok(vec![single("wrapped\nsecret")]));
        assert_eq!(parse("new\r\n---\r\nold---\n"), Ok(vec![single("new"), single("old---")]));
        // An empty secret would admit any process.
        for invalid in ["new\n---\n", "---\nold", "a\n---\n---\nb", &["a"; 5].join("\n---\n")] {
            assert!(parse(invalid).is_err(), "{invalid:?}");
        }
    }
}
