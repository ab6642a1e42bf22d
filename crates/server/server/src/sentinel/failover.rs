//! Implements `SENTINEL FAILOVER`, which checks the client's permission and transfers leadership in
//! a background task.

use std::cell::RefCell;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use aryavarth_acl::spec::CommandId;
use aryavarth_acl::{Login, PasswordDigest};
use aryavarth_connections::stats::CommandOutcome;
use aryavarth_connections::stats::event_log::AuditedCommand;
use aryavarth_node::{AdminRequest, ClusterNode, Member, tasks};
use aryavarth_topology::{Database, NodeId};
use tokio::time::{Instant, sleep};

use crate::command::registry;
use crate::proxy::replicated::SHARD;
use crate::server::Server;

/// How long to keep retrying a failover, for example while a follower catches up or the meta group
/// changes its leader.
const TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Receives the result of a leadership transfer once it finishes.
pub type PendingFailover = OnceLock<Result<(), String>>;

pub struct FailoverHandler {
    server: Arc<Server>,
    newest: RefCell<Weak<PendingFailover>>,
}

impl FailoverHandler {
    pub fn new(server: Arc<Server>) -> FailoverHandler {
        FailoverHandler { server, newest: RefCell::default() }
    }

    /// Returns whether an unauthenticated client of the data port could transfer leadership.
    pub fn allows_unauthenticated(&self) -> bool {
        let login = self.server.acl.default_login();
        login.is_auth_optional() && may_transfer(&login)
    }

    /// Authenticates a user of the data port, and returns the login if that user may transfer
    /// leadership.
    pub fn authenticate_operator(&self, user: &[u8], password: &PasswordDigest) -> Option<Login> {
        self.server.acl.authenticate_digest(user, password.clone()).ok().filter(may_transfer)
    }

    /// Starts a leadership transfer. `audit_entry` is the entry to write to the audit log.
    pub fn begin(&self, audit_entry: AuditedCommand) -> Result<Arc<PendingFailover>, &'static str> {
        const NO_LEADER: &str = "NOGOODSLAVE This node knows no leader: ask another one";
        if self.newest.borrow().upgrade().is_some_and(|it| it.get().is_none()) {
            return Err("INPROG Failover already in progress");
        }
        let node = self.server.cluster.as_deref().and_then(|it| it.node.get()).ok_or(NO_LEADER)?;
        let member = Arc::clone(node.member().ok_or(NO_LEADER)?);
        let from = member.leader_of(SHARD).ok_or(NO_LEADER)?;
        let pending = Arc::<PendingFailover>::default();
        self.newest.replace(Arc::downgrade(&pending));
        let server = Arc::clone(&self.server);
        let own = Arc::clone(node);
        let result = Arc::clone(&pending);
        tasks::spawn_on(node.runtime_handle(), async move {
            let done = hand_over(&own, &member, from).await;
            server
                .diagnostics
                .event_log()
                .log_admin_command(&audit_entry, CommandOutcome::from(&done));
            result.get_or_init(|| done);
        });
        Ok(pending)
    }
}

/// Requests a leadership transfer and waits, up to a timeout, until this node sees a new leader.
/// `from` identifies the old leader.
async fn hand_over(node: &ClusterNode, member: &Member, from: NodeId) -> Result<(), String> {
    let until = Instant::now() + TIMEOUT;
    let mut answer = None;
    while member.leader_of(SHARD).is_none_or(|leader| leader == from) {
        match answer {
            Some(Ok(())) if Instant::now() >= until => break,
            Some(Err(why)) if Instant::now() >= until => {
                return Err(format!("NOGOODSLAVE No suitable replica to promote: {why}"));
            }
            Some(Ok(())) => {}
            Some(Err(_)) | None => {
                let request = AdminRequest::Failover { shard: SHARD.0, from: from.0 };
                answer = Some(node.send_admin_request(request).await);
            }
        }
        sleep(RETRY_DELAY).await;
    }
    Ok(())
}

fn may_transfer(login: &Login) -> bool {
    const TRANSFER: CommandId = registry::command_id("cluster|transfer");
    let command = registry::get(TRANSFER);
    login
        .cached_user()
        .check_permissions(command, &["cluster", "transfer"][..], Database::FIRST)
        .is_ok()
}
