//! `/api/history` and `/api/events`, which report the metrics and events of all nodes.
//!
//! This node caches every other node's time series and fetches only new data, and only while a
//! browser is polling. The cached series of an unreachable node is retained.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_node::{ClusterHandle, Member, NodeError, tasks};
use aryavarth_replication::Timeout;
use aryavarth_topology::{NodeId, Reachability};
use axum::extract::State;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::history::COLUMNS;
use super::json::{ApiError, ApiResult, Json};
use super::series::{MAX_EVENTS, TimeSeries};
use super::{Console, events};

/// How long other nodes' series are cached. These routes need no login, so browsers must not be
/// able to overload other nodes through them.
const CACHE_TTL: Duration = Duration::from_secs(2);
const TIMEOUT: Timeout = Timeout::from_secs(3);
/// The time span covered by `/api/history`, in seconds.
const HOUR: u64 = 3600;
const MINUTE: u64 = 60;

#[derive(Default)]
pub struct PeerTimeSeriesCache(Arc<Mutex<Copies>>);

#[derive(Default)]
struct Copies {
    /// The monotonic time until which the cached series need no refresh.
    fresh_until: Duration,
    myself: Option<NodeId>,
    nodes: BTreeMap<NodeId, PeerSeries>,
}

#[derive(Default)]
struct PeerSeries {
    series: TimeSeries,
    /// The reason why this peer's time series is out of date, or `None` if it is current.
    problem: Option<&'static str>,
}

/// One node's data for rendering a response. `id` is `None` on a standalone server.
struct Source<'s> {
    id: Option<u64>,
    problem: Option<&'static str>,
    series: &'s TimeSeries,
}

pub async fn get_last_hour_metrics(State(console): State<Arc<Console>>) -> ApiResult {
    history(&console, HOUR).await
}

pub async fn get_last_minute_metrics(State(console): State<Arc<Console>>) -> ApiResult {
    history(&console, MINUTE).await
}

async fn history(console: &Console, span: u64) -> ApiResult {
    let since = clock::wall_clock_now().as_secs().saturating_sub(span);
    let node = |it: &Source<'_>| {
        let points = it.series.points_since(since);
        json!({ "id": it.id, "problem": it.problem, "points": points })
    };
    let all = |nodes: &[Source<'_>]| {
        let nodes: Value = nodes.iter().map(node).collect();
        json!({ "columns": &COLUMNS[..], "nodes": nodes })
    };
    answer(console, all).await
}

pub async fn get_events(State(console): State<Arc<Console>>) -> ApiResult {
    let all = |nodes: &[Source<'_>]| {
        let events = nodes.iter().flat_map(|it| it.series.events.iter().map(|one| (it.id, one)));
        let node = |it: &Source<'_>| json!({ "id": it.id, "problem": it.problem });
        json!({
            "events": events::merge(events, MAX_EVENTS),
            "nodes": nodes.iter().map(node).collect::<Value>(),
        })
    };
    answer(&console, all).await
}

/// Refreshes the other nodes' series if they are stale, and passes all nodes to `render`, with this
/// node first.
async fn answer(console: &Console, render: impl FnOnce(&[Source<'_>]) -> Value) -> ApiResult {
    let cluster = console.server()?.cluster.clone();
    let mut copies = Arc::clone(&console.others.0).lock_owned().await;
    if let Some(cluster) = cluster.filter(|_| clock::monotonic_now() >= copies.fresh_until) {
        // Refresh in a separate task that owns the lock, so that a browser cannot trigger
        // overlapping refreshes by disconnecting.
        let runtime = cluster.runtime.clone();
        let refresh = async move {
            copies.refresh(&cluster).await;
            copies
        };
        copies = tasks::spawn_on(&runtime, refresh).await.map_err(ApiError::unavailable)?;
    }
    let history = console.history.lock();
    let own = Source { id: copies.myself.map(|it| it.0), problem: None, series: &history.series };
    let others = copies.nodes.iter();
    let others =
        others.map(|(id, it)| Source { id: Some(id.0), problem: it.problem, series: &it.series });
    Ok(Json(render(&std::iter::once(own).chain(others).collect::<Vec<_>>())))
}

impl Copies {
    async fn refresh(&mut self, cluster: &ClusterHandle) {
        let view = cluster.views.latest_view();
        let (Some(member), Some(topology)) = (cluster.member(), &view.topology) else { return };
        self.myself = Some(member.id());
        self.nodes.retain(|id, _| topology.node(*id).is_some());
        for node in topology.nodes().filter(|node| node.id != member.id()) {
            self.nodes.entry(node.id).or_default();
        }
        let asked = self.nodes.iter_mut().map(|(id, other)| {
            let is_reachable = view.nodes.get(id).is_none_or(|it| *it == Reachability::Reachable);
            other.refresh(member, *id, is_reachable)
        });
        join_all(asked.collect::<Vec<_>>()).await;
        self.fresh_until = clock::monotonic_now() + CACHE_TTL;
    }
}

impl PeerSeries {
    async fn refresh(&mut self, member: &Member, node: NodeId, is_reachable: bool) {
        if !is_reachable {
            self.problem = Some("is unreachable");
            return;
        }
        // Cap the start time at the present, because the other node's clock may have been ahead.
        let since = self.series.latest_timestamp().min(clock::wall_clock_now().as_secs());
        self.problem = match member.fetch_measurements(node, since, TIMEOUT).await {
            Ok(Some(encoded)) => self.series.extend(&encoded).err().map(|_| "runs another release"),
            Ok(None) => Some("records nothing: it is starting, or has no admin endpoint"),
            Err(NodeError::Refused(_)) => Some("runs another release"),
            Err(_) => Some("does not answer"),
        };
    }
}
