//! Determines the user of a console request. The console never admits a user that the client ports
//! would reject.

use aryavarth_acl::{AclStore, Login};
use aryavarth_base::clock;
use aryavarth_keyspace::databases::Databases;
use aryavarth_settings::{ClientCertificatePolicy, LiveConfig};
use aryavarth_topology::Database;
use axum::http::StatusCode;

use super::Console;
use super::allowed::CommandAccessKind;
use super::browser::BrowserClient;
use super::json::ApiError;
use crate::command::registry;

pub enum ConsoleAccess {
    /// An unauthenticated request, which can see metrics but no keys.
    Anonymous,
    /// An unauthenticated request to a server that requires no password. It can read as the
    /// `default` user, but cannot write.
    Visitor(Login),
    User(Login),
}

impl ConsoleAccess {
    /// Determines the access level of a request from its session token, if it has one.
    ///
    /// # Errors
    /// Fails if the request carries a token that is no longer valid.
    pub fn for_request(
        console: &Console,
        acl: &AclStore,
        config: &LiveConfig,
        browser: &BrowserClient,
    ) -> Result<ConsoleAccess, ApiError> {
        let Some(token) = &browser.token else {
            let login = acl.default_login();
            let is_open =
                login.is_auth_optional() && authorize_login(config, browser, &login).is_ok();
            return Ok(if is_open {
                ConsoleAccess::Visitor(login)
            } else {
                ConsoleAccess::Anonymous
            });
        };
        let mut sessions = console.sessions.lock();
        let credentials = sessions.resume(token, clock::monotonic_now());
        let login = credentials.and_then(|it| acl.authenticate_digest(&it.user, it.password).ok());
        let login = login.filter(|login| authorize_login(config, browser, login).is_ok());
        login.map(ConsoleAccess::User).ok_or_else(|| {
            sessions.end(token);
            ApiError::new(StatusCode::UNAUTHORIZED, "The session has ended. Log in again.")
        })
    }

    pub fn login(&self) -> Option<&Login> {
        match self {
            ConsoleAccess::Anonymous => None,
            ConsoleAccess::Visitor(login) | ConsoleAccess::User(login) => Some(login),
        }
    }

    pub fn require_login(&self) -> Result<Login, ApiError> {
        let absent = || ApiError::new(StatusCode::UNAUTHORIZED, "Log in to see keys.");
        self.login().cloned().ok_or_else(absent)
    }

    /// Rejects writes unless the user has logged in.
    pub fn check_write_allowed(&self, access: CommandAccessKind) -> Result<(), ApiError> {
        match (access, self) {
            (CommandAccessKind::Reads, _) | (CommandAccessKind::Writes, ConsoleAccess::User(_)) => {
                Ok(())
            }
            (CommandAccessKind::Writes, _) => Err(ApiError::forbidden("Log in to change keys.")),
        }
    }

    /// Returns the database with the given number, provided that the user may select it.
    pub fn select_database(
        &self,
        databases: &Databases,
        number: &serde_json::Value,
    ) -> Result<Database, ApiError> {
        let database = number.as_i64().and_then(|number| databases.find(number));
        let database = database.ok_or_else(ApiError::malformed)?;
        if database != Database::FIRST && !self.may_run_command(&["SELECT", &database.to_string()])
        {
            return Err(ApiError::forbidden("The user has no permission for SELECT."));
        }
        Ok(database)
    }

    /// Returns whether the user may run the given command in database 0.
    pub fn may_run_command<W: AsRef<[u8]>>(&self, words: &[W]) -> bool {
        self.may_run_command_in_db(Database::FIRST, words)
    }

    /// Returns whether the user may run the given command and see the values of all keys in its
    /// reply.
    pub fn may_read_all_values(&self, words: &[&str]) -> bool {
        let known = self.login().zip(registry::resolve(words));
        known.is_some_and(|(login, spec)| login.cached_user().may_read_all_values(spec))
    }

    /// Returns whether the user may run the given command in `database`.
    pub fn may_run_command_in_db<W: AsRef<[u8]>>(&self, database: Database, words: &[W]) -> bool {
        let known = self.login().zip(registry::resolve(words));
        known.is_some_and(|(login, spec)| {
            login.cached_user().check_permissions(spec, words, database).is_ok()
        })
    }
}

/// Rejects all console logins if network clients must present a certificate, which the console
/// cannot verify.
pub fn check_logins_allowed(config: &LiveConfig) -> Result<(), ApiError> {
    let config = config.snapshot();
    if config.port == 0
        && config.tls_port != 0
        && config.tls_auth_clients == ClientCertificatePolicy::Yes
    {
        return Err(ApiError::forbidden(
            "This server demands client certificates, which the console cannot check.",
        ));
    }
    Ok(())
}

/// Checks that `login` may be used from this browser.
///
/// A user without a password is protected only by restricting access to the client port. The admin
/// endpoint may be reachable from more hosts, so such a user is only accepted from a browser that
/// could also reach the client port.
pub fn authorize_login(
    config: &LiveConfig,
    browser: &BrowserClient,
    login: &Login,
) -> Result<(), ApiError> {
    check_logins_allowed(config)?;
    if !login.cached_user().is_passwordless() {
        return Ok(());
    }
    if !browser.is_page {
        return Err(ApiError::forbidden(
            "A user without a password can log in only from the console's page.",
        ));
    }
    let config = config.snapshot();
    // Do not trust `is_local` if `admin-hosts` is set. The console is then assumed to be behind a
    // proxy, which could make remote browsers appear local.
    let reaches_port = browser.is_local && config.port != 0 && config.admin_hosts.is_empty();
    if !reaches_port {
        return Err(ApiError::forbidden(
            "A user without a password can log in only at localhost, and only if `port` is open \
             and `admin-hosts` is empty. Give the user a password.",
        ));
    }
    Ok(())
}
