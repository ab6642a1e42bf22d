//! The session state that a follower sends to the leader, as JSON, when it opens a tunnel.

use aryavarth::Term;
use aryavarth_acl::{AclStore, Login, PasswordDigest};
use aryavarth_keyspace::ReadPreference;
use aryavarth_resp::Protocol;
use aryavarth_topology::Database;
use serde_json::{Value, json};

use super::{LoginState, Session};
use crate::clients::{ClientId, ClientNames, ConnectionOrigin};

/// The session state that a client set up on a follower before sending its first command that needs
/// the leader.
pub struct SessionHandover {
    /// The client ID, which is preserved because `HELLO` may already have reported it.
    pub id: ClientId,
    pub origin: ConnectionOrigin,
    pub database: Database,
    protocol: Protocol,
    names: ClientNames,
    /// The user name and password digest with which the client authenticated. The leader verifies
    /// them again.
    login: Option<(Vec<u8>, PasswordDigest)>,
    /// Whether the follower has accepted the client as `default` without a password.
    is_anonymous: bool,
    /// Whether the client has connected to the follower's `forward-port`, whose number may differ
    /// from the leader's.
    is_at_forward_port: bool,
}

const LOGIN_REFUSED: &str = "WRONGPASS invalid username-password pair or user is disabled.";

impl SessionHandover {
    pub fn encode(session: &Session) -> Vec<u8> {
        let origin = match &session.client.origin {
            ConnectionOrigin::Network { peer, local } => {
                json!([peer.to_string(), local.to_string()])
            }
            ConnectionOrigin::File(path) => json!(path.to_string_lossy()),
            ConnectionOrigin::Node(_) | ConnectionOrigin::Server(_) => Value::Null,
        };
        let names = session.client.names();
        let state = json!({
            "id": session.client.id.0,
            "origin": origin,
            "database": session.database.0,
            "protocol": session.protocol.version_number(),
            "names": [names.name, names.library, names.library_version],
            "user": session.login.cached_user().name(),
            "password": session.login.password().map(ToString::to_string),
            "anonymous": session.login_state == LoginState::Done && session.login.password().is_none(),
            "forward_port": session.client.flags().is_forward_port_client(),
        });
        state.to_string().into_bytes()
    }

    /// Decodes the session state from JSON. Returns `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<SessionHandover> {
        let mut state: Value = serde_json::from_slice(bytes).ok()?;
        let address = |value: &Value| value.as_str()?.parse().ok();
        let origin = match state.get("origin")? {
            Value::String(path) => ConnectionOrigin::File(path.into()),
            ends => {
                ConnectionOrigin::Network { peer: address(&ends[0])?, local: address(&ends[1])? }
            }
        };
        let [name, library, library_version] =
            serde_json::from_value(state["names"].take()).ok()?;
        let user = serde_json::from_value(state["user"].take()).ok()?;
        let password = state["password"].as_str();
        let password = password.and_then(|digits| PasswordDigest::from_hex(digits.as_bytes()));
        Some(SessionHandover {
            id: ClientId(state["id"].as_u64()?),
            origin,
            database: Database(state["database"].as_u64()?.try_into().ok()?),
            protocol: if state["protocol"] == 3 { Protocol::Three } else { Protocol::Two },
            names: ClientNames { name, library, library_version, user: String::new() },
            login: password.map(|password| (user, password)),
            is_anonymous: state["anonymous"] == true,
            is_at_forward_port: state["forward_port"] == true,
        })
    }

    /// Authenticates a client whose session has been handed over to the leader. Returns `None` if
    /// the client should start with the same login as a new connection.
    ///
    /// # Errors
    /// Fails if the client has no valid login and the leader does not require authentication. In
    /// that case, treating the client as a new connection would escalate its privileges.
    pub fn log_in(&self, acl: &AclStore) -> Result<Option<Login>, &'static str> {
        let login = self
            .login
            .as_ref()
            .and_then(|(user, digest)| acl.authenticate_digest(user, digest.clone()).ok());
        let gains_rights = !self.is_anonymous && acl.default_login().is_auth_optional();
        if login.is_none() && gains_rights { Err(LOGIN_REFUSED) } else { Ok(login) }
    }

    /// Applies the transferred state to a new session on the leader of `term`.
    pub fn apply(self, session: &mut Session, login: Option<Login>, term: Term) {
        session.bind_to_leader_term(term);
        session.set_read_preference(ReadPreference::Leader);
        session.is_tunnelled = true;
        if self.is_at_forward_port {
            session.client.flags().mark_forward_port_client();
        }
        session.select_database(self.database);
        session.set_protocol(self.protocol);
        session.client.update_names(|names| {
            *names = ClientNames { user: std::mem::take(&mut names.user), ..self.names };
        });
        if let Some(login) = login {
            session.log_in(login);
        }
    }
}
