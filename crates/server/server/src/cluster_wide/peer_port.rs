//! Prevents restrictions on client access from being enabled at runtime if the cluster has no
//! secret. Without a secret, any process could bypass the restrictions by impersonating a node on
//! the peer port.

use aryavarth_acl::User;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_node::NodeError;
use aryavarth_settings::{Config, LiveConfig, RejectedChangeError, Switch};

use super::ClusterWideState;

const NO_SECRET: &str = "the cluster has no secret, so any process could read all data through \
                         the peer port: restart all nodes with the same `cluster-secret-file`";

impl ClusterWideState {
    /// Creates the state from the configuration in effect at startup.
    pub(crate) fn new(config: &Config) -> ClusterWideState {
        let is_peer_port_open = config.cluster == Switch::Yes
            && config.cluster_secret_file.is_none()
            && config.peer_tls_cert_file.is_none()
            // If client access control is enabled at startup, the peer port cannot be
            // unauthenticated. Either `masterauth` serves as the cluster secret, or the node
            // refuses to start.
            && config.active_access_control_setting().is_none();
        ClusterWideState { is_peer_port_open, ..ClusterWideState::default() }
    }
}

/// Rejects a setting that restricts client access, such as `requirepass`, if the peer port still
/// accepts unauthenticated connections.
pub(crate) fn check_peer_port_allows_setting(
    config: &LiveConfig,
    shared: &ClusterWideState,
    name: &str,
    value: &str,
) -> Result<(), RejectedChangeError> {
    let is_remote = || config.snapshot().peer_address.is_some_and(|it| !it.ip().is_loopback());
    let setting = match name {
        _ if !shared.is_peer_port_open || value.is_empty() => return Ok(()),
        "requirepass" => "requirepass",
        "sentinel-password" => "sentinel-password",
        "protected-mode" if value == "yes" && is_remote() => "protected-mode",
        _ => return Ok(()),
    };
    Err(RejectedChangeError { setting, why: NO_SECRET.to_owned() })
}

/// Rejects restrictions on the `default` user while the peer port is unauthenticated. Other users
/// need no check: as long as `default` is unrestricted, every client has full access anyway.
pub(crate) fn check_default_user_restrictions(
    shared: &ClusterWideState,
    user: &User,
) -> CommandResult {
    let is_open = user.is_enabled() && user.is_passwordless() && user.is_unrestricted();
    match shared.is_peer_port_open && user.name() == b"default" && !is_open {
        true => Err(CommandError::from_reason(NO_SECRET)),
        false => Ok(()),
    }
}

/// Fails if the cluster-wide `default` user is restricted but this node was restarted without the
/// cluster secret.
pub(super) fn check_cluster_wide_user(
    shared: &ClusterWideState,
    default: &User,
) -> Result<(), NodeError> {
    check_default_user_restrictions(shared, default).map_err(|_| {
        let detail = format!("the user `default` is restricted, but {NO_SECRET}");
        NodeError::Setting { setting: "cluster-secret-file", detail }
    })
}
