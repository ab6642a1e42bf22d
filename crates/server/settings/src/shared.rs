//! Determines which settings can be cluster-wide, and applies them on a node.

use super::live::{
    Changes, Declined, LiveConfig, SetError, Target, amended, is_secret, one_line, resolve,
};
use super::setting::Section;
use super::table::{Config, SETTINGS};
use super::types::Switch;

/// Live settings that are specific to one machine, in addition to paths and announced addresses.
const OF_MACHINE: [&str; 7] = [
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
        || OF_MACHINE.contains(&name)
}

/// Returns the reason why a setting cannot be cluster-wide, or `None` if it can. `name` must not be
/// an alias.
fn obstacle(name: &str) -> Option<&'static str> {
    let target = Target::find(name)?;
    if name == "requirepass" {
        Some(
            "it belongs to a user: use ACL CLUSTER-SETUSER default resetpass >PASSWORD, or ACL CLUSTER-UNSETUSER default",
        )
    } else if target.is_fixed() {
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
pub fn shared_name(given: &[u8]) -> Result<&'static str, SetError> {
    let name = one_line(given);
    let Some(target) = Target::find(&name) else { return Err(SetError::Unknown(name)) };
    match obstacle(target.changes()) {
        Some(why) => Err(SetError::Failed { name, why: why.to_owned() }),
        None => Ok(target.changes()),
    }
}

impl Config {
    /// Returns the names and values of the settings that should match across nodes, excluding
    /// secrets.
    pub fn shareable(&self) -> impl Iterator<Item = (&'static str, String)> {
        let compared = SETTINGS.iter().filter(|setting| setting.section != Section::Compatibility);
        let names = compared.map(|setting| setting.name).filter(|name| obstacle(name).is_none());
        names.filter(|name| !is_secret(name.as_bytes())).map(|name| (name, self.shown(name)))
    }

    /// Returns a setting's value as `CONFIG GET` reports it, or an empty string if the name is
    /// unknown.
    pub fn shown(&self, name: &str) -> String {
        Target::find(name).map(|target| target.show(self)).unwrap_or_default()
    }

    /// Returns the configuration that `CONFIG SET` would produce, without applying it.
    ///
    /// # Errors
    /// Fails with the error that `CONFIG SET` would return.
    pub fn after(&self, pairs: &[(&[u8], &[u8])]) -> Result<Config, SetError> {
        amended(self, &resolve(pairs, self)?)
    }

    /// Returns the values that `CONFIG SET` would assign, without applying them.
    ///
    /// # Errors
    /// Fails if `CONFIG SET` would reject a name or a value.
    pub fn assignments(&self, pairs: &[(&[u8], &[u8])]) -> Result<Assignments, SetError> {
        let targets = resolve(pairs, self)?;
        let after = amended(self, &targets)?;
        let mut assignments = Assignments::default();
        for (_, target, _) in targets.iter().filter(|(_, target, _)| !target.is_fixed()) {
            let value = after.shown(target.changes());
            match target.changes() {
                "requirepass" => assignments.password = Some(value),
                name if describes_machine(name) => assignments.local.push((name, value)),
                name => assignments.shared.push((name, value)),
            }
        }
        Ok(assignments)
    }

    /// Converts the arguments of `CONFIG CLUSTER-SET` to the canonical names and values that the
    /// cluster stores.
    pub fn to_shared(
        &self,
        pairs: &[(&[u8], &[u8])],
    ) -> Result<Vec<(&'static str, String)>, SetError> {
        pairs.iter().try_for_each(|(name, _)| shared_name(name).map(drop))?;
        Ok(self.assignments(pairs)?.shared)
    }
}

impl LiveConfig {
    /// Atomically applies cluster-wide settings on this node. `CONFIG REWRITE` saves them only on a
    /// replicated server, where they result from a plain `CONFIG SET`.
    pub fn set_shared(
        &self,
        pairs: &[(&[u8], &[u8])],
        act: impl FnOnce(&Changes) -> Result<(), Declined>,
    ) -> Result<Changes, SetError> {
        pairs.iter().try_for_each(|(name, _)| shared_name(name).map(drop))?;
        let mut changed = self.changed.lock();
        let changes = self.change(pairs, act)?;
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
    use crate::Sources;

    fn stored(name: &str, value: &str) -> Result<Vec<(&'static str, String)>, String> {
        let pairs = [(name.as_bytes(), value.as_bytes())];
        Config::default().to_shared(&pairs).map_err(|error| error.to_string())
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

    /// A node restores its local value by setting the text that it reported earlier, so every value
    /// must round-trip.
    #[test]
    fn each_shown_value_can_be_set_again() {
        let live = LiveConfig::new(Config::default(), &Sources::default());
        for (name, value) in Config::default().shareable() {
            live.set_shared(&[(name.as_bytes(), value.as_bytes())], |_| Ok(())).unwrap();
        }
        assert!(live.current().shareable().eq(Config::default().shareable()));
    }

    #[test]
    fn a_value_of_a_sharded_cluster_is_not_saved_to_the_file() {
        let live = LiveConfig::new(Config::default(), &Sources::default());
        live.set(&[(b"timeout", b"5")], |_| Ok(())).unwrap();
        live.set_shared(&[(b"timeout", b"7")], |_| Ok(())).unwrap();
        assert!(live.changed.lock().is_empty());
    }
}
