//! The client that performs the final checks. It retries each request against the shard's leader
//! until it gets an answer.

use std::time::Duration;

use aryavarth_replication::ShardId;
use aryavarth_testkit::Reply;
use aryavarth_testkit::linearizability::{ObservedReply, Request};
use tokio::time::{Instant, timeout};

use super::client_protocol::{
    Command, Connection, RequestFailure, RequestStyle, Response, TestRegister,
    classify_missing_reply, wrap_in_transaction,
};
use super::clients::EXPIRING_KEYS_PER_SHARD;
use super::cluster::{Cluster, TICK};
use super::expiry::{Deadline, TimeToLive};
use super::history::{History, begin_call, complete_call};

/// The client ID under which the requests of the final checks appear in the history.
const JUDGE: u64 = u64::MAX;
const SUBJECTS: u8 = 8;

pub struct FinalCheckClient<'a> {
    pub cluster: &'a Cluster,
    pub history: &'a History,
}

impl FinalCheckClient<'_> {
    fn connect_to_leader(&self, shard: ShardId) -> Option<Connection> {
        let carrier = self.cluster.owning_shard(shard);
        // Also try the shards that the topology does not list yet. A new shard starts serving
        // before it is listed. If the response to the split request is lost, the topology stays
        // stale until that request times out.
        let mut candidates = (carrier.0..=shard.0).rev().map(ShardId);
        let leader = candidates.find_map(|candidate| {
            self.cluster.machines.values().find(|machine| machine.leads_any_shard(&[candidate]))
        })?;
        Some(Connection::new(&leader.process()?.running.server))
    }

    /// Sends a request to the shard's current leader, retrying until it is answered or the time
    /// allowed for elections runs out.
    pub async fn request_with_retries(
        &self,
        shard: ShardId,
        subject: &TestRegister,
        request: Request,
        words: RequestStyle,
    ) -> Result<Response, String> {
        self.request_with_retries_within(
            self.cluster.election_time_limit(),
            shard,
            subject,
            request,
            words,
        )
        .await
    }

    pub async fn request_with_retries_within(
        &self,
        within: Duration,
        shard: ShardId,
        subject: &TestRegister,
        request: Request,
        words: RequestStyle,
    ) -> Result<Response, String> {
        let deadline = Instant::now() + within;
        while Instant::now() < deadline {
            let call = begin_call(JUDGE, &subject.name, request, self.cluster.trace.now());
            if let Some(mut connection) = self.connect_to_leader(shard) {
                let asking = connection.request(subject, request, words);
                let answer = timeout(deadline - Instant::now(), asking).await;
                match answer.unwrap_or(Err(classify_missing_reply(request))) {
                    Ok(reported) => {
                        let call = complete_call(call, reported.answer, self.cluster.trace.now());
                        match words {
                            RequestStyle::Until(_) => {
                                self.history.add_with_deadline(call, reported.deadline)?
                            }
                            _ => self.history.add(call),
                        }
                        return Ok(reported);
                    }
                    Err(RequestFailure::Unknown) => self.history.add(call),
                    Err(RequestFailure::Wrong(why)) => {
                        return Err(format!("a wrong answer: {why}"));
                    }
                    Err(RequestFailure::Elsewhere(_) | RequestFailure::NotNow) => {}
                }
            }
            self.cluster.sleep(TICK).await?;
        }
        Err(format!("shard {shard} is unavailable for {within:?}"))
    }

    /// Runs `reads` in a single transaction on the shard's leader and returns their replies.
    pub async fn read_in_transaction(
        &self,
        shard: ShardId,
        reads: Vec<Command>,
    ) -> Result<Vec<Reply>, String> {
        let commands = wrap_in_transaction(reads);
        let deadline = Instant::now() + self.cluster.election_time_limit();
        let mut last = None;
        while Instant::now() < deadline {
            if let Some(mut connection) = self.connect_to_leader(shard) {
                let asking = connection.send_pipeline(Request::Read, &commands);
                match timeout(deadline - Instant::now(), asking).await {
                    Ok(Ok(Reply::Array(replies)))
                        if !replies.iter().any(|reply| matches!(reply, Reply::Error(_))) =>
                    {
                        return Ok(replies);
                    }
                    answer => last = Some(answer),
                }
            }
            self.cluster.sleep(TICK).await?;
        }
        Err(format!("collections of shard {shard} are unavailable, without any fault: {last:?}"))
    }

    /// Checks that a shard is available by writing one key and then reading every key.
    pub async fn check_shard_available(&self, shard: ShardId) -> Result<(), String> {
        let subject = |number| {
            TestRegister::new(self.cluster.environment.sharding.max_shards(), shard, number)
        };
        self.request_with_retries(shard, &subject(0), Request::Add(1), RequestStyle::Plain).await?;
        for number in 0..SUBJECTS {
            self.request_with_retries(shard, &subject(number), Request::Read, RequestStyle::Plain)
                .await?;
        }
        Ok(())
    }

    /// Returns a value that has a deadline but has not expired yet, if any shard still serves one.
    pub async fn find_unexpired_value(&self) -> Result<Option<(u64, Option<Deadline>)>, String> {
        for &shard in &self.cluster.shards {
            for number in 0..EXPIRING_KEYS_PER_SHARD {
                let subject = TestRegister::for_expiring_key(
                    self.cluster.environment.sharding.max_shards(),
                    shard,
                    number,
                );
                let words = RequestStyle::Until(TimeToLive::Forever);
                let reported =
                    self.request_with_retries(shard, &subject, Request::Read, words).await?;
                if let ObservedReply::Value(Some(value)) = reported.answer
                    && reported.deadline != Some(Deadline::Never)
                {
                    return Ok(Some((value, reported.deadline)));
                }
            }
        }
        Ok(None)
    }
}
