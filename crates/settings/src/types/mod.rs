//! Types of settings.

mod addresses;
mod events;
mod host_names;
mod master_names;
mod numbers;
mod output;
mod percentiles;
mod secrets;
mod words;

pub use addresses::{Absence, BindAddress};
pub use events::KeyEvents;
pub use host_names::HostName;
pub use master_names::MasterName;
pub use numbers::{Bytes, FileMode, Microseconds, Milliseconds, Seconds, Share, Span};
pub use output::{OutputLimit, OutputLimits};
pub use percentiles::Percentiles;
pub use secrets::{Secret, UserLine};
pub use words::{
    ChannelsOfNewUsers, ClientCertificates, ConsoleReach, EvictionPolicy, LogFormat, LogLevel,
    OnDamage, RdbFormat, Reads, ReplicaFormat, ReplicaReads, Routing, Switch, TlsVersion,
};
