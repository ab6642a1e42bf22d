//! Formats the status of a cluster as text.

use std::fmt::Write;
use std::time::Duration;

use aryavarth_topology::shared::SharedConfigStatus;
use aryavarth_topology::status::{
    ClusterStatus, MissingReplicaReason, NodeRole, NodeStatus, ShardStatus, UpgradeStatus,
};
use aryavarth_topology::{Mode, ShardId};
use indicatif::{HumanBytes, HumanCount, HumanDuration};

use crate::output::pluralize;

/// Formats rows as a table with headings and aligned columns.
struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    fn new(headings: &[&str]) -> Table {
        Table { rows: vec![headings.iter().map(|heading| (*heading).to_owned()).collect()] }
    }

    fn row(&mut self, cells: Vec<String>) {
        self.rows.push(cells);
    }

    fn append_unless_empty(&self, text: &mut String) {
        if self.rows.len() > 1 {
            text.push('\n');
            self.show(text);
        }
    }

    fn show(&self, text: &mut String) {
        let columns = self.rows[0].len();
        let width = |column: usize| {
            let cells = self.rows.iter().filter_map(|row| row.get(column));
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..columns).map(width).collect();
        for row in &self.rows {
            let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
            let line = cells.collect::<Vec<_>>().join("  ");
            let _ = writeln!(text, "{}", line.trim_end());
        }
    }
}

pub(super) fn format_status(status: &ClusterStatus) -> String {
    let mut text = summary(status);
    text.push('\n');
    match status.mode {
        Mode::Sharded => {
            nodes(status, &mut text);
            text.push('\n');
            shards(status, &mut text);
        }
        Mode::Replicated => roles(status, &mut text),
    }
    moves(status, &mut text);
    if let Some(configuration) = &status.configuration {
        cluster_wide(configuration, &mut text);
        differences(configuration, &mut text);
    }
    text
}

fn cluster_wide(status: &SharedConfigStatus, text: &mut String) {
    let mut table = Table::new(&["CLUSTER-WIDE", "VALUE"]);
    for (name, value) in &status.settings {
        table.row(vec![name.clone(), value.clone()]);
    }
    for (what, names) in [("users", &status.users), ("deleted users", &status.deleted_users)] {
        if !names.is_empty() {
            table.row(vec![what.to_owned(), names.join(" ").escape_debug().to_string()]);
        }
    }
    table.append_unless_empty(text);
}

fn differences(status: &SharedConfigStatus, text: &mut String) {
    let mut table = Table::new(&["DIFFERENCE", "NODES", "VALUE"]);
    let settings = status.differing_settings.iter().map(|(name, it)| (name.clone(), it));
    let users = status.differing_users.iter();
    let users = users.map(|(name, it)| (format!("user {}", name.escape_debug()), it));
    for (name, variants) in settings.chain(users) {
        for variant in variants {
            let nodes: Vec<String> = variant.nodes.iter().map(u64::to_string).collect();
            table.row(vec![name.clone(), nodes.join(" "), variant.value.clone()]);
        }
    }
    table.append_unless_empty(text);
}

fn summary(status: &ClusterStatus) -> String {
    let what = match status.mode {
        Mode::Sharded => "cluster",
        Mode::Replicated => "replicated server",
    };
    let mut text = format!("{what} {}: {}\n", status.cluster, status.summary);
    for problem in &status.summary.problems {
        let _ = writeln!(text, "  {}", problem.what);
        if let Some(action) = &problem.action {
            let _ = writeln!(text, "    -> {action}");
        }
    }
    if let Some(upgrade) = &status.upgrade {
        let _ = writeln!(text, "  {upgrade}\n    -> {}", next_step(upgrade));
    }
    if let Some(zone) = &status.leader_zone {
        let has_node = status.nodes.iter().any(|node| node.zone == status.leader_zone);
        let remark = if has_node { "" } else { ", but has no node: check `leader-zone`" };
        let _ = writeln!(text, "  zone {zone} is preferred for leaders{remark}");
    }
    if status.mode == Mode::Replicated {
        return text;
    }
    let meta = status.meta_leader.map_or("no node".to_owned(), |node| format!("node {node}"));
    let _ = writeln!(
        text,
        "\n{}, {}, {} wanted, cluster version {}, epoch {}, meta group led by {meta}",
        pluralize(status.nodes.len() as u64, "node"),
        pluralize(status.shards.len().saturating_sub(1) as u64, "shard"),
        copies(status.replication_factor),
        status.cluster_version,
        status.epoch,
    );
    text
}

