//! Detects the cluster events shown in the console, and merges the events of several nodes into one
//! list.
//!
//! Every second, each node compares its view of the cluster with the previous one. Because each
//! view covers all nodes, most events are observed several times and survive the restart of any one
//! node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_node::{ClusterView, HealthSummary};
use aryavarth_topology::{
    Mode, NodeId, NodeSet, Outage, Reachability, Replicas, ShardId, Topology,
};
use serde_json::{Value, json};

use super::Console;
use crate::admin::health::{Health, HealthIssue};

const INTERVAL: Duration = Duration::from_secs(1);
/// Identical events that different nodes report within this many milliseconds are merged.
const SAME_WITHIN: u64 = 10_000;
/// Some problems in the cluster's health summary are already reported by events of their own. These
/// substrings identify them.
const KNOWN_PROBLEMS: [&str; 4] = [" missing", "disk full", "backup ", ": stopping"];

// Event severities, under the names that the web page uses.
const INFO: &str = "info";
const GOOD: &str = "good";
const WARN: &str = "warn";
const BAD: &str = "bad";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// When the event was observed, in milliseconds since the Unix epoch.
    pub time: u64,
    pub tone: String,
    /// The event's description. When it is displayed, the shard numbers in `shards` are appended to
    /// it.
    pub text: String,
    pub shards: BTreeSet<u16>,
}

/// Periodically detects new events and adds them to the history. Never returns.
pub async fn record_events(console: Arc<Console>) {
    let mut watch = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(server) = console.slot.server() else { continue };
        let view = server.cluster.as_ref().map(|cluster| cluster.views.latest_view());
        let name = match view.as_ref().map(|view| view.myself) {
            None => "server".to_owned(),
            Some(Some(node)) => format!("node {node}"),
            Some(None) => continue,
        };
        let mut found = DetectedEvents { time: clock::unix_millis(), events: Vec::new() };
        let watch = watch.get_or_insert_with(|| {
            found.add(INFO, format!("{name} started, version {}", env!("CARGO_PKG_VERSION")));
            Watch::default()
        });
        watch.record_health_change(&name, Health::current_issue(&console.slot), &mut found);
        if let Some(view) = view {
            watch.record_view_changes(view, &mut found);
        }
        console.history.lock().series.add_events(found.events);
    }
}

/// The events detected in one polling interval.
struct DetectedEvents {
    time: u64,
    events: Vec<Event>,
}

impl DetectedEvents {
    fn add(&mut self, tone: &str, text: String) {
        let time = self.time;
        let tone = tone.to_owned();
        self.events.push(Event { time, tone, text, shards: BTreeSet::new() });
    }

    /// Adds an event about `shard`. The event's message is `text` followed by the shard's name or
    /// number.
    fn add_shard(&mut self, mode: Mode, tone: &str, text: String, shard: ShardId) {
        if mode == Mode::Replicated {
            if mode.is_group_visible(shard) {
                self.add(tone, format!("{text} {}", mode.group_display_name(shard)));
            }
            return;
        }
        let at = self.events.iter().position(|event| event.text == text).unwrap_or_else(|| {
            self.add(tone, text);
            self.events.len() - 1
        });
        self.events[at].shards.insert(shard.0);
    }
}

/// The previously observed state, against which the next poll is compared.
#[derive(Default)]
struct Watch {
    trouble: Option<HealthIssue>,
    view: Option<Arc<ClusterView>>,
    /// The last known leader of each shard. This is tracked separately because a view shows no
    /// leader during an election.
    leaders: BTreeMap<ShardId, NodeId>,
}

impl Watch {
    fn record_health_change(
        &mut self,
        name: &str,
        trouble: Option<HealthIssue>,
        found: &mut DetectedEvents,
    ) {
        let kind = |trouble: &Option<HealthIssue>| trouble.as_ref().map(std::mem::discriminant);
        if kind(&trouble) == kind(&self.trouble) {
            return;
        }
        match (&self.trouble, &trouble) {
            (_, Some(HealthIssue::Fenced(why))) => found.add(BAD, format!("{name}: {why}")),
            (_, Some(HealthIssue::Stalled(stall))) => {
                found.add(BAD, format!("{name}: stalled, {}", stall.activity.stall_description()));
            }
            (_, Some(HealthIssue::DiskFull(_))) => found.add(BAD, format!("{name}: disk full")),
            (Some(HealthIssue::Backup(_)), _) => {
                found.add(GOOD, format!("{name}: backup works again"))
            }
            (Some(HealthIssue::Save(_)), None) => {
                found.add(GOOD, format!("{name}: save works again"))
            }
            // Report nothing here. A backup failure is shown in place of a save failure, so we
            // cannot tell whether saves are working again.
            (Some(HealthIssue::Save(_)), Some(_)) => {}
            (Some(_), _) => found.add(GOOD, format!("{name}: accepts writes again")),
            (None, _) => {}
        }
        if let Some(HealthIssue::Backup(why) | HealthIssue::Save(why)) = &trouble {
            found.add(WARN, format!("{name}: {why}"));
        }
        self.trouble = trouble;
    }

