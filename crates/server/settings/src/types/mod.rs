//! The value types used by settings.

mod addresses;
mod events;
mod file_names;
mod host_names;
mod master_names;
mod numbers;
mod output;
mod percentiles;
mod save_points;
mod secrets;
mod shutdown_flags;
mod source;
mod words;

pub use addresses::{BindAddress, BindFailurePolicy};
pub use events::KeyEvents;
pub use file_names::{AofFolder, AofName, RdbName};
pub use host_names::HostName;
pub use master_names::MasterName;
pub use numbers::{Bytes, FileMode, Microseconds, Milliseconds, Seconds, SizeOrPercent, TimeSpan};
pub use output::{OutputLimit, OutputLimits};
pub use percentiles::Percentiles;
pub use save_points::SavePoints;
pub use secrets::{AclUserDefinition, Secret};
pub use shutdown_flags::{ShutdownFlag, ShutdownFlags};
pub use source::ReplicaOfAddress;
pub use words::{
    ClientCertificatePolicy, Compression, ConsoleAccessPolicy, DefaultChannelAccess, DisklessLoad,
    EnabledFor, EvictionPolicy, LogFormat, LogLevel, OnCorruption, RdbFormat, Reads, ReplicaFormat,
    ReplicaReads, Routing, SearchTimeoutPolicy, Switch, TlsVersion,
};