/// Describes the operator's next step in an ongoing upgrade.
fn next_step(upgrade: &UpgradeStatus) -> String {
    let finalize = "run `aryavarth cluster finalize`";
    match (upgrade.finalization_blocker(), upgrade.due_in_seconds.map(Duration::from_secs)) {
        (Some(obstacle), _) => format!("{obstacle}, then {finalize}"),
        (None, Some(due_in)) => {
            format!("{finalize}, or the cluster does it in {}", HumanDuration(due_in))
        }
        (None, None) => finalize.to_owned(),
    }
}

fn copies(count: u8) -> String {
    if count == 1 { "1 copy".to_owned() } else { format!("{count} copies") }
}

fn nodes(status: &ClusterStatus, text: &mut String) {
    let mut table = Table::new(&[
        "NODE",
        "STATE",
        "CLIENTS",
        "NODES",
        "ZONE",
        "SHARDS",
        "LEADS",
        "COMMANDS/S",
        "KEYS",
        "DATA",
        "DISK",
        "INDEX",
        "VERSION",
    ]);
    for node in &status.nodes {
        table.row(vec![
            format!("{}{}", node.id, if node.myself { "*" } else { "" }),
            state(node),
            node.client.clone(),
            node.peer.clone(),
            node.zone.clone().unwrap_or_else(unknown),
            node.shards.to_string(),
            node.leads.to_string(),
            node.commands_per_second.map_or_else(unknown, |rate| HumanCount(rate).to_string()),
            node.keys.map_or_else(unknown, |keys| HumanCount(keys).to_string()),
            node.data_bytes.map_or_else(unknown, |bytes| HumanBytes(bytes).to_string()),
            node.disk_bytes.map_or_else(unknown, |bytes| HumanBytes(bytes).to_string()),
            node.index_bytes.map_or_else(unknown, |bytes| HumanBytes(bytes).to_string()),
            release(status, node),
        ]);
    }
    table.show(text);
}

/// Appends a table of a replicated server's nodes and their roles to `text`.
fn roles(status: &ClusterStatus, text: &mut String) {
    let mut table = Table::new(&[
        "NODE", "ROLE", "STATE", "CLIENTS", "NODES", "ZONE", "BEHIND", "KEYS", "DISK", "VERSION",
    ]);
    let Some(data) = status.replicated_shard_status() else { return };
    for node in &status.nodes {
        let role = match data.role_of(node.id) {
            NodeRole::Leader if data.pinned == Some(node.id) => "leader (pinned)".to_owned(),
            role => role.to_string(),
        };
        table.row(vec![
            format!("{}{}", node.id, if node.myself { "*" } else { "" }),
            role,
            state(node),
            node.client.clone(),
            node.peer.clone(),
            node.zone.clone().unwrap_or_else(unknown),
            format_lag(data, node.id).unwrap_or_else(unknown),
            node.keys.map_or_else(unknown, |keys| HumanCount(keys).to_string()),
            node.disk_bytes.map_or_else(unknown, |bytes| HumanBytes(bytes).to_string()),
            release(status, node),
        ]);
    }
    table.show(text);
}

/// Formats a replica's lag: in seconds if it has fallen too far behind, and otherwise as a number
/// of log entries.
fn format_lag(shard: &ShardStatus, node: u64) -> Option<String> {
    let mut late =
        shard.copies.missing.iter().filter(|copy| copy.reason == MissingReplicaReason::Behind);
    let delay = late.find(|copy| copy.node == node).and_then(|copy| copy.seconds);
    delay.map(|seconds| format!("{seconds} s")).or_else(|| shard.lag.get(&node).map(u64::to_string))
}

