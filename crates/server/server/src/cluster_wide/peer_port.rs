//! Keeps a cluster without a secret from restricting its clients while it runs. Any process could
//! imitate a member, and bypass the restriction through the peer port.

use aryavarth_acl::User;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_node::NodeError;
use aryavarth_settings::{Config, Declined, LiveConfig, Switch};

use super::SharedState;

const NO_SECRET: &str = "the cluster has no secret, so any process could read all data through \
                         the peer port: restart all nodes with the same `cluster-secret-file`";

impl SharedState {
    /// `config` has the settings at the start.
    pub(crate) fn new(config: &Config) -> SharedState {
        let is_peer_port_open = config.cluster == Switch::Yes
            && config.cluster_secret_file.is_none()
            && config.peer_tls_cert_file.is_none()
            // Otherwise `masterauth` is the secret, or the node does not start.
            && config.client_protection().is_none();
        SharedState { is_peer_port_open, ..SharedState::default() }
    }
}

/// Called before a setting gets a value.
pub(crate) fn check_setting(
    config: &LiveConfig,
    shared: &SharedState,
    name: &str,
    value: &str,
) -> Result<(), Declined> {
    let is_remote = || config.current().peer_address.is_some_and(|it| !it.ip().is_loopback());
    let setting = match name {
        _ if !shared.is_peer_port_open || value.is_empty() => return Ok(()),
        "requirepass" => "requirepass",
        "sentinel-password" => "sentinel-password",
        "protected-mode" if value == "yes" && is_remote() => "protected-mode",
        _ => return Ok(()),
    };
    Err(Declined { setting, why: NO_SECRET.to_owned() })
}

/// Called before a user gets these rules. Only `default` matters: each client can be that user.
pub(crate) fn check_user(shared: &SharedState, user: &User) -> CommandResult {
    let is_open = user.is_enabled() && user.needs_no_password() && user.is_unrestricted();
    match shared.is_peer_port_open && user.name() == b"default" && !is_open {
        true => Err(CommandError::because(NO_SECRET)),
        false => Ok(()),
    }
}

/// Fails if a node was restarted without the secret, and the cluster's users restrict clients.
pub(super) fn check_adopted_user(shared: &SharedState, default: &User) -> Result<(), NodeError> {
    check_user(shared, default).map_err(|_| {
        let detail = format!("the user `default` is restricted, but {NO_SECRET}");
        NodeError::Setting { setting: "cluster-secret-file", detail }
    })
}
