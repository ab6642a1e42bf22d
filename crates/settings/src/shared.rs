//! Settings that can be the same on all nodes of a cluster: which ones, and how a node applies them.

use super::live::{
    Changes, Declined, LiveConfig, SetError, Target, amended, is_secret, one_line, resolve,
};
use super::redis::GROUPS;
use super::table::{Config, SETTINGS};

/// Why a setting cannot be cluster-wide, if so. `name` is its own name, not an alias.
fn obstacle(name: &str) -> Option<&'static str> {
    let target = Target::find(name)?;
    if name == "requirepass" {
        Some("the cluster stores no passwords: use ACL CLUSTER-SETUSER default resetpass >PASSWORD")
    } else if is_secret(name.as_bytes()) {
        Some("the cluster stores no passwords: set it on each node")
    } else if target.is_fixed() {
        Some("it is read only at the start: set it on each node")
    } else if name.ends_with("-file") || matches!(name, "admin-hosts" | "dbfilename") {
        Some("paths and addresses belong to one node: set it on each node")
    } else if !names_with_effect().any(|known| known == name) {
        Some("it has no effect on this server")
    } else {
        None
    }
}

fn names_with_effect() -> impl Iterator<Item = &'static str> {
    let options = GROUPS.iter().filter(|group| group.has_effect).flat_map(|group| group.options);
    SETTINGS.iter().map(|setting| setting.name).chain(options.map(|option| option.name))
}

/// The name under which the cluster stores a setting.
///
/// # Errors
/// If the setting is unknown, or cannot be cluster-wide.
pub fn shared_name(given: &[u8]) -> Result<&'static str, SetError> {
    let name = one_line(given);
    let Some(target) = Target::find(&name) else { return Err(SetError::Unknown(name)) };
    match obstacle(target.changes()) {
        Some(why) => Err(SetError::Failed { name, why: why.to_owned() }),
        None => Ok(target.changes()),
    }
}

impl Config {
    /// The values of all settings that can be cluster-wide.
    pub fn shareable(&self) -> impl Iterator<Item = (&'static str, String)> {
        let names = names_with_effect().filter(|name| obstacle(name).is_none());
        names.filter_map(|name| Some((name, Target::find(name)?.show(self))))
    }

    /// The names and values that the cluster stores for the arguments of a command.
    ///
    /// # Errors
    /// As [`shared_name`], and if `CONFIG SET` would refuse a value.
    pub fn to_shared(
        &self,
        pairs: &[(&[u8], &[u8])],
    ) -> Result<Vec<(&'static str, String)>, SetError> {
        let names: Vec<&str> =
            pairs.iter().map(|(name, _)| shared_name(name)).collect::<Result<_, _>>()?;
        let after = amended(self, &resolve(pairs, self)?)?;
        Ok(after.shareable().filter(|(name, _)| names.contains(name)).collect())
    }
}

impl LiveConfig {
    /// Changes a setting for the cluster, so that `CONFIG REWRITE` does not save it. Returns the
    /// value before.
    ///
    /// # Errors
    /// As [`set`](LiveConfig::set) and [`shared_name`].
    pub fn set_shared(
        &self,
        name: &str,
        value: &str,
        act: impl FnOnce(&Changes) -> Result<(), Declined>,
    ) -> Result<String, SetError> {
        let name = shared_name(name.as_bytes())?;
        let mut changed = self.changed.lock();
        let changes = self.change(&[(name.as_bytes(), value.as_bytes())], act)?;
        changed.remove(name);
        Ok(Target::find(name).map(|target| target.show(&changes.before)).unwrap_or_default())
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
    fn settings_of_one_node_secrets_and_invalid_values_are_refused() {
        for (name, value, why) in [
            ("port", "6379", "only at the start"),
            ("cluster-announce-ip", "10.0.0.1", "only at the start"),
            ("tls-key-file", "a.key", "one node"),
            ("tls-client-key-file", "a.key", "one node"),
            ("requirepass", "x", "ACL CLUSTER-SETUSER"),
            ("primaryauth", "x", "no passwords"),
            ("sentinel-password", "x", "no passwords"),
            ("dbfilename", "a.rdb", "belong to one node"),
            ("rdbcompression", "no", "no effect"),
            ("maxclients", "0", "between 1 and"),
            ("user", "alice on", "Unknown option"),
        ] {
            let error = stored(name, value).unwrap_err();
            assert!(error.contains(why), "{name}: {error}");
        }
    }

    /// A node returns to its own value by setting the text that it has shown.
    #[test]
    fn each_shown_value_can_be_set_again() {
        let live = LiveConfig::new(Config::default(), &Sources::default());
        for (name, value) in Config::default().shareable() {
            assert_eq!(live.set_shared(name, &value, |_| Ok(())), Ok(value), "{name}");
        }
        assert!(live.current().shareable().eq(Config::default().shareable()));
    }

    #[test]
    fn a_cluster_wide_value_is_not_saved_to_the_file() {
        let live = LiveConfig::new(Config::default(), &Sources::default());
        live.set(&[(b"timeout", b"5")], |_| Ok(())).unwrap();
        assert_eq!(live.set_shared("timeout", "7", |_| Ok(())).unwrap(), "5");
        assert!(live.changed.lock().is_empty());
    }
}
