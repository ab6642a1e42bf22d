//! The state of the cluster, for operators.
//!
//! | file | what |
//! |---|---|
//! | `assessment.rs` | missing copies, shards that are down, and what to do about them |
//! | `causes.rs` | why nodes are unreachable, and the remedy for each cause |
//! | `credentials.rs` | certificates that expire, and the progress of a rotation of the secret |
//! | `disk_speed.rs` | whether the disk of this node is slow |
//! | `local.rs` | what this node has found out about itself |
//! | `packet_loss.rs` | whether the large packets of this node are lost |
//! | `profiles.rs` | the settings and users of all nodes |

pub(crate) mod assessment;
pub(crate) mod causes;
pub(crate) mod credentials;
pub(crate) mod disk_speed;
pub(crate) mod local;
pub(crate) mod packet_loss;
pub(crate) mod profiles;
