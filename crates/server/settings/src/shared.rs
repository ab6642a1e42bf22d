//! Determines which settings can be cluster-wide, and applies them on a node.

use super::live::{
    ConfigChanges, LiveConfig, RejectedChangeError, SetError, SettingTarget, apply_assignments,
    is_secret, resolve_setting_names, to_single_line,
};
use super::setting::Section;
use super::table::{Config, SETTINGS};
use super::types::Switch;

/// Runtime-configurable settings that are specific to one machine. Paths and announced addresses
/// are also machine-specific, but are not listed here.
const MACHINE_SPECIFIC: [&str; 7] = [
    "admin-hosts",
    "availability-zone",
    "bind-source-addr",
    "dbfilename",
    "oom-score-adj",
    "oom-score-adj-values",
    "socket-mark-id",
];

/// The values set by a command, grouped by where a cluster stores them. Aliases are already
/// resolved.
#[derive(Default)]
pub struct Assignments {
    /// Settings that apply to all nodes.
    pub shared: Vec<(&'static str, String)>,
    /// Machine-specific settings, which apply only to this node.
    pub local: Vec<(&'static str, String)>,
    /// The new `requirepass`, which a cluster stores as a rule of the `default` user.
    pub password: Option<String>,
}

fn describes_machine(name: &str) -> bool {
    ["-file", "-file-pass", "-dir"].iter().any(|end| name.ends_with(end))
        || name.contains("-announce-")
        || MACHINE_SPECIFIC.contains(&name)
}

/// Returns the reason why a setting cannot be cluster-wide, or `None` if it can. `name` must not be
/// an alias.
fn why_not_cluster_wide(name: &str) -> Option<&'static str> {
    let target = SettingTarget::find(name)?;
    if name == "requirepass" {
        Some(
            "it belongs to a user: use ACL CLUSTER-SETUSER default resetpass >PASSWORD, or ACL CLUSTER-UNSETUSER default",
        )
    } else if target.is_immutable() {
        Some("it is read only at the start: set it on each node")
    } else if describes_machine(name) {
        Some("paths and addresses belong to one node: set it on each node")
    } else {
        None
    }
}

/// Returns the canonical name under which the cluster stores a setting.
///
/// # Errors
/// Fails if the setting is unknown or cannot be cluster-wide.
pub fn cluster_setting_name(requested_name: &[u8]) -> Result<&'static str, SetError> {
    let name = to_single_line(requested_name);
    let Some(target) = SettingTarget::find(&name) else { return Err(SetError::Unknown(name)) };
    match why_not_cluster_wide(target.setting_name()) {
        Some(why) => Err(SetError::Failed { name, why: why.to_owned() }),
        None => Ok(target.setting_name()),
    }
}

impl Config {
    /// Returns the names and values of the settings that should match across nodes, excluding
    /// secrets.
    pub fn cluster_wide_values(&self) -> impl Iterator<Item = (&'static str, String)> {
        let compared = SETTINGS.iter().filter(|setting| setting.section != Section::Compatibility);
        let names = compared
            .map(|setting| setting.name)
            .filter(|name| why_not_cluster_wide(name).is_none());
        names
            .filter(|name| !is_secret(name.as_bytes()))
            .map(|name| (name, self.display_value(name)))
    }

    /// Returns a setting's value as `CONFIG GET` reports it, or an empty string if the name is
    /// unknown.
    pub fn display_value(&self, name: &str) -> String {
        SettingTarget::find(name).map(|target| target.format_value(self)).unwrap_or_default()
    }

    /// Returns the configuration that `CONFIG SET` would produce, without applying it.
    ///
    /// # Errors
    /// Fails with the error that `CONFIG SET` would return.
    pub fn preview_config_set(&self, pairs: &[(&[u8], &[u8])]) -> Result<Config, SetError> {
        apply_assignments(self, &resolve_setting_names(pairs, self)?)
    }

    /// Returns the values that `CONFIG SET` would assign, without applying them.
    ///
    /// # Errors
    /// Fails if `CONFIG SET` would reject a name or a value.
    pub fn preview_assignments(&self, pairs: &[(&[u8], &[u8])]) -> Result<Assignments, SetError> {
        let targets = resolve_setting_names(pairs, self)?;
        let after = apply_assignments(self, &targets)?;
        let mut assignments = Assignments::default();
        for (_, target, _) in targets.iter().filter(|(_, target, _)| !target.is_immutable()) {
            let value = after.display_value(target.setting_name());
            match target.setting_name() {
                "requirepass" => assignments.password = Some(value),
                name if describes_machine(name) => assignments.local.push((name, value)),
                name => assignments.shared.push((name, value)),
            }
        }
        Ok(assignments)
    }