    fn record_view_changes(&mut self, new: Arc<ClusterView>, found: &mut DetectedEvents) {
        // Skip a cluster view that has no health summary yet. Such a view only reflects the state
        // that the node saved before it restarted.
        if new.summary == HealthSummary::default() {
            return;
        }
        if let Some(old) = &self.view {
            if let Some((old, new)) = old.topology.as_deref().zip(new.topology.as_deref()) {
                compare_nodes(old, new, found);
                compare_replicas(old, new, found);
            }
            compare_reachability(old, &new, found);
            compare_problems(&old.summary, &new.summary, found);
        }
        let mode = new.topology.as_ref().map(|topology| topology.mode()).unwrap_or_default();
        for (&shard, &leader) in &new.leaders {
            if self.leaders.insert(shard, leader).is_some_and(|last| last != leader) {
                found.add_shard(mode, INFO, format!("node {leader} elected leader of"), shard);
            }
        }
        if let Some(old) = &self.view {
            compare_outages(mode, old, &new, found);
        }
        self.view = Some(new);
    }
}

fn compare_nodes(old: &Topology, new: &Topology, found: &mut DetectedEvents) {
    for node in new.nodes() {
        let id = node.id;
        let address = &node.client;
        let state = node.state;
        match old.node(id) {
            None => found.add(INFO, format!("node {id} ({address}) joined the cluster")),
            Some(it) if it.state != state => found.add(INFO, format!("node {id} is now {state}")),
            Some(_) => {}
        }
    }
    for node in old.nodes().filter(|node| new.node(node.id).is_none()) {
        found.add(INFO, format!("node {} ({}) left the cluster", node.id, node.client));
    }
    if old.version() != new.version() {
        found.add(GOOD, format!("upgrade to cluster version {} finalized", new.version()));
    }
}

fn compare_replicas(old: &Topology, new: &Topology, found: &mut DetectedEvents) {
    let mode = new.mode();
    let arriving = |group: &Replicas| -> NodeSet {
        group.running.as_ref().map(|step| step.add.clone()).unwrap_or_default()
    };
    for (shard, group) in new.groups() {
        let Some(before) = old.replicas(shard) else {
            found.add_shard(mode, INFO, "a split created".to_owned(), shard);
            continue;
        };
        for node in arriving(group).difference(&arriving(before)) {
            found.add_shard(mode, INFO, format!("move begun: node {node} gets a copy of"), shard);
        }
        for node in group.voters.difference(&before.voters) {
            found.add_shard(mode, INFO, format!("move done: node {node} has a copy of"), shard);
        }
        for node in before.voters.difference(&group.voters) {
            found.add_shard(
                mode,
                INFO,
                format!("move done: node {node} dropped its copy of"),
                shard,
            );
        }
    }
}

fn compare_reachability(old: &ClusterView, new: &ClusterView, found: &mut DetectedEvents) {
    for node in new.topology.iter().flat_map(|topology| topology.nodes()) {
        let of = |view: &ClusterView| *view.nodes.get(&node.id).unwrap_or(&Reachability::Reachable);
        let (tone, state) = match of(new) {
            same if same == of(old) => continue,
            Reachability::Reachable => (GOOD, "is back"),
            Reachability::Unreachable => (BAD, "unreachable"),
            Reachability::Lost => (BAD, "counts as lost"),
        };
        found.add(tone, format!("node {} ({}) {state}", node.id, node.client));
    }
}

fn compare_outages(mode: Mode, old: &ClusterView, new: &ClusterView, found: &mut DetectedEvents) {
    for (shard, outage) in new.outages.iter().filter(|(it, why)| old.outages.get(*it) != Some(*why))
    {
        let text = match outage {
            Outage::Electing => "down: no leader of",
            Outage::NoMajority => "down: no majority of",
        };
        found.add_shard(mode, BAD, text.to_owned(), *shard);
    }
    for shard in old.outages.keys().filter(|shard| !new.outages.contains_key(*shard)) {
        found.add_shard(mode, GOOD, "available again:".to_owned(), *shard);
    }
}

/// Reports when a node problem starts or ends. This covers the problems that have no event type of
/// their own, such as a slow disk or a wrong clock.
fn compare_problems(old: &HealthSummary, new: &HealthSummary, found: &mut DetectedEvents) {
    let old = problems_of_nodes(old);
    let new = problems_of_nodes(new);
    for (_, what) in new.iter().filter(|(kind, _)| !old.contains_key(*kind)) {
        found.add(WARN, (*what).to_owned());
    }
    for (_, what) in old.iter().filter(|(kind, _)| !new.contains_key(*kind)) {
        found.add(GOOD, format!("ended: {what}"));
    }
}

/// Returns the node problems in `summary`, keyed by their text. Durations and counts are removed
/// from the key, because they change while a problem persists.
fn problems_of_nodes(summary: &HealthSummary) -> BTreeMap<String, &str> {
    let texts = summary.problems.iter().map(|problem| problem.what.as_str());
    let is_new = |what: &&str| !KNOWN_PROBLEMS.iter().any(|known| what.contains(known));
    let kind = |what: &str| {
        let (node, state) = what.strip_prefix("node ")?.split_once(": ")?;
        let state = state.replace("copies", "copy");
        Some(format!("{node} {}", state.replace(|it: char| !it.is_alphabetic(), "")))
    };
    texts.filter(is_new).filter_map(|what| Some((kind(what)?, what))).collect()
}

