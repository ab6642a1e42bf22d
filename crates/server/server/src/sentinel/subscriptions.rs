//! The channels and patterns to which a client of the Sentinel port has subscribed.

use aryavarth_resp::{Args, Reply};
use aryavarth_types::glob::Pattern;

use super::events::{Channel, Event};
use super::session::SentinelResult;

/// Maximum subscriptions per connection. Redis Sentinel has about 40 channels, the longest with a
/// 37-byte name.
const MAX_SUBSCRIPTIONS: usize = 64;
const MAX_NAME_LENGTH: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionKind {
    Name,
    Pattern,
}

#[derive(Debug)]
struct Subscription {
    by: SubscriptionKind,
    name: Box<[u8]>,
    /// The matching channels, precomputed so that no pattern is evaluated during a failover.
    channels: Vec<Channel>,
}

#[derive(Debug, Default)]
pub struct Subscriptions(Vec<Subscription>);

impl Subscriptions {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Handles `SUBSCRIBE` and `PSUBSCRIBE`. Either all names are added or none are.
    pub fn subscribe(
        &mut self,
        by: SubscriptionKind,
        names: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> SentinelResult {
        let new = names.iter().filter(|name| !self.has(by, name)).count();
        if self.0.len() + new > MAX_SUBSCRIPTIONS
            || names.iter().any(|name| name.len() > MAX_NAME_LENGTH)
        {
            return Err(format!(
                "ERR The Sentinel port allows {MAX_SUBSCRIPTIONS} subscriptions for each \
                 connection, of {MAX_NAME_LENGTH} bytes each"
            ));
        }
        for name in names.iter() {
            if !self.has(by, name) {
                let pattern = (by == SubscriptionKind::Pattern).then(|| Pattern::new(name));
                let matches = |channel: &Channel| match &pattern {
                    Some(pattern) => pattern.matches(channel.name().as_bytes()),
                    None => channel.name().as_bytes() == name,
                };
                let channels = Channel::ALL.into_iter().filter(matches).collect();
                self.0.push(Subscription { by, name: name.into(), channels });
            }
            let word = if by == SubscriptionKind::Name { "subscribe" } else { "psubscribe" };
            self.confirm(word, Some(name), reply);
        }
        Ok(())
    }

    /// Handles `UNSUBSCRIBE` and `PUNSUBSCRIBE`. Without names, removes all subscriptions of that
    /// kind.
    pub fn unsubscribe(&mut self, kind: SubscriptionKind, names: Args<'_>, reply: &mut Reply<'_>) {
        let word = if kind == SubscriptionKind::Name { "unsubscribe" } else { "punsubscribe" };
        let names: Vec<Box<[u8]>> = match names.is_empty() {
            true => self.0.iter().filter(|it| it.by == kind).map(|it| it.name.clone()).collect(),
            false => names.iter().map(Box::from).collect(),
        };
        if names.is_empty() {
            self.confirm(word, None, reply);
        }
        for name in names {
            self.0.retain(|it| (it.by, &it.name) != (kind, &name));
            self.confirm(word, Some(&name), reply);
        }
    }

    /// Writes the event once for each subscription that matches it.
    pub fn deliver(&self, event: &Event, reply: &mut Reply<'_>) {
        for subscription in self.0.iter().filter(|it| it.channels.contains(&event.channel)) {
            match subscription.by {
                SubscriptionKind::Name => {
                    reply.push_header(3);
                    reply.bulk(b"message");
                }
                SubscriptionKind::Pattern => {
                    reply.push_header(4);
                    reply.bulk(b"pmessage");
                    reply.bulk(&subscription.name);
                }
            }
            reply.bulk(event.channel.name().as_bytes());
            reply.bulk(event.message.as_bytes());
        }
    }

    fn has(&self, by: SubscriptionKind, name: &[u8]) -> bool {
        self.0.iter().any(|it| it.by == by && *it.name == *name)
    }

    fn confirm(&self, word: &str, name: Option<&[u8]>, reply: &mut Reply<'_>) {
        reply.push_header(3);
        reply.bulk(word.as_bytes());
        reply.bulk_or_null(name);
        reply.unsigned_integer(self.0.len());
    }
}
