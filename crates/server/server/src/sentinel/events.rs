//! Translates the differences between two cluster overviews into Sentinel events for subscribers.
//!
//! ```text
//!  +switch-master   NAME OLD-HOST OLD-PORT NEW-HOST NEW-PORT
//!  ±sdown, ±odown   master NAME HOST PORT
//!  ±sdown, +slave   slave HOST:PORT HOST PORT @ NAME MASTER-HOST MASTER-PORT
//!  ±sdown, +sentinel   sentinel ID HOST PORT @ NAME MASTER-HOST MASTER-PORT
//! ```

use aryavarth_settings::MasterName;
use aryavarth_topology::Address;

use super::overview::{ClusterOverview, Health, Instance};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    SwitchMaster,
    SubjectivelyDown,
    SubjectivelyUp,
    ObjectivelyDown,
    ObjectivelyUp,
    NewReplica,
    NewSentinel,
}

impl Channel {
    pub const ALL: [Channel; 7] = [
        Channel::SwitchMaster,
        Channel::SubjectivelyDown,
        Channel::SubjectivelyUp,
        Channel::ObjectivelyDown,
        Channel::ObjectivelyUp,
        Channel::NewReplica,
        Channel::NewSentinel,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Channel::SwitchMaster => "+switch-master",
            Channel::SubjectivelyDown => "+sdown",
            Channel::SubjectivelyUp => "-sdown",
            Channel::ObjectivelyDown => "+odown",
            Channel::ObjectivelyUp => "-odown",
            Channel::NewReplica => "+slave",
            Channel::NewSentinel => "+sentinel",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub channel: Channel,
    pub message: String,
}

/// Tracks the cluster state that subscribers were last told about, in order to publish changes.
#[derive(Debug, Default)]
pub struct EventPublisher {
    overview: ClusterOverview,
    /// The address of the most recent master that was up. This can briefly lag behind the current
    /// leader, because a new leader may be known before it starts responding.
    master: Option<Address>,
    is_master_down: bool,
}

impl EventPublisher {
    /// Records the current cluster overview as announced, and returns the events that describe how
    /// it differs from the previous one.
    pub fn update_and_collect_events(
        &mut self,
        now: &ClusterOverview,
        names: &[MasterName],
    ) -> Vec<Event> {
        let mut events = Vec::new();
        if *now == self.overview {
            return events;
        }
        for name in names {
            self.describe(now, name.as_str(), &mut events);
        }
        self.is_master_down = now.leader().is_none();
        self.master = now.leader().cloned().or(self.master.take());
        self.overview = now.clone();
        events
    }

    fn describe(&self, now: &ClusterOverview, name: &str, events: &mut Vec<Event>) {
        let mut publish = |channel, message| events.push(Event { channel, message });
        let Some(master) = now.leader().or(self.master.as_ref()) else { return };
        let has_switched = self.master.as_ref() != Some(master);
        let of_master = format!("master {name} {}", words(master));
        if has_switched {
            // Announce a master switch only if a previous leader was known. Announcing the first
            // leader that this node learns of would make clients reconnect needlessly.
            if let Some(old) = &self.master {
                publish(Channel::SwitchMaster, format!("{name} {} {}", words(old), words(master)));
            }
        } else if now.leader().is_none() && !self.is_master_down {
            publish(Channel::SubjectivelyDown, of_master.clone());
            publish(Channel::ObjectivelyDown, of_master);
        } else if now.leader().is_some() && self.is_master_down {
            publish(Channel::SubjectivelyUp, of_master.clone());
            publish(Channel::ObjectivelyUp, of_master);
        }
        let suffix = format!("@ {name} {}", words(master));
        // After a failover, announce all replicas as new, because the node-redis client only looks
        // up the leader again when it receives such an event.
        let replicas_before = if has_switched { &[] } else { self.overview.replicas.as_slice() };
        // Until the new leader responds, subscribers still regard the old one as the master, so it
        // is not announced as a replica.
        for replica in now.replicas.iter().filter(|replica| replica.address != *master) {
            let message = format!("slave {} {} {suffix}", replica.address, words(&replica.address));
            for channel in changes(replicas_before, replica, Channel::NewReplica) {
                publish(channel, message.clone());
            }
        }
        for sentinel in &now.sentinels {
            let message = format!("sentinel {} {} {suffix}", sentinel.id, words(&sentinel.address));
            for channel in changes(&self.overview.sentinels, sentinel, Channel::NewSentinel) {
                publish(channel, message.clone());
            }
        }
    }
}

/// Compares an instance's current state (`now`) with the previous list of instances, and returns
/// the channels on which to announce the differences. A newly seen instance is announced on the
/// channel passed as `new`, and a change of health on `+sdown` or `-sdown`.
fn changes(before: &[Instance], now: &Instance, new: Channel) -> impl Iterator<Item = Channel> {
    let before = before.iter().find(|before| before.address == now.address);
    let health = match (before.map_or(Health::Up, |before| before.health), now.health) {
        (Health::Up, Health::Down) => Some(Channel::SubjectivelyDown),
        (Health::Down, Health::Up) => Some(Channel::SubjectivelyUp),
        _ => None,
    };
    before.is_none().then_some(new).into_iter().chain(health)
}

fn words(address: &Address) -> String {
    format!("{} {}", address.host(), address.port())
}