/// An event merged from several reports, together with the shards that each node reported as
/// affected.
struct Merged<'e> {
    first: &'e Event,
    reports: BTreeMap<Option<u64>, BTreeSet<u16>>,
}

impl Merged<'_> {
    /// Returns whether `event` reports the same occurrence as the events already merged into
    /// `self`.
    fn includes(&self, node: Option<u64>, event: &Event) -> bool {
        let is_new =
            |shards: &BTreeSet<u16>| !shards.is_empty() && shards.is_disjoint(&event.shards);
        self.first.text == event.text && self.reports.get(&node).is_none_or(is_new)
    }
}

/// Merges the events of several nodes and returns them as JSON, newest first. `most` is the maximum
/// number of events to return.
pub fn merge<'e>(events: impl Iterator<Item = (Option<u64>, &'e Event)>, most: usize) -> Value {
    let mut events: Vec<_> = events.collect();
    events.sort_by_key(|(_, event)| event.time);
    let mut merged: Vec<Merged<'_>> = Vec::new();
    for (node, event) in events {
        let recent = merged.partition_point(|it| event.time - it.first.time > SAME_WITHIN);
        match merged[recent..].iter_mut().rfind(|it| it.includes(node, event)) {
            Some(same) => same.reports.entry(node).or_default().extend(&event.shards),
            None => {
                merged.push(Merged { first: event, reports: [(node, event.shards.clone())].into() })
            }
        }
    }
    let row = |Merged { first, reports }: &Merged<'_>| {
        let mut row = json!({
            "time": first.time,
            "tone": first.tone,
            "text": first.text,
            "seen_by": reports.keys().flatten().collect::<Vec<_>>(),
        });
        let shards: BTreeSet<_> = reports.values().flatten().collect();
        if !shards.is_empty() {
            row["shards"] = json!(shards);
        }
        row
    };
    merged.iter().rev().take(most).map(row).collect()
}

#[cfg(test)]
mod tests {
    use aryavarth_node::status::{ClusterCondition, HealthProblem};

    use super::*;

    fn texts(found: &DetectedEvents) -> Vec<&str> {
        found.events.iter().map(|event| event.text.as_str()).collect()
    }

    #[test]
    fn a_full_disk_is_reported_when_it_begins_and_when_it_ends() {
        let mut watch = Watch::default();
        let mut found = DetectedEvents { time: 0, events: Vec::new() };
        let full = || Some(HealthIssue::DiskFull(String::new()));
        for trouble in [None, full(), full(), None, None] {
            watch.record_health_change("node 2", trouble, &mut found);
        }
        assert_eq!(texts(&found), ["node 2: disk full", "node 2: accepts writes again"]);
    }

    #[test]
    fn only_changes_of_leaders_and_problems_are_events() {
        let mut watch = Watch::default();
        let mut found = DetectedEvents { time: 0, events: Vec::new() };
        let slow = |millis| format!("node 1 (a:1): disk slow, a sync takes {millis} ms");
        for (leader, millis) in [(Some(1), None), (None, Some(300)), (Some(2), Some(450))] {
            let problems = millis.map(|millis| HealthProblem { what: slow(millis), action: None });
            let problems = problems.into_iter().collect();
            let view = ClusterView {
                leaders: leader.map(|node| (ShardId(5), NodeId(node))).into_iter().collect(),
                summary: HealthSummary {
                    state: ClusterCondition::Ok,
                    problems,
                    ..HealthSummary::default()
                },
                ..ClusterView::default()
            };
            watch.record_view_changes(Arc::new(view), &mut found);
        }
        assert_eq!(texts(&found), [slow(300).as_str(), "node 2 elected leader of"]);
        assert_eq!(found.events[1].shards, BTreeSet::from([5]));
    }

    #[test]
    fn reports_of_several_nodes_are_one_event_and_a_repetition_is_another() {
        let event = |node, time, text: &str, shards: &[u16]| {
            let tone = INFO.to_owned();
            let shards = shards.iter().copied().collect();
            (Some(node), Event { time, tone, text: text.to_owned(), shards })
        };
        let events = [
            event(1, 1000, "away", &[]),
            event(2, 1500, "away", &[]),
            event(1, 2000, "leads", &[1]),
            event(1, 3000, "leads", &[2]),
            event(2, 3500, "leads", &[1, 2]),
            event(1, 5000, "away", &[]),
            event(2, 60_000, "away", &[]),
        ];
        let merged = merge(events.iter().map(|(node, event)| (*node, event)), 10);
        let short = |it: &Value| json!([it["time"], it["shards"], it["seen_by"]]);
        assert_eq!(
            merged.as_array().unwrap().iter().map(short).collect::<Value>(),
            json!([
                [60_000, null, [2]],
                [5000, null, [1]],
                [2000, [1, 2], [1, 2]],
                [1000, null, [1, 2]]
            ])
        );
    }
}
