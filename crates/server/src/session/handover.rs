//! The state of a session that a follower sends to the leader with a new tunnel, as JSON.

use aryavarth_topology::Database;
use serde_json::{Value, json};

use super::Session;
use crate::acl::{AclStore, PasswordDigest};
use crate::clients::{Names, Origin};
use crate::resp::Protocol;

/// What a client has set up before its first command that needs the leader.
pub struct Handover {
    pub origin: Origin,
    pub database: Database,
    protocol: Protocol,
    names: Names,
    /// The user, and the password with which the client has logged in. The leader checks it again.
    login: Option<(Vec<u8>, PasswordDigest)>,
}

impl Handover {
    pub fn encode(session: &Session) -> Vec<u8> {
        let origin = match &session.client.origin {
            Origin::Network { peer, local } => json!([peer.to_string(), local.to_string()]),
            Origin::File(path) => json!(path.to_string_lossy()),
            Origin::Node(_) | Origin::Server => Value::Null,
        };
        let names = session.client.names();
        let state = json!({
            "origin": origin,
            "database": session.database.0,
            "protocol": session.protocol.number(),
            "names": [names.name, names.library, names.library_version],
            "user": session.login.last_seen().name(),
            "password": session.login.password().map(ToString::to_string),
        });
        state.to_string().into_bytes()
    }

    /// `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Handover> {
        let mut state: Value = serde_json::from_slice(bytes).ok()?;
        let address = |value: &Value| value.as_str()?.parse().ok();
        let origin = match state.get("origin")? {
            Value::String(path) => Origin::File(path.into()),
            ends => Origin::Network { peer: address(&ends[0])?, local: address(&ends[1])? },
        };
        let [name, library, library_version] =
            serde_json::from_value(state["names"].take()).ok()?;
        let user = serde_json::from_value(state["user"].take()).ok()?;
        let password = state["password"].as_str();
        let password = password.and_then(|digits| PasswordDigest::from_hex(digits.as_bytes()));
        Some(Handover {
            origin,
            database: Database(state["database"].as_u64()?.try_into().ok()?),
            protocol: if state["protocol"] == 3 { Protocol::Three } else { Protocol::Two },
            names: Names { name, library, library_version, user: String::new() },
            login: password.map(|password| (user, password)),
        })
    }

    /// Sets up a new session. If the leader refuses the password, the client has to log in again.
    pub fn apply(self, session: &mut Session, acl: &AclStore) {
        session.is_tunnelled = true;
        session.select(self.database);
        session.speak(self.protocol);
        session.client.set_names(|names| {
            *names = Names { user: std::mem::take(&mut names.user), ..self.names };
        });
        if let Some(Ok(login)) = self.login.map(|(user, password)| acl.log_in(&user, password)) {
            session.log_in(login);
        }
    }
}
