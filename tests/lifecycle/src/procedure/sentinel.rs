//! Drives a real Redis Sentinel that fails over only when the script requests it.
//!
//! Automatic failure detection is effectively disabled, because a slow machine would otherwise
//! cause spurious failovers. The Sentinel still discovers the replicas, chooses one, promotes it,
//! and reconfigures the others.

use crate::client::{Client, call, format_reply, info, info_sections};
use crate::failure::{Result, eventually, sleep_millis};

const SHORT_PERIODS: &str = "SENTINEL DEBUG info-period 100 ping-period 100";
/// The command that gives Sentinel the long polling intervals used for most of a test.
///
/// Short intervals cause trouble with slow servers: Sentinel ignores a replica whose last reply is
/// a few intervals old, and repeats overdue requests ten times a second.
const LONG_PERIODS: &str = "SENTINEL DEBUG info-period 60000 ping-period 60000 publish-period 200";

pub fn settings(primary: &str) -> Vec<String> {
    let monitor = format!("monitor main 127.0.0.1 @{primary} 1");
    let lines = [&monitor, "down-after-milliseconds main 3600000", "parallel-syncs main 9"];
    lines.map(|line| format!("sentinel {line}")).into()
}

pub fn prepare(sentinel_port: u16) -> Result {
    for timeout in ["tilt-trigger", "min-link-reconnect-period", "slave-reconf-timeout"] {
        call(sentinel_port, &format!("SENTINEL DEBUG {timeout} 3600000"))?;
    }
    call(sentinel_port, LONG_PERIODS).map(drop)
}

/// Waits until `condition` holds, making the Sentinel poll its servers between attempts.
fn refresh_until(sentinel: u16, goal: &str, condition: impl Fn() -> Result<bool>) -> Result {
    eventually(goal, || {
        if condition()? {
            return Ok(true);
        }
        let mut client = Client::connect(sentinel)?;
        client.call(SHORT_PERIODS)?;
        sleep_millis(150);
        client.call(LONG_PERIODS).map(|_| false)
    })
}

/// Waits until the Sentinel knows the server at `port` as its primary or as a replica.
pub fn wait_for_discovery(sentinel: u16, port: u16) -> Result {
    refresh_until(sentinel, "the Sentinel to know a server", || {
        Ok(primary(sentinel)? == port || knows_replica(sentinel, port)?)
    })
}

/// Returns the port of the primary according to the Sentinel.
fn primary(sentinel: u16) -> Result<u16> {
    Ok(format_reply(call(sentinel, "SENTINEL MASTER main")?.field("port")).parse().unwrap_or(0))
}

/// Returns whether the server at `port` replicates from the primary and the Sentinel's view of it
/// is up to date.
fn knows_replica(sentinel: u16, port: u16) -> Result<bool> {
    let primary = primary(sentinel)?;
    let replicas = call(sentinel, "SENTINEL REPLICAS main")?;
    let mut replicas = replicas.elements().iter();
    let Some(view) = replicas.find(|it| format_reply(it.field("port")) == port.to_string()) else {
        return Ok(false);
    };
    let server = info_sections(port, "server replication")?;
    let primary = primary.to_string();
    let is_current = |seen, field| server.get(field) == Some(&format_reply(view.field(seen))[..]);
    // Do not compare the offset of a connected replica, because the Sentinel's own messages keep
    // advancing it.
    let is_linked = server.get("master_link_status") == Some("up");
    Ok(server.get("master_port") == Some(&primary[..])
        && format_reply(view.field("flags")) == "slave"
        && is_current("master-port", "master_port")
        && is_current("runid", "run_id")
        && is_current("slave-priority", "slave_priority")
        && (is_linked || is_current("slave-repl-offset", "slave_repl_offset")))
}

/// Triggers a Sentinel failover and waits for it to complete. `servers` lists the ports of all
/// running servers.
pub fn fail_over(sentinel: u16, servers: &[u16]) -> Result {
    let old = primary(sentinel)?;
    let begin = || Ok(Client::connect(sentinel)?.try_call("SENTINEL FAILOVER main")?.is_ok());
    refresh_until(sentinel, "a failover to begin", begin)?;
    eventually("a promotion", || {
        let is_promoted = |port| port != old && info(port, "role").is_ok_and(|it| it == "master");
        Ok(servers.iter().copied().any(is_promoted))
    })?;
    refresh_until(sentinel, "the end of the failover", || Ok(primary(sentinel)? != old))
}
