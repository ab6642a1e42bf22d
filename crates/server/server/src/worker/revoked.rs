//! Closes connections whose login or permissions have been revoked by an ACL change.

use std::sync::Arc;

use aryavarth_acl::spec::SpecialCommand;
use aryavarth_acl::{AclStore, User};
use aryavarth_connections::session::Session;
use aryavarth_keyspace::RequestOrigin;

use super::connections::Connections;
use crate::cluster_wide::revocation::{has_deleted_own_user, is_login_revoked};
use crate::command::registry;
use crate::dispatch::WaitCondition;
use crate::jobs::{JobClass, JobDescription};

impl Connections {
    pub(super) fn close_revoked_connections(&mut self) {
        let tokens: Vec<usize> = self.slab.iter().map(|(token, _)| token).collect();
        for token in tokens {
            let connection = &mut self.slab[token];
            let session = &mut connection.session;
            // Only the leader knows the current user of a tunnelled connection.
            if session.tunnel().is_some()
                || session.request_origin().is_trusted()
                || session.needs_login()
            {
                continue;
            }
            let acl = &self.server.acl;
            let replicated = self.server.replicated.as_ref();
            let awaits_reply = connection.blocked_on == Some(WaitCondition::Job);
            let job =
                awaits_reply.then(|| self.server.jobs.describe_client_job(session.client().id()));
            // Check the job's permissions first, because refreshing the user discards the ACL rules
            // under which the job was admitted.
            let is_job_lost =
                job.flatten().is_some_and(|job| is_job_permission_revoked(acl, session, job));
            // Recheck credentials only for clients that are connected directly to this node. All
            // other senders were authenticated by another node.
            let must_end = session.refresh_user(acl).is_none()
                || session.request_origin() == RequestOrigin::Client
                    && is_login_revoked(
                        acl,
                        replicated,
                        session.client(),
                        &mut session.current_login().clone(),
                    );
            if must_end && awaits_reply && has_deleted_own_user(session.client()) {
                session.close();
            } else if must_end || is_job_lost || has_lost_stream(session) {
                self.mark_for_close(token, "login or permission revoked");
            }
        }
    }
}

/// Returns whether the user has been deleted, or has lost a permission that the client's job may
/// need.
pub(super) fn is_job_permission_revoked(
    acl: &AclStore,
    session: &Session,
    job: JobDescription,
) -> bool {
    // The session's cached user still has the ACL rules under which the job was admitted, or more
    // permissive ones.
    let admitted = session.user();
    let mut login = session.current_login().clone();
    let is_kept = |user: &Arc<User>| {
        Arc::ptr_eq(user, admitted) || user.covers_command_permissions(admitted, job.command)
    };
    job.class != JobClass::Administration
        && !session.request_origin().is_trusted()
        && !login.user(acl).is_some_and(is_kept)
}

/// Returns whether the client has lost the permission for a stream that it is still receiving, such
/// as the output of `MONITOR`.
fn has_lost_stream(session: &Session) -> bool {
    let may_run_any = |special: SpecialCommand| {
        registry::all().filter(|command| command.special == special).any(|command| {
            let words = [command.full_name];
            session.user().check_permissions(command, &words[..], session.database()).is_ok()
        })
    };
    session.client().is_monitor() && !may_run_any(SpecialCommand::Monitor)
        || session.has_transfer() && !may_run_any(SpecialCommand::Sync)
}