    /// Converts the arguments of `CONFIG CLUSTER-SET` to the canonical names and values that the
    /// cluster stores.
    pub fn to_cluster_settings(
        &self,
        pairs: &[(&[u8], &[u8])],
    ) -> Result<Vec<(&'static str, String)>, SetError> {
        pairs.iter().try_for_each(|(name, _)| cluster_setting_name(name).map(drop))?;
        Ok(self.preview_assignments(pairs)?.shared)
    }
}

impl LiveConfig {
    /// Atomically applies cluster-wide settings on this node. `CONFIG REWRITE` saves such settings
    /// only on a replicated server, because there they are set with a plain `CONFIG SET`.
    pub fn apply_cluster_settings(
        &self,
        pairs: &[(&[u8], &[u8])],
        act: impl FnOnce(&ConfigChanges) -> Result<(), RejectedChangeError>,
    ) -> Result<ConfigChanges, SetError> {
        pairs.iter().try_for_each(|(name, _)| cluster_setting_name(name).map(drop))?;
        let mut changed = self.changed.lock();
        let changes = self.apply_change(pairs, act)?;
        match changes.after.replicated {
            Switch::Yes => changed.extend(&changes.names),
            Switch::No => changed.retain(|name| !changes.set.contains(name)),
        }
        Ok(changes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ConfigSources;

    fn stored(name: &str, value: &str) -> Result<Vec<(&'static str, String)>, String> {
        let pairs = [(name.as_bytes(), value.as_bytes())];
        Config::default().to_cluster_settings(&pairs).map_err(|error| error.to_string())
    }

    #[test]
    fn a_setting_is_stored_under_one_name_in_one_notation() {
        assert_eq!(stored("MaxMemory", "1kb").unwrap(), [("maxmemory", "1024".to_owned())]);
        assert_eq!(stored("loglevel", "warning").unwrap(), [("log-level", "warn".to_owned())]);
        let replicas = [("min-replicas-to-write", "2".to_owned())];
        assert_eq!(stored("min-slaves-to-write", "2").unwrap(), replicas);
    }

    #[test]
    fn settings_of_one_node_and_invalid_values_are_refused() {
        for (name, value, why) in [
            ("port", "6379", "only at the start"),
            ("cluster-announce-ip", "10.0.0.1", "only at the start"),
            ("tls-key-file", "a.key", "one node"),
            ("tls-client-key-file", "a.key", "one node"),
            ("requirepass", "x", "ACL CLUSTER-SETUSER"),
            ("tls-key-file-pass", "x", "one node"),
            ("slave-announce-ip", "10.0.0.1", "one node"),
            ("dbfilename", "a.rdb", "belong to one node"),
            ("maxclients", "0", "between 1 and"),
            ("user", "alice on", "Unknown option"),
        ] {
            let error = stored(name, value).unwrap_err();
            assert!(error.contains(why), "{name}: {error}");
        }
    }

    /// When a cluster-wide setting is removed, a node restores its own value from the text that
    /// `CONFIG GET` reported earlier. Every value must therefore round-trip through text.
    #[test]
    fn each_shown_value_can_be_set_again() {
        let live = LiveConfig::new(Config::default(), &ConfigSources::default());
        for (name, value) in Config::default().cluster_wide_values() {
            live.apply_cluster_settings(&[(name.as_bytes(), value.as_bytes())], |_| Ok(()))
                .unwrap();
        }
        assert!(live.snapshot().cluster_wide_values().eq(Config::default().cluster_wide_values()));
    }

    #[test]
    fn a_value_of_a_sharded_cluster_is_not_saved_to_the_file() {
        let live = LiveConfig::new(Config::default(), &ConfigSources::default());
        live.set(&[(b"timeout", b"5")], |_| Ok(())).unwrap();
        live.apply_cluster_settings(&[(b"timeout", b"7")], |_| Ok(())).unwrap();
        assert!(live.changed.lock().is_empty());
    }
}
