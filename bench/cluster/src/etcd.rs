//! An etcd client that issues puts and linearizable gets over dedicated or shared gRPC channels.
//!
//! Clients start at different endpoints and move to the next one when a call fails. It is unknown
//! whether a failed call was executed, so every retried attempt counts as lost.

use std::time::{Duration, Instant};

use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::load::{Client, Request};
use crate::options::Options;
use crate::tally::Tally;

use proto::kv_client::KvClient;
use proto::{PutRequest, RangeRequest};

/// The code that `build.rs` generates from `proto/etcd.proto`.
#[allow(clippy::all, reason = "it is generated")]
mod proto {
    tonic::include_proto!("etcdserverpb");
}

/// Delay before a failed call is retried.
const RETRY_DELAY: Duration = Duration::from_millis(10);

#[derive(Clone)]
pub struct EtcdClient {
    channels: Vec<KvClient<Channel>>,
    current: usize,
    timeout: Duration,
    retry_timeout: Duration,
}

/// The outcome of a successful etcd call.
enum Called {
    Done,
    Missing,
}

impl EtcdClient {
    /// Creates a client with a lazily connected channel to each endpoint.
    pub fn new(options: &Options) -> Result<EtcdClient, String> {
        let channel = |endpoint: &String| {
            let uri = format!("http://{endpoint}");
            let endpoint = Endpoint::from_shared(uri).map_err(|error| error.to_string())?;
            let endpoint = endpoint.connect_timeout(options.timeout()).tcp_nodelay(true);
            Ok(KvClient::new(endpoint.connect_lazy()))
        };
        let channels: Vec<_> =
            options.endpoints.iter().map(channel).collect::<Result<_, String>>()?;
        let timeout = options.timeout();
        let retry_timeout = options.retry_timeout();
        Ok(EtcdClient { channels, current: 0, timeout, retry_timeout })
    }

    /// Returns a client that shares this one's channels and starts at endpoint `number`, modulo the
    /// number of endpoints.
    pub fn beginning_at(&self, number: usize) -> EtcdClient {
        EtcdClient { current: number % self.channels.len(), ..self.clone() }
    }

    async fn call(&mut self, request: &Request) -> Result<Called, Status> {
        let channel = &mut self.channels[self.current];
        let key = request.key.clone().into();
        let call = async {
            match &request.value {
                Some(value) => {
                    channel.put(PutRequest { key, value: value.clone().into() }).await?;
                    Ok(Called::Done)
                }
                None => {
                    let range = RangeRequest { key, ..RangeRequest::default() };
                    let found = channel.range(range).await?.into_inner();
                    Ok(if found.kvs.is_empty() { Called::Missing } else { Called::Done })
                }
            }
        };
        let in_time = tokio::time::timeout(self.timeout, call).await;
        in_time.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")))
    }

    /// Sends a request, retrying temporary failures, and returns whether it eventually succeeded.
    async fn persist(&mut self, request: &Request, tally: &mut Tally) -> bool {
        let begun = Instant::now();
        loop {
            let status = match self.call(request).await {
                Ok(Called::Done) => return true,
                Ok(Called::Missing) => {
                    tally.missing += 1;
                    return true;
                }
                Err(status) => status,
            };
            let passes = matches!(
                status.code(),
                Code::Unavailable
                    | Code::DeadlineExceeded
                    | Code::Cancelled
                    | Code::Unknown
                    | Code::Internal
                    | Code::ResourceExhausted
            );
            if !passes || begun.elapsed() > self.retry_timeout {
                tally.fail(1, format!("{:?}: {}", status.code(), status.message()));
                return false;
            }
            tally.lost += 1;
            self.current = (self.current + 1) % self.channels.len();
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

impl Client for EtcdClient {
    async fn carry_out(&mut self, batch: &[Request], tally: &mut Tally) -> usize {
        let mut done = 0;
        for request in batch {
            done += usize::from(self.persist(request, tally).await);
        }
        done
    }
}
