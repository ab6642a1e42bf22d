//! Closes the connections whose login a change of cluster-wide users has revoked.

use std::sync::atomic::Ordering;

use aryavarth_connections::session::{LoginState, Session};
use aryavarth_data::Sender;

use super::connection::BlockedOn;
use super::connections::Connections;
use crate::cluster_wide::revocation::{has_deleted_own_user, is_revoked};
use crate::command::registry;

impl Connections {
    pub(super) fn close_revoked(&mut self) {
        let tokens: Vec<usize> = self.slab.iter().map(|(token, _)| token).collect();
        for token in tokens {
            let connection = &mut self.slab[token];
            let session = &mut connection.session;
            // Only the leader knows the present user of a connection that was passed on.
            if session.tunnel.is_some()
                || session.sender.is_trusted()
                || session.login_state == LoginState::Needed
            {
                continue;
            }
            let must_end = match session.sender {
                Sender::Client => is_revoked(
                    &self.server.acl,
                    self.server.replicated.as_ref(),
                    &session.client,
                    &mut session.login,
                ),
                // Another node has checked the password.
                _ => session.login.user(&self.server.acl).is_none(),
            };
            let awaits_reply = connection.blocked_on == BlockedOn::Job;
            if must_end && awaits_reply && has_deleted_own_user(&session.client) {
                session.closing = true;
            } else if must_end || has_lost_stream(session) {
                self.end(token, "login or permission revoked");
            }
        }
    }
}

/// Whether the client receives a stream, such as `MONITOR`, and has lost the permission for it.
fn has_lost_stream(session: &Session) -> bool {
    let may_run_any = |names: &[&str]| {
        registry::all().filter(|command| names.contains(&command.full_name)).any(|command| {
            let words = [command.full_name];
            session.login.last_seen().permits(command, &words[..], session.database).is_ok()
        })
    };
    session.client.is_monitor.load(Ordering::Relaxed) && !may_run_any(&["monitor"])
        || session.transfer.is_some() && !may_run_any(&["psync", "sync"])
}
