//! Applies configuration changes to the running server. Only a few settings need this, because most
//! are read each time they are used.
//!
//! This code runs while the change is being made. An error must leave everything unchanged, so the
//! fallible steps come first.

use std::sync::Arc;

use aryavarth_os::process;
use aryavarth_settings::{Config, ConfigChanges, RejectedChangeError};
use rustls::ServerConfig;

use crate::cluster_wide::peer_port;
use crate::server::Server;
use crate::tls::{self, TlsConfigError};

/// The settings that configure TLS for clients.
const TLS: [&str; 5] =
    ["tls-cert-file", "tls-key-file", "tls-ca-cert-file", "tls-auth-clients", "tls-protocols"];
/// The settings that configure the TLS certificates used between nodes.
const PEER_TLS: [&str; 3] = ["peer-tls-cert-file", "peer-tls-key-file", "peer-tls-ca-cert-file"];

impl Server {
    /// Applies a configuration change.
    ///
    /// # Errors
    /// Returns the setting that could not be applied, in which case nothing has changed.
    pub fn reconfigure(&self, changes: &ConfigChanges) -> Result<(), RejectedChangeError> {
        for name in &changes.set {
            peer_port::check_peer_port_allows_setting(
                &self.config,
                &self.shared,
                name,
                &changes.after.display_value(name),
            )?;
        }
        let is_transient = self.transience.is_transient();
        let tls = load_tls(changes)?;
        raise_open_file_limit(&changes.before, changes.after.maxclients)?;
        self.renew_certificates_of_peers(changes)?;
        if let Some(loaded) = tls {
            self.tls.replace_server_config(&changes.after, loaded);
        }
        if changes.has_changed(|config| config.log_level)
            && let Some(logging) = self.logging.get()
        {
            logging.set_level(changes.after.log_level);
        }
        self.change_access(changes);
        if changes.has_changed(|config| config.notify_keyspace_events) {
            self.notifier.set_events(changes.after.notify_keyspace_events);
        }
        if changes.has_changed(|config| (config.maxmemory, config.maxmemory_policy)) {
            self.data.set_limit(changes.after.maxmemory, changes.after.maxmemory_policy);
        }
        if changes.has_changed(|config| config.durability) && !is_transient {
            self.log.durability.set(changes.after.durability);
        }
        self.configure_replication_feed(&changes.after);
        Ok(())
    }

    /// Applies the replication settings to the feed. They have no effect in a sharded cluster,
    /// which has no feed.
    pub(super) fn configure_replication_feed(&self, config: &Config) {
        if !self.data.is_sharded() {
            self.primary.feed.configure(config);
        }
    }

    /// Reloads the peer certificates if `CONFIG SET` assigned any of the peer TLS settings, even if
    /// its value is unchanged.
    fn renew_certificates_of_peers(
        &self,
        changes: &ConfigChanges,
    ) -> Result<(), RejectedChangeError> {
        let Some(setting) = changes.set.iter().find(|name| PEER_TLS.contains(name)) else {
            return Ok(());
        };
        let loaded = tls::load_peer_certificates(&changes.after).map_err(declined)?;
        match loaded {
            Some(loaded) if self.tls.is_peer_tls_enabled() => {
                self.tls.replace_peer_certificates(&changes.after, loaded).map_err(declined)
            }
            None if !self.tls.is_peer_tls_enabled() => Ok(()),
            _ => {
                let why = "whether nodes talk over TLS is decided at the start: set it in the file and restart";
                Err(RejectedChangeError { setting, why: why.to_owned() })
            }
        }
    }

    fn change_access(&self, changes: &ConfigChanges) {
        if changes.set.contains(&"requirepass") {
            let password = changes.after.requirepass.reveal().map(str::as_bytes);
            self.acl.set_default_password(password);
        }
        if changes.has_changed(|config| config.acl_pubsub_default) {
            self.acl.set_default_channel_access(changes.after.acl_pubsub_default);
        }
        if changes.has_changed(|config| config.acllog_max_len) {
            self.acl.log().set_capacity(changes.after.acllog_max_len as usize);
        }
    }
}

/// Reloads the TLS configuration for clients if `CONFIG SET` assigned any TLS setting, even if its
/// value is unchanged.
fn load_tls(changes: &ConfigChanges) -> Result<Option<Arc<ServerConfig>>, RejectedChangeError> {
    if !changes.set.iter().any(|name| TLS.contains(name)) {
        return Ok(None);
    }
    tls::load(&changes.after).map_err(declined)
}

fn declined(problem: TlsConfigError) -> RejectedChangeError {
    RejectedChangeError { setting: problem.setting, why: problem.to_string() }
}

/// Raises the open file limit to accommodate `maxclients`.
pub(crate) fn raise_open_file_limit(
    before: &Config,
    maxclients: u32,
) -> Result<(), RejectedChangeError> {
    let sentinel = u64::from(before.max_sentinel_connections());
    let wanted = u64::from(maxclients) + sentinel;
    if maxclients == before.maxclients || process::raise_open_file_limit(wanted) == wanted {
        return Ok(());
    }
    let most = process::raise_open_file_limit(wanted).saturating_sub(sentinel);
    let why = format!(
        "The operating system is not able to handle the specified number of clients, try with {most}"
    );
    Err(RejectedChangeError { setting: "maxclients", why })
}
