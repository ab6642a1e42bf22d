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

use super::messages::Request;
use super::sessions::{Findings, Pass, SessionId};
use crate::repair::service::RepairService;

/// Upper limit on the pause after each scan step. Below this limit, the pause is as long as the
/// step took.
const MAX_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Survey {
    service: Arc<RepairService>,
    id: SessionId,
    asked: BTreeSet<NodeId>,
    answering: BTreeSet<NodeId>,
}

impl Survey {
    pub(super) async fn begin(
        service: &Arc<RepairService>,
        mut nodes: BTreeSet<NodeId>,
        request: impl FnOnce(SessionId) -> Request,
    ) -> Survey {
        nodes.retain(|node| service.knowledge.may_answer(*node));
        let id = SessionId(service.context.options.data_dir.draw());
        let mut survey =
            Survey { service: Arc::clone(service), id, asked: nodes.clone(), answering: nodes };
        survey.ask::<()>(&request(id)).await;
        survey
    }

    pub(super) fn id(&self) -> SessionId {
        self.id
    }

    pub(super) fn answering(&self) -> &BTreeSet<NodeId> {
        &self.answering
    }

    pub(super) async fn pass(&mut self, pass: Pass) -> Vec<(Findings, WriteBatch)> {
        let step = Request::Step(self.id, pass.clone());
        while !self.service.lifetime.is_stopping() {
            let begun = Instant::now();
            if self.ask::<bool>(&step).await.iter().all(|(is_complete, _)| *is_complete) {
                break;
            }
            tokio::time::sleep(begun.elapsed().min(MAX_PAUSE)).await;
        }
        self.ask(&Request::Findings(self.id, pass)).await
    }

    pub(super) async fn end(mut self) {
        self.answering = std::mem::take(&mut self.asked);
        self.ask::<()>(&Request::End(self.id)).await;
    }

    async fn ask<T: DeserializeOwned + Send + 'static>(
        &mut self,
        request: &Request,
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
