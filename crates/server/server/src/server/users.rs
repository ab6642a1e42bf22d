//! Loads the configured users, at startup and on `ACL LOAD`.
//!
//! ```text
//!  aclfile         ─▶ AclStore    requirepass applies only if the file has no line for `default`
//!  or `user` lines ─▶ AclStore    requirepass replaces the passwords of `default`
//! ```

use std::collections::BTreeSet;

use aryavarth_acl::{AclStore, UserSaveScope};
use aryavarth_connections::clients::ClientId;
use aryavarth_settings::{AclUserDefinition, Config, SettingOrigin, warn_if_world_readable};

use super::Server;
use crate::error::{Error, Result};

impl Server {
    /// Reloads all users, or none if the file is invalid. Closes the connections of deleted users.
    pub(crate) fn reload_users(&self) -> Result<()> {
        // Hold the configuration lock, because a password set concurrently would otherwise be lost.
        self.config.with_settings_locked(|config| load(&self.acl, config))?;
        self.disconnect_deleted_users(None);
        self.warn_about_overridden_users();
        Ok(())
    }

    /// Warns about local users that the cluster overrides, so that an operator who changed a
    /// password in a file learns that it has no effect.
    pub(crate) fn warn_about_overridden_users(&self) {
        let users = self.acl.overridden_local_users().join(" ");
        if !users.is_empty() {
            tracing::warn!(
                users,
                "the cluster overrides these users of the node's settings, also `requirepass` for \
                 `default`: change them with ACL commands, or release them with ACL CLUSTER-UNSETUSER"
            );
        }
    }

    /// Returns which set of users `ACL SAVE` and `CONFIG REWRITE` should write.
    pub(crate) fn users_to_save(&self) -> UserSaveScope {
        if self.replicated.is_some() { UserSaveScope::InForce } else { UserSaveScope::Own }
    }

    /// Closes the connections of deleted users, except for the client `exempt_client`.
    pub(crate) fn disconnect_deleted_users(&self, exempt_client: Option<ClientId>) {
        let names = self.acl.usernames();
        let names = BTreeSet::from_iter(names.iter().map(|name| String::from_utf8_lossy(name)));
        let is_user = |name: &str| names.contains(name);
        for client in self.clients.all() {
            let orphan = !is_user(&client.names().user);
            if orphan && Some(client.id()) != exempt_client {
                self.workers.kill_client(&client);
            }
        }
    }
}

/// Replaces the users with those in the configuration.
///
/// # Errors
/// Fails if a user is invalid, reporting the file and line. An invalid `aclfile` changes nothing.
pub fn load(acl: &AclStore, config: &Config) -> Result<()> {
    let password = config.requirepass.reveal().map(str::as_bytes);
    if let SettingOrigin::File { path, .. } = config.setting_origin("requirepass") {
        warn_if_world_readable("requirepass", &path);
    }
    if let Some(path) = &config.aclfile {
        warn_if_world_readable("aclfile", path);
        if password.is_some() {
            tracing::warn!(
                "`requirepass` has no effect if the `aclfile` has a line for the user `default`"
            );
        }
        return Ok(acl.load_with_default_password(path, password)?);
    }
    for (number, user) in config.user.iter().enumerate() {
        take(acl, user, &config.user[..number])?;
    }
    if password.is_some() {
        acl.set_default_password(password);
    }
    Ok(())
}

/// Adds the user defined by one configuration line. `before` holds the earlier lines, to detect
/// duplicates.
fn take(acl: &AclStore, user: &AclUserDefinition, before: &[AclUserDefinition]) -> Result<()> {
    let mut words = user.line.split_ascii_whitespace();
    let name = words.next().unwrap_or_default();
    let wrong =
        |detail: String| Error::User { place: user.place.clone(), user: name.to_owned(), detail };
    if before.iter().any(|other| other.line.split_ascii_whitespace().next() == Some(name)) {
        return Err(wrong("there are two lines for this user".to_owned()));
    }
    // Start with `reset`, because `default` already exists and its line must replace all its rules.
    let rules: Vec<&str> = std::iter::once("reset").chain(words).collect();
    acl.set_user(name.as_bytes(), &rules).map_err(|error| wrong(error.to_string()))
}

#[cfg(test)]
mod tests {
    use aryavarth_settings::{Secret, SettingOrigin};

    use super::*;
    use crate::command::registry;

    fn config(lines: &[&str]) -> Config {
        let place = SettingOrigin::File { path: "a.toml".into(), line: 3, column: 9 };
        let line =
            |line: &&str| AclUserDefinition { line: (*line).to_owned(), place: place.clone() };
        let mut config = Config::default();
        config.user = lines.iter().map(line).collect();
        config
    }

    #[test]
    fn lines_name_users() {
        let acl = AclStore::new(registry::specs());
        load(&acl, &config(&["alice on >secret ~app:* +@read", "default on nopass ~* +ping"]))
            .unwrap();
        assert!(acl.authenticate(b"alice", b"secret").is_ok());
        assert!(!acl.get(b"default").unwrap().is_unrestricted());
    }

    #[test]
    fn an_error_names_the_place_and_the_user() {
        let text = |lines: &[&str]| {
            load(&AclStore::new(registry::specs()), &config(lines)).unwrap_err().to_string()
        };
        assert_eq!(
            text(&["alice on +nothing"]),
            "a.toml:3:9: user \"alice\": Error in ACL SETUSER modifier '+nothing': Unknown command \
             or category name in ACL"
        );
        assert_eq!(
            text(&["alice on", "alice off"]),
            "a.toml:3:9: user \"alice\": there are two lines for this user"
        );
    }

    #[test]
    fn requirepass_is_the_password_of_default() {
        let acl = AclStore::new(registry::specs());
        let mut config = config(&["default on nopass ~* +@all"]);
        config.requirepass = Secret::new("pw");
        load(&acl, &config).unwrap();
        assert!(!acl.default_login().is_auth_optional());
        assert!(acl.authenticate(b"default", b"pw").is_ok());
    }

    /// The ACL file overrides `requirepass` as in Redis, unless that would leave the server without
    /// a password.
    #[test]
    #[expect(clippy::disallowed_methods, reason = "the file of an operator")]
    fn the_aclfile_takes_precedence_over_requirepass() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("users.acl");
        let mut config = config(&[]);
        config.requirepass = Secret::new("pw");
        config.aclfile = Some(path.clone());
        let acl = AclStore::new(registry::specs());
        let accepts = |password: &[u8]| acl.authenticate(b"default", password).is_ok();
        std::fs::write(&path, "user default on >file ~* +@all\n").unwrap();
        load(&acl, &config).unwrap();
        assert!(accepts(b"file") && !accepts(b"pw"));
        std::fs::write(&path, "user bob on >file ~* +@all\n").unwrap();
        load(&acl, &config).unwrap();
        assert!(accepts(b"pw") && !accepts(b"file"));
        std::fs::write(&path, "user default on nopass ~* +@all\n").unwrap();
        assert!(load(&acl, &config).unwrap_err().to_string().contains("would have no effect"));
    }
}
