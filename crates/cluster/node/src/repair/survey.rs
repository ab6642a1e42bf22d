//! Coordinates a repair session across several nodes. A node whose request fails is dropped from
//! the rest of the session.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::WriteBatch;
use aryavarth_topology::NodeId;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::messages::RepairRequest;
use super::sessions::{ScanListingScope, ScanResults, SessionId};
use crate::repair::service::RepairService;

/// Upper limit on the pause after each scan step. Below this limit, the pause is as long as the
/// step took.
const MAX_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct ReplicaSurvey {
    service: Arc<RepairService>,
    id: SessionId,
    asked: BTreeSet<NodeId>,
    answering: BTreeSet<NodeId>,
}

impl ReplicaSurvey {
    pub(super) async fn begin(
        service: &Arc<RepairService>,
        mut nodes: BTreeSet<NodeId>,
        request: impl FnOnce(SessionId) -> RepairRequest,
    ) -> ReplicaSurvey {
        nodes.retain(|node| service.knowledge.is_likely_reachable(*node));
        let id = SessionId(service.context.options.data_dir.random_nonzero());
        let mut survey = ReplicaSurvey {
            service: Arc::clone(service),
            id,
            asked: nodes.clone(),
            answering: nodes,
        };
        survey.ask::<()>(&request(id)).await;
        survey
    }

    pub(super) fn id(&self) -> SessionId {
        self.id
    }

    pub(super) fn responding_nodes(&self) -> &BTreeSet<NodeId> {
        &self.answering
    }

    pub(super) async fn run_pass(
        &mut self,
        pass: ScanListingScope,
    ) -> Vec<(ScanResults, WriteBatch)> {
        let step = RepairRequest::Step(self.id, pass.clone());
        while !self.service.lifetime.is_stopping() {
            let begun = Instant::now();
            if self.ask::<bool>(&step).await.iter().all(|(is_complete, _)| *is_complete) {
                break;
            }
            tokio::time::sleep(begun.elapsed().min(MAX_PAUSE)).await;
        }
        self.ask(&RepairRequest::Findings(self.id, pass)).await
    }

    pub(super) async fn end(mut self) {
        self.answering = std::mem::take(&mut self.asked);
        self.ask::<()>(&RepairRequest::End(self.id)).await;
    }

    async fn ask<T: DeserializeOwned + Send + 'static>(
        &mut self,
        request: &RepairRequest,
    ) -> Vec<(T, WriteBatch)> {
        let nodes = std::mem::take(&mut self.answering);
        let no_keys = WriteBatch::new();
        let asked: Vec<_> = nodes
            .iter()
            .map(|node| request.exchange::<T>(&self.service, *node, &no_keys))
            .collect();
        let results = join_all(asked).await;
        let mut answers = Vec::new();
        for (node, result) in nodes.into_iter().zip(results) {
            match result {
                Ok(answer) => {
                    self.answering.insert(node);
                    answers.push(answer);
                }
                Err(error) => tracing::debug!(%node, %error, "records of a replica not read"),
            }
        }
        answers
    }
}
