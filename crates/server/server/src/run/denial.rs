//! Checks commands against ACLs, and logs those that are denied.

use aryavarth::UnixMillis;
use aryavarth_acl::spec::CommandSpec;
use aryavarth_acl::{AclStore, LogContext, LogEvent, PermissionDenial};
use aryavarth_base::clock;
use aryavarth_connections::session::Session;
use aryavarth_keyspace::error::CommandError;
use aryavarth_resp::Args;

/// Checks a nested command against the permissions that applied when its script or transaction
/// began. A concurrent ACL change must not stop it halfway.
#[inline]
pub(crate) fn check_initial_permissions(
    session: &Session,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Result<(), PermissionDenial> {
    session.user().check_permissions(spec, &args, session.database())
}

/// Checks a command against the current permissions. The user may have been changed or deleted.
pub(crate) fn check_permissions(
    acl: &AclStore,
    session: &mut Session,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Result<(), PermissionDenial> {
    session.refresh_user(acl).ok_or(PermissionDenial::Command)?;
    session.user().check_permissions(spec, &args, session.database())
}

/// Records a denied request in `ACL LOG`. Returns the error reply.
pub(crate) fn log_acl_denial(
    acl: &AclStore,
    session: &Session,
    (spec, args): (&CommandSpec, Args<'_>),
    denial: PermissionDenial,
    context: LogContext,
) -> CommandError {
    let user = session.user();
    let line = session.client().info_line(acl.commands);
    let event = LogEvent {
        reason: denial.reason(),
        context,
        object: denial.denied_object(spec, &args),
        username: user.name(),
        client_info: line.as_bytes(),
    };
    acl.log().record(&event, UnixMillis(clock::unix_millis()));
    tracing::debug!(
        client = session.client().id().0,
        user = String::from_utf8_lossy(user.name()).into_owned(),
        command = spec.full_name,
        reason = denial.reason().name(),
        "command refused by ACL"
    );
    CommandError::new(denial.message(user, spec))
}
