//! Assesses the health of the cluster for operators.
//!
//! | file | what |
//! |---|---|
//! | `assessment.rs` | missing replicas, unavailable shards, and what to do about them |
//! | `causes.rs` | why nodes are unreachable, and the remedy for each cause |
//! | `credentials.rs` | expiring certificates, and the progress of a secret rotation |
//! | `disk_speed.rs` | detects a slow disk on this node |
//! | `local.rs` | the results of this node's own health checks |
//! | `packet_loss.rs` | detects the loss of large packets sent by this node |
//! | `profiles.rs` | the settings and users of all nodes |

pub(crate) mod assessment;
pub(crate) mod causes;
pub(crate) mod credentials;
pub(crate) mod disk_speed;
pub(crate) mod local;
pub(crate) mod packet_loss;
pub(crate) mod profiles;