fn release(status: &ClusterStatus, node: &NodeStatus) -> String {
    let is_upgraded = status.upgrade.as_ref().is_some_and(|it| it.upgraded.contains(&node.id));
    let version = node.version.clone().unwrap_or_else(unknown);
    if is_upgraded { format!("{version} (upgraded)") } else { version }
}

fn state(node: &NodeStatus) -> String {
    match (node.sight.as_str(), node.silent_seconds) {
        ("reachable", _) => node.state.clone(),
        (sight, Some(seconds)) => format!("{}, {sight} {seconds} s", node.state),
        (sight, None) => format!("{}, {sight}", node.state),
    }
}

fn shards(status: &ClusterStatus, text: &mut String) {
    let mut table = Table::new(&[
        "SHARD",
        "SLOTS",
        "LEADER",
        "TERM",
        "VOTERS",
        "COPIES",
        "MISSING",
        "STOPS WITHOUT",
        "COMMITTED",
        "BEHIND",
        "LOG",
        "DATA",
        "COMMANDS/S",
    ]);
    for shard in &status.shards {
        let behind = shard.lag.iter().filter(|(_, lag)| **lag > 0);
        let behind: Vec<String> = behind.map(|(node, lag)| format!("{node}: {lag}")).collect();
        let missing = shard.copies.missing.iter();
        let missing: Vec<String> =
            missing.map(|copy| format!("{}: {}", copy.node, copy.reason)).collect();
        let pinned = if shard.pinned.is_some() { " (pinned)" } else { "" };
        table.row(vec![
            if shard.shard == 0 { "meta".to_owned() } else { shard.shard.to_string() },
            shard.slots.clone().unwrap_or_else(unknown),
            shard.leader.map_or("none".to_owned(), |leader| format!("{leader}{pinned}")),
            shard.term.map_or_else(unknown, |term| term.to_string()),
            list(&shard.voters),
            format!("{} of {}", shard.copies.live.len(), shard.copies.wanted),
            if missing.is_empty() { unknown() } else { missing.join(", ") },
            match &shard.copies.stops_without[..] {
                [] => unknown(),
                nodes => nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(" or "),
            },
            shard.committed.map_or_else(unknown, |index| index.to_string()),
            if behind.is_empty() { unknown() } else { behind.join(", ") },
            shard.log_held.map_or_else(unknown, |held| held.to_string()),
            shard.data_bytes.map_or_else(unknown, |bytes| HumanBytes(bytes).to_string()),
            shard.commands_per_second.map_or_else(unknown, |rate| HumanCount(rate).to_string()),
        ]);
    }
    table.show(text);
}

fn moves(status: &ClusterStatus, text: &mut String) {
    let moving = |shard: &&ShardStatus| {
        !shard.moving.add.is_empty()
            || !shard.moving.remove.is_empty()
            || !shard.learners.is_empty()
    };
    let mut first = true;
    for shard in status
        .shards
        .iter()
        .filter(moving)
        .filter(|it| status.mode.is_group_visible(ShardId(it.shard)))
    {
        if std::mem::take(&mut first) {
            text.push_str("\nUnder way:\n");
        }
        let _ = write!(text, "  {}:", status.mode.group_display_name(ShardId(shard.shard)));
        if !shard.moving.add.is_empty() {
            let _ = write!(text, " to {}", list(&shard.moving.add));
        }
        if !shard.moving.remove.is_empty() {
            let _ = write!(text, " from {}", list(&shard.moving.remove));
        }
        for (node, bytes) in &shard.snapshot_bytes {
            let _ = write!(text, "; {} sent to {node}", HumanBytes(*bytes));
        }
        text.push('\n');
    }
}

fn list(nodes: &[u64]) -> String {
    nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(" ")
}

fn unknown() -> String {
    "-".to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tables_match_the_expected_text() {
        let status: ClusterStatus = serde_json::from_str(include_str!("status.json")).unwrap();
        assert_eq!(format_status(&status), include_str!("status.txt"));
    }
}
