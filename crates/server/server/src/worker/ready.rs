//! Decides the order in which a worker serves its ready connections.
//!
//! ```text
//!  left over from the previous round   a b c d e f g h …
//!  newly ready                         x y
//!  order in which they are served      x a b c d y e f g h …
//! ```
//!
//! When many connections are ready, a round serves only some of them. Every fifth slot goes to a
//! newly ready connection, so that it does not have to wait for a backlog of a thousand others.
//!
//! That does not help a client whose request arrives together with those of a thousand new clients.
//! Connections whose recent turns were short therefore have a separate queue, and each round serves
//! both queues.

use std::time::Duration;

use super::STEP;

/// For every newly ready connection, the worker also serves this many connections that are still
/// waiting from earlier iterations of the event loop.
const LEFT_FOR_EACH_NEW: usize = 4;

/// Selects which ready queue a connection goes into, based on how expensive it is to serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SchedulingClass {
    /// The connection has recently been quick to serve.
    Light,
    /// The connection has recently been slow to serve, has not been served yet, or has a lot of
    /// output to send.
    Heavy,
}

/// Tracks how long it has recently taken to serve a connection.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecentServiceTimes {
    /// Number of further slow turns after which the connection is classified as heavy.
    credit: u8,
}

impl RecentServiceTimes {
    /// How many times in a row a usually fast connection must be slow to serve before it is
    /// classified as heavy. Once is not enough, because the thread may have been preempted.
    const MAX_CREDIT: u8 = 2;

    pub fn add(&mut self, service_time: Duration) {
        self.credit = if service_time < STEP {
            (self.credit + 1).min(RecentServiceTimes::MAX_CREDIT)
        } else {
            self.credit.saturating_sub(1)
        };
    }

    pub fn scheduling_class(self) -> SchedulingClass {
        if self.credit > 0 { SchedulingClass::Light } else { SchedulingClass::Heavy }
    }
}

#[derive(Debug, Default)]
pub(super) struct ReadyConnections {
    light: ReadyQueue,
    heavy: ReadyQueue,
}

impl ReadyConnections {
    pub fn is_empty(&self) -> bool {
        self.light.is_empty() && self.heavy.is_empty()
    }

    pub fn queue(&mut self, class: SchedulingClass) -> &mut ReadyQueue {
        match class {
            SchedulingClass::Light => &mut self.light,
            SchedulingClass::Heavy => &mut self.heavy,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct ReadyQueue {
    tokens: Vec<usize>,
    /// Number of tokens at the front of the queue that are left over from an earlier round.
    left: usize,
}

impl ReadyQueue {
    fn is_empty(&self) -> bool {
        self.tokens.is_empty()
    }

    /// Adds a connection that is ready now.
    pub fn push(&mut self, token: usize) {
        self.tokens.push(token);
    }

    /// Takes all connections in the order in which to serve them.
    pub fn take_all(&mut self) -> Vec<usize> {
        let mut tokens = std::mem::take(&mut self.tokens);
        let left = std::mem::take(&mut self.left);
        if left > 0 && left < tokens.len() {
            let new = tokens.split_off(left);
            let mut ordered = Vec::with_capacity(left + new.len());
            let mut left = tokens.chunks(LEFT_FOR_EACH_NEW);
            for token in new {
                ordered.push(token);
                ordered.extend(left.next().unwrap_or_default());
            }
            left.for_each(|chunk| ordered.extend(chunk));
            return ordered;
        }
        tokens
    }

    /// Requeues the connections that were not served in this event loop iteration, ahead of the
    /// ones that were partly served.
    pub fn requeue_unserved(&mut self, unserved_tokens: Vec<usize>) {
        let served = std::mem::replace(&mut self.tokens, unserved_tokens);
        self.tokens.extend(served);
        self.left = self.tokens.len();
    }

    /// Reuses the allocation of a vector that was [taken](ReadyQueue::take_all) from this queue.
    pub fn recycle_buffer(&mut self, mut buffer: Vec<usize>) {
        if self.tokens.is_empty() {
            buffer.clear();
            self.tokens = buffer;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_stays_light_until_it_has_consecutive_long_turns() {
        let mut turns = RecentServiceTimes::default();
        assert_eq!(turns.scheduling_class(), SchedulingClass::Heavy);
        let weights =
            [STEP / 9, STEP / 9, STEP / 9, STEP, STEP / 9, STEP, STEP, STEP].map(|turn| {
                turns.add(turn);
                turns.scheduling_class()
            });
        assert_eq!(weights[..6], [SchedulingClass::Light; 6]);
        assert_eq!(weights[6..], [SchedulingClass::Heavy; 2]);
    }

    #[test]
    fn new_connections_are_served_between_those_that_were_left() {
        let mut ready = ReadyQueue::default();
        (0..20).for_each(|token| ready.push(token));
        let mut first = ready.take_all();
        assert_eq!(first, Vec::from_iter(0..20));
        // Connection 1 has more requests than the worker evaluates at once.
        ready.push(1);
        ready.requeue_unserved(first.split_off(8));
        [100, 101].into_iter().for_each(|token| ready.push(token));
        let second = ready.take_all();
        assert_eq!(second, [100, 8, 9, 10, 11, 101, 12, 13, 14, 15, 16, 17, 18, 19, 1]);
        assert!(ready.is_empty());
        // Once the leftover connections run out, the remaining newly ready ones are served
        // consecutively.
        ready.requeue_unserved(vec![1, 2, 3, 4, 5]);
        (10..14).for_each(|token| ready.push(token));
        assert_eq!(ready.take_all(), [10, 1, 2, 3, 4, 11, 5, 12, 13]);
    }
}
