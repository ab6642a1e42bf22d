//! How far each replica is, and the clients that wait for replicas.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::clients::Client;
use aryavarth_types::rdb::Format;
use aryavarth_write_path::BatchId;

use super::{Feed, History, MAX_LAG};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// It has no place in the feed yet.
    Admitted,
    /// It receives a snapshot, or stored changes.
    Snapshot,
    /// It has a snapshot of unknown length, and gets nothing more before it acknowledges that.
    Loading,
    /// It receives the stream.
    Online,
    /// Its connection must be closed, for this reason.
    Dropped(&'static str),
}

impl Phase {
    pub(super) fn is_connected(self) -> bool {
        !matches!(self, Phase::Dropped(_))
    }

    pub(super) fn needs_backlog(self) -> bool {
        matches!(self, Phase::Snapshot | Phase::Loading | Phase::Online)
    }
}

/// A replica.
#[derive(Clone)]
pub(crate) struct Progress {
    pub client: Arc<Client>,
    /// The host that it has announced instead of the address of its connection.
    pub host: Option<Box<str>>,
    /// The port on which it listens; 0 if it has announced none.
    pub port: u16,
    /// See [`Announced::format`](aryavarth_connections::session::Announced::format).
    pub(super) format: Option<Format>,
    pub phase: Phase,
    /// Whether it must send `REPLCONF ACK` within `repl-timeout`.
    pub acknowledges: bool,
    /// The offset up to which its thread has taken the stream.
    pub(super) sent: u64,
    /// The offset that it has acknowledged last, and when, by the monotonic clock.
    pub(super) acknowledged: Option<(u64, Duration)>,
}

impl Progress {
    pub fn new(client: Arc<Client>, port: u16, format: Option<Format>) -> Progress {
        Progress {
            client,
            host: None,
            port,
            format,
            phase: Phase::Admitted,
            acknowledges: true,
            sent: 0,
            acknowledged: None,
        }
    }

    /// The offset that it has acknowledged.
    pub fn offset(&self) -> u64 {
        self.acknowledged.map_or(0, |(offset, _)| offset)
    }

    /// Time since its last acknowledgement, if there was one.
    pub fn silence(&self) -> Option<Duration> {
        self.acknowledged.map(|(_, at)| clock::monotonic().saturating_sub(at))
    }

    fn has(&self, offset: u64) -> bool {
        self.phase == Phase::Online && self.acknowledged.is_some_and(|(has, _)| has >= offset)
    }
}

/// A client in `WAIT`.
pub(crate) struct Wait {
    pub client: Arc<Client>,
    /// Its earlier writes are in the feed once these batches have completed.
    pub written: Vec<BatchId>,
    /// The offset after them, once it is known.
    pub offset: Option<u64>,
    /// Number of replicas to wait for.
    pub wanted: usize,
    /// The deadline, by the monotonic clock.
    pub until: Option<Duration>,
}

/// What [`Feed::check`] has found.
pub(crate) struct Checked {
    /// The clients of replicas that were dropped, with the reasons.
    pub dropped: Vec<(Arc<Client>, &'static str)>,
    /// Number of bytes that are kept for slow replicas, beyond the size of the backlog.
    pub excess: usize,
    pub has_replicas: bool,
}

impl History {
    pub(super) fn count_timely(&self) -> usize {
        // As in Redis, the lag is counted in whole seconds.
        let most = self.settings.max_lag.as_secs();
        let is_timely = |it: &&Progress| it.silence().is_some_and(|lag| lag.as_secs() <= most);
        self.replicas.iter().filter(|it| it.phase == Phase::Online).filter(is_timely).count()
    }
}

impl Feed {
    /// The offset after the last committed change.
    pub fn changed_until(&self) -> u64 {
        self.history.lock().changed_until
    }

    /// Number of replicas that have acknowledged `offset`.
    pub fn count_having(&self, offset: u64) -> usize {
        let history = self.history.lock();
        history.replicas.iter().filter(|replica| replica.has(offset.max(history.joined_at))).count()
    }

    /// The replicas that acknowledge what they get, and have not acknowledged `offset`.
    pub fn lacking(&self, offset: u64) -> Vec<Progress> {
        let history = self.history.lock();
        let lacks = |it: &&Progress| it.phase.is_connected() && it.acknowledges && !it.has(offset);
        history.replicas.iter().filter(lacks).cloned().collect()
    }

    pub fn add_wait(&self, wait: Wait) {
        let mut history = self.history.lock();
        history.waits.push(wait);
        history.has_news = true;
        self.acknowledged.notify_all();
    }

    /// Waits at most for `timeout` until a `WAIT` may be over. Returns the new ones.
    pub fn await_news(&self, timeout: Duration) -> Vec<Wait> {
        let mut history = self.history.lock();
        self.acknowledged.wait_while_for(&mut history, |history| !history.has_news, timeout);
        history.has_news = false;
        std::mem::take(&mut history.waits)
    }

    /// Drops silent replicas, and switches the feed off if it had none for long. Called several times a
    /// second. Replicas may lag by half of `clients_memory` at most.
    pub fn check(&self, clients_memory: usize) -> Checked {
        let mut history = self.history.lock();
        history.max_lag = MAX_LAG.min(clients_memory as u64 / 2);
        history.trim();
        let settings = history.settings;
        let mut dropped = Vec::new();
        for replica in &mut history.replicas {
            let silence = match replica.phase {
                // It sends empty lines while it loads.
                Phase::Loading => Some(replica.client.idle()),
                Phase::Online if replica.acknowledges => replica.silence(),
                _ => None,
            };
            if silence.is_some_and(|silence| silence > settings.timeout) {
                replica.phase = Phase::Dropped("it is silent for longer than repl-timeout");
            }
            if let Phase::Dropped(why) = replica.phase {
                dropped.push((Arc::clone(&replica.client), why));
            }
        }
        self.timely.store(history.count_timely(), Ordering::Relaxed);
        let has_replicas = !history.replicas.is_empty();
        let alone_for = clock::monotonic().saturating_sub(history.last_followed);
        let is_unused = !settings.backlog_time.is_zero() && alone_for > settings.backlog_time;
        if is_unused && !has_replicas && history.tap.is_none() && self.is_on() {
            self.observed.switch_feed(false);
            history.restart("the feed is off");
        }
        let excess = history.backlog.len().saturating_sub(settings.backlog_size) as usize;
        let excess = excess + history.stored.as_ref().map_or(0, |it| it.messages.len());
        Checked { dropped, excess, has_replicas }
    }
}
