//! `/api/cluster`, which returns the output of `CLUSTER STATUS`, or `null` on a standalone server.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_node::ClusterHandle;
use axum::extract::State;
use serde_json::Value;
use tokio::sync::Mutex;

use super::Console;
use super::json::{ApiError, ApiResult, Json};
use crate::replicated_status;

/// How long the cluster status is cached, so that browsers cannot overload the meta group's leader,
/// which produces it.
const CACHE_TTL: Duration = Duration::from_secs(1);

type Status = Result<Value, String>;

/// The most recent cluster status, with the monotonic time at which it was fetched.
#[derive(Default)]
pub struct ClusterStatusCache(Arc<Mutex<Option<(Duration, Status)>>>);

pub async fn get_cluster_status(State(console): State<Arc<Console>>) -> ApiResult {
    let server = console.server()?;
    let mut cached = Arc::clone(&console.cluster_status.0).lock_owned().await;
    let refresh = move || {
        cached.take_if(|(time, _)| clock::monotonic_now() >= *time + CACHE_TTL);
        let ask = || {
            let status = status(server.cluster.as_deref());
            (clock::monotonic_now(), status)
        };
        cached.get_or_insert_with(ask).1.clone()
    };
    let status = tokio::task::spawn_blocking(refresh).await.map_err(ApiError::unavailable)?;
    status.map(Json).map_err(ApiError::unavailable)
}

/// Fetches the cluster status. This can block while waiting for another node.
fn status(cluster: Option<&ClusterHandle>) -> Status {
    let Some(cluster) = cluster else { return Ok(Value::Null) };
    let node = cluster.node.get().ok_or("The node is starting.")?;
    let status = node.status().map_err(|error| error.to_string())?;
    replicated_status::cluster_status(&status).map_err(|error| error.to_string())
}
